//! Tests of the public API of `replink-sim`.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use std::assert_matches;
use std::collections::BTreeSet;
use std::time::Duration;

use replink_requests::{Class, ErrorKind, Messenger, Received};
use replink_transport::config::{Address, NodeConfig};
use replink_transport::driver::Driver;
use replink_transport::mesh::{DownReason, Loss, Role};
use replink_transport::{Bytes, Command, Event, GenericHeader, NodeOptions, ReplicaId, Shard};

use replink_sim::{Application, Context, Simulation, TimedOut, address, test_config};

const A: ReplicaId = ReplicaId(0);
const B: ReplicaId = ReplicaId(1);
const C: ReplicaId = ReplicaId(2);

const SEEDS: u64 = 10;
const SECOND: Duration = Duration::from_secs(1);
const LIMIT: Duration = Duration::from_secs(60);

fn millis(count: u64) -> Duration {
    Duration::from_millis(count)
}

fn send(cx: &Context<'_>, to: ReplicaId, body: &[u8]) -> bool {
    let header = GenericHeader::new(cx.handle().cluster(), Command::PREPARE, body.len());
    cx.handle().queue(to, &header, body.to_vec()).is_ok()
}

/// Records what its node reports.
#[derive(Default)]
struct Recorder {
    peers: BTreeSet<ReplicaId>,
    incarnations: BTreeSet<u64>,
    frames: Vec<Vec<u8>>,
    downs: Vec<DownReason>,
    ticks: Vec<Duration>,
    /// Whether to answer each `Reloaded` with another reload.
    reloads_forever: bool,
}

impl Application for Recorder {
    fn on_event(&mut self, event: Event<'_>, cx: &mut Context<'_>) {
        match event {
            Event::Up(up) => {
                self.peers.insert(up.peer.replica);
                self.incarnations.insert(up.peer.incarnation);
            }
            Event::Down(down) => {
                self.peers.remove(&down.peer.replica);
                self.downs.push(down.reason);
            }
            Event::Frame { frame, .. } => self.frames.push(frame.body().to_vec()),
            Event::Reloaded(_) if self.reloads_forever => cx.handle().reload(test_config(1)).unwrap(),
            _ => {}
        }
    }

    fn on_tick(&mut self, cx: &mut Context<'_>) {
        self.ticks.push(cx.elapsed());
    }
}

fn wait_for_links(sim: &mut Simulation<Recorder>) {
    let peers = sim.running().count() - 1;
    sim.run_until(LIMIT, |sim| sim.running().all(|(_, recorder)| recorder.peers.len() == peers)).unwrap();
}

fn connected(seed: u64, replicas: u8) -> Simulation<Recorder> {
    let mut sim = Simulation::new(seed, test_config(replicas));
    sim.start_all(|_| Recorder::default());
    wait_for_links(&mut sim);
    sim
}

/// Sends a frame and returns how long it took to arrive, or `None` if that is more than a second.
fn transit(sim: &mut Simulation<Recorder>, from: ReplicaId, to: ReplicaId) -> Option<Duration> {
    let (start, before) = (sim.elapsed(), sim.application(to).frames.len());
    assert!(sim.call(from, |_, cx| send(cx, to, b"hello")));
    sim.run_until(SECOND, |sim| sim.application(to).frames.len() > before).ok()?;
    sim.elapsed().checked_sub(start)
}

/// A replicated log. `A` appends random entries, and the others fetch the entries that they lack.
#[derive(Default)]
struct Log {
    entries: Vec<u8>,
}

const ENTRIES: usize = 200;

impl Application for Log {
    fn on_event(&mut self, event: Event<'_>, cx: &mut Context<'_>) {
        let Event::Frame { peer, frame, .. } = event else { return };
        let (&offset, entries) = frame.body().split_first().unwrap();
        if cx.replica() == A {
            send(cx, peer, &[&[offset], &self.entries[offset.into()..]].concat());
        } else if usize::from(offset) == self.entries.len() {
            self.entries.extend(entries);
        }
    }

    fn on_tick(&mut self, cx: &mut Context<'_>) {
        if cx.replica() != A {
            send(cx, A, &[u8::try_from(self.entries.len()).unwrap()]);
        } else if self.entries.len() < ENTRIES && cx.random().once_in(10) {
            self.entries.extend(cx.random().bytes(1));
        }
    }
}

/// Replicates the log through a partition, a crash and a power failure. Returns the trace hash and the log.
fn replicate(seed: u64) -> (u64, Vec<u8>) {
    let len = |sim: &Simulation<Log>, replica| sim.application(replica).entries.len();
    let mut sim = Simulation::new(seed, test_config(3));
    sim.start_all(|_| Log::default());
    sim.run_until(LIMIT, |sim| len(sim, B) > 0 && len(sim, C) > 0).unwrap();

    sim.partition(&[A, B], &[C]);
    sim.run_for(10 * SECOND);
    assert!(len(&sim, C) < len(&sim, B));
    sim.crash(A);
    sim.power_off(B);
    let downtime = millis(sim.random().between(0, 3_000) as u64);
    sim.run_for(downtime);
    sim.restart(A, |on_disk| on_disk);
    sim.restart(B, |_| Log::default());
    sim.heal();

    sim.run_until(LIMIT, |sim| {
        let leader = &sim.application(A).entries;
        assert!(sim.running().all(|(_, log)| leader.starts_with(&log.entries)));
        sim.running().all(|(_, log)| log.entries.len() == ENTRIES)
    })
    .unwrap();
    (sim.trace_hash(), sim.application(C).entries.clone())
}

#[test]
#[ignore = "slow: .ci/run full runs it"]
fn a_log_survives_faults_and_each_seed_gives_its_own_run() {
    let (hashes, logs): (BTreeSet<_>, BTreeSet<_>) = (0..SEEDS).map(replicate).unzip();
    assert_eq!((hashes.len() as u64, logs.len() as u64), (SEEDS, SEEDS));
}

#[test]
fn the_same_seed_gives_the_same_run_on_any_thread() {
    for seed in [0, 1, u64::MAX] {
        assert_eq!(replicate(seed), std::thread::spawn(move || replicate(seed)).join().unwrap());
    }
}

#[test]
fn the_trace_hash_covers_frame_contents_and_log_lines() {
    let hash = |body: &[u8], line: &str| {
        let mut sim = connected(1, 2);
        sim.call(A, |_, cx| {
            send(cx, B, body);
            cx.log(line);
        });
        sim.run_for(SECOND);
        assert!(sim.log().iter().any(|logged| logged.ends_with(line)));
        sim.trace_hash()
    };
    assert_eq!(hash(b"one", "a -- b"), hash(b"one", "a -- b"));
    assert_ne!(hash(b"one", "a -- b"), hash(b"two", "a -- b"));
    assert_ne!(hash(b"one", "a -- b"), hash(b"one", "a -- c"));
}

#[test]
fn a_short_partition_only_delays_frames() {
    for seed in 0..SEEDS {
        let mut sim = connected(seed, 3);
        sim.partition(&[A], &[B]);
        assert_eq!((transit(&mut sim, A, B), transit(&mut sim, B, A)), (None, None));
        assert!(transit(&mut sim, A, C).is_some());
        sim.heal();
        sim.run_for(SECOND);
        assert!(sim.running().all(|(_, recorder)| recorder.frames.len() == 1 && recorder.downs.is_empty()));
    }
}

#[test]
fn a_long_partition_ends_the_links_until_it_heals() {
    for seed in 0..SEEDS {
        let mut sim = connected(seed, 3);
        sim.partition(&[A, C], &[B]);
        sim.run_for(3 * sim.config().link.heartbeat_timeout);
        let peers: Vec<Vec<_>> =
            sim.running().map(|(_, node)| node.peers.iter().copied().collect()).collect();
        assert_eq!(peers, [vec![C], vec![], vec![A]]);
        sim.heal();
        wait_for_links(&mut sim);
    }
}

#[test]
fn a_one_way_partition_blocks_one_direction() {
    for seed in 0..SEEDS {
        let mut sim = connected(seed, 2);
        sim.partition_one_way(&[A], &[B]);
        assert_eq!(transit(&mut sim, A, B), None);
        assert!(transit(&mut sim, B, A).is_some());
    }
}

#[test]
fn delays_apply_to_all_packets_or_to_one_direction() {
    // The driver may add a few milliseconds to each operation.
    let takes = |sim: &mut Simulation<Recorder>, from, to, least, most: u64| {
        let time = transit(sim, from, to).unwrap();
        assert!((millis(least)..millis(most + 20)).contains(&time), "{time:?} from {from} to {to}");
    };
    for seed in 0..SEEDS {
        let mut sim = connected(seed, 3);
        sim.set_delay(millis(100)..=millis(150));
        sim.set_delay_one_way(&[A], &[B], millis(400)..=millis(400));
        takes(&mut sim, A, B, 400, 400);
        takes(&mut sim, B, A, 100, 150);
        takes(&mut sim, A, C, 100, 150);
        sim.run_for(SECOND);
        sim.set_delay(Duration::ZERO..=Duration::ZERO);
        sim.run_for(SECOND); // Packets in flight keep their delay.
        takes(&mut sim, A, B, 0, 0);
    }
}

#[test]
fn peers_notice_a_crash_at_once_and_queued_frames_are_lost() {
    for seed in 0..SEEDS {
        let mut sim = connected(seed, 2);
        assert!(sim.call(B, |_, cx| send(cx, A, b"queued")));
        sim.crash(B);
        let ticks = sim.application(B).ticks.len();
        sim.run_for(millis(100));
        let survivor = sim.application(A);
        assert_matches!(survivor.downs[..], [DownReason::Lost(Loss::Ended | Loss::Reset)]);
        assert!(survivor.frames.is_empty());
        assert!(!sim.is_running(B));
        assert_eq!(sim.application(B).ticks.len(), ticks);
    }
}

#[test]
fn peers_notice_a_power_failure_by_its_silence() {
    for seed in 0..SEEDS {
        let mut sim = connected(seed, 2);
        sim.power_off(B);
        sim.run_until(LIMIT, |sim| sim.application(A).peers.is_empty()).unwrap();
        assert_matches!(sim.application(A).downs[..], [DownReason::Lost(Loss::Silent(_))]);
        sim.start(B, Recorder::default());
        wait_for_links(&mut sim);
    }
}

#[test]
fn a_restart_is_a_new_incarnation_with_the_recovered_state() {
    for seed in 0..SEEDS {
        let mut sim = connected(seed, 2);
        transit(&mut sim, A, B).unwrap();
        // A handle that outlives its process must not keep the connections open.
        let _stale = sim.call(B, |_, cx| (cx.handle().clone(), cx.handle().sender(A, 0)));
        sim.restart(B, |old| Recorder { frames: old.frames, ..Recorder::default() });
        wait_for_links(&mut sim);
        assert_eq!(sim.application(B).frames, [b"hello"]);
        sim.run_until(LIMIT, |sim| sim.application(A).incarnations.len() == 2).unwrap();
    }
}

#[test]
fn a_graceful_shutdown_delivers_queued_frames() {
    let large: Vec<u8> = (0..=u8::MAX).cycle().take(1_000_000).collect();
    for seed in 0..SEEDS {
        let mut sim = connected(seed, 2);
        sim.call(B, |_, cx| {
            assert!(send(cx, A, &large));
            cx.handle().shutdown();
        });
        sim.run_until(LIMIT, |sim| !sim.is_running(B) && sim.application(A).peers.is_empty()).unwrap();
        assert!(sim.application(A).frames == [&large[..]]);
        assert_matches!(sim.application(A).downs[..], [DownReason::Left(_)]);
    }
}

#[test]
fn time_passes_exactly_as_asked() {
    let mut sim = Simulation::new(1, test_config(1));
    sim.set_tick_interval(millis(250));
    sim.start(A, Recorder::default());
    let start = sim.call(A, |_, cx| cx.now());
    sim.run_for(SECOND);
    let ticks = &sim.application(A).ticks;
    assert_eq!(ticks[..], [0, 250, 500, 750].map(|offset| ticks[0] + millis(offset)));

    assert_eq!(sim.run_until(Duration::MAX, |_| true), Ok(()));
    assert_matches!(sim.run_until(SECOND, |_| false), Err(TimedOut { seed: 1, timeout: SECOND, .. }));
    assert_eq!((sim.elapsed(), sim.call(A, |_, cx| cx.now() - start)), (2 * SECOND, 2 * SECOND));
}

#[test]
fn statistics_follow_the_simulated_clock() {
    let mut sim = connected(1, 2);
    let up_for = |sim: &mut Simulation<Recorder>| sim.call(A, |_, cx| cx.handle().stats().links[0].up_for);
    let before = up_for(&mut sim);
    sim.run_for(5 * SECOND);
    assert_eq!(up_for(&mut sim), before + 5 * SECOND);
}

#[test]
fn a_production_configuration_runs_on_simulated_addresses() {
    let mut config = test_config(1);
    config.nodes = [(0, "db-0.example:9000"), (7, "[2001:db8::7]:9000"), (255, "192.0.2.1:9000")]
        .map(|(id, text)| NodeConfig::new(ReplicaId(id), text.parse::<Address>().unwrap(), Role::Voter))
        .into();
    config.source = Some([192, 0, 2, 1].into());
    config.auth.allow = vec!["192.0.2.0/24".parse().unwrap()];
    config.link.lanes = 2;
    let mut sim = Simulation::new(1, config);
    sim.start_all(|_| Recorder::default());
    wait_for_links(&mut sim);
    assert_eq!(sim.application(A).peers, [ReplicaId(7), ReplicaId(255)].into());
}

#[test]
fn a_replica_joins_after_a_reload() {
    let mut sim = connected(1, 2);
    let mut grown = sim.config().clone();
    assert!(sim.start_with(grown.clone(), NodeOptions::new(C), Recorder::default()).is_err());
    grown.nodes.push(NodeConfig::new(C, address(C), Role::Voter));
    sim.start_with(grown.clone(), NodeOptions::new(C), Recorder::default()).unwrap();
    sim.run_for(SECOND);
    assert!(sim.application(C).peers.is_empty());
    for replica in [A, B] {
        sim.call(replica, |_, cx| cx.handle().reload(grown.clone())).unwrap();
    }
    wait_for_links(&mut sim);
}

#[test]
fn a_reloaded_host_name_is_never_resolved() {
    let mut sim = connected(1, 2);
    let mut named = sim.config().clone();
    named.nodes.push(NodeConfig::new(C, "db-2.example:9000".parse::<Address>().unwrap(), Role::Voter));
    sim.call(A, |_, cx| cx.handle().reload(named)).unwrap();
    sim.run_for(5 * SECOND);
    assert!(sim.log().iter().any(|line| line.contains("replica 2 is unreachable")), "{:#?}", sim.log());
}

/// Runs a messenger on each shard, and answers no request.
#[derive(Default)]
struct Sharded {
    messengers: Vec<Messenger>,
    /// Each item, with the shard that received it and the time.
    received: Vec<(usize, Duration, Received)>,
    /// The shard of each poll.
    polls: Vec<usize>,
    ticked: BTreeSet<usize>,
}

impl Application for Sharded {
    fn on_start(&mut self, shard: &mut Shard<impl Driver>, cx: &mut Context<'_>) {
        assert_eq!([shard.index(), cx.shard()], [self.messengers.len(); 2]);
        self.messengers.push(Messenger::new(shard));
    }

    fn on_event(&mut self, event: Event<'_>, cx: &mut Context<'_>) {
        self.messengers[cx.shard()].handle_event(event);
    }

    fn after_poll(&mut self, cx: &mut Context<'_>) -> Option<Duration> {
        self.polls.push(cx.shard());
        let messenger = &mut self.messengers[cx.shard()];
        while let Some(received) = messenger.recv() {
            self.received.push((cx.shard(), cx.elapsed(), received));
        }
        messenger.flush()
    }

    fn on_tick(&mut self, cx: &mut Context<'_>) {
        self.ticked.insert(cx.shard());
    }
}

/// Connects two replicas with two shards and two lanes each.
fn sharded(seed: u64) -> Simulation<Sharded> {
    let mut config = test_config(2);
    config.link.lanes = 2;
    let mut sim = Simulation::new(seed, config);
    sim.set_shards(2);
    sim.set_tick_interval(10 * LIMIT); // so that no tick causes a flush
    sim.start_all(|_| Sharded::default());
    sim.run_until(LIMIT, |sim| sim.running().all(|(_, sharded)| sharded.received.len() == 2)).unwrap();
    sim
}

#[test]
fn a_message_arrives_on_the_shard_of_its_lane() {
    for shard in 0..2 {
        let mut sim = sharded(1);
        sim.run_for(millis(300));
        let send = |sharded: &mut Sharded, cx: &mut Context<'_>| {
            sharded.messengers[cx.shard()].send(B, Class::Ordered, Bytes::from("hello"))
        };
        sim.call_on(A, shard, send).unwrap();
        sim.run_for(millis(100));
        let last = sim.application(B).received.last().unwrap();
        assert_matches!(last, (on, _, Received::Message(A, _)) if *on == shard);
    }
}

#[test]
fn the_timers_of_a_messenger_follow_the_simulated_clock() {
    let mut sim = sharded(1);
    let deadline = sim.elapsed() + millis(123);
    sim.call_on(A, 1, |sharded, _| {
        sharded.messengers[1].request(B, Class::Ordered, Bytes::new(), millis(123))
    })
    .unwrap();
    sim.run_for(SECOND);
    let last = sim.application(A).received.last().unwrap();
    let (1, at, Received::Reply(_, Err(error))) = last else { panic!("{last:?}") };
    assert_eq!(error.kind(), ErrorKind::Timeout);
    assert!((deadline..deadline + millis(10)).contains(at), "{at:?} is not {deadline:?}");
}

#[test]
fn the_seed_chooses_the_order_of_the_shards() {
    let first_shards: BTreeSet<_> = (0..SEEDS).map(|seed| sharded(seed).application(A).polls[0]).collect();
    assert_eq!(first_shards, [0, 1].into());
    assert_eq!(sharded(3).trace_hash(), sharded(3).trace_hash());
}

#[test]
fn a_restart_keeps_the_number_of_shards_and_each_shard_ticks() {
    let mut sim = sharded(1);
    sim.set_shards(3);
    sim.set_tick_interval(millis(10));
    sim.restart(A, |_| Sharded::default());
    sim.run_for(millis(10));
    assert_eq!(sim.application(A).ticked, [0, 1].into());
}

#[test]
fn a_node_runs_until_all_its_shards_have_stopped() {
    let mut sim = sharded(1);
    sim.call_on(A, 1, |sharded, _| sharded.messengers[1].shutdown(SECOND));
    sim.run_until(LIMIT, |sim| !sim.is_running(A)).unwrap();
    let received = &sim.application(A).received;
    let downs = received.iter().filter(|(_, _, received)| matches!(received, Received::PeerDown(B)));
    assert_eq!(downs.map(|&(shard, ..)| shard).collect::<BTreeSet<_>>(), [0, 1].into());
}

#[test]
#[should_panic(expected = "has no shard 2")]
fn calling_a_missing_shard_panics() {
    sharded(1).call_on(A, 2, |_, _| ());
}

#[test]
#[should_panic(expected = "while no time passed")]
fn a_livelock_panics() {
    let mut sim = Simulation::new(1, test_config(1));
    sim.start(A, Recorder { reloads_forever: true, ..Recorder::default() });
    sim.call(A, |_, cx| cx.handle().reload(test_config(1))).unwrap();
    sim.run_for(SECOND);
}

#[test]
#[should_panic(expected = "replica 0 is already running")]
fn starting_a_running_replica_panics() {
    connected(1, 2).start(A, Recorder::default());
}

#[test]
#[should_panic(expected = "replica 2 was never started")]
fn crashing_an_unknown_replica_panics() {
    connected(1, 2).crash(C);
}

#[test]
#[should_panic(expected = "the range must not be empty")]
fn an_empty_delay_range_panics() {
    connected(1, 2).set_delay(millis(2)..=millis(1));
}

#[test]
fn debug_of_a_context_omits_the_bytes_in_the_network() {
    let mut sim = connected(1, 2);
    assert!(sim.call(A, |_, cx| send(cx, B, &vec![7; 100_000])));
    let mut longest = 0;
    for _ in 0..100 {
        sim.run_for(Duration::from_micros(100));
        longest = longest.max(sim.call(A, |_, cx| format!("{cx:?}")).len());
    }
    assert!(longest < 2000, "{longest} bytes");
}
