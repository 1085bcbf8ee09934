//! The table of requests beside a list that is searched from one end to the other.

use std::collections::BTreeMap;
use std::time::Instant;

use crate::support::{CLUSTER, COMMANDS, at, plain, read, reply, route};
use replink_requests::{Reply, RequestId, Requests, Stray, Terms};
use replink_tests::random::{Random, for_each_seed};
use replink_transport::mesh::LinkId;

const LIFE: u64 = 9;
const PENDING_MAX: usize = 12;
const STEPS: usize = 600;

/// What the naive table knows of one request.
#[derive(Clone, Debug)]
struct Waiting {
    id: RequestId,
    number: u64,
    link: u64,
    deadline: u64,
    window: u32,
    came: u32,
    consumed: u32,
}

#[derive(Default)]
struct Model {
    started: u64,
    waiting: Vec<Waiting>,
    /// Requests that were forgotten after a part had come, of which the other end was not told yet: by link and number,
    /// whether a part that came late is why.
    stops: BTreeMap<(u64, u64), bool>,
}

impl Model {
    fn take_out(&mut self, is: impl Fn(&Waiting) -> bool) -> Vec<Waiting> {
        let (out, rest) = self.waiting.drain(..).partition(is);
        self.waiting = rest;
        out
    }

    fn forget(&mut self, one: &Waiting) {
        if one.came > 0 {
            self.stop(one.link, one.number);
        }
    }

    fn stop(&mut self, link: u64, number: u64) {
        if self.stops() < PENDING_MAX {
            self.stops.insert((link, number), false);
        }
    }

    /// Those that count: what came late keeps nobody from asking.
    fn stops(&self) -> usize {
        self.stops.values().filter(|late| !**late).count()
    }
}

/// What [`Reply`] says, for comparison.
#[derive(PartialEq, Debug)]
enum Said {
    Whole(u64),
    Part(u64, u32),
    Last(u64, u32),
    Refused(u64, u32),
    Broken(u64),
}

#[test]
fn the_table_and_the_list_agree() {
    for_each_seed(400, |random| {
        let epoch = Instant::now();
        let mut table: Requests<u64> = Requests::new(COMMANDS, CLUSTER, LIFE, PENDING_MAX);
        let (mut model, mut now) = (Model::default(), 0);
        for _ in 0..STEPS {
            step(random, &mut table, &mut model, epoch, &mut now);
            assert_eq!(table.pending(), model.waiting.len());
            let next = model.waiting.iter().map(|one| at(epoch, one.deadline)).min();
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
            let Some(one) = some(random, &model.waiting) else { return };
            if random.once_in(2) {
                assert_eq!(table.cancel(one.id), Some(one.number));
                model.take_out(|other| other.number == one.number);
                model.forget(&one);
                assert_eq!(table.cancel(one.id), None);
            } else {
                let deadline = *now + random.below(40) as u64;
                assert!(table.set_deadline(one.id, at(epoch, deadline)));
                model.waiting.iter_mut().find(|other| other.number == one.number).unwrap().deadline =
                    deadline;
            }
        }
        9 => {
            let Some(one) = some(random, &model.waiting) else { return };
            table.consumed(one.id);
            let one = model.waiting.iter_mut().find(|other| other.number == one.number).unwrap();
            one.consumed += u32::from(one.consumed < one.came);
        }
        10 => {
            *now += random.below(6) as u64;
            let expired = table.expire(at(epoch, *now)).into_iter().map(|(_, waiter)| waiter);
            let mut expected = model.take_out(|one| one.deadline <= *now);
            expected.sort_by_key(|one| (one.deadline, one.number));
            for one in &expected {
                model.forget(one);
            }
            assert_eq!(expired.collect::<Vec<_>>(), numbers(&expected));
        }
        _ => match random.below(3) {
            0 => {
                let failed = table.link_down(LinkId(link)).into_iter().map(|(_, waiter)| waiter);
                let expected = model.take_out(|one| one.link == link);
                assert_eq!(failed.collect::<Vec<_>>(), numbers(&expected));
                model.stops.retain(|&(on, _), _| on != link);
            }
            1 => {
                let by = 1 + random.below(3) as u64;
                table.link_renewed(LinkId(link), LinkId(by));
                model.waiting.iter_mut().filter(|one| one.link == link).for_each(|one| one.link = by);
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
    model.waiting.push(Waiting { id, number, link, deadline, window, came: 0, consumed: 0 });
}

/// A reply of any kind, to any request that there was or was not.
fn take(random: &mut Random, table: &mut Requests<u64>, model: &mut Model, link: u64) {
    let number = match some(random, &model.waiting) {
        Some(one) if !random.once_in(4) => one.number,
        _ => random.below(usize::try_from(model.started).unwrap() + 3) as u64,
    };
    let life = if random.once_in(20) { LIFE + 1 } else { LIFE };
    let known = model.waiting.iter().position(|one| one.number == number);
    let next = known.map_or(0, |known| model.waiting[known].came);
    let value = if random.once_in(10) { random.below(9).try_into().unwrap() } else { next };
    let kind = random.pick(&[0, 1, 1, 1, 2, 3]);
    // Mostly on the right link.
    let link = known.filter(|_| !random.once_in(6)).map_or(link, |known| model.waiting[known].link);
    let said = table.take(route(link), &reply(life, number, kind, value)).map(|reply| match reply {
        Reply::Whole(waiter) => Said::Whole(waiter),
        Reply::Part { index, waiter, .. } => Said::Part(*waiter, index),
        Reply::Last { index, waiter } => Said::Last(waiter, index),
        Reply::Refused { reason, waiter } => Said::Refused(waiter, reason),
        Reply::Broken { waiter } => Said::Broken(waiter),
        other => panic!("{other:?}"),
    });
    let expected = if life != LIFE || number == 0 || number > model.started {
        Err(Stray::Foreign)
    } else if let Some(known) = known {
        let one = &mut model.waiting[known];
        if one.link == link { Ok(replied(model, known, kind, value)) } else { Err(Stray::WrongLink) }
    } else {
        if kind == 1 {
            model.stops.entry((link, number)).or_insert(true);
        }
        Err(Stray::Late)
    };
    assert_eq!(said, expected);
}

fn replied(model: &mut Model, known: usize, kind: u8, value: u32) -> Said {
    let one = &mut model.waiting[known];
    let number = one.number;
    match kind {
        0 => {
            model.waiting.remove(known);
            return Said::Whole(number);
        }
        3 => {
            model.waiting.remove(known);
            return Said::Refused(number, value);
        }
        _ => {}
    }
    if value != one.came || one.came - one.consumed >= one.window {
        let one = model.waiting.remove(known);
        if one.window > 0 {
            model.stop(one.link, number); // one has come, though a wrong one
        }
        return Said::Broken(number);
    }
    one.came += 1;
    if kind == 1 {
        return Said::Part(number, value);
    }
    model.waiting.remove(known);
    Said::Last(number, value)
}

/// The stops that are owed, and nothing else of requests that have ended.
fn flush(table: &mut Requests<u64>, model: &mut Model) {
    let mut stops = Vec::new();
    table.flush(|route, header, _| {
        let (life, number, kind, value) = read(header);
        assert_eq!(life, LIFE);
        if kind == 2 {
            stops.push((route.link.0, number));
        } else {
            let one = model.waiting.iter().find(|one| one.number == number).expect("it waits");
            assert_eq!((kind, value, route.link.0), (1, one.consumed.min(value), one.link));
            assert!(one.consumed - value < one.window.div_ceil(2), "told of what is consumed");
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
    waiting.iter().map(|one| one.number).collect()
}
