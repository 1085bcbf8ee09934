//! A linearizability checker that models each key as one register.
//!
//! It uses the search of Wing and Gong with Lowe's memoization: each combination of completed operations and
//! register value is visited once. A history is linearizable if the history of each key is, so keys are
//! checked separately.

use std::collections::{BTreeMap, HashSet};
use std::time::Instant;

use super::{Action, Operation, Outcome};

/// The maximum number of search steps per key.
const STEPS_MAX: u64 = 20_000_000;

/// The result of a check.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Verdict {
    /// A valid order exists.
    Linearizable,
    /// No valid order exists for `key`. The longest valid prefix has `in_order` operations.
    Not { key: u32, in_order: usize, operations: Vec<Operation> },
    /// The search for `key` ran out of steps.
    Unknown { key: u32 },
}

/// Searches for a valid sequential order in which each operation takes effect between its start and its end.
pub(crate) fn check(operations: &[Operation]) -> Verdict {
    let mut by_key: BTreeMap<u32, Vec<Operation>> = BTreeMap::new();
    for &operation in operations {
        by_key.entry(operation.key).or_default().push(operation);
    }
    for (key, operations) in by_key {
        let operations = relevant(operations);
        match Search::new(&operations).run() {
            Found::Order => {}
            Found::None { in_order } => return Verdict::Not { key, in_order, operations },
            Found::TooLong => return Verdict::Unknown { key },
        }
    }
    Verdict::Linearizable
}

/// Drops the operations that constrain nothing: reads with an unknown outcome, and puts with an unknown
/// outcome whose value was never read. These may never have taken effect.
fn relevant(mut operations: Vec<Operation>) -> Vec<Operation> {
    let seen: HashSet<u64> = operations
        .iter()
        .filter_map(|operation| match operation.outcome {
            Outcome::Read(value) => value,
            _ => None,
        })
        .collect();
    operations.retain(|operation| match (operation.action, operation.outcome) {
        (Action::Get, Outcome::Unknown) => false,
        (Action::Put(value), Outcome::Unknown) => seen.contains(&value),
        _ => true,
    });
    operations.sort_by_key(|operation| operation.from);
    operations
}

enum Found {
    Order,
    None { in_order: usize },
    TooLong,
}

/// The start and end events in time order, as a doubly linked list. An operation's events are unlinked once
/// the operation has been placed in the order.
struct Search<'a> {
    operations: &'a [Operation],
    events: Vec<Event>,
    /// The neighbours of each event. The last index is the sentinel for both ends of the list.
    next: Vec<usize>,
    previous: Vec<usize>,
    /// The index of each operation's end event, or `None` if its outcome is unknown.
    end_of: Vec<Option<usize>>,
}

#[derive(Clone, Copy)]
struct Event {
    operation: usize,
    is_end: bool,
}

impl<'a> Search<'a> {
    fn new(operations: &'a [Operation]) -> Self {
        let mut times: Vec<(Instant, Event)> = Vec::new();
        for (index, operation) in operations.iter().enumerate() {
            times.push((operation.from, Event { operation: index, is_end: false }));
            if operation.outcome != Outcome::Unknown {
                times.push((operation.to, Event { operation: index, is_end: true }));
            }
        }
        // On a tie, starts sort before ends, so the two operations count as concurrent.
        times.sort_by_key(|(time, event)| (*time, event.is_end));
        let events: Vec<Event> = times.into_iter().map(|(_, event)| event).collect();
        let count = events.len();
        let mut end_of = vec![None; operations.len()];
        for (index, event) in events.iter().enumerate().filter(|(_, event)| event.is_end) {
            end_of[event.operation] = Some(index);
        }
        let next = (0..=count).map(|index| if index == count { 0 } else { index + 1 }).collect();
        let previous = (0..=count).map(|index| if index == 0 { count } else { index - 1 }).collect();
        let mut search = Self { operations, events, next, previous, end_of };
        if count == 0 {
            search.next[0] = 0;
        }
        search
    }

    fn run(mut self) -> Found {
        let head = self.events.len();
        let mut left = self.end_of.iter().flatten().count();
        let mut done = vec![0_u64; self.operations.len().div_ceil(64)];
        let mut visited: HashSet<(Vec<u64>, Register)> = HashSet::new();
        let mut stack: Vec<(usize, Register)> = Vec::new();
        let (mut value, mut at, mut in_order) = (Register(None), self.next[head], 0);
        for _ in 0..STEPS_MAX {
            if left == 0 {
                return Found::Order;
            }
            let event = self.events.get(at).copied();
            if let Some(event) = event.filter(|event| !event.is_end) {
                let operation = event.operation;
                if let Some(after) = after(&self.operations[operation], value) {
                    done[operation / 64] |= 1 << (operation % 64);
                    if visited.insert((done.clone(), after)) {
                        stack.push((at, value));
                        value = after;
                        self.lift(at);
                        left -= usize::from(self.end_of[operation].is_some());
                        in_order = in_order.max(stack.len());
                        at = self.next[head];
                        continue;
                    }
                    done[operation / 64] &= !(1 << (operation % 64));
                }
                at = self.next[at];
                continue;
            }
            // An operation has ended without being placed. Backtrack by undoing the last placement.
            let Some((last, before)) = stack.pop() else { return Found::None { in_order } };
            let operation = self.events[last].operation;
            done[operation / 64] &= !(1 << (operation % 64));
            value = before;
            self.put_back(last);
            left += usize::from(self.end_of[operation].is_some());
            at = self.next[last];
        }
        Found::TooLong
    }

    fn lift(&mut self, begin: usize) {
        self.unlink(begin);
        if let Some(end) = self.end_of[self.events[begin].operation] {
            self.unlink(end);
        }
    }

    fn put_back(&mut self, begin: usize) {
        if let Some(end) = self.end_of[self.events[begin].operation] {
            self.link(end);
        }
        self.link(begin);
    }

    fn unlink(&mut self, index: usize) {
        let (previous, next) = (self.previous[index], self.next[index]);
        self.next[previous] = next;
        self.previous[next] = previous;
    }

    fn link(&mut self, index: usize) {
        let (previous, next) = (self.previous[index], self.next[index]);
        self.next[previous] = index;
        self.previous[next] = index;
    }
}

/// The value of a key, if it has one.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct Register(Option<u64>);

/// Returns the value after `operation`, or `None` if the operation is impossible with the value `before`.
fn after(operation: &Operation, before: Register) -> Option<Register> {
    match (operation.action, operation.outcome) {
        (Action::Put(value), _) => Some(Register(Some(value))),
        (Action::Delete, _) => Some(Register(None)),
        (Action::Get, Outcome::Read(read)) => (Register(read) == before).then_some(before),
        (Action::Get, _) => Some(before),
    }
}
