//! `Answers` in isolation: backlogs, ordering, streams and link events.

use std::assert_matches;
use std::cell::RefCell;
use std::collections::BTreeSet;

use crate::support::{CLUSTER, COMMANDS, plain, read, reply, request, route};
use bytes::Bytes;
use replink_frame::GenericHeader;
use replink_requests::tables::{
    AnswerLimits, Answered, Answers, IncomingRequest, PartError, RequestFrame, Route, StreamId,
    UnansweredCause, Unmatched, Unsent,
};
use replink_transport::SendCause;
use replink_transport::mesh::LinkId;

const ASKS: u8 = 0;
const MORE: u8 = 1;
const STOP: u8 = 2;

/// Mock send queues. `sent` records the link, number, kind, value and body of each frame.
#[derive(Default)]
struct Queues {
    full: BTreeSet<u64>,
    gone: BTreeSet<u64>,
    sent: Vec<(u64, u64, u8, u32, Bytes)>,
}

impl Queues {
    fn send(&mut self, route: Route, header: &GenericHeader, body: Bytes) -> Result<(), Unsent> {
        assert_eq!((header.command, header.cluster), (COMMANDS.reply(), CLUSTER));
        assert_eq!(header.body_len(), body.len());
        if self.gone.contains(&route.link.0) {
            return Err(Unsent::Gone(body));
        }
        if self.full.contains(&route.link.0) {
            return Err(Unsent::Full(body));
        }
        let (_, number, kind, value) = read(header);
        self.sent.push((route.link.0, number, kind, value, body));
        Ok(())
    }

    fn numbers(&mut self) -> Vec<u64> {
        std::mem::take(&mut self.sent).into_iter().map(|sent| sent.1).collect()
    }
}

struct World {
    answers: Answers,
    queues: RefCell<Queues>,
}

impl World {
    fn new(limits: AnswerLimits) -> Self {
        Self { answers: Answers::new(COMMANDS, limits), queues: RefCell::default() }
    }

    fn ask(&mut self, link: u64, number: u64, window: u32) -> IncomingRequest {
        let Ok(RequestFrame::Question(question)) =
            self.answers.take(route(link), &request(3, number, ASKS, window))
        else {
            panic!("no question")
        };
        assert_eq!((question.route(), question.window()), (route(link), window));
        question
    }

    fn answer(&mut self, question: IncomingRequest, body: &'static str) -> Result<Answered, UnansweredCause> {
        let send =
            |route: Route, header: &GenericHeader, body| self.queues.borrow_mut().send(route, header, body);
        let answered = self.answers.answer(question, plain(body.len()), Bytes::from(body), send);
        answered.map_err(|unanswered| {
            let cause = unanswered.cause();
            assert_eq!(unanswered.into_parts().1, body);
            cause
        })
    }

    fn ask_and_answer(&mut self, link: u64, number: u64) -> Result<Answered, UnansweredCause> {
        let question = self.ask(link, number, 0);
        self.answer(question, "body")
    }

    fn stream(&mut self, link: u64, number: u64, window: u32) -> StreamId {
        let question = self.ask(link, number, window);
        self.answers.stream(question).unwrap()
    }

    fn part(&mut self, stream: StreamId, is_last: bool) -> Result<(), PartError> {
        let room = self.answers.has_capacity(stream);
        let send =
            |route: Route, header: &GenericHeader, body| self.queues.borrow_mut().send(route, header, body);
        let part = self.answers.part(stream, plain(3), Bytes::from("abc"), is_last, send);
        assert!(room || part.is_err());
        part
    }

    fn drained(&mut self, link: u64) -> Vec<StreamId> {
        self.queues.borrow_mut().full.remove(&link);
        self.answers
            .drained(LinkId(link), |route, header, body| self.queues.borrow_mut().send(route, header, body))
    }

    fn renewed(&mut self, link: u64, by: u64) -> Vec<StreamId> {
        let send =
            |route: Route, header: &GenericHeader, body| self.queues.borrow_mut().send(route, header, body);
        self.answers.link_renewed(LinkId(link), LinkId(by), send)
    }

    fn fill(&mut self, link: u64) {
        self.queues.borrow_mut().full.insert(link);
    }

    fn numbers(&mut self) -> Vec<u64> {
        self.queues.borrow_mut().numbers()
    }
}

const WAIT: PartError = PartError::Wait(Bytes::from_static(b"abc"));

#[test]
fn answer_echoes_the_request_number() {
    let mut world = World::new(AnswerLimits::default());
    let questions = [world.ask(1, 10, 0), world.ask(2, 20, 0), world.ask(1, 30, 5)];
    for (question, body) in questions.into_iter().zip(["a", "bb", "ccc"]) {
        assert_eq!(world.answer(question, body), Ok(Answered::Sent));
    }
    let refused = world.ask(2, 40, 0);
    let send =
        |route: Route, header: &GenericHeader, body| world.queues.borrow_mut().send(route, header, body);
    assert_eq!(world.answers.refuse(refused, 404, send), Ok(Answered::Sent));
    let expected = [(1, 10, 0, 0, "a"), (2, 20, 0, 0, "bb"), (1, 30, 0, 0, "ccc"), (2, 40, 3, 404, "")];
    let expected =
        expected.map(|(link, number, kind, value, body)| (link, number, kind, value, Bytes::from(body)));
    assert_eq!(world.queues.borrow().sent, expected);
    let stats = world.answers.stats();
    assert_eq!((stats.asked, stats.answered), (4, 4));
}

#[test]
fn unmatched_frames_are_classified_and_counted() {
    let mut world = World::new(AnswerLimits::default());
    let mut no_mark = request(3, 1, ASKS, 0);
    no_mark.reserved_command[125] = 1;
    let cases = [
        (request(3, 0, ASKS, 0), Unmatched::Malformed),
        (request(3, 1, 3, 0), Unmatched::Malformed),
        (no_mark, Unmatched::Malformed),
        (reply(3, 1, ASKS, 0), Unmatched::Malformed),
        (request(3, 1, MORE, 0), Unmatched::Late),
        (request(3, 1, STOP, 0), Unmatched::Late),
    ];
    for (header, unmatched) in cases {
        assert_eq!(world.answers.take(route(1), &header), Err(unmatched));
    }
    let stats = world.answers.stats();
    assert_eq!((stats.asked, stats.malformed, stats.late), (0, 4, 2));
}

#[test]
fn backlog_is_sent_in_order_when_the_queue_drains() {
    let mut world = World::new(AnswerLimits::default());
    assert_eq!(world.ask_and_answer(1, 1), Ok(Answered::Sent));
    world.fill(1);
    assert_eq!(world.ask_and_answer(1, 2), Ok(Answered::Kept));
    assert_eq!(world.ask_and_answer(2, 3), Ok(Answered::Sent), "another link has capacity");
    // The queue has capacity, but `drained` has not been called. This answer must not overtake the backlog.
    world.queues.borrow_mut().full.clear();
    assert_eq!(world.ask_and_answer(1, 4), Ok(Answered::Kept));
    assert_eq!((world.numbers(), world.answers.kept()), (vec![1, 3], 2));
    assert_eq!(world.drained(1), []);
    assert_eq!((world.numbers(), world.answers.kept()), (vec![2, 4], 0));
    assert_eq!(world.ask_and_answer(1, 5), Ok(Answered::Sent));
    let stats = world.answers.stats();
    assert_eq!((stats.answered, stats.kept, stats.dropped), (5, 2, 0));
}

#[test]
fn backlog_survives_a_queue_that_fills_again() {
    let mut world = World::new(AnswerLimits::default());
    world.fill(1);
    for number in 1..=5 {
        assert_eq!(world.ask_and_answer(1, number), Ok(Answered::Kept));
    }
    for taken in [2, 0, 1, 2] {
        let mut room = taken;
        world.answers.drained(LinkId(1), |route, header, body| {
            if room == 0 {
                return Err(Unsent::Full(body));
            }
            room -= 1;
            world.queues.borrow_mut().full.clear();
            world.queues.borrow_mut().send(route, header, body)
        });
    }
    assert_eq!((world.numbers(), world.answers.kept()), (vec![1, 2, 3, 4, 5], 0));
}

#[test]
fn debug_prints_only_the_length_of_a_returned_body() {
    let mut world = World::new(AnswerLimits::default().kept(1, 1));
    world.fill(1);
    assert_eq!(world.ask_and_answer(1, 1), Ok(Answered::Kept));
    let (question, body) = (world.ask(1, 2, 0), Bytes::from("card=4111"));
    let refuse = |_, _: &GenericHeader, body| Err(Unsent::Full(body));
    let unanswered = world.answers.answer(question, plain(body.len()), body.clone(), refuse).unwrap_err();
    let errors: [&dyn std::fmt::Debug; 4] =
        [&unanswered, &Unsent::Full(body.clone()), &Unsent::Gone(body.clone()), &PartError::Wait(body)];
    for text in errors.map(|error| format!("{error:?}")) {
        assert!(text.contains("9 bytes") && !text.contains("card"), "{text}");
    }
}

#[test]
fn backlog_is_limited_per_link() {
    let mut world = World::new(AnswerLimits::default().kept(3, 2 * 260));
    for (link, kept) in [(1, 2), (2, 2)] {
        world.fill(link);
        for number in 0..kept {
            assert_eq!(world.ask_and_answer(link, 1 + number), Ok(Answered::Kept));
        }
        assert_eq!(world.ask_and_answer(link, 9), Err(UnansweredCause::TooManyKept));
    }
    let mut few = World::new(AnswerLimits::default().kept(2, 1 << 20));
    few.fill(1);
    let outcomes = [1, 2, 3].map(|number| few.ask_and_answer(1, number));
    assert_eq!(outcomes, [Ok(Answered::Kept), Ok(Answered::Kept), Err(UnansweredCause::TooManyKept)]);
}

#[test]
fn answer_on_a_down_link_is_dropped_and_counted() {
    let mut world = World::new(AnswerLimits::default());
    let late = world.ask(1, 1, 0);
    world.fill(1);
    assert_eq!(world.ask_and_answer(1, 2), Ok(Answered::Kept));
    assert_eq!(world.ask_and_answer(1, 3), Ok(Answered::Kept));
    assert_eq!(world.answers.link_down(LinkId(1)), []);
    assert_eq!((world.answers.kept(), world.answers.stats().dropped), (0, 2));
    world.queues.borrow_mut().gone.insert(1);
    assert_eq!(world.answer(late, "late"), Ok(Answered::Dropped));
    assert_eq!((world.answers.stats().dropped, world.numbers()), (3, vec![]));
    // A link that closes while its backlog is sent may still be renewed, so the backlog stays until
    // `link_down`.
    world.fill(2);
    assert_eq!(world.ask_and_answer(2, 4), Ok(Answered::Kept));
    world.queues.borrow_mut().gone.insert(2);
    assert_eq!(world.drained(2), []);
    assert_eq!((world.answers.kept(), world.answers.stats().dropped), (1, 3));
    assert_eq!(world.answers.link_down(LinkId(2)), []);
    assert_eq!((world.answers.kept(), world.answers.stats().dropped), (0, 4));
}

/// A late answer is routed to the peer's next link. If that is full, the old link never reports `Drained`, so
/// a backlog for it would leak.
#[test]
fn down_link_gets_no_backlog() {
    let mut world = World::new(AnswerLimits::default());
    let [late, later, parts, before] = [1, 2, 3, 4].map(|number| world.ask(1, number, 1));
    let before = world.answers.stream(before).unwrap();
    assert_eq!(world.answers.link_down(LinkId(1)), [before]);
    // Link 3 has replaced link 1, so sends to either report a full queue.
    world.fill(1);
    world.fill(3);
    assert_eq!(world.answer(late, "late"), Ok(Answered::Dropped));
    let parts = world.answers.stream(parts).unwrap();
    assert_eq!(world.part(parts, false), Err(PartError::Over));
    assert_eq!(world.drained(3), []);
    assert_eq!((world.answers.kept(), world.answers.streams()), (0, 0));
    world.queues.borrow_mut().full.clear();
    assert_eq!(world.answer(later, "later"), Ok(Answered::Sent), "there is capacity now");
    assert_eq!((world.answers.stats().dropped, world.answers.stats().streams_lost), (1, 2));
}

#[test]
fn link_whose_successor_is_down_gets_no_backlog() {
    let mut world = World::new(AnswerLimits::default());
    let late = world.ask(1, 1, 0);
    world.renewed(1, 2);
    world.answers.link_down(LinkId(2));
    world.fill(1);
    assert_eq!(world.answer(late, "late"), Ok(Answered::Dropped));
    assert_eq!(world.answers.kept(), 0);
}

/// The parts would go out on the peer's next link, where the stream is unknown. The requester could not stop
/// it, so it would never end.
#[test]
fn stream_on_a_down_link_sends_nothing() {
    let mut world = World::new(AnswerLimits::default());
    let question = world.ask(1, 1, 1);
    assert_eq!(world.answers.link_down(LinkId(1)), []);
    let stream = world.answers.stream(question).unwrap();
    assert_eq!(world.part(stream, false), Err(PartError::Over));
    assert_eq!((world.answers.streams(), world.answers.stats().streams_lost), (0, 1));
    assert_eq!(world.numbers(), [0_u64; 0]);
}

#[test]
fn invalid_frame_is_reported_to_the_caller() {
    let mut world = World::new(AnswerLimits::default());
    let question = world.ask(1, 1, 2);
    let cause = SendCause::BodyLength { announced: 4, given: 0 };
    let refused = |_, _: &GenericHeader, _| Err(Unsent::Refused(cause));
    let unanswered = world.answers.answer(question, plain(4), Bytes::new(), refused).unwrap_err();
    assert_eq!(unanswered.cause(), UnansweredCause::Unsendable(cause));
    let stream = world.answers.stream(unanswered.into_parts().0).unwrap();
    let part = world.answers.part(stream, plain(4), Bytes::new(), false, refused);
    assert_eq!(part, Err(PartError::Unsendable(cause)));
    assert_eq!(world.part(stream, true), Ok(()), "the stream is still active");
}

#[test]
fn renewed_link_sends_the_old_backlog_first() {
    let mut world = World::new(AnswerLimits::default());
    let [early, later] = [world.ask(1, 1, 0), world.ask(1, 2, 0)];
    world.fill(1);
    assert_eq!(world.ask_and_answer(1, 3), Ok(Answered::Kept));
    world.fill(2);
    assert_eq!(world.ask_and_answer(2, 4), Ok(Answered::Kept));
    assert_eq!(world.renewed(1, 2), []);
    assert_eq!(world.answers.kept(), 2, "the new link is full too");
    assert_eq!(world.answer(early, "a"), Ok(Answered::Kept), "it joins the backlog");
    world.drained(2);
    assert_eq!(world.numbers(), [3, 4, 1]);
    // After a second renewal, a request from the first link is answered on the third.
    world.renewed(2, 3);
    assert_eq!(world.answer(later, "b"), Ok(Answered::Sent));
    assert_eq!(world.queues.borrow().sent[0].0, 3);
}

/// This end closes a link, for example to retire a key, before the peer has dialed the next one.
#[test]
fn answers_given_during_a_renewal_use_the_new_link() {
    let mut world = World::new(AnswerLimits::default());
    let stream = world.stream(1, 2, 4);
    world.queues.borrow_mut().gone.insert(1);
    assert_eq!(world.ask_and_answer(1, 1), Ok(Answered::Kept));
    assert_matches!(world.part(stream, false), Err(PartError::Wait(_)));
    assert_eq!(world.renewed(1, 2), [stream]);
    assert_eq!(world.part(stream, false), Ok(()));
    assert_eq!(
        world.queues.borrow().sent.iter().map(|sent| (sent.0, sent.1)).collect::<Vec<_>>(),
        [(2, 1), (2, 2)]
    );
}

#[test]
fn parts_respect_the_window_and_the_send_queue() {
    let mut world = World::new(AnswerLimits::default());
    let stream = world.stream(1, 1, 2);
    assert_eq!([world.part(stream, false), world.part(stream, false)], [Ok(()), Ok(())]);
    assert_eq!(world.part(stream, false), Err(WAIT), "the window is full");
    assert_eq!(world.answers.take(route(1), &request(3, 1, MORE, 1)), Ok(RequestFrame::More(stream)));
    world.fill(1);
    assert_eq!(world.part(stream, false), Err(WAIT));
    // The backlog is sent before further parts.
    assert_eq!(world.ask_and_answer(1, 2), Ok(Answered::Kept));
    world.queues.borrow_mut().full.clear();
    assert_eq!(world.part(stream, false), Err(WAIT), "the link has not reported Drained");
    assert_eq!(world.drained(1), [stream]);
    assert_eq!(world.part(stream, false), Ok(()));
    assert_eq!(world.drained(1), [], "it was not full");
    assert_eq!(world.answers.take(route(1), &request(3, 1, MORE, 3)), Ok(RequestFrame::More(stream)));
    assert_eq!(world.part(stream, true), Ok(()));
    assert_eq!(world.part(stream, true), Err(PartError::Over));
    let sent: Vec<_> = world.queues.borrow().sent.iter().map(|sent| (sent.1, sent.2, sent.3)).collect();
    assert_eq!(sent, [(1, 1, 0), (1, 1, 1), (2, 0, 0), (1, 1, 2), (1, 2, 3)]);
    let stats = world.answers.stats();
    assert_eq!((stats.parts, stats.streams, stats.streams_finished, world.answers.streams()), (4, 1, 1, 0));
}

#[test]
fn invalid_window_updates_are_refused() {
    let mut world = World::new(AnswerLimits::default());
    let stream = world.stream(1, 1, 4);
    world.part(stream, false).unwrap();
    for consumed in [2, u32::MAX] {
        let more = request(3, 1, MORE, consumed);
        assert_eq!(world.answers.take(route(1), &more), Err(Unmatched::Malformed));
    }
    assert_eq!(world.answers.take(route(1), &request(3, 1, MORE, 1)), Ok(RequestFrame::More(stream)));
    assert_eq!(world.answers.take(route(1), &request(3, 1, MORE, 0)), Err(Unmatched::Malformed));
    // A stream is identified by link, life and number together.
    for (link, header) in
        [(2, request(3, 1, MORE, 1)), (1, request(4, 1, MORE, 1)), (1, request(3, 2, STOP, 0))]
    {
        assert_eq!(world.answers.take(route(link), &header), Err(Unmatched::Late));
    }
}

#[test]
fn stream_ends_on_stop_abort_or_link_failure() {
    let mut world = World::new(AnswerLimits::default());
    let [stopped, broken, lost, gone] = [1, 2, 3, 4].map(|link| world.stream(link, 7, 1));
    assert_eq!(world.answers.take(route(1), &request(3, 7, STOP, 0)), Ok(RequestFrame::Stopped(stopped)));
    let send =
        |route: Route, header: &GenericHeader, body| world.queues.borrow_mut().send(route, header, body);
    assert_eq!(world.answers.abort(broken, 500, send), Ok(()));
    assert_eq!(world.answers.link_down(LinkId(3)), [lost]);
    world.queues.borrow_mut().gone.insert(4);
    assert_eq!(world.part(gone, false), Err(PartError::Wait(Bytes::from("abc"))));
    assert_eq!(world.answers.link_down(LinkId(4)), [gone]);
    for stream in [stopped, broken, lost, gone] {
        assert_eq!(world.part(stream, false), Err(PartError::Over));
    }
    assert_eq!(world.queues.borrow().sent, [(2, 7, 3, 500, Bytes::new())]);
    let stats = world.answers.stats();
    assert_eq!((stats.streams_stopped, stats.streams_broken, stats.streams_lost), (1, 1, 2));
    assert_eq!(world.answers.streams(), 0);
}

#[test]
fn stream_needs_a_window_and_respects_the_per_link_limit() {
    let mut world = World::new(AnswerLimits::default().streams(2));
    let whole = world.ask(1, 1, 0);
    let whole = world.answers.stream(whole).unwrap_err();
    assert_eq!(world.answer(whole, "whole"), Ok(Answered::Sent));
    let first = world.stream(1, 2, 1);
    let again = world.ask(1, 2, 1);
    assert!(world.answers.stream(again).is_err(), "the same question twice");
    world.stream(1, 3, 1);
    let third = world.ask(1, 4, 1);
    let third = world.answers.stream(third).unwrap_err();
    world.stream(2, 1, 1); // The limit is per link.
    world.part(first, true).unwrap();
    assert!(world.answers.stream(third).is_ok());
}

#[test]
fn stream_continues_on_a_renewed_link() {
    let mut world = World::new(AnswerLimits::default());
    let stream = world.stream(1, 1, 2);
    world.part(stream, false).unwrap();
    world.fill(1);
    assert_eq!(world.part(stream, false), Err(WAIT));
    assert_eq!(world.renewed(1, 2), [stream]);
    world.part(stream, false).unwrap();
    assert_eq!(world.answers.take(route(1), &request(3, 1, MORE, 2)), Err(Unmatched::Late));
    assert_eq!(world.answers.take(route(2), &request(3, 1, MORE, 2)), Ok(RequestFrame::More(stream)));
    world.part(stream, true).unwrap();
    let sent: Vec<_> = world.queues.borrow().sent.iter().map(|sent| (sent.0, sent.2, sent.3)).collect();
    assert_eq!(sent, [(1, 1, 0), (2, 1, 1), (2, 2, 2)]);
}
