//! Requests between whole nodes on loopback.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bytes::Bytes;
use replink_frame::{Command, GenericHeader, ReplicaId};
use replink_requests::RequestId;
use replink_requests::tables::{
    AnswerLimits, Answers, Commands, IncomingRequest, PartError, Reply, RequestFrame, RequestOptions,
    Requests, Route, StreamId, Unsent,
};
use replink_tests::drivers;
use replink_tests::links::AUTH;
use replink_tests::nodes::{ClusterFixture, FAST_RECONNECT};
use replink_tests::watchdog::{TEST_TIME_MAX, with_watchdog};
use replink_transport::incarnation;
use replink_transport::node::{Event, Handle, Node, NodeOptions, Shard, To};

const COMMANDS: Commands = Commands::new(Command(40), Command(41));

/// The size of each part of a stream.
const PART: usize = 64 * 1024;
const WINDOW: u32 = 4;

/// The outcome of a request.
#[derive(Clone, PartialEq, Eq, Debug)]
enum End {
    Whole(Bytes),
    Parts(usize),
    Refused(u32),
    Lost,
    Expired,
}

/// A request's name in the test, and the number of parts received.
struct Waiter {
    name: u64,
    parts: usize,
}

/// A one-shard replica that both sends and answers requests.
struct Member {
    shard: Shard,
    handle: Handle,
    requests: Requests<Waiter>,
    answers: Answers,
    ups: usize,
    renewed: usize,
    ends: BTreeMap<u64, End>,
    /// Requests that are deliberately left unanswered.
    held: Vec<IncomingRequest>,
    /// How many bytes each stream still has to send.
    streams: BTreeMap<StreamId, usize>,
    /// The names of the requests, in the order in which their final replies arrived.
    order: Vec<u64>,
}

impl Member {
    fn start(fixture: &ClusterFixture, id: u8, link: &str) -> Self {
        let node = Node::with_listener(
            fixture.config(AUTH, link),
            NodeOptions::new(ReplicaId(id)),
            fixture.listener(id),
        );
        let shard = drivers::shards(node.unwrap(), 1).remove(0);
        let handle = shard.handle();
        Self {
            requests: Requests::new(COMMANDS, handle.cluster(), incarnation().unwrap(), 1000),
            answers: Answers::new(COMMANDS, AnswerLimits::default()),
            shard,
            handle,
            ups: 0,
            renewed: 0,
            ends: BTreeMap::new(),
            held: Vec::new(),
            streams: BTreeMap::new(),
            order: Vec::new(),
        }
    }

    /// Sends a request called `name` to the other replica.
    fn ask(&mut self, name: u64, lane: u16, body: &'static str, timeout: Duration) -> RequestId {
        let peer = ReplicaId(1 - self.handle.replica().0);
        let options =
            RequestOptions::until(Instant::now() + timeout).parts(if lane == 0 { 0 } else { WINDOW });
        let mut header = GenericHeader::new(self.handle.cluster(), Command::PREPARE, body.len());
        loop {
            let sender = self.handle.sender(peer, lane).expect("the link is up");
            let route = Route::new(sender.link(), peer, lane);
            let waiter = Waiter { name, parts: 0 };
            let request = self.requests.start(route, &mut header, options, waiter).ok().unwrap();
            match sender.queue(&header, body) {
                Ok(()) => return request,
                // The link is being renewed; retry.
                Err(_) => drop(self.requests.cancel(request)),
            }
        }
    }

    fn poll(&mut self) {
        let Self { shard, handle, requests, answers, ends, held, streams, .. } = self;
        let mut send = |route: Route, header: &GenericHeader, body| {
            let to = To::back(route.link, route.peer, route.lane);
            handle.queue(to, header, body).map_err(Unsent::from)
        };
        let mut events = shard.poll(Some(Duration::from_millis(1))).unwrap();
        while let Some(event) = events.next() {
            match event {
                Event::Up(_) => self.ups += 1,
                Event::Frame { link, peer, lane, frame } if COMMANDS.is_request(frame.header()) => {
                    match answers.take(Route::new(link, peer, lane), frame.header()) {
                        Ok(RequestFrame::Question(question)) => match frame.body() {
                            b"hold" => held.push(question),
                            b"refuse" => drop(answers.refuse(question, 403, &mut send).unwrap()),
                            b"large" => {
                                streams.insert(answers.stream(question).unwrap(), 8 << 20);
                            }
                            body => {
                                let body = Bytes::from([b"re: ", body].concat());
                                let header =
                                    GenericHeader::new(handle.cluster(), Command::PREPARE, body.len());
                                answers.answer(question, header, body, &mut send).unwrap();
                            }
                        },
                        Ok(RequestFrame::Stopped(stream)) => drop(streams.remove(&stream)),
                        Ok(_) | Err(_) => {}
                    }
                }
                Event::Frame { link, peer, lane, frame } if COMMANDS.is_reply(frame.header()) => {
                    let (waiter, end) = match requests.take(Route::new(link, peer, lane), frame.header()) {
                        Ok(Reply::Whole(waiter)) => (waiter, End::Whole(frame.into_body())),
                        Ok(Reply::Part { request, waiter, .. }) => {
                            assert_eq!(frame.body(), vec![7; PART]);
                            waiter.parts += 1;
                            requests.consumed(request);
                            continue;
                        }
                        Ok(Reply::Last { waiter, .. }) => {
                            let parts = waiter.parts + 1;
                            (waiter, End::Parts(parts))
                        }
                        Ok(Reply::Refused { reason, waiter }) => (waiter, End::Refused(reason)),
                        Ok(other) => panic!("{:?}", matches!(other, Reply::Broken { .. })),
                        Err(_) => continue,
                    };
                    self.order.push(waiter.name);
                    ends.insert(waiter.name, end);
                }
                Event::Down(down) => {
                    let lost = requests.link_down(down.link);
                    ends.extend(lost.into_iter().map(|(_, waiter)| (waiter.name, End::Lost)));
                    for stream in answers.link_down(down.link) {
                        streams.remove(&stream);
                    }
                }
                Event::Renewed { link, by, .. } => {
                    self.renewed += 1;
                    requests.link_renewed(link, by);
                    answers.link_renewed(link, by, &mut send);
                }
                Event::Drained { link, .. } => {
                    answers.drained(link, &mut send);
                }
                _ => {}
            }
        }
        // On every iteration, send the parts that fit and the pending flow-control frames.
        let cluster = handle.cluster();
        streams.retain(|&stream, left| {
            while answers.has_capacity(stream) {
                let is_last = *left == PART;
                let header = GenericHeader::new(cluster, Command::PREPARE, PART);
                match answers.part(stream, header, vec![7; PART].into(), is_last, &mut send) {
                    Ok(()) => *left -= PART,
                    Err(PartError::Wait(_)) => break,
                    Err(error) => panic!("{error}"),
                }
                if is_last {
                    return false;
                }
            }
            true
        });
        requests.flush(&mut send);
        let expired = requests.expire(Instant::now());
        ends.extend(expired.into_iter().map(|(_, waiter)| (waiter.name, End::Expired)));
    }
}

const LONG: Duration = TEST_TIME_MAX;

fn until(members: &mut [&mut Member], what: &str, mut done: impl FnMut(&[&mut Member]) -> bool) {
    let deadline = Instant::now() + TEST_TIME_MAX / 2;
    while !done(members) {
        assert!(Instant::now() < deadline, "timed out waiting until {what}");
        for member in &mut *members {
            member.poll();
        }
    }
}

fn two(link: &str) -> (ClusterFixture, Member, Member) {
    let fixture = ClusterFixture::new(2, "");
    let link = format!("{FAST_RECONNECT}lanes = 2\n{link}");
    let [mut zero, mut one] = [0, 1].map(|id| Member::start(&fixture, id, &link));
    until(&mut [&mut zero, &mut one], "both lanes are up", |all| all.iter().all(|member| member.ups >= 2));
    (fixture, zero, one)
}

#[test]
fn both_nodes_get_their_own_answers() {
    with_watchdog(|| {
        let (_fixture, mut zero, mut one) = two("");
        for name in 0..100 {
            zero.ask(name, 0, "from zero", LONG);
            one.ask(name, 0, if name % 10 == 3 { "refuse" } else { "from one" }, LONG);
        }
        until(&mut [&mut zero, &mut one], "all is answered", |all| {
            all.iter().all(|member| member.ends.len() == 100)
        });
        for name in 0..100 {
            assert_eq!(zero.ends[&name], End::Whole(Bytes::from("re: from zero")));
            let refused = name % 10 == 3;
            let expected = if refused { End::Refused(403) } else { End::Whole(Bytes::from("re: from one")) };
            assert_eq!(one.ends[&name], expected);
        }
        assert!(zero.order.iter().copied().eq(0..100), "in order on one link");
    });
}

#[test]
fn link_failure_fails_requests_and_late_answers_are_dropped() {
    with_watchdog(|| {
        let (fixture, mut zero, mut one) = two("");
        for name in 0..50 {
            zero.ask(name, 0, "hold", LONG);
            one.ask(name, 0, "hold", LONG);
        }
        until(&mut [&mut zero, &mut one], "the requests are held", |all| {
            all.iter().all(|one| one.held.len() == 50)
        });
        let ups = zero.ups;
        drop(one);
        until(&mut [&mut zero], "all requests have failed", |all| all[0].ends.len() == 50);
        assert!(zero.ends.values().all(|end| *end == End::Lost));
        assert_eq!(zero.requests.pending(), 0);
        let mut one = Member::start(&fixture, 1, &format!("{FAST_RECONNECT}lanes = 2\n"));
        until(&mut [&mut zero, &mut one], "the nodes have reconnected", |all| {
            all[0].ups == ups + 2 && all[1].ups == 2
        });
        // Answers to the previous process must be dropped.
        let late = zero.held.drain(..).map(|question| {
            let header = GenericHeader::new(zero.handle.cluster(), Command::PREPARE, 0);
            let send = |route: Route, header: &GenericHeader, body| {
                let to = To::back(route.link, route.peer, route.lane);
                zero.handle.queue(to, header, body).map_err(Unsent::from)
            };
            zero.answers.answer(question, header, Bytes::new(), send).unwrap()
        });
        assert_eq!(late.collect::<Vec<_>>(), [replink_requests::tables::Answered::Dropped; 50]);
        one.ask(99, 0, "hello", LONG);
        until(&mut [&mut zero, &mut one], "it is answered", |all| all[1].ends.len() == 1);
        assert_eq!(one.ends[&99], End::Whole(Bytes::from("re: hello")));
        let stats = one.requests.stats();
        assert_eq!((stats.late, stats.foreign, stats.wrong_link), (0, 0, 0));
        assert_eq!(zero.answers.stats().dropped, 50);
    });
}

#[test]
fn restarted_process_ignores_answers_to_its_predecessor() {
    with_watchdog(|| {
        let (fixture, mut zero, mut one) = two("");
        one.ask(1, 0, "hold", LONG);
        until(&mut [&mut zero, &mut one], "it is held", |all| all[0].held.len() == 1);
        let ups = zero.ups;
        drop(one);
        let mut one = Member::start(&fixture, 1, &format!("{FAST_RECONNECT}lanes = 2\n"));
        until(&mut [&mut zero, &mut one], "the nodes have reconnected", |all| {
            all[0].ups == ups + 2 && all[1].ups == 2
        });
        one.ask(1, 0, "hold", LONG);
        let question = zero.held.remove(0);
        let header = GenericHeader::new(zero.handle.cluster(), Command::PREPARE, 0);
        // Address the replica instead of using `To::back`, so that the answer reaches the new process.
        let send_to_replica = |route: Route, header: &GenericHeader, body| {
            zero.handle.queue((route.peer, route.lane), header, body).map_err(Unsent::from)
        };
        zero.answers.answer(question, header, Bytes::new(), send_to_replica).unwrap();
        until(&mut [&mut zero, &mut one], "it is refused", |all| all[1].requests.stats().foreign == 1);
        assert_eq!(one.requests.pending(), 1, "the new request with the same number is unaffected");
    });
}

#[test]
fn request_expires_and_its_late_answer_is_dropped() {
    with_watchdog(|| {
        let (_fixture, mut zero, mut one) = two("");
        zero.ask(1, 0, "hold", Duration::from_millis(20));
        zero.ask(2, 0, "hold", LONG);
        until(&mut [&mut zero, &mut one], "one request has expired", |all| {
            all[0].ends.len() == 1 && all[1].held.len() == 2
        });
        assert_eq!(zero.ends[&1], End::Expired);
        for question in one.held.drain(..) {
            let header = GenericHeader::new(one.handle.cluster(), Command::PREPARE, 0);
            let send = |route: Route, header: &GenericHeader, body| {
                one.handle.queue((route.peer, route.lane), header, body).map_err(Unsent::from)
            };
            one.answers.answer(question, header, Bytes::new(), send).unwrap();
        }
        until(&mut [&mut zero, &mut one], "the other is answered", |all| all[0].ends.len() == 2);
        assert_eq!(zero.ends[&2], End::Whole(Bytes::new()));
        assert_eq!(zero.requests.stats().late, 1);
    });
}

#[test]
fn large_answer_does_not_block_small_ones() {
    with_watchdog(|| {
        // The queue is shorter than the answer, so the stream must wait for capacity.
        let (_fixture, mut zero, mut one) = two("send_queue_frames = 2\n");
        zero.ask(1, 1, "large", LONG);
        let mut asked = 1;
        until(&mut [&mut zero, &mut one], "the large answer begins", |all| all[1].answers.stats().parts > 0);
        while !zero.ends.contains_key(&1) {
            asked += 1;
            zero.ask(asked, 0, "small", LONG);
            until(&mut [&mut zero, &mut one], "a small one is answered", |all| {
                all[0].ends.contains_key(&asked)
            });
            let under_way = one.answers.stats().parts - zero.requests.stats().answered;
            assert!(under_way <= (8 << 20) / PART as u64);
        }
        assert_eq!(zero.ends[&1], End::Parts((8 << 20) / PART));
        assert!(asked > 5, "only {asked} small ones in the time of the large one");
        assert_eq!(one.answers.stats().streams_finished, 1);
    });
}

#[test]
fn cancelled_stream_stops_and_interrupted_stream_fails() {
    with_watchdog(|| {
        let (_fixture, mut zero, mut one) = two("");
        let unwanted = zero.ask(1, 1, "large", LONG);
        zero.requests.cancel(unwanted).unwrap();
        until(&mut [&mut zero, &mut one], "it stops", |all| {
            let stats = all[1].answers.stats();
            stats.asked == 1 && stats.streams_stopped == 1
        });
        zero.ask(2, 1, "large", LONG);
        until(&mut [&mut zero, &mut one], "it begins", |all| {
            all[1].answers.stats().parts > u64::from(WINDOW)
        });
        assert!(!zero.ends.contains_key(&2));
        drop(one);
        until(&mut [&mut zero], "it has failed", |all| all[0].ends.contains_key(&2));
        assert_eq!(zero.ends[&2], End::Lost);
    });
}

#[test]
fn renewals_lose_no_requests() {
    with_watchdog(|| {
        let (_fixture, mut zero, mut one) = two("link_max_age = \"30ms\"\n");
        let mut asked = 0;
        until(&mut [&mut zero, &mut one], "several links were renewed", |all| {
            all.iter().all(|member| member.renewed >= 6)
        });
        while zero.renewed < 12 {
            asked += 1;
            zero.ask(asked, 0, "small", LONG);
            one.ask(asked, 0, "small", LONG);
            if asked % 50 == 1 {
                zero.ask(1_000_000 + asked, 1, "large", LONG);
            }
            zero.poll();
            one.poll();
        }
        until(&mut [&mut zero, &mut one], "all is answered", |all| {
            all.iter().all(|member| member.requests.pending() == 0)
        });
        for member in [&zero, &one] {
            let lost: Vec<_> =
                member.ends.iter().filter(|(_, end)| matches!(end, End::Lost | End::Expired)).collect();
            assert_eq!(lost, [], "of {asked}");
            let stats = member.requests.stats();
            assert_eq!((stats.late, stats.foreign, stats.wrong_link), (0, 0, 0));
        }
    });
}
