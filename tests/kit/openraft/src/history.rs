//! An exact linearizability check for a list to which clients append distinct lines.
//!
//! The final list fixes the order of the writes, and a read's length fixes its place among them. No other
//! order can explain the results, so the history is linearizable exactly if this one agrees with real time.

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Operation {
    Write(String),
    Read,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Outcome {
    /// The position of the written line.
    Written(usize),
    Read(Vec<String>),
}

#[derive(Clone, PartialEq, Eq, Debug)]
struct Call {
    operation: Operation,
    start: u64,
    /// The time and the outcome. Without them a write may take effect at any later time, or never.
    end: Option<(u64, Outcome)>,
}

#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct History {
    calls: Vec<Call>,
    clock: u64,
}

impl History {
    /// Returns the call's number, which is also `self.len()` before the call.
    pub fn start(&mut self, operation: Operation) -> usize {
        self.clock += 1;
        self.calls.push(Call { operation, start: self.clock, end: None });
        self.calls.len() - 1
    }

    pub fn end(&mut self, call: usize, outcome: Outcome) {
        self.clock += 1;
        self.calls[call].end = Some((self.clock, outcome));
    }

    pub fn started(&self) -> usize {
        self.calls.len()
    }

    pub fn completed(&self) -> usize {
        self.calls.iter().filter(|call| call.end.is_some()).count()
    }

    pub fn check(&self, list: &[String]) -> Result<(), String> {
        // The write of line n has the place 2n + 1, and a read of n lines has the place 2n.
        let mut placed = Vec::new();
        for call in &self.calls {
            let place = match (&call.operation, call.end.as_ref().map(|(_, outcome)| outcome)) {
                (Operation::Write(line), None) => {
                    list.iter().position(|other| other == line).map(|n| 2 * n + 1)
                }
                (Operation::Write(line), Some(&Outcome::Written(n))) if list.get(n) == Some(line) => {
                    Some(2 * n + 1)
                }
                (Operation::Read, None) => None,
                (Operation::Read, Some(Outcome::Read(lines))) if list.starts_with(lines) => {
                    Some(2 * lines.len())
                }
                _ => return Err(format!("the final list contradicts {call:?}")),
            };
            placed.extend(place.map(|place| (place, call)));
        }
        if placed.iter().filter(|(place, _)| place % 2 == 1).count() != list.len() {
            return Err("the final list has a line twice, or one that nobody wrote".to_owned());
        }
        for (place, call) in &placed {
            let precedes = |other: &Call| other.end.as_ref().is_some_and(|&(end, _)| end < call.start);
            if let Some((_, other)) = placed.iter().find(|(later, other)| later > place && precedes(other)) {
                return Err(format!("{call:?} took effect before {other:?}, which had ended"));
            }
        }
        Ok(())
    }
}

#[test]
fn the_check_accepts_only_linearizable_histories() {
    let lines = |text: &str| text.chars().map(String::from).collect::<Vec<_>>();
    let write = |line: &str, position: Option<usize>| {
        (Operation::Write(line.to_owned()), position.map(Outcome::Written))
    };
    let read = |text| (Operation::Read, Some(Outcome::Read(lines(text))));
    // Each call ends before the next starts, unless it has no outcome.
    let is_linearizable = |calls: &[(Operation, Option<Outcome>)], list| {
        let mut history = History::default();
        for (operation, outcome) in calls.iter().cloned() {
            let call = history.start(operation);
            if let Some(outcome) = outcome {
                history.end(call, outcome);
            }
        }
        history.check(&lines(list)).is_ok()
    };
    assert!(is_linearizable(&[write("a", Some(0)), read("a"), write("b", None), read("a")], "a"));
    assert!(is_linearizable(&[write("a", None), write("b", Some(0)), read("b"), read("ba")], "ba"));
    assert!(!is_linearizable(&[write("a", Some(0)), read("")], "a"), "a stale read");
    assert!(!is_linearizable(&[write("a", None), read("a"), read("")], "a"), "a read that goes back");
    assert!(!is_linearizable(&[read("a"), write("a", None)], "a"), "a read of the future");
    assert!(!is_linearizable(&[write("a", None), read("a")], ""), "a read of a lost write");
    assert!(!is_linearizable(&[write("a", Some(0))], ""), "a lost write");
    assert!(!is_linearizable(&[write("a", Some(1)), write("b", Some(0))], "ba"), "swapped writes");
    assert!(!is_linearizable(&[write("a", Some(0))], "aa"), "a repeated write");
}
