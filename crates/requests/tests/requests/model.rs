//! Compares `Requests` with a naive list-based model under random operations.
//!
//! Each request's waiter is its number, so a result shows which request it belongs to. Times are seconds
//! since the start of the test.

use std::collections::BTreeMap;
use std::mem;
use std::time::Instant;

use crate::support::{CLUSTER, COMMANDS, at, plain, read, reply, route};
use replink_requests::RequestId;
use replink_requests::tables::{Reply, RequestOptions, Requests, Unmatched};
use replink_tests::random::{Random, for_each_seed};
use replink_transport::mesh::LinkId;

/// The ID of the table, which the mark calls its `life`.
const TABLE_ID: u64 = 9;
const PENDING_MAX: usize = 12;
const LINKS: usize = 3;
const STEPS: usize = 600;

// The kinds of reply.
const WHOLE: u8 = 0;
const PART: u8 = 1;
const LAST_PART: u8 = 2;
const REFUSED: u8 = 3;

// The kinds of frame that a flush sends.
const WINDOW_UPDATE: u8 = 1;
const STOP: u8 = 2;

#[test]
fn table_matches_the_model() {
    for_each_seed(400, |random| {
        let mut test = Comparison {
            random,
            table: Requests::new(COMMANDS, CLUSTER, TABLE_ID, PENDING_MAX),
            model: Model::default(),
            epoch: Instant::now(),
            now: 0,
        };
        for _ in 0..STEPS {
            test.step();
            test.check_pending();
        }
        test.check_totals();
    });
}

/// The model's record of one outstanding request.
#[derive(Clone, Copy, Debug)]
struct Pending {
    id: RequestId,
    number: u64,
    link: u64,
    deadline: u64,
    window: u32,
    parts_received: u32,
    parts_consumed: u32,
}

/// Why the table must send a frame that stops a stream.
#[derive(Clone, Copy, PartialEq)]
enum StopCause {
    /// The request ended during its stream. It occupies a slot of the table until the stop is sent.
    RequestEnded,
    /// A part arrived after its request had ended.
    LatePart,
}

/// An owned, comparable form of [`Reply`]. The first field is the request's number.
#[derive(PartialEq, Debug)]
enum Outcome {
    Whole(u64),
    Part(u64, u32),
    Last(u64, u32),
    Refused(u64, u32),
    Broken(u64),
}

#[derive(Default)]
struct Model {
    /// The number of the latest request.
    started: u64,
    pending: Vec<Pending>,
    /// The stop frames that the next flush must send, by link and request number.
    stops: BTreeMap<(u64, u64), StopCause>,
}

impl Model {
    fn request(&mut self, number: u64) -> Option<&mut Pending> {
        self.pending.iter_mut().find(|request| request.number == number)
    }

    fn remove_where(&mut self, matches: impl Fn(&Pending) -> bool) -> Vec<Pending> {
        self.pending.extract_if(.., |request| matches(request)).collect()
    }

    /// Queues a stop for a request that the caller has given up, if its stream has begun.
    fn abandon(&mut self, request: &Pending) {
        if request.parts_received > 0 {
            self.queue_stop(request);
        }
    }

    fn queue_stop(&mut self, request: &Pending) {
        if self.slots_held_by_stops() < PENDING_MAX {
            self.stops.insert((request.link, request.number), StopCause::RequestEnded);
        }
    }

    fn slots_held_by_stops(&self) -> usize {
        self.stops.values().filter(|&&cause| cause == StopCause::RequestEnded).count()
    }

    fn is_full(&self) -> bool {
        self.pending.len() + self.slots_held_by_stops() >= PENDING_MAX
    }

    fn renew_link(&mut self, old: u64, new: u64) {
        for request in self.pending.iter_mut().filter(|request| request.link == old) {
            request.link = new;
        }
        let (moved, others): (BTreeMap<_, _>, _) =
            mem::take(&mut self.stops).into_iter().partition(|&((link, _), _)| link == old);
        self.stops = others;
        self.stops.extend(moved.into_iter().map(|((_, number), cause)| ((new, number), cause)));
    }

    /// Applies a reply that names this table. `value` is a part's index, or the reason of a refusal.
    fn receive(&mut self, link: u64, number: u64, kind: u8, value: u32) -> Result<Outcome, Unmatched> {
        if number == 0 || number > self.started {
            return Err(Unmatched::Foreign);
        }
        let Some(request) = self.request(number) else {
            if kind == PART {
                self.stops.entry((link, number)).or_insert(StopCause::LatePart);
            }
            return Err(Unmatched::Late);
        };
        if request.link != link {
            return Err(Unmatched::WrongLink);
        }
        let is_valid_part = value == request.parts_received
            && request.parts_received - request.parts_consumed < request.window;
        let outcome = match kind {
            WHOLE => Outcome::Whole(number),
            REFUSED => Outcome::Refused(number, value),
            PART if is_valid_part => {
                request.parts_received += 1;
                return Ok(Outcome::Part(number, value));
            }
            LAST_PART if is_valid_part => Outcome::Last(number, value),
            _ => Outcome::Broken(number),
        };
        let ended = self.remove_where(|request| request.number == number)[0];
        // An invalid part still counts as the start of the stream.
        if matches!(outcome, Outcome::Broken(_)) && ended.window > 0 {
            self.queue_stop(&ended);
        }
        Ok(outcome)
    }
}

/// Applies each operation to both the table and the model, and compares the results.
struct Comparison<'a> {
    random: &'a mut Random,
    table: Requests<u64>,
    model: Model,
    epoch: Instant,
    now: u64,
}

impl Comparison<'_> {
    fn step(&mut self) {
        match self.random.below(36) {
            0..12 => self.start_request(),
            12..24 => self.receive_reply(),
            24..26 => self.cancel(),
            26 => self.move_deadline(),
            27..30 => self.consume_part(),
            30..33 => self.advance_time(),
            33 => self.fail_link(),
            34 => self.renew_link(),
            _ => self.flush(),
        }
    }

    fn start_request(&mut self) {
        let link = self.random_link();
        let deadline = self.now + self.random.below(60) as u64;
        let window = self.random.pick(&[0, 0, 1, 2, 5]);
        let (number, mut header) = (self.model.started + 1, plain(0));
        let options = RequestOptions::until(at(self.epoch, deadline)).parts(window);
        let started = self.table.start(route(link), &mut header, options, number);
        if self.model.is_full() {
            assert_eq!(started.unwrap_err().0, number);
            return;
        }
        let id = started.unwrap();
        assert_eq!(read(&header), (TABLE_ID, number, 0, window));
        self.model.started = number;
        let request = Pending { id, number, link, deadline, window, parts_received: 0, parts_consumed: 0 };
        self.model.pending.push(request);
    }

    /// Delivers a reply that usually fits a pending request. Any of its fields may be wrong.
    fn receive_reply(&mut self) {
        let number = match self.random_request() {
            Some(request) if !self.random.once_in(4) => request.number,
            _ => self.random.below(usize::try_from(self.model.started).unwrap() + 3) as u64,
        };
        let request = self.model.request(number).copied();
        let table_id = if self.random.once_in(20) { TABLE_ID + 1 } else { TABLE_ID };
        let kind = self.random.pick(&[WHOLE, PART, PART, PART, LAST_PART, REFUSED]);
        let next_part = request.map_or(0, |request| request.parts_received);
        let value =
            if self.random.once_in(10) { self.random.below(9).try_into().unwrap() } else { next_part };
        let link = match request {
            Some(request) if !self.random.once_in(6) => request.link,
            _ => self.random_link(),
        };

        let header = reply(table_id, number, kind, value);
        let outcome = self.table.take(route(link), &header).map(|reply| match reply {
            Reply::Whole(waiter) => Outcome::Whole(waiter),
            Reply::Part { index, waiter, .. } => Outcome::Part(*waiter, index),
            Reply::Last { index, waiter } => Outcome::Last(waiter, index),
            Reply::Refused { reason, waiter } => Outcome::Refused(waiter, reason),
            Reply::Broken { waiter } => Outcome::Broken(waiter),
            other => panic!("{other:?}"),
        });
        if table_id == TABLE_ID {
            assert_eq!(outcome, self.model.receive(link, number, kind, value));
        } else {
            assert_eq!(outcome, Err(Unmatched::Foreign));
        }
    }

    fn cancel(&mut self) {
        let Some(request) = self.random_request() else { return };
        assert_eq!(self.table.cancel(request.id), Some(request.number));
        assert_eq!(self.table.cancel(request.id), None);
        self.model.remove_where(|other| other.number == request.number);
        self.model.abandon(&request);
    }

    fn move_deadline(&mut self) {
        let Some(request) = self.random_request() else { return };
        let deadline = self.now + self.random.below(40) as u64;
        assert!(self.table.set_deadline(request.id, at(self.epoch, deadline)));
        self.model.request(request.number).unwrap().deadline = deadline;
    }

    fn consume_part(&mut self) {
        let Some(request) = self.random_request() else { return };
        self.table.consumed(request.id);
        if request.parts_consumed < request.parts_received {
            self.model.request(request.number).unwrap().parts_consumed += 1;
        }
    }

    fn advance_time(&mut self) {
        self.now += self.random.below(6) as u64;
        let mut expected = self.model.remove_where(|request| request.deadline <= self.now);
        expected.sort_by_key(|request| (request.deadline, request.number));
        for request in &expected {
            self.model.abandon(request);
        }
        assert_same_requests(&self.table.expire(at(self.epoch, self.now)), &expected);
    }

    fn fail_link(&mut self) {
        let failed = self.random_link();
        let expected = self.model.remove_where(|request| request.link == failed);
        self.model.stops.retain(|&(link, _), _| link != failed);
        assert_same_requests(&self.table.link_down(LinkId(failed)), &expected);
    }

    fn renew_link(&mut self) {
        let (old, new) = (self.random_link(), self.random_link());
        self.table.link_renewed(LinkId(old), LinkId(new));
        self.model.renew_link(old, new);
    }

    /// Checks that a flush sends exactly the queued stops, and window updates only for pending requests.
    fn flush(&mut self) {
        let mut stops = Vec::new();
        self.table.flush(|route, header, _| {
            let (table_id, number, kind, reported) = read(header);
            assert_eq!(table_id, TABLE_ID);
            if kind == STOP {
                stops.push((route.link.0, number));
                return Ok(());
            }
            let request = self.model.request(number).expect("the request is pending");
            assert_eq!((kind, route.link.0), (WINDOW_UPDATE, request.link));
            let unreported = request.parts_consumed.checked_sub(reported).expect("only consumed parts count");
            assert!(unreported < request.window.div_ceil(2), "the window update is up to date");
            Ok(())
        });
        assert!(stops.iter().eq(self.model.stops.keys()), "{stops:?}");
        self.model.stops.clear();
    }

    fn check_pending(&self) {
        assert_eq!(self.table.pending(), self.model.pending.len());
        let earliest = self.model.pending.iter().map(|request| at(self.epoch, request.deadline)).min();
        assert_eq!(self.table.next_deadline(), earliest);
    }

    fn check_totals(&self) {
        let stats = self.table.stats();
        let ended =
            stats.answered + stats.refused + stats.broken + stats.cancelled + stats.expired + stats.lost;
        assert_eq!(stats.started, self.model.started);
        assert_eq!(ended + self.model.pending.len() as u64, stats.started, "each request ends only once");
    }

    fn random_link(&mut self) -> u64 {
        1 + self.random.below(LINKS) as u64
    }

    fn random_request(&mut self) -> Option<Pending> {
        (!self.model.pending.is_empty()).then(|| self.random.pick(&self.model.pending))
    }
}

fn assert_same_requests(ended: &[(RequestId, u64)], expected: &[Pending]) {
    assert_eq!(ended, expected.iter().map(|request| (request.id, request.number)).collect::<Vec<_>>());
}
