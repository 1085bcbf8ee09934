//! A randomized test of `Requests` against `Answers`, with short queues, link failures, renewals and
//! hand-offs. No answer may be misdelivered, no stream may have a gap, and every request must end.

use std::collections::{BTreeMap, VecDeque};
use std::time::Instant;

use crate::support::{CLUSTER, COMMANDS, at, plain, route};
use bytes::Bytes;
use replink_frame::GenericHeader;
use replink_requests::RequestId;
use replink_requests::tables::{
    AnswerLimits, Answered, Answers, IncomingRequest, PartError, Reply, RequestFrame, RequestOptions,
    Requests, Route, StreamId, Unmatched, Unsent,
};
use replink_tests::random::{Random, for_each_seed};
use replink_transport::mesh::LinkId;

const STEPS: usize = 1500;
const WINDOW: u32 = 3;

/// The refusal code that a responder uses before a hand-off.
const HANDED_OVER: u32 = 0;

type Frame = (GenericHeader, Bytes);

/// One direction of a link: a bounded queue that remembers whether it refused a frame.
#[derive(Default)]
struct Queue {
    frames: VecDeque<Frame>,
    has_refused: bool,
}

impl Queue {
    fn push(&mut self, room: usize, header: &GenericHeader, body: Bytes) -> Result<(), Unsent> {
        if self.frames.len() >= room {
            self.has_refused = true;
            return Err(Unsent::Full(body));
        }
        self.frames.push_back((*header, body));
        Ok(())
    }
}

/// The two directions of each link that is up.
#[derive(Default)]
struct Links(BTreeMap<u64, [Queue; 2]>);

impl Links {
    fn send(
        &mut self,
        towards: usize,
        route: Route,
        header: &GenericHeader,
        body: Bytes,
    ) -> Result<(), Unsent> {
        let Some(link) = self.0.get_mut(&route.link.0) else { return Err(Unsent::Gone(body)) };
        link[towards].push(4, header, body)
    }
}

/// The requester's state for one request: its number, and how many bytes of the answer have arrived.
#[derive(Debug)]
struct Waiter {
    number: u64,
    received: usize,
}

struct World<'a> {
    random: &'a mut Random,
    epoch: Instant,
    now: u64,
    links: Links,
    next_link: u64,
    asked: u64,
    ended: BTreeMap<u64, &'static str>,
    requests: Requests<Waiter>,
    /// The number of requester processes so far.
    lives: u64,
    /// One entry per part that has arrived and is not consumed yet.
    held: Vec<RequestId>,
    answers: Answers,
    questions: Vec<(IncomingRequest, u64)>,
    /// The request number and the bytes sent so far, for each stream.
    streams: BTreeMap<StreamId, (u64, usize)>,
    /// Disables random aborts, which would hide a stream that hangs.
    faults_disabled: bool,
}

/// Returns the length of the answer to request `number`.
fn answer_len(number: u64) -> usize {
    usize::try_from(number % 29).unwrap()
}

/// Returns byte `at` of the answer to request `number`.
fn byte(number: u64, at: usize) -> u8 {
    number.wrapping_mul(31).wrapping_add(at as u64 * 7).to_le_bytes()[0]
}

fn bytes(number: u64, from: usize, to: usize) -> Bytes {
    (from..to).map(|at| byte(number, at)).collect()
}

impl World<'_> {
    fn link(&mut self) -> Option<u64> {
        let links: Vec<_> = self.links.0.keys().copied().collect();
        (!links.is_empty()).then(|| self.random.pick(&links))
    }

    fn step(&mut self) {
        match self.random.below(40) {
            0..=4 => self.ask(),
            5..=17 => self.receive_request(),
            18..=25 => self.receive_reply(),
            26..=29 => self.answer(),
            30..=33 => self.send_parts(),
            34 => self.consume(),
            35 => {
                self.now += self.random.below(3) as u64;
                for (_, waiter) in self.requests.expire(at(self.epoch, self.now)) {
                    self.end(&waiter, "expired");
                }
            }
            36 => {
                let held = self.held.iter().copied().next();
                if let Some(waiter) = held.and_then(|request| self.requests.cancel(request)) {
                    self.end(&waiter, "cancelled");
                }
            }
            37 | 38 => self.flush(),
            _ => match self.random.below(8) {
                0 => self.take_down(),
                1 | 2 => self.renew(),
                3 => self.hand_over(),
                4 => self.hand_over_answers(),
                _ => self.bring_up(),
            },
        }
    }

    fn end(&mut self, waiter: &Waiter, how: &'static str) {
        let before = self.ended.insert(waiter.number, how);
        assert_eq!(before, None, "request {} ended before", waiter.number);
    }

    fn bring_up(&mut self) {
        if self.links.0.len() < 3 {
            self.links.0.insert(self.next_link, Default::default());
            self.next_link += 1;
        }
    }

    fn ask(&mut self) {
        let Some(link) = self.link() else { return };
        self.asked += 1;
        let number = self.asked;
        let window = if self.random.once_in(2) { WINDOW } else { 0 };
        let options =
            RequestOptions::until(at(self.epoch, self.now + 2 + self.random.below(60) as u64)).parts(window);
        let mut header = plain(8);
        let started = self.requests.start(route(link), &mut header, options, Waiter { number, received: 0 });
        let Ok(request) = started else {
            self.ended.insert(number, "too many");
            return;
        };
        let body = Bytes::copy_from_slice(&number.to_le_bytes());
        if self.links.send(0, route(link), &header, body).is_err() {
            let waiter = self.requests.cancel(request).unwrap();
            self.end(&waiter, "not sent");
        }
    }

    fn receive_request(&mut self) {
        let Some(link) = self.link() else { return };
        let Some((header, body)) = self.arrive(link, 0) else { return };
        match self.answers.take(route(link), &header) {
            Ok(RequestFrame::Question(question)) => {
                self.questions.push((question, u64::from_le_bytes(body[..].try_into().unwrap())));
            }
            Ok(RequestFrame::Stopped(stream)) => {
                self.streams.remove(&stream).expect("the stream is active");
            }
            Ok(RequestFrame::More(_)) | Err(_) => {}
            Ok(other) => panic!("{other:?}"),
        }
    }

    /// Takes the link's next frame, and reports `Drained` to the sender if a full queue is now empty.
    fn arrive(&mut self, link: u64, towards: usize) -> Option<Frame> {
        let queue = &mut self.links.0.get_mut(&link)?[towards];
        let frame = queue.frames.pop_front();
        if queue.frames.is_empty() && std::mem::take(&mut queue.has_refused) {
            if towards == 0 {
                self.flush();
            } else {
                self.answers
                    .drained(LinkId(link), |route, header, body| self.links.send(1, route, header, body));
            }
        }
        frame
    }

    fn receive_reply(&mut self) {
        let Some(link) = self.link() else { return };
        let Some((header, body)) = self.arrive(link, 1) else { return };
        match self.requests.take(route(link), &header) {
            Ok(Reply::Whole(waiter)) => {
                assert_eq!(
                    body,
                    bytes(waiter.number, 0, answer_len(waiter.number)),
                    "the answer matches the request"
                );
                self.end(&waiter, "answered");
            }
            Ok(Reply::Part { request, waiter, .. }) => {
                assert_eq!(body, bytes(waiter.number, waiter.received, waiter.received + body.len()));
                waiter.received += body.len();
                self.held.push(request);
            }
            Ok(Reply::Last { waiter, .. }) => {
                assert_eq!(
                    body,
                    bytes(waiter.number, waiter.received, answer_len(waiter.number)),
                    "the last part completes the answer"
                );
                self.end(&waiter, "answered");
            }
            Ok(Reply::Refused { reason, waiter }) => {
                assert!(reason == HANDED_OVER || u64::from(reason) == waiter.number);
                self.end(&waiter, "refused");
            }
            Ok(other) => panic!("{other:?}"),
            Err(Unmatched::Foreign) => self.requests.cancel_foreign(route(link), &header),
            Err(_) => {}
        }
    }

    fn consume(&mut self) {
        while !self.held.is_empty() {
            let at = self.random.below(self.held.len());
            self.requests.consumed(self.held.swap_remove(at));
        }
        self.flush();
    }

    fn flush(&mut self) {
        self.requests.flush(|route, header, body| self.links.send(0, route, header, body));
    }

    /// Hands the requester's links to a new process. The responder is not notified.
    fn hand_over(&mut self) {
        for (_, waiter) in self.requests.cancel_all() {
            self.end(&waiter, "cancelled");
        }
        let mut flushed = false;
        while !flushed {
            flushed = true;
            self.requests.flush(|route, header, body| {
                let sent = self.links.send(0, route, header, body);
                flushed &= sent.is_ok();
                sent
            });
            self.receive_request();
        }
        self.held.clear();
        self.lives += 1;
        self.requests = table(self.lives);
    }

    /// Hands the responder's links to a new process, after refusing all outstanding work.
    fn hand_over_answers(&mut self) {
        while !self.questions.is_empty() || self.answers.kept() > 0 || self.answers.streams() > 0 {
            let send = |route: Route, header: &GenericHeader, body| self.links.send(1, route, header, body);
            let unnotified = self.answers.abort_all(HANDED_OVER, send);
            assert!(unnotified.is_empty() || self.answers.kept() > 0, "{unnotified:?}");
            for (question, number) in std::mem::take(&mut self.questions) {
                let send =
                    |route: Route, header: &GenericHeader, body| self.links.send(1, route, header, body);
                if let Err(unanswered) = self.answers.refuse(question, HANDED_OVER, send) {
                    self.questions.push((unanswered.into_parts().0, number));
                }
            }
            self.receive_reply();
        }
        self.streams.clear();
        self.answers = answers();
    }

    fn answer(&mut self) {
        if self.questions.is_empty() {
            return;
        }
        let at = self.random.below(self.questions.len());
        let (mut question, number) = self.questions.swap_remove(at);
        let send = |route: Route, header: &GenericHeader, body| self.links.send(1, route, header, body);
        if self.random.once_in(8) {
            let refused = self.answers.refuse(question, number.try_into().unwrap(), send);
            if let Err(unanswered) = refused {
                self.questions.push((unanswered.into_parts().0, number));
            }
            return;
        }
        if question.window() > 0 {
            match self.answers.stream(question) {
                Ok(stream) => {
                    self.streams.insert(stream, (number, 0));
                    return;
                }
                Err(back) => question = back,
            }
        }
        let body = bytes(number, 0, answer_len(number));
        match self.answers.answer(question, plain(body.len()), body, send) {
            Ok(Answered::Sent | Answered::Kept | Answered::Dropped) => {}
            Err(unanswered) => self.questions.push((unanswered.into_parts().0, number)),
        }
    }

    fn send_parts(&mut self) {
        for stream in self.streams.keys().copied().collect::<Vec<_>>() {
            let (number, from) = self.streams[&stream];
            if !self.faults_disabled && self.random.once_in(60) {
                let send =
                    |route: Route, header: &GenericHeader, body| self.links.send(1, route, header, body);
                // If the abort cannot be sent, the requester waits until its deadline.
                let _ = self.answers.abort(stream, number.try_into().unwrap(), send);
                self.streams.remove(&stream);
                continue;
            }
            let to = (from + 1 + self.random.below(5)).min(answer_len(number));
            let (body, is_last) = (bytes(number, from, to), to == answer_len(number));
            let send = |route: Route, header: &GenericHeader, body| self.links.send(1, route, header, body);
            match self.answers.part(stream, plain(body.len()), body.clone(), is_last, send) {
                Ok(()) if is_last => drop(self.streams.remove(&stream)),
                Ok(()) => drop(self.streams.insert(stream, (number, to))),
                Err(PartError::Wait(back)) => assert_eq!(back, body),
                Err(PartError::Over) => drop(self.streams.remove(&stream)),
                Err(other) => panic!("{other}"),
            }
        }
    }

    /// Takes a link down: frames in flight are lost, and both ends are notified.
    fn take_down(&mut self) {
        let Some(link) = self.link() else { return };
        self.links.0.remove(&link);
        for stream in self.answers.link_down(LinkId(link)) {
            self.streams.remove(&stream).expect("the stream is active");
        }
        for (_, waiter) in self.requests.link_down(LinkId(link)) {
            self.end(&waiter, "lost");
        }
    }

    /// Renews a link: frames in flight arrive before any on the new link.
    fn renew(&mut self) {
        let Some(link) = self.link() else { return };
        while self.links.0[&link].iter().any(|queue| !queue.frames.is_empty()) {
            let only = self.links.0.remove(&link).unwrap();
            let others = std::mem::replace(&mut self.links.0, BTreeMap::from([(link, only)]));
            self.receive_request();
            self.receive_reply();
            self.links.0.extend(others);
        }
        let by = self.next_link;
        self.next_link += 1;
        self.links.0.remove(&link);
        self.links.0.insert(by, Default::default());
        self.requests.link_renewed(LinkId(link), LinkId(by));
        let send = |route: Route, header: &GenericHeader, body| self.links.send(1, route, header, body);
        self.answers.link_renewed(LinkId(link), LinkId(by), send);
    }
}

fn answers() -> Answers {
    Answers::new(COMMANDS, AnswerLimits::default().kept(5, 1 << 20).streams(4))
}

fn table(life: u64) -> Requests<Waiter> {
    Requests::new(COMMANDS, CLUSTER, life, 30)
}

#[test]
fn every_request_ends_once_and_gets_only_its_own_answer() {
    let mut outcomes: BTreeMap<&str, u64> = BTreeMap::new();
    for_each_seed(150, |random| {
        let mut world = World {
            random,
            epoch: Instant::now(),
            now: 0,
            links: Links::default(),
            next_link: 1,
            asked: 0,
            ended: BTreeMap::new(),
            requests: table(1),
            lives: 1,
            held: Vec::new(),
            answers: answers(),
            questions: Vec::new(),
            streams: BTreeMap::new(),
            faults_disabled: false,
        };
        for _ in 0..STEPS {
            world.step();
            assert!(world.requests.pending() <= 30 && world.answers.streams() <= 3 * 4);
            assert_eq!(world.answers.streams(), world.streams.len());
        }
        // With no more faults, all work must finish without deadlines or new links.
        world.faults_disabled = true;
        for _ in 0..4000 {
            world.receive_request();
            world.receive_reply();
            world.answer();
            world.send_parts();
            world.consume();
        }
        assert_eq!(world.streams.len(), 0, "no stream hangs");
        assert_eq!((world.questions.len(), world.answers.kept()), (0, 0), "no answer hangs");
        // Only requests whose abort could not be sent are left to expire.
        for (_, waiter) in world.requests.expire(at(world.epoch, world.now + 10_000)) {
            world.end(&waiter, "expired");
        }
        assert_eq!(world.ended.len() as u64, world.asked);
        for how in world.ended.values() {
            *outcomes.entry(how).or_default() += 1;
        }
    });
    let all = ["answered", "cancelled", "expired", "lost", "not sent", "refused", "too many"];
    if std::env::var(replink_tests::random::SEED_VARIABLE).is_err() {
        assert!(outcomes.keys().eq(&all), "{outcomes:?}");
        assert!(outcomes["answered"] > outcomes.values().sum::<u64>() / 4, "{outcomes:?}");
    }
}
