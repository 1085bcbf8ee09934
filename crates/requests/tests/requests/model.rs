//! Compares `Requests` with a naive list-based model under random operations.

use std::collections::BTreeMap;
use std::time::Instant;

use crate::support::{CLUSTER, COMMANDS, at, plain, read, reply, route};
use replink_requests::{Reply, RequestId, Requests, Stray, Terms};
use replink_tests::random::{Random, for_each_seed};
use replink_transport::mesh::LinkId;

const LIFE: u64 = 9;
const PENDING_MAX: usize = 12;
const STEPS: usize = 600;

/// The model's record of one outstanding request.
#[derive(Clone, Debug)]
struct Waiting {
    id: RequestId,
    number: u64,
    link: u64,
    deadline: u64,
    window: u32,
    received: u32,
    consumed: u32,
}

#[derive(Default)]
struct Model {
    started: u64,
    waiting: Vec<Waiting>,
    /// The pending stop frames, by link and request number. The value is whether a late part caused the stop.
    stops: BTreeMap<(u64, u64), bool>,
}

impl Model {
    fn take_out(&mut self, is: impl Fn(&Waiting) -> bool) -> Vec<Waiting> {
        let (out, rest) = self.waiting.drain(..).partition(is);
        self.waiting = rest;
        out
    }

    fn forget(&mut self, request: &Waiting) {
        if request.received > 0 {
            self.stop(request.link, request.number);
        }
    }

    fn stop(&mut self, link: u64, number: u64) {
        if self.stops() < PENDING_MAX {
            self.stops.insert((link, number), false);
        }
    }

    /// Returns the stops that count toward the table's capacity. Late stops do not.
    fn stops(&self) -> usize {
        self.stops.values().filter(|late| !**late).count()
    }
}

/// An owned, comparable form of [`Reply`].
#[derive(PartialEq, Debug)]
enum Outcome {
    Whole(u64),
    Part(u64, u32),
    Last(u64, u32),
    Refused(u64, u32),
    Broken(u64),
}

#[test]
fn table_matches_the_model() {
    for_each_seed(400, |random| {
        let epoch = Instant::now();
        let mut table: Requests<u64> = Requests::new(COMMANDS, CLUSTER, LIFE, PENDING_MAX);
        let (mut model, mut now) = (Model::default(), 0);
        for _ in 0..STEPS {
            step(random, &mut table, &mut model, epoch, &mut now);
            assert_eq!(table.pending(), model.waiting.len());
            let next = model.waiting.iter().map(|request| at(epoch, request.deadline)).min();
            assert_eq!(table.next_deadline(), next);
        }
        let stats = table.stats();
        let ended =
            stats.answered + stats.refused + stats.broken + stats.cancelled + stats.expired + stats.lost;
        assert_eq!(stats.started, model.started);
        assert_eq!(ended + model.waiting.len() as u64, model.started, "each has ended once");
    });
}

fn step(random: &mut Random, table: &mut Requests<u64>, model: &mut Model, epoch: Instant, now: &mut u64) {
    let link = 1 + random.below(3) as u64;
    match random.below(12) {
        0..=3 => start(random, table, model, link, *now, epoch),
        4..=7 => take(random, table, model, link),
        8 => {
            let Some(request) = some(random, &model.waiting) else { return };
            if random.once_in(2) {
                assert_eq!(table.cancel(request.id), Some(request.number));
                model.take_out(|other| other.number == request.number);
                model.forget(&request);
                assert_eq!(table.cancel(request.id), None);
            } else {
                let deadline = *now + random.below(40) as u64;
                assert!(table.set_deadline(request.id, at(epoch, deadline)));
                model.waiting.iter_mut().find(|other| other.number == request.number).unwrap().deadline =
                    deadline;
            }
        }
        9 => {
            let Some(request) = some(random, &model.waiting) else { return };
            table.consumed(request.id);
            let request = model.waiting.iter_mut().find(|other| other.number == request.number).unwrap();
            request.consumed += u32::from(request.consumed < request.received);
        }
        10 => {
            *now += random.below(6) as u64;
            let expired = table.expire(at(epoch, *now)).into_iter().map(|(_, waiter)| waiter);
            let mut expected = model.take_out(|request| request.deadline <= *now);
            expected.sort_by_key(|request| (request.deadline, request.number));
            for request in &expected {
                model.forget(request);
            }
            assert_eq!(expired.collect::<Vec<_>>(), numbers(&expected));
        }
        _ => match random.below(3) {
            0 => {
                let failed = table.link_down(LinkId(link)).into_iter().map(|(_, waiter)| waiter);
                let expected = model.take_out(|request| request.link == link);
                assert_eq!(failed.collect::<Vec<_>>(), numbers(&expected));
                model.stops.retain(|&(on, _), _| on != link);
            }
            1 => {
                let by = 1 + random.below(3) as u64;
                table.link_renewed(LinkId(link), LinkId(by));
                model
                    .waiting
                    .iter_mut()
                    .filter(|request| request.link == link)
                    .for_each(|request| request.link = by);
                let stops = std::mem::take(&mut model.stops).into_iter();
                let (moved, stay): (Vec<_>, _) = stops.partition(|&((on, _), _)| on == link);
                model.stops = BTreeMap::from_iter(stay);
                model.stops.extend(moved.into_iter().map(|((_, number), late)| ((by, number), late)));
            }
            _ => flush(table, model),
        },
    }
}

fn start(
    random: &mut Random,
    table: &mut Requests<u64>,
    model: &mut Model,
    link: u64,
    now: u64,
    epoch: Instant,
) {
    let (deadline, window) = (now + random.below(60) as u64, random.pick(&[0, 0, 1, 2, 5]));
    let (number, mut header) = (model.started + 1, plain(0));
    let terms = Terms::until(at(epoch, deadline)).parts(window);
    let started = table.start(route(link), &mut header, terms, number);
    if model.waiting.len() + model.stops() >= PENDING_MAX {
        assert_eq!(started.unwrap_err().0, number);
        return;
    }
    let id = started.unwrap();
    assert_eq!(read(&header), (LIFE, number, 0, window));
    model.started += 1;
    model.waiting.push(Waiting { id, number, link, deadline, window, received: 0, consumed: 0 });
}

/// Feeds both a random reply, for a request that may or may not exist.
fn take(random: &mut Random, table: &mut Requests<u64>, model: &mut Model, link: u64) {
    let number = match some(random, &model.waiting) {
        Some(request) if !random.once_in(4) => request.number,
        _ => random.below(usize::try_from(model.started).unwrap() + 3) as u64,
    };
    let life = if random.once_in(20) { LIFE + 1 } else { LIFE };
    let known = model.waiting.iter().position(|request| request.number == number);
    let next = known.map_or(0, |known| model.waiting[known].received);
    let value = if random.once_in(10) { random.below(9).try_into().unwrap() } else { next };
    let kind = random.pick(&[0, 1, 1, 1, 2, 3]);
    // Mostly on the right link.
    let link = known.filter(|_| !random.once_in(6)).map_or(link, |known| model.waiting[known].link);
    let outcome = table.take(route(link), &reply(life, number, kind, value)).map(|reply| match reply {
        Reply::Whole(waiter) => Outcome::Whole(waiter),
        Reply::Part { index, waiter, .. } => Outcome::Part(*waiter, index),
        Reply::Last { index, waiter } => Outcome::Last(waiter, index),
        Reply::Refused { reason, waiter } => Outcome::Refused(waiter, reason),
        Reply::Broken { waiter } => Outcome::Broken(waiter),
        other => panic!("{other:?}"),
    });
    let expected = if life != LIFE || number == 0 || number > model.started {
        Err(Stray::Foreign)
    } else if let Some(known) = known {
        let request = &mut model.waiting[known];
        if request.link == link { Ok(replied(model, known, kind, value)) } else { Err(Stray::WrongLink) }
    } else {
        if kind == 1 {
            model.stops.entry((link, number)).or_insert(true);
        }
        Err(Stray::Late)
    };
    assert_eq!(outcome, expected);
}

fn replied(model: &mut Model, known: usize, kind: u8, value: u32) -> Outcome {
    let request = &mut model.waiting[known];
    let number = request.number;
    match kind {
        0 => {
            model.waiting.remove(known);
            return Outcome::Whole(number);
        }
        3 => {
            model.waiting.remove(known);
            return Outcome::Refused(number, value);
        }
        _ => {}
    }
    if value != request.received || request.received - request.consumed >= request.window {
        let request = model.waiting.remove(known);
        if request.window > 0 {
            model.stop(request.link, number); // An invalid part still counts as the start of the stream.
        }
        return Outcome::Broken(number);
    }
    request.received += 1;
    if kind == 1 {
        return Outcome::Part(number, value);
    }
    model.waiting.remove(known);
    Outcome::Last(number, value)
}

/// Checks that a flush sends exactly the pending stops, and window updates only for outstanding requests.
fn flush(table: &mut Requests<u64>, model: &mut Model) {
    let mut stops = Vec::new();
    table.flush(|route, header, _| {
        let (life, number, kind, value) = read(header);
        assert_eq!(life, LIFE);
        if kind == 2 {
            stops.push((route.link.0, number));
        } else {
            let request = model
                .waiting
                .iter()
                .find(|request| request.number == number)
                .expect("the request is outstanding");
            assert_eq!((kind, value, route.link.0), (1, request.consumed.min(value), request.link));
            assert!(request.consumed - value < request.window.div_ceil(2), "the window update is up to date");
        }
        Ok(())
    });
    assert!(stops.iter().eq(model.stops.keys()), "{stops:?}");
    model.stops.clear();
}

fn some(random: &mut Random, waiting: &[Waiting]) -> Option<Waiting> {
    (!waiting.is_empty()).then(|| waiting[random.below(waiting.len())].clone())
}

fn numbers(waiting: &[Waiting]) -> Vec<u64> {
    waiting.iter().map(|request| request.number).collect()
}
