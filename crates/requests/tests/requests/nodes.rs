//! Requests between whole nodes on loopback.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bytes::Bytes;
use replink_frame::{Command, GenericHeader, ReplicaId};
use replink_requests::{
    AnswerLimits, Answers, Asked, Commands, PartError, Question, Reply, RequestId, Requests, Route, StreamId,
    Terms, Unsent,
};
use replink_tests::drivers;
use replink_tests::links::AUTH;
use replink_tests::nodes::{Ground, QUICK};
use replink_tests::watchdog::{TEST_TIME_MAX, watched};
use replink_transport::incarnation;
use replink_transport::node::{Event, Handle, Node, NodeOptions, Shard, To};

const COMMANDS: Commands = Commands::new(Command(40), Command(41));

/// How large the parts of a stream are here.
const PART: usize = 64 * 1024;
const WINDOW: u32 = 4;

/// What has become of a request.
#[derive(Clone, PartialEq, Eq, Debug)]
enum End {
    Whole(Bytes),
    Parts(usize),
    Refused(u32),
    Lost,
    Expired,
}

/// Who asked, and what of the answer has come.
struct Waiter {
    name: u64,
    parts: usize,
}

/// One replica with a shard, and both ends of requests.
struct Member {
    shard: Shard,
    handle: Handle,
    requests: Requests<Waiter>,
    answers: Answers,
    ups: usize,
    renewed: usize,
    ends: BTreeMap<u64, End>,
    /// Questions that nobody answers.
    held: Vec<Question>,
    /// How many bytes each stream still has to send.
    streams: BTreeMap<StreamId, usize>,
    /// In which order answers came, those of parts without their number.
    order: Vec<u64>,
}

impl Member {
    fn start(ground: &Ground, id: u8, link: &str) -> Self {
        let node = Node::with_listener(
            ground.config(AUTH, link),
            NodeOptions::new(ReplicaId(id)),
            ground.listener(id),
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

    /// Asks the other replica, and says who asks.
    fn ask(&mut self, name: u64, lane: u16, body: &'static str, for_up_to: Duration) -> RequestId {
        let peer = ReplicaId(1 - self.handle.replica().0);
        let terms = Terms::until(Instant::now() + for_up_to).parts(if lane == 0 { 0 } else { WINDOW });
        let mut header = GenericHeader::new(self.handle.cluster(), Command::PREPARE, body.len());
        loop {
            let sender = self.handle.sender(peer, lane).expect("it is up");
            let route = Route::new(sender.link(), peer, lane);
            let waiter = Waiter { name, parts: 0 };
            let request = self.requests.start(route, &mut header, terms, waiter).ok().unwrap();
            match sender.queue(&header, body) {
                Ok(()) => return request,
                // The link is just being made anew.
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
                        Ok(Asked::Question(question)) => match frame.body() {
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
                        Ok(Asked::Stopped(stream)) => drop(streams.remove(&stream)),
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
        // Once each turn, whatever has happened: parts where there is room, and what is owed.
        let cluster = handle.cluster();
        streams.retain(|&stream, left| {
            while answers.has_room(stream) {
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
        assert!(Instant::now() < deadline, "not in time: {what}");
        for member in &mut *members {
            member.poll();
        }
    }
}

fn two(link: &str) -> (Ground, Member, Member) {
    let ground = Ground::new(2, "");
    let link = format!("{QUICK}lanes = 2\n{link}");
    let [mut zero, mut one] = [0, 1].map(|id| Member::start(&ground, id, &link));
    until(&mut [&mut zero, &mut one], "both lanes are up", |all| all.iter().all(|member| member.ups >= 2));
    (ground, zero, one)
}

#[test]
fn both_ask_and_each_gets_its_own_answers() {
    watched(|| {
        let (_ground, mut zero, mut one) = two("");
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
fn with_the_link_all_that_waits_has_failed_and_the_next_process_answers_none_of_it() {
    watched(|| {
        let (ground, mut zero, mut one) = two("");
        for name in 0..50 {
            zero.ask(name, 0, "hold", LONG);
            one.ask(name, 0, "hold", LONG);
        }
        until(&mut [&mut zero, &mut one], "they are held", |all| all.iter().all(|one| one.held.len() == 50));
        let ups = zero.ups;
        drop(one);
        until(&mut [&mut zero], "all has failed", |all| all[0].ends.len() == 50);
        assert!(zero.ends.values().all(|end| *end == End::Lost));
        assert_eq!(zero.requests.pending(), 0);
        let mut one = Member::start(&ground, 1, &format!("{QUICK}lanes = 2\n"));
        until(&mut [&mut zero, &mut one], "they are connected anew", |all| {
            all[0].ups == ups + 2 && all[1].ups == 2
        });
        // What the process before has asked is answered to nobody.
        let late = zero.held.drain(..).map(|question| {
            let header = GenericHeader::new(zero.handle.cluster(), Command::PREPARE, 0);
            let send = |route: Route, header: &GenericHeader, body| {
                let to = To::back(route.link, route.peer, route.lane);
                zero.handle.queue(to, header, body).map_err(Unsent::from)
            };
            zero.answers.answer(question, header, Bytes::new(), send).unwrap()
        });
        assert_eq!(late.collect::<Vec<_>>(), [replink_requests::Answered::Dropped; 50]);
        one.ask(99, 0, "hello", LONG);
        until(&mut [&mut zero, &mut one], "it is answered", |all| all[1].ends.len() == 1);
        assert_eq!(one.ends[&99], End::Whole(Bytes::from("re: hello")));
        let stats = one.requests.stats();
        assert_eq!((stats.late, stats.foreign, stats.wrong_link), (0, 0, 0));
        assert_eq!(zero.answers.stats().dropped, 50);
    });
}

#[test]
fn a_process_that_was_restarted_gets_no_answer_of_before_even_where_it_is_sent() {
    watched(|| {
        let (ground, mut zero, mut one) = two("");
        one.ask(1, 0, "hold", LONG);
        until(&mut [&mut zero, &mut one], "it is held", |all| all[0].held.len() == 1);
        let ups = zero.ups;
        drop(one);
        let mut one = Member::start(&ground, 1, &format!("{QUICK}lanes = 2\n"));
        until(&mut [&mut zero, &mut one], "they are connected anew", |all| {
            all[0].ups == ups + 2 && all[1].ups == 2
        });
        one.ask(1, 0, "hold", LONG);
        let question = zero.held.remove(0);
        let header = GenericHeader::new(zero.handle.cluster(), Command::PREPARE, 0);
        // Whoever sends it to the replica instead of back.
        let carelessly = |route: Route, header: &GenericHeader, body| {
            zero.handle.queue((route.peer, route.lane), header, body).map_err(Unsent::from)
        };
        zero.answers.answer(question, header, Bytes::new(), carelessly).unwrap();
        until(&mut [&mut zero, &mut one], "it is refused", |all| all[1].requests.stats().foreign == 1);
        assert_eq!(one.requests.pending(), 1, "the same number, and another request");
    });
}

#[test]
fn what_is_not_answered_in_time_is_given_up_and_a_late_answer_is_dropped() {
    watched(|| {
        let (_ground, mut zero, mut one) = two("");
        zero.ask(1, 0, "hold", Duration::from_millis(20));
        zero.ask(2, 0, "hold", LONG);
        until(&mut [&mut zero, &mut one], "one has given up", |all| {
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
fn a_large_answer_holds_up_no_small_one() {
    watched(|| {
        // A queue that is shorter than the answer, so that the stream has to wait for room.
        let (_ground, mut zero, mut one) = two("send_queue_frames = 2\n");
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
fn a_stream_that_breaks_off_is_known_as_such_and_one_that_is_not_wanted_stops() {
    watched(|| {
        let (_ground, mut zero, mut one) = two("");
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
fn links_that_are_made_anew_lose_no_request() {
    watched(|| {
        let (_ground, mut zero, mut one) = two("link_max_age = \"30ms\"\n");
        let mut asked = 0;
        until(&mut [&mut zero, &mut one], "several were made anew", |all| {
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
