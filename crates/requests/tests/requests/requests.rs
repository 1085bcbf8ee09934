//! `Requests` in isolation: the effect of each reply and link event on the table.

use std::assert_matches;
use std::time::{Duration, Instant};

use crate::support::{CLUSTER, COMMANDS, at, plain, read, reply, route};
use bytes::Bytes;
use replink_frame::{Command, GenericHeader};
use replink_requests::RequestId;
use replink_requests::tables::{Reply, RequestOptions, RequestStats, Requests, TooMany, Unmatched, Unsent};
use replink_transport::mesh::LinkId;

const LIFE: u64 = 0x1234_5678_9abc_def0;
const WHOLE: u8 = 0;
const PART: u8 = 1;
const LAST: u8 = 2;
const REFUSED: u8 = 3;
const MORE: u8 = 1;
const STOP: u8 = 2;

type Table = Requests<&'static str>;

/// Reads one counter, minus the increments from earlier cases.
type Count = fn(&RequestStats) -> u64;

fn table(pending_max: usize) -> Table {
    Requests::new(COMMANDS, CLUSTER, LIFE, pending_max)
}

fn start(table: &mut Table, link: u64, options: RequestOptions, waiter: &'static str) -> RequestId {
    table.start(route(link), &mut plain(0), options, waiter).unwrap()
}

/// Starts a request on `link` with a window of four, and delivers its first part.
fn begin(table: &mut Table, link: u64, waiter: &'static str) -> RequestId {
    let mut header = plain(0);
    let request = table.start(route(link), &mut header, later().parts(4), waiter).unwrap();
    let part = table.take(route(link), &reply(LIFE, read(&header).1, PART, 0));
    assert_matches!(part, Ok(Reply::Part { index: 0, .. }));
    request
}

fn later() -> RequestOptions {
    RequestOptions::until(Instant::now() + Duration::from_secs(3600))
}

fn flushed(table: &mut Table) -> Vec<(u64, u64, u8, u32)> {
    let mut flushed = Vec::new();
    table.flush(|route, header, body| {
        assert!(body.is_empty() && header.body_len() == 0 && header.cluster == CLUSTER);
        assert_eq!(header.command, COMMANDS.request());
        let (life, number, kind, value) = read(header);
        assert_eq!(life, LIFE);
        flushed.push((route.link.0, number, kind, value));
        Ok(())
    });
    flushed
}

#[test]
fn start_changes_only_the_command_and_the_mark() {
    let mut table = table(2);
    let mut header = plain(77);
    header.view = 5.into();
    header.reserved_command[..104].fill(8);
    let mut expected = header;
    table.start(route(1), &mut header, later().parts(9), "a").unwrap();
    assert_eq!(read(&header), (LIFE, 1, 0, 9));
    expected.command = COMMANDS.request();
    assert_eq!(header.bytes()[..232], expected.bytes()[..232]);
    let mut second = plain(0);
    table.start(route(1), &mut second, later(), "b").unwrap();
    assert_eq!(read(&second), (LIFE, 2, 0, 0));
}

#[test]
fn each_answer_reaches_its_waiter_once() {
    let mut table = table(9);
    for (link, waiter) in [(1, "a"), (2, "b"), (1, "c")] {
        start(&mut table, link, later(), waiter);
    }
    assert_eq!(table.take(route(1), &reply(LIFE, 3, WHOLE, 0)), Ok(Reply::Whole("c")));
    assert_eq!(table.take(route(2), &reply(LIFE, 2, WHOLE, 0)), Ok(Reply::Whole("b")));
    assert_eq!(table.take(route(2), &reply(LIFE, 2, WHOLE, 0)), Err(Unmatched::Late));
    assert_eq!(
        table.take(route(1), &reply(LIFE, 1, REFUSED, 404)),
        Ok(Reply::Refused { reason: 404, waiter: "a" })
    );
    assert_eq!(table.pending(), 0);
    let stats = table.stats();
    assert_eq!((stats.started, stats.answered, stats.refused, stats.late), (3, 2, 1, 1));
}

#[test]
fn unmatched_replies_are_classified_and_change_nothing() {
    let mut table = table(9);
    start(&mut table, 1, later(), "a");
    let mut no_mark = reply(LIFE, 1, WHOLE, 0);
    no_mark.reserved_command[127] = 1;
    let mut another_command = reply(LIFE, 1, WHOLE, 0);
    another_command.command = Command::REPLY;
    let cases: [(u64, GenericHeader, Unmatched, Count); 7] = [
        (2, reply(LIFE, 1, WHOLE, 0), Unmatched::WrongLink, |stats| stats.wrong_link),
        (1, reply(LIFE ^ 1, 1, WHOLE, 0), Unmatched::Foreign, |stats| stats.foreign),
        (1, reply(LIFE, 2, WHOLE, 0), Unmatched::Foreign, |stats| stats.foreign - 1),
        (1, reply(LIFE, 0, WHOLE, 0), Unmatched::Foreign, |stats| stats.foreign - 2),
        (1, reply(LIFE, 1, 4, 0), Unmatched::Malformed, |stats| stats.malformed),
        (1, no_mark, Unmatched::Malformed, |stats| stats.malformed - 1),
        (1, another_command, Unmatched::Malformed, |stats| stats.malformed - 2),
    ];
    for (link, header, unmatched, count) in cases {
        assert_eq!(table.take(route(link), &header), Err(unmatched));
        assert_eq!(count(&table.stats()), 1, "{unmatched}");
        assert_eq!(table.pending(), 1);
    }
    assert_eq!(table.take(route(1), &reply(LIFE, 1, WHOLE, 0)), Ok(Reply::Whole("a")));
}

#[test]
fn outstanding_requests_are_limited() {
    let mut table = table(2);
    let first = start(&mut table, 1, later(), "a");
    start(&mut table, 1, later(), "b");
    assert_eq!(table.start(route(2), &mut plain(0), later(), "c"), Err(TooMany("c")));
    assert_eq!(table.cancel(first), Some("a"));
    // A cancelled stream keeps its slot until its stop is flushed.
    let second = begin(&mut table, 1, "c");
    assert_eq!(table.cancel(second), Some("c"));
    assert_eq!(table.start(route(2), &mut plain(0), later(), "d"), Err(TooMany("d")));
    assert_eq!(flushed(&mut table), [(1, 3, STOP, 0)]);
    start(&mut table, 2, later(), "d");
}

/// A peer knows the request numbers, so it can send parts for requests that have ended.
#[test]
fn late_parts_do_not_block_new_requests() {
    let mut table = table(2);
    for number in 1..=200 {
        let request = start(&mut table, 1, later(), "a");
        assert_eq!(table.cancel(request), Some("a"));
        assert_eq!(table.take(route(1), &reply(LIFE, number, PART, 0)), Err(Unmatched::Late));
    }
    start(&mut table, 2, later(), "b");
    // The parts may be legitimate, so stops are sent, up to a limit.
    let flushed = flushed(&mut table);
    assert!(flushed.starts_with(&[(1, 1, STOP, 0), (1, 2, STOP, 0)]) && flushed.len() == 64, "{flushed:?}");
}

/// A streaming request that a full queue refused is cancelled. The peer never saw it, so no stop may occupy
/// its slot.
#[test]
fn peer_that_does_not_read_does_not_block_new_requests() {
    let mut table = table(2);
    for _ in 0..2 {
        let request = start(&mut table, 1, later().parts(4), "a");
        assert_eq!(table.cancel(request), Some("a"));
        table.flush(|_, _, body| Err(Unsent::Full(body)));
    }
    start(&mut table, 2, later(), "b");
    assert_eq!(flushed(&mut table), [], "there is nothing to stop");
}

/// A request cancelled before its first part is stopped when that part arrives, however many arrive at once.
/// With a window of one no further part comes, so nothing else would end the stream.
#[test]
fn late_stops_cover_the_whole_table() {
    let mut table = table(200);
    let requests: Vec<_> = (0..200).map(|_| start(&mut table, 1, later().parts(1), "a")).collect();
    for request in requests {
        table.cancel(request).unwrap();
    }
    for number in 1..=200 {
        assert_eq!(table.take(route(1), &reply(LIFE, number, PART, 0)), Err(Unmatched::Late));
    }
    assert!(flushed(&mut table).into_iter().eq((1..=200).map(|number| (1, number, STOP, 0))));
}

#[test]
fn requests_expire_at_their_deadline() {
    let (mut table, epoch) = (table(9), Instant::now());
    assert_eq!(table.next_deadline(), None);
    let [a, b, c] = [("a", 30), ("b", 10), ("c", 20)].map(|(waiter, seconds)| {
        table.start(route(1), &mut plain(0), RequestOptions::until(at(epoch, seconds)), waiter).unwrap()
    });
    assert_eq!(table.next_deadline(), Some(at(epoch, 10)));
    assert_eq!(table.expire(at(epoch, 9)), []);
    assert!(table.set_deadline(a, at(epoch, 15)));
    assert_eq!(table.expire(at(epoch, 15)), [(b, "b"), (a, "a")]);
    assert!(!table.set_deadline(a, at(epoch, 99)));
    assert_eq!(table.next_deadline(), Some(at(epoch, 20)));
    assert_eq!(table.take(route(1), &reply(LIFE, 1, WHOLE, 0)), Err(Unmatched::Late));
    assert_eq!(table.take(route(1), &reply(LIFE, 3, WHOLE, 0)), Ok(Reply::Whole("c")));
    assert_eq!(table.cancel(c), None);
    assert_eq!((table.next_deadline(), table.expire(at(epoch, 999))), (None, vec![]));
    assert_eq!(table.stats().expired, 2);
}

#[test]
fn link_down_fails_its_requests() {
    let mut table = table(9);
    let [a, _, c] =
        [(1, "a"), (2, "b"), (1, "c")].map(|(link, waiter)| start(&mut table, link, later(), waiter));
    assert_eq!(table.link_down(LinkId(1)), [(a, "a"), (c, "c")]);
    assert_eq!(table.link_down(LinkId(1)), []);
    assert_eq!(table.stats().lost, 2);
    // The peer's next link has a different id.
    assert_eq!(table.take(route(3), &reply(LIFE, 1, WHOLE, 0)), Err(Unmatched::Late));
    assert_eq!(table.take(route(2), &reply(LIFE, 2, WHOLE, 0)), Ok(Reply::Whole("b")));
}

#[test]
fn renewal_keeps_requests_outstanding() {
    let mut table = table(9);
    for waiter in ["a", "b"] {
        start(&mut table, 1, later(), waiter);
    }
    table.link_renewed(LinkId(1), LinkId(2));
    assert_eq!(table.take(route(1), &reply(LIFE, 1, WHOLE, 0)), Err(Unmatched::WrongLink));
    assert_eq!(table.take(route(2), &reply(LIFE, 1, WHOLE, 0)), Ok(Reply::Whole("a")));
    assert_eq!(table.link_down(LinkId(1)), []);
    table.link_renewed(LinkId(2), LinkId(3));
    assert_eq!(table.link_down(LinkId(3)).len(), 1);
}

#[test]
fn parts_are_delivered_in_order_with_window_updates() {
    let mut table = table(9);
    let request = start(&mut table, 1, later().parts(3), "a");
    for index in 0..8 {
        let part = table.take(route(1), &reply(LIFE, 1, PART, index));
        assert_eq!(part, Ok(Reply::Part { request, index, waiter: &mut "a" }));
        table.consumed(request);
    }
    // An update is due after each half window: 2 of 3 parts.
    assert_eq!(flushed(&mut table), [(1, 1, MORE, 8)], "window updates are merged");
    table.consumed(request);
    assert_eq!(flushed(&mut table), [], "there is no part left to consume");
    assert_eq!(table.take(route(1), &reply(LIFE, 1, LAST, 8)), Ok(Reply::Last { index: 8, waiter: "a" }));
    table.consumed(request);
    assert_eq!((flushed(&mut table), table.pending(), table.stats().answered), (vec![], 0, 1));
}

/// This end closes a link before its renewal is up. The responder would wait forever for a lost update.
#[test]
fn window_update_moves_to_the_renewed_link() {
    let mut table = table(9);
    let request = start(&mut table, 1, later().parts(1), "a");
    assert_matches!(table.take(route(1), &reply(LIFE, 1, PART, 0)), Ok(Reply::Part { .. }));
    table.consumed(request);
    table.flush(|_, _, body| Err(Unsent::Gone(body)));
    table.link_renewed(LinkId(1), LinkId(2));
    assert_eq!(flushed(&mut table), [(2, 1, MORE, 1)]);
}

/// A responder with a full window sends no further part, so nothing would trigger another stop.
#[test]
fn stop_moves_to_the_renewed_link() {
    let mut table = table(9);
    let cancelled = start(&mut table, 1, later().parts(1), "a");
    let late = start(&mut table, 1, later().parts(1), "b");
    assert_matches!(table.take(route(1), &reply(LIFE, 1, PART, 0)), Ok(Reply::Part { .. }));
    assert_eq!((table.cancel(cancelled), table.cancel(late)), (Some("a"), Some("b")));
    assert_eq!(table.take(route(1), &reply(LIFE, 2, PART, 0)), Err(Unmatched::Late));
    table.flush(|_, _, body| Err(Unsent::Gone(body)));
    table.link_renewed(LinkId(1), LinkId(2));
    assert_eq!(flushed(&mut table), [(2, 1, STOP, 0), (2, 2, STOP, 0)]);
}

#[test]
fn part_out_of_order_or_beyond_the_window_breaks_the_stream() {
    // Each case: the window, the parts received, the parts consumed, and the index of the invalid part.
    for (window, taken, consumed, index) in
        [(4, 0, 0, 1), (4, 2, 0, 1), (4, 2, 2, 3), (2, 2, 0, 2), (2, 3, 1, 3), (0, 0, 0, 0)]
    {
        let mut table = table(9);
        let request = start(&mut table, 1, later().parts(window), "a");
        for index in 0..taken {
            if index >= window {
                table.consumed(request);
            }
            assert_matches!(table.take(route(1), &reply(LIFE, 1, PART, index)), Ok(Reply::Part { .. }));
        }
        if taken <= window {
            (0..consumed).for_each(|_| table.consumed(request));
        }
        assert_eq!(table.take(route(1), &reply(LIFE, 1, LAST, index)), Ok(Reply::Broken { waiter: "a" }));
        assert_eq!((table.pending(), table.stats().broken), (0, 1));
        let stops = if window == 0 { vec![] } else { vec![(1, 1, STOP, 0)] };
        assert_eq!(flushed(&mut table), stops);
    }
}

#[test]
fn cancel_sends_a_stop_and_late_parts_repeat_it() {
    let mut table = table(9);
    let whole = start(&mut table, 1, later(), "a");
    let streamed = begin(&mut table, 1, "b");
    assert_eq!(
        (table.cancel(whole), table.cancel(streamed), table.cancel(streamed)),
        (Some("a"), Some("b"), None)
    );
    assert_eq!(flushed(&mut table), [(1, 2, STOP, 0)]);
    assert_eq!(flushed(&mut table), []);
    for index in 1..3 {
        assert_eq!(table.take(route(1), &reply(LIFE, 2, PART, index)), Err(Unmatched::Late));
    }
    assert_eq!(flushed(&mut table), [(1, 2, STOP, 0)]);
    assert_eq!(table.take(route(1), &reply(LIFE, 2, LAST, 3)), Err(Unmatched::Late));
    assert_eq!(table.take(route(1), &reply(LIFE, 1, WHOLE, 0)), Err(Unmatched::Late));
    assert_eq!(flushed(&mut table), [], "a finished answer needs no stop");
    assert_eq!((table.stats().cancelled, table.stats().late), (2, 4));
}

#[test]
fn streams_for_the_previous_process_are_stopped() {
    let mut before = table(9);
    begin(&mut before, 1, "a");
    start(&mut before, 1, later(), "b");
    assert_eq!(before.cancel_all().into_iter().map(|(_, waiter)| waiter).collect::<Vec<_>>(), ["a", "b"]);
    assert_eq!((before.pending(), before.stats().cancelled, before.next_deadline()), (0, 2, None));
    assert_eq!(flushed(&mut before), [(1, 1, STOP, 0)]);

    let mut after: Table = Requests::new(COMMANDS, CLUSTER, LIFE + 1, 9);
    for kind in [WHOLE, LAST, REFUSED, PART] {
        let header = reply(LIFE, 3, kind, 0);
        assert_eq!(after.take(route(1), &header), Err(Unmatched::Foreign));
        assert_eq!(flushed(&mut after), [], "another table of this process may know it");
        after.cancel_foreign(route(1), &header);
        assert_eq!(flushed(&mut after), if kind == PART { vec![(1, 3, STOP, 0)] } else { vec![] });
    }
    start(&mut after, 1, later().parts(4), "c");
    after.cancel_foreign(route(1), &reply(LIFE + 1, 1, PART, 1));
    assert_eq!(flushed(&mut after), [], "the table does not cancel_foreign its own request");
}

#[test]
fn refused_flow_control_frames_stay_pending() {
    let mut table = table(9);
    for link in [1, 1, 2] {
        let request = begin(&mut table, link, "a");
        table.cancel(request).unwrap();
    }
    let mut asked = Vec::new();
    table.flush(|route, header, body| {
        asked.push((route.link.0, read(header).1));
        if route.link.0 == 1 { Err(Unsent::Full(body)) } else { Err(Unsent::Gone(body)) }
    });
    assert_eq!(asked, [(1, 1), (2, 3)], "a full link is tried only once");
    table.link_renewed(LinkId(1), LinkId(5));
    assert_eq!(flushed(&mut table), [(2, 3, STOP, 0), (5, 1, STOP, 0), (5, 2, STOP, 0)]);
    // A link's pending frames are dropped when it goes down.
    let request = begin(&mut table, 5, "a");
    table.cancel(request).unwrap();
    assert_eq!(table.link_down(LinkId(5)), []);
    assert_eq!(flushed(&mut table), []);
    table.flush(|_, _, _: Bytes| panic!("no frame is pending"));
}
