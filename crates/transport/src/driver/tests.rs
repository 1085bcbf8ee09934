//! The same scenarios on every driver of the system.
//! Shards that take their time: with what came while they were at work, or with what they have been told of.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::fd::{AsFd, AsRawFd};
use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;
use rustix::event::{PollFd, PollFlags, Timespec};
use socket2::SockRef;

#[cfg(all(feature = "io-uring", target_os = "linux", target_pointer_width = "64"))]
use super::io_uring::IoUringDriver;
use super::poll::PollDriver;
use super::{Completion, Driver, Registration, SystemDriver, Table, Token};
use crate::Link;
use crate::memory::{BLOCK_SIZE, ReceiveMemory, SendBatch};

/// When a wait has been in vain. Only a broken build gets there.
const DEADLINE: Duration = Duration::from_secs(20);

const LISTENER: Token = Token(0);

/// A driver to be tested.
struct Rig {
    name: &'static str,
    driver: SystemDriver,
    arrived: Vec<Token>,
    next_token: u64,
}

/// One end of a connection.
struct End {
    token: Token,
    link: Link,
    registration: Registration,
}

/// Runs `test` on every driver, each on a thread that has the driver's name.
fn on_every_driver(test: fn(Rig)) {
    let drivers = drivers();
    for (name, driver) in drivers {
        let rig = Rig { name, driver, arrived: Vec::new(), next_token: 1 };
        let thread = thread::Builder::new().name(name.to_owned()).spawn(move || test(rig)).unwrap();
        assert!(thread.join().is_ok(), "failed with {name}");
    }
}

fn drivers() -> Vec<(&'static str, SystemDriver)> {
    let looking = Duration::from_micros(50);
    let poll = |busy_poll| SystemDriver::Poll(PollDriver::new(busy_poll).unwrap());
    #[allow(unused_mut, reason = "only Linux has more")]
    let mut drivers = vec![("poll", poll(Duration::ZERO)), ("poll, looking", poll(looking))];
    // A machine without `io_uring` has nothing more to test here.
    #[cfg(all(feature = "io-uring", target_os = "linux", target_pointer_width = "64"))]
    if let Ok(newest) = IoUringDriver::new(Duration::ZERO) {
        let rings = [
            ("io_uring", newest),
            ("io_uring, looking", IoUringDriver::new(looking).unwrap()),
            ("io_uring, oldest", IoUringDriver::as_on_the_oldest_kernel().unwrap()),
            ("io_uring, no blocks provided", IoUringDriver::without_provided_blocks().unwrap()),
            ("io_uring, faults 1", IoUringDriver::with_faults(1).unwrap()),
            ("io_uring, faults 2", IoUringDriver::with_faults(0x5EED_0F00).unwrap()),
        ];
        drivers.extend(rings.map(|(name, driver)| (name, SystemDriver::IoUring(Box::new(driver)))));
    }
    drivers
}

impl Rig {
    /// Whether operations of this driver do less than they were asked to.
    fn has_faults(&self) -> bool {
        self.name.contains("faults")
    }

    fn token(&mut self) -> Token {
        self.next_token += 1;
        Token(self.next_token)
    }

    /// Takes what completes, until `take` has what it wants.
    fn wait_for<T>(&mut self, mut take: impl FnMut(&mut SystemDriver, Completion<Link>) -> Option<T>) -> T {
        let began = Instant::now();
        loop {
            while let Some(completion) = any(&mut self.driver) {
                if let Some(taken) = take(&mut self.driver, completion) {
                    return taken;
                }
            }
            assert!(began.elapsed() < DEADLINE, "nothing happens");
            self.driver.wait(Some(DEADLINE), &mut self.arrived).unwrap();
        }
    }

    /// Waits without anything coming of it.
    fn nothing_comes(&mut self) {
        for _ in 0..3 {
            self.driver.wait(Some(Duration::from_millis(5)), &mut self.arrived).unwrap();
            if let Some(completion) = any(&mut self.driver) {
                panic!("nothing was to come, and not {completion:?}");
            }
        }
    }

    /// The next connection that comes in.
    fn accepted(&mut self) -> (Link, SocketAddr) {
        self.wait_for(|_, completion| match completion {
            Completion::Accepted { token: LISTENER, result } => Some(result.unwrap()),
            other => panic!("{other:?}"),
        })
    }

    /// A registered connection, and its other end, which is not.
    fn connection(&mut self) -> (End, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let peer = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (stream, address) = listener.accept().unwrap();
        peer.set_read_timeout(Some(DEADLINE)).unwrap();
        peer.set_nodelay(true).unwrap();
        let (link, token) = (Link::accepted(stream, address), self.token());
        let registration = self.driver.register(token, &link).unwrap();
        (End { token, link, registration }, peer)
    }

    /// What is received next, on whichever connection.
    fn received(&mut self) -> (Token, ReceiveMemory, usize) {
        self.wait_for(|_, completion| match completion {
            Completion::Received { token, memory, result } => Some((token, memory, result.unwrap())),
            other => panic!("{other:?}"),
        })
    }

    /// Receives `len` bytes with as many receives as that takes.
    fn receive_all(&mut self, end: &End, len: usize) -> Vec<u8> {
        let mut all = Vec::new();
        while all.len() < len {
            self.driver.receive(end.token, None, len - all.len());
            let (token, memory, received) = self.received();
            assert!(token == end.token && received > 0);
            memory.received(received).for_each(|bytes| all.extend_from_slice(bytes));
            self.recycle(memory);
        }
        all
    }

    fn recycle(&mut self, memory: ReceiveMemory) {
        if let Some(block) = memory.into_block() {
            self.driver.recycle(block);
        }
    }
}

/// Whatever has completed.
fn any(driver: &mut SystemDriver) -> Option<Completion<Link>> {
    driver.next().or_else(|| driver.next_received())
}

/// `len` bytes that tell where they belong.
fn numbered(len: usize) -> Bytes {
    let mut bytes = (0..251).collect::<Vec<u8>>().repeat(len / 251 + 1);
    bytes.truncate(len);
    bytes.into()
}

/// What was received into a memory.
fn bytes_of(memory: &ReceiveMemory, received: usize) -> Vec<u8> {
    memory.received(received).flatten().copied().collect()
}

#[test]
fn connects_accepts_receives_and_sees_the_end() {
    on_every_driver(|mut rig| {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let _listening = rig.driver.listen(LISTENER, &listener).unwrap();
        rig.driver.accept(LISTENER, 10);
        let dialing = rig.token();
        let registration = rig.driver.connect(dialing, listener.local_addr().unwrap(), None).unwrap();
        let (mut accepted, mut connected) = (None, None);
        rig.wait_for(|_, completion| {
            match completion {
                Completion::Accepted { token: LISTENER, result } => accepted = result.ok(),
                Completion::Connected { token, result } if token == dialing => connected = result.ok(),
                other => panic!("{other:?}"),
            }
            (accepted.is_some() && connected.is_some()).then_some(())
        });
        let (Some((accepted, address)), Some(dialed)) = (accepted, connected) else { unreachable!() };
        assert_eq!(address, dialed.stream().local_addr().unwrap());
        assert!(accepted.stream().nodelay().unwrap() && dialed.stream().nodelay().unwrap());
        let token = rig.token();
        let _registered = rig.driver.register(token, &accepted).unwrap();

        // The one that was connected is registered already.
        rig.driver.send(dialing, numbered(4).into());
        rig.driver.receive(token, None, 100);
        let mut got = Vec::new();
        rig.wait_for(|driver, completion| {
            match completion {
                Completion::Sent { batch, result, .. } => {
                    let sent = result.unwrap();
                    let mut batch = batch;
                    batch.advance(sent);
                    if !batch.is_empty() {
                        driver.send(dialing, batch);
                    }
                }
                Completion::Received { memory, result, .. } => {
                    got.extend(bytes_of(&memory, result.unwrap()));
                    if got.len() < 4 {
                        driver.receive(token, None, 100);
                    }
                }
                other => panic!("{other:?}"),
            }
            (got == numbered(4)).then_some(())
        });
        super::Socket::finish(&dialed);
        rig.driver.receive(token, None, 100);
        rig.driver.receive(dialing, None, 100);
        let (ended, _, received) = rig.received();
        assert_eq!((ended, received), (token, 0));
        drop(registration);
        drop((accepted, dialed));
    });
}

#[test]
fn connects_from_the_address_that_it_is_told() {
    on_every_driver(|mut rig| {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let _listening = rig.driver.listen(LISTENER, &listener).unwrap();
        rig.driver.accept(LISTENER, 10);
        let dialing = rig.token();
        let (to, source) = (listener.local_addr().unwrap(), "127.0.0.2".parse().unwrap());
        let _registration = rig.driver.connect(dialing, to, Some(source)).unwrap();
        let (mut from, mut dialed) = (None, None);
        rig.wait_for(|_, completion| {
            match completion {
                Completion::Accepted { result, .. } => from = Some(result.unwrap().1),
                Completion::Connected { result, .. } => dialed = Some(result.unwrap()),
                other => panic!("{other:?}"),
            }
            (from.is_some() && dialed.is_some()).then_some(())
        });
        assert_eq!(from.unwrap().ip(), source);
        assert_eq!(dialed.unwrap().stream().local_addr().unwrap(), from.unwrap());
        // An address that the machine does not have, and one that leads nowhere near.
        for source in ["192.0.2.1", "::1"] {
            let token = rig.token();
            let failed = rig.driver.connect(token, to, Some(source.parse().unwrap()));
            assert_eq!(failed.unwrap_err().kind(), io::ErrorKind::AddrNotAvailable, "{source}");
        }
    });
}

#[test]
fn a_connection_that_nobody_takes_is_refused() {
    on_every_driver(|mut rig| {
        let nobody = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
        let dialing = rig.token();
        let registration = rig.driver.connect(dialing, nobody, None).unwrap();
        let error = rig.wait_for(|_, completion| match completion {
            Completion::Connected { result, .. } => Some(result.unwrap_err()),
            other => panic!("{other:?}"),
        });
        assert_eq!(error.kind(), io::ErrorKind::ConnectionRefused);
        // The token may name something else from here on.
        drop(registration);
        let _again = rig.driver.connect(dialing, nobody, None).unwrap();
    });
}

#[test]
fn an_attempt_that_is_given_up_is_not_heard_of_again() {
    on_every_driver(|mut rig| {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let dialing = rig.token();
        let registration = rig.driver.connect(dialing, listener.local_addr().unwrap(), None).unwrap();
        drop(registration);
        rig.nothing_comes();
        // And once more, when it has been made already.
        let registration = rig.driver.connect(dialing, listener.local_addr().unwrap(), None).unwrap();
        rig.driver.wait(Some(DEADLINE), &mut rig.arrived).unwrap();
        drop(registration);
        rig.nothing_comes();
    });
}

#[test]
fn as_many_connections_are_accepted_as_there_is_room_for() {
    on_every_driver(|mut rig| {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let listening = rig.driver.listen(LISTENER, &listener).unwrap();
        let peers: Vec<_> = (0..100).map(|_| TcpStream::connect(address).unwrap()).collect();
        // Nobody has said that there is room.
        rig.nothing_comes();
        let mut accepted = Vec::new();
        for room in [1, 5, 40] {
            rig.driver.accept(LISTENER, room);
            accepted.extend((0..room).map(|_| rig.accepted()));
            rig.nothing_comes();
        }
        // Less room than before, none, and more again.
        rig.driver.accept(LISTENER, 30);
        rig.driver.accept(LISTENER, 2);
        accepted.extend((0..2).map(|_| rig.accepted()));
        rig.nothing_comes();
        rig.driver.accept(LISTENER, 20);
        rig.driver.accept(LISTENER, 0);
        rig.nothing_comes();
        rig.driver.accept(LISTENER, usize::MAX);
        accepted.extend((0..52).map(|_| rig.accepted()));
        rig.nothing_comes();
        let mut expected: Vec<_> = peers.iter().map(|peer| peer.local_addr().unwrap()).collect();
        let mut addresses: Vec<_> = accepted.iter().map(|(_, address)| *address).collect();
        expected.sort_unstable();
        addresses.sort_unstable();
        assert_eq!(addresses, expected, "none is lost, and none comes twice");
        // One more comes while the driver waits for it.
        let peer = TcpStream::connect(address).unwrap();
        assert_eq!(rig.accepted().1, peer.local_addr().unwrap());

        // Whoever listens next gets what comes from here on.
        rig.driver.release(listening);
        let peer = TcpStream::connect(address).unwrap();
        rig.nothing_comes();
        let _again = rig.driver.listen(LISTENER, &listener).unwrap();
        rig.driver.accept(LISTENER, 1);
        assert_eq!(rig.accepted().1, peer.local_addr().unwrap());
    });
}

/// Strangers connect while the shard does something else: they take the room that there was, and no more.
#[test]
fn a_flood_takes_no_descriptors_while_nobody_looks() {
    on_every_driver(|mut rig| {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let _listening = rig.driver.listen(LISTENER, &listener).unwrap();
        rig.driver.accept(LISTENER, 1000);
        rig.driver.wait(Some(Duration::ZERO), &mut rig.arrived).unwrap();
        let peers: Vec<_> =
            (0..300).map(|_| TcpStream::connect(listener.local_addr().unwrap()).unwrap()).collect();
        rig.driver.wait(Some(DEADLINE), &mut rig.arrived).unwrap();
        let held = rig.driver.accepted_and_not_taken();
        assert!(held <= 32, "{held} connections are held that the shard knows nothing of");
        let accepted: Vec<_> = peers.iter().map(|_| rig.accepted()).collect();
        assert_eq!(accepted.len(), 300);
    });
}

#[test]
fn no_more_is_received_than_was_asked_for() {
    on_every_driver(|mut rig| {
        let (end, mut peer) = rig.connection();
        peer.write_all(&numbered(1000)).unwrap();
        let mut got = Vec::new();
        for memory in [true, false, true, false] {
            let before = got.len();
            while got.len() < before + 250 {
                let missing = before + 250 - got.len();
                let memory = memory.then(|| ReceiveMemory::with_len(5000));
                rig.driver.receive(end.token, memory, missing);
                let (_, memory, received) = rig.received();
                assert!(received <= missing, "{received} instead of {missing}");
                got.extend(bytes_of(&memory, received));
                rig.recycle(memory);
            }
        }
        assert_eq!(got, numbered(1000));
    });
}

#[test]
fn memory_of_two_places_is_filled_in_order() {
    on_every_driver(|mut rig| {
        let (end, mut peer) = rig.connection();
        peer.write_all(&numbered(10_000)).unwrap();
        let mut got = Vec::new();
        while got.len() < 10_000 {
            rig.driver.receive(end.token, Some(ReceiveMemory::in_two_places(700, 3000)), usize::MAX);
            let (_, memory, received) = rig.received();
            assert_eq!(memory.room(), 3700);
            got.extend(bytes_of(&memory, received));
        }
        assert_eq!(got, numbered(10_000));
    });
}

#[test]
fn a_receive_waits_for_what_comes_later() {
    on_every_driver(|mut rig| {
        let (end, mut peer) = rig.connection();
        for round in 0..50 {
            rig.driver.receive(end.token, None, BLOCK_SIZE);
            if round % 2 == 0 {
                rig.driver.wait(Some(Duration::ZERO), &mut rig.arrived).unwrap();
                assert!(any(&mut rig.driver).is_none());
            }
            rig.arrived.clear();
            peer.write_all(&[round]).unwrap();
            let (_, memory, received) = rig.received();
            assert_eq!(bytes_of(&memory, received), [round]);
            // Who looks may find it before it is reported.
            if !rig.name.contains("looking") {
                assert_eq!(rig.arrived, [end.token]);
            }
            assert!(memory.received(received).count() <= 2);
            rig.recycle(memory);
        }
        // What has come before the receive.
        peer.write_all(b"before").unwrap();
        assert_eq!(rig.receive_all(&end, 6), b"before");
        drop(peer);
        rig.driver.receive(end.token, None, BLOCK_SIZE);
        let (_, memory, received) = rig.received();
        assert_eq!(received, 0);
        assert_eq!(memory.room(), BLOCK_SIZE, "an end comes with a block as well");
    });
}

/// A receive that got all bytes does not find the end behind them.
#[test]
fn an_end_that_came_with_bytes_is_found() {
    on_every_driver(|mut rig| {
        for memory in [true, false] {
            let (end, mut peer) = rig.connection();
            peer.write_all(b"last words").unwrap();
            drop(peer);
            assert_eq!(rig.receive_all(&end, 10), b"last words");
            rig.driver.receive(end.token, memory.then(|| ReceiveMemory::with_len(100)), 100);
            let (token, _, received) = rig.received();
            assert_eq!((token, received), (end.token, 0));
        }
    });
}

#[test]
fn a_connection_that_is_reset_fails() {
    on_every_driver(|mut rig| {
        let (end, peer) = rig.connection();
        rig.driver.receive(end.token, None, 100);
        rig.driver.wait(Some(Duration::ZERO), &mut rig.arrived).unwrap();
        socket2::SockRef::from(&peer).set_linger(Some(Duration::ZERO)).unwrap();
        drop(peer);
        let error = rig.wait_for(|_, completion| match completion {
            Completion::Received { result, .. } => Some(result.unwrap_err()),
            other => panic!("{other:?}"),
        });
        assert_eq!(error.kind(), std::io::ErrorKind::ConnectionReset);
    });
}

#[test]
fn more_is_under_way_than_one_submission_takes() {
    on_every_driver(|mut rig| {
        let (end, mut peer) = rig.connection();
        // Each is one operation more: another handle to the same socket is another connection to the driver.
        let handles: Vec<_> = (0..600)
            .map(|_| {
                let (link, token) = (end.link.try_clone().unwrap(), rig.token());
                let registration = rig.driver.register(token, &link).unwrap();
                rig.driver.receive(token, None, 1);
                (link, registration)
            })
            .collect();
        rig.driver.wait(Some(Duration::ZERO), &mut rig.arrived).unwrap();
        peer.write_all(&[1; 600]).unwrap();
        for _ in &handles {
            let (_, memory, received) = rig.received();
            assert_eq!(received, 1);
            rig.recycle(memory);
        }
    });
}

#[test]
fn connections_take_turns() {
    on_every_driver(|mut rig| {
        if rig.has_faults() {
            return; // which fail at random
        }
        let (busy, mut busy_peer) = rig.connection();
        let (calm, mut calm_peer) = rig.connection();
        busy_peer.write_all(&[1; 5000]).unwrap();
        calm_peer.write_all(&[2]).unwrap();
        rig.driver.receive(busy.token, None, 1);
        rig.driver.receive(calm.token, None, 1);
        let mut turns = 0;
        rig.wait_for(|driver, completion| match completion {
            Completion::Received { token, .. } if token == calm.token => Some(()),
            Completion::Received { token, .. } => {
                turns += 1;
                driver.receive(token, None, 1);
                assert!(turns < 1000, "one connection keeps another from its turn");
                None
            }
            other => panic!("{other:?}"),
        });
    });
}

/// Two connections have something at any time, and are looked at by the drivers that do that; a third has
/// something once in a while. Whoever it is, has its turn.
#[test]
fn who_always_has_something_keeps_nobody_from_his_turn() {
    on_every_driver(|mut rig| {
        let (first, mut first_peer) = rig.connection();
        let (second, mut second_peer) = rig.connection();
        for _ in 0..100 {
            for (end, peer) in [(&first, &mut first_peer), (&second, &mut second_peer)] {
                peer.write_all(&[1]).unwrap();
                assert_eq!(rig.receive_all(end, 1), [1]);
            }
        }
        let (calm, mut calm_peer) = rig.connection();
        for end in [&first, &second, &calm] {
            rig.driver.receive(end.token, None, 1);
        }
        rig.driver.wait(Some(Duration::ZERO), &mut rig.arrived).unwrap();
        for peer in [&mut first_peer, &mut second_peer] {
            peer.write_all(&numbered(20_000)).unwrap();
        }
        for _ in 0..5 {
            calm_peer.write_all(&[2]).unwrap();
            let mut waiting = vec![first.token, second.token, calm.token];
            for turn in 0..500 {
                // As a shard does, which waits again after so many.
                if turn % 16 == 0 {
                    rig.driver.wait(Some(DEADLINE), &mut rig.arrived).unwrap();
                }
                let (token, memory, received) = rig.received();
                assert_eq!(received, 1);
                rig.recycle(memory);
                rig.driver.receive(token, None, 1);
                waiting.retain(|&waiting| waiting != token);
                if waiting.is_empty() {
                    break;
                }
            }
            assert_eq!(waiting, [], "these had no turn");
        }
    });
}

/// It is still in the processor's cache.
#[test]
fn what_a_receive_leaves_behind_goes_into_the_block_that_was_used_last() {
    on_every_driver(|mut rig| {
        if rig.has_faults() {
            return;
        }
        let mut ends: Vec<_> = (0..4).map(|_| rig.connection()).collect();
        for (end, peer) in &mut ends {
            peer.write_all(&numbered(20_000)).unwrap();
            rig.driver.receive(end.token, None, 5000);
        }
        let (mut last, mut begun) = (None, Vec::new());
        for turn in 0..12 {
            let (token, memory, received) = rig.received();
            assert_eq!(received, 5000);
            let block = memory.received(received).flatten().next().map(std::ptr::from_ref);
            assert!(last == block || !begun.contains(&token), "turn {turn}");
            last = block;
            begun.push(token);
            rig.recycle(memory);
            rig.driver.receive(token, None, 5000);
        }
    });
}

#[test]
fn idle_connections_hold_no_blocks() {
    on_every_driver(|mut rig| {
        let mut ends: Vec<_> = (0..200).map(|_| rig.connection()).collect();
        for (end, _) in &ends {
            rig.driver.receive(end.token, None, BLOCK_SIZE);
        }
        for _ in 0..3 {
            rig.driver.wait(Some(Duration::ZERO), &mut rig.arrived).unwrap();
        }
        let faults = rig.has_faults();
        let limit = if faults { 200 } else { 4 };
        assert!(rig.driver.blocks_held() <= limit, "{} blocks", rig.driver.blocks_held());
        // All at once: some have to wait for a block, and none is lost.
        for (_, peer) in &mut ends {
            peer.write_all(&numbered(1000)).unwrap();
        }
        let sent = numbered(1000);
        let mut got = vec![0; 300];
        rig.wait_for(|driver, completion| match completion {
            Completion::Received { token, memory, result } => {
                let index = usize::try_from(token.0).unwrap();
                let received = result.unwrap();
                let from = got[index];
                assert_eq!(bytes_of(&memory, received), sent[from..from + received]);
                got[index] += received;
                driver.receive(token, None, BLOCK_SIZE);
                driver.recycle(memory.into_block().unwrap());
                (got.iter().sum::<usize>() == 200 * 1000).then_some(())
            }
            other => panic!("{other:?}"),
        });
        // The burst is over, and most of what it took is given back with time.
        let (end, peer) = &mut ends[0];
        for _ in 0..12_000 {
            peer.write_all(&[7]).unwrap();
            let (_, memory, received) = rig.received();
            assert_eq!(bytes_of(&memory, received), [7]);
            rig.recycle(memory);
            rig.driver.receive(end.token, None, BLOCK_SIZE);
            if faults {
                return;
            }
        }
        // A ring that is looked at itself has the kernel pick none of those that it was given.
        let limit = if rig.name.contains("looking") { 72 } else { 16 };
        assert!(rig.driver.blocks_held() <= limit, "{} blocks", rig.driver.blocks_held());
    });
}

/// A batch of many pieces, small and large.
fn pieces(count: usize) -> (SendBatch, Vec<u8>) {
    let mut batch = SendBatch::default();
    let mut all = Vec::new();
    for index in 0..count {
        let piece = numbered(1 + index % 5000);
        all.extend_from_slice(&piece);
        batch.ready.push_back(piece);
    }
    batch.staging.extend_from_slice(b"what is staged");
    all.extend_from_slice(b"what is staged");
    (batch, all)
}

/// Sends all of it, with as many sends as that takes.
fn send_all(rig: &mut Rig, end: &End, mut batch: SendBatch) -> usize {
    let mut sends = 0;
    while !batch.is_empty() {
        rig.driver.send(end.token, batch);
        let sent;
        (batch, sent) = rig.wait_for(|_, completion| match completion {
            Completion::Sent { token, batch, result } => {
                assert_eq!(token, end.token);
                Some((batch, result.unwrap()))
            }
            other => panic!("{other:?}"),
        });
        assert!(sent > 0);
        batch.advance(sent);
        sends += 1;
    }
    sends
}

fn read_in_the_background(mut peer: TcpStream, len: usize) -> thread::JoinHandle<Vec<u8>> {
    thread::spawn(move || {
        let mut all = vec![0; len];
        peer.read_exact(&mut all).unwrap();
        all
    })
}

#[test]
fn small_and_large_pieces_arrive_in_order() {
    on_every_driver(|mut rig| {
        for count in [0, 1, 3, 300, 1000] {
            let (end, peer) = rig.connection();
            let (batch, all) = pieces(count);
            assert_eq!(batch.len(), all.len());
            let peer = read_in_the_background(peer, all.len());
            send_all(&mut rig, &end, batch);
            assert!(peer.join().unwrap() == all);
        }
    });
}

#[test]
fn a_send_that_finds_no_room_completes_later() {
    on_every_driver(|mut rig| {
        let (end, peer) = rig.connection();
        let mut sent = 0;
        // Until there is no room.
        let blocked = loop {
            rig.driver.send(end.token, numbered(251 * 1000).into());
            let begun = Instant::now();
            let completed = loop {
                match any(&mut rig.driver) {
                    Some(Completion::Sent { result, .. }) => break Some(result.unwrap()),
                    Some(other) => panic!("{other:?}"),
                    None if begun.elapsed() > Duration::from_millis(100) => break None,
                    None => {
                        rig.driver.wait(Some(Duration::from_millis(20)), &mut rig.arrived).unwrap();
                    }
                }
            };
            let Some(taken) = completed else { break sent };
            sent += taken;
            assert!(sent < 100 << 20, "there is always room");
        };
        let peer = read_in_the_background(peer, blocked);
        let (batch, result) = rig.wait_for(|_, completion| match completion {
            Completion::Sent { batch, result, .. } => Some((batch, result)),
            other => panic!("{other:?}"),
        });
        assert!(result.unwrap() > 0);
        assert_eq!(batch.len(), 251 * 1000, "it comes back as it was");
        peer.join().unwrap();
    });
}

#[test]
fn a_large_body_arrives_whole() {
    on_every_driver(|mut rig| {
        let (end, peer) = rig.connection();
        let len = 8 << 20;
        let peer = read_in_the_background(peer, len);
        send_all(&mut rig, &end, numbered(len).into());
        assert!(peer.join().unwrap() == numbered(len));
    });
}

#[test]
fn a_send_to_nobody_fails() {
    on_every_driver(|mut rig| {
        let (end, peer) = rig.connection();
        socket2::SockRef::from(&peer).set_linger(Some(Duration::ZERO)).unwrap();
        drop(peer);
        let mut batch = numbered(100).into();
        loop {
            rig.driver.send(end.token, batch);
            let (returned, result) = rig.wait_for(|_, completion| match completion {
                Completion::Sent { batch, result, .. } => Some((batch, result)),
                other => panic!("{other:?}"),
            });
            if result.is_err() {
                assert_eq!(returned.len(), 100);
                return;
            }
            batch = returned;
        }
    });
}

#[test]
fn both_directions_are_under_way_at_once() {
    on_every_driver(|mut rig| {
        let (end, peer) = rig.connection();
        let len = 3 << 20;
        let echo = thread::spawn(move || {
            let (mut from, mut to) = (peer.try_clone().unwrap(), peer);
            let mut left = len;
            let mut buffer = vec![0; 100_000];
            while left > 0 {
                let count = from.read(&mut buffer).unwrap();
                to.write_all(&buffer[..count]).unwrap();
                left -= count;
            }
        });
        rig.driver.send(end.token, numbered(len).into());
        rig.driver.receive(end.token, None, usize::MAX);
        let mut got = Vec::new();
        rig.wait_for(|driver, completion| {
            match completion {
                Completion::Sent { mut batch, result, .. } => {
                    batch.advance(result.unwrap());
                    if !batch.is_empty() {
                        driver.send(end.token, batch);
                    }
                }
                Completion::Received { memory, result, .. } => {
                    got.extend(bytes_of(&memory, result.unwrap()));
                    if let Some(block) = memory.into_block() {
                        driver.recycle(block);
                    }
                    if got.len() < len {
                        driver.receive(end.token, None, usize::MAX);
                    }
                }
                other => panic!("{other:?}"),
            }
            (got.len() == len).then_some(())
        });
        assert!(got == numbered(len));
        echo.join().unwrap();
    });
}

#[test]
fn memory_comes_back_with_what_it_was_for() {
    on_every_driver(|mut rig| {
        for wait in [false, true] {
            let (end, _peer) = rig.connection();
            let mut memory = ReceiveMemory::with_len(1234);
            memory.slices()[1][0] = 99;
            rig.driver.receive(end.token, Some(memory), 1000);
            if wait {
                rig.driver.wait(Some(Duration::ZERO), &mut rig.arrived).unwrap();
            }
            let released = rig.driver.release(end.registration);
            let (mut memory, received) = released.received.unwrap();
            assert_eq!((memory.room(), received), (1234, 0));
            assert_eq!(memory.slices()[1][0], 99);
            assert!(released.sent.is_none());
        }
        rig.nothing_comes();
    });
}

/// A connection goes from one owner to the next over and over again, while bytes come in all the time: they
/// come in order, whether they were received, under way or not received yet.
#[test]
fn what_was_received_comes_back_in_order() {
    on_every_driver(|mut rig| {
        let (mut end, mut peer) = rig.connection();
        let all = numbered(2_000_000);
        let writer = {
            let all = all.clone();
            thread::spawn(move || all.chunks(997).for_each(|chunk| peer.write_all(chunk).unwrap()))
        };
        let mut got = Vec::new();
        let began = Instant::now();
        for round in 0_usize.. {
            let memory = (round % 2 == 0).then(|| ReceiveMemory::in_two_places(100, 5000));
            rig.driver.receive(end.token, memory, 10_000);
            if round % 3 != 0 {
                rig.driver.wait(Some(Duration::from_millis(1)), &mut rig.arrived).unwrap();
            }
            if round % 5 == 0
                && let Some(completion) = any(&mut rig.driver)
            {
                let Completion::Received { memory, result, .. } = completion else { panic!() };
                got.extend(bytes_of(&memory, result.unwrap()));
            }
            let released = rig.driver.release(end.registration);
            if let Some((memory, received)) = released.received {
                got.extend(bytes_of(&memory, received));
            }
            if got.len() == all.len() {
                break;
            }
            assert!(began.elapsed() < DEADLINE, "nothing more comes");
            end.token = rig.token();
            end.registration = rig.driver.register(end.token, &end.link).unwrap();
            if round % 7 == 0 {
                // As it goes on when nobody disturbs it.
                let len = (all.len() - got.len()).min(20_000);
                got.extend(rig.receive_all(&end, len));
            }
        }
        assert!(got == all);
        writer.join().unwrap();
    });
}

#[test]
fn a_send_comes_back_with_how_much_was_taken() {
    on_every_driver(|mut rig| {
        let (mut end, mut peer) = rig.connection();
        let len = 20 << 20;
        let all = numbered(len);
        let mut batch = all.clone().into();
        let reader = thread::spawn(move || {
            let mut got = vec![0; len];
            peer.read_exact(&mut got).unwrap();
            got
        });
        let began = Instant::now();
        for round in 0_u32.. {
            rig.driver.send(end.token, batch);
            if round % 3 != 0 {
                rig.driver.wait(Some(Duration::from_millis(1)), &mut rig.arrived).unwrap();
            }
            let released = rig.driver.release(end.registration);
            let (mut returned, result) = released.sent.unwrap();
            returned.advance(result.unwrap());
            batch = returned;
            if batch.is_empty() {
                break;
            }
            assert!(began.elapsed() < DEADLINE, "nothing more is taken");
            end.token = rig.token();
            end.registration = rig.driver.register(end.token, &end.link).unwrap();
        }
        assert!(reader.join().unwrap() == all);
    });
}

/// Nobody waits for it, and nobody hears of it again; the socket is closed with the next wait.
#[test]
fn a_registration_is_dropped_in_the_middle_of_things() {
    on_every_driver(|mut rig| {
        for memory in [true, false] {
            let (end, mut peer) = rig.connection();
            let memory = memory.then(|| ReceiveMemory::with_len(100));
            rig.driver.receive(end.token, memory, 100);
            rig.driver.wait(Some(Duration::ZERO), &mut rig.arrived).unwrap();
            let End { token, link, registration } = end;
            drop((link, registration));
            assert!(rig.driver.is_busy());
            rig.nothing_comes();
            assert_eq!(peer.read(&mut [0]).unwrap(), 0, "its socket is closed");

            // The same with what has come to an end and was not taken.
            let (end, mut peer) = rig.connection();
            rig.driver.receive(end.token, None, 100);
            peer.write_all(b"unheard").unwrap();
            rig.driver.wait(Some(DEADLINE), &mut rig.arrived).unwrap();
            drop(end);
            // A token is free as soon as its registration is dropped.
            let (other, mut other_peer) = rig.connection();
            let link = other.link.try_clone().unwrap();
            let reused = rig.driver.register(token, &link).unwrap();
            rig.driver.receive(token, None, 100);
            other_peer.write_all(b"heard").unwrap();
            let (heard, memory, received) = rig.received();
            assert_eq!(heard, token);
            assert_eq!(b"heard"[..received], bytes_of(&memory, received));
            drop(reused);
            rig.nothing_comes();
        }
    });
}

/// An urgent byte makes a socket readable without there being anything to receive.
#[test]
fn a_peer_that_sends_an_urgent_byte_keeps_nobody_from_releasing_its_connection() {
    on_every_driver(|mut rig| {
        let (end, peer) = rig.connection();
        // As a socket may be that was somebody else's.
        SockRef::from(end.link.stream()).set_out_of_band_inline(false).unwrap();
        SockRef::from(&peer).send_out_of_band(b"!").unwrap();
        thread::sleep(Duration::from_millis(20));
        rig.driver.receive(end.token, Some(ReceiveMemory::with_len(100)), 100);
        let began = Instant::now();
        let (sender, released) = std::sync::mpsc::channel();
        let waits = thread::spawn(move || {
            rig.driver.release(end.registration);
            sender.send(()).unwrap();
        });
        assert!(released.recv_timeout(DEADLINE).is_ok(), "{:?}", began.elapsed());
        waits.join().unwrap();
    });
}

#[test]
fn an_urgent_byte_comes_as_any_other() {
    on_every_driver(|mut rig| {
        if !rig.name.starts_with("io_uring") {
            return; // there it is left aside, and nobody minds
        }
        let (end, peer) = rig.connection();
        SockRef::from(&peer).send_out_of_band(b"!").unwrap();
        assert_eq!(rig.receive_all(&end, 1), b"!");
    });
}

const MANY: usize = 100;

/// What came while a shard was at work it learns with its next look, of however many connections: whom it does not hear
/// of it takes for silent.
#[test]
fn everybody_who_has_something_is_told_of_at_once() {
    on_every_driver(|mut rig| {
        if rig.has_faults() {
            return; // begins anew what has failed, and that takes another look
        }
        let (ends, peers): (Vec<_>, Vec<_>) = (0..MANY).map(|_| rig.connection()).unzip();
        for end in &ends {
            rig.driver.receive(end.token, None, BLOCK_SIZE);
        }
        while rig.driver.is_busy() {
            rig.driver.wait(Some(Duration::ZERO), &mut rig.arrived).unwrap();
        }
        for mut peer in &peers {
            peer.write_all(&[1]).unwrap();
        }
        rig.driver.wait(Some(Duration::ZERO), &mut rig.arrived).unwrap();
        assert_eq!(rig.arrived.len(), MANY);
    });
}

/// A peer may have no room for another word, and then nothing new ever comes.
#[test]
fn what_was_left_behind_is_told_of_although_nobody_takes_it() {
    on_every_driver(|mut rig| {
        let (end, mut peer) = rig.connection();
        peer.write_all(&numbered(100_000)).unwrap();
        rig.receive_all(&end, 5000);
        rig.driver.receive(end.token, None, 5000);
        rig.arrived.clear();
        let began = Instant::now();
        while rig.arrived.is_empty() {
            assert!(began.elapsed() < DEADLINE, "it counts as silent");
            rig.driver.wait(Some(Duration::ZERO), &mut rig.arrived).unwrap();
        }
        assert!(rig.arrived.iter().all(|&token| token == end.token));
        let (_, memory, received) = rig.received();
        assert_eq!(bytes_of(&memory, received), numbered(10_000)[5000..][..received]);
    });
}

/// One that was looked at all the time, until others took its place, is there for a shard that never sleeps either.
#[test]
fn what_is_looked_at_no_more_is_found_without_sleeping() {
    on_every_driver(|mut rig| {
        let [(calm, mut calm_peer), (one, mut one_peer), (other, mut other_peer)] =
            [0; 3].map(|_| rig.connection());
        for _ in 0..100 {
            rig.driver.receive(calm.token, None, 100);
            calm_peer.write_all(&[1]).unwrap();
            let (token, memory, _) = rig.received();
            assert_eq!(token, calm.token);
            rig.recycle(memory);
        }
        rig.driver.receive(calm.token, None, 100);
        for (end, peer) in [(&one, &mut one_peer), (&other, &mut other_peer)] {
            peer.write_all(&[1]).unwrap();
            assert_eq!(rig.receive_all(end, 1), [1]);
        }
        calm_peer.write_all(&[7]).unwrap();
        let began = Instant::now();
        loop {
            assert!(began.elapsed() < DEADLINE, "nobody looks at it");
            rig.driver.wait(Some(Duration::ZERO), &mut rig.arrived).unwrap();
            if let Some(Completion::Received { token, .. }) = any(&mut rig.driver) {
                break assert_eq!(token, calm.token);
            }
        }
    });
}

/// The descriptor tells of changes only, and what many connections wait for may come at once.
#[test]
fn an_outer_event_loop_learns_of_all_that_have_room_again() {
    on_every_driver(|mut rig| {
        let mut outer = outer_loop(&rig.driver);
        let (ends, mut peers): (Vec<_>, Vec<_>) = (0..MANY).map(|_| rig.connection()).unzip();
        let all = numbered(8 << 20);
        for end in &ends {
            rig.driver.send(end.token, all.clone().into());
        }
        // Until none of them has any more room.
        let mut full = 0;
        let wait = |rig: &mut Rig, sent: &mut dyn FnMut(&mut SystemDriver, Completion<Link>)| {
            rig.driver.wait(Some(Duration::ZERO), &mut rig.arrived).unwrap();
            while let Some(completion) = any(&mut rig.driver) {
                sent(&mut rig.driver, completion);
            }
        };
        while full < 20 {
            full += 1;
            wait(&mut rig, &mut |driver, completion| {
                let Completion::Sent { token, mut batch, result } = completion else { panic!() };
                batch.advance(result.unwrap());
                driver.send(token, batch);
                full = 0;
            });
        }
        for peer in &mut peers {
            peer.set_nonblocking(true).unwrap();
            while peer.read(&mut [0; 1 << 14]).is_ok_and(|read| read > 0) {}
        }
        let mut sent = 0;
        while sent < MANY {
            if !rig.driver.is_busy() {
                wait_outside(&mut outer, "some wait for ever");
            }
            wait(&mut rig, &mut |_, _| sent += 1);
        }
    });
}

#[test]
fn a_wake_ends_the_wait_that_is_under_way_or_comes_next() {
    on_every_driver(|mut rig| {
        let waker = rig.driver.waker();
        // Before it is in use.
        waker();
        rig.driver.wait(Some(DEADLINE), &mut rig.arrived).unwrap();
        for round in 0..200 {
            let began = Instant::now();
            if round % 2 == 0 {
                waker();
                waker();
            }
            let waker = rig.driver.waker();
            let other = thread::spawn(move || {
                thread::yield_now();
                waker();
            });
            rig.driver.wait(Some(DEADLINE), &mut rig.arrived).unwrap();
            if round % 2 != 0 {
                other.join().unwrap();
            }
            assert!(began.elapsed() < DEADLINE / 2, "the wake was lost");
        }
    });
}

/// Two threads hand each other a turn, so that each wake is needed.
#[test]
fn no_wake_is_lost() {
    on_every_driver(|mut rig| {
        use std::sync::mpsc;
        let waker = rig.driver.waker();
        let (turns, turn) = mpsc::channel();
        let (answers, answer) = mpsc::channel();
        let other = thread::spawn(move || {
            for number in 0..5000 {
                turns.send(number).unwrap();
                waker();
                answer.recv_timeout(DEADLINE).unwrap();
            }
        });
        let began = Instant::now();
        for number in 0..5000 {
            let taken = loop {
                match turn.try_recv() {
                    Ok(taken) => break taken,
                    Err(_) => rig.driver.wait(Some(DEADLINE), &mut rig.arrived).unwrap(),
                }
                assert!(began.elapsed() < DEADLINE, "a wake was lost");
            };
            assert_eq!(taken, number);
            answers.send(()).unwrap();
        }
        other.join().unwrap();
    });
}

#[test]
fn a_driver_may_go_to_another_thread_before_it_is_used() {
    on_every_driver(|mut rig| {
        let (end, mut peer) = rig.connection();
        rig.driver.receive(end.token, None, 100);
        let faults = rig.has_faults();
        let moved = thread::spawn(move || {
            peer.write_all(b"moved").unwrap();
            let mut got = Vec::new();
            while got.len() < 5 {
                let (_, memory, received) = rig.received();
                got.extend(bytes_of(&memory, received));
                rig.driver.receive(end.token, None, 100);
            }
            assert!(got == b"moved" || faults);
        });
        moved.join().unwrap();
    });
}

/// The first that a driver does may be to let go of something.
#[test]
fn a_wake_before_something_is_released_is_not_the_last() {
    on_every_driver(|mut rig| {
        let (end, _peer) = rig.connection();
        rig.driver.send(end.token, numbered(2).into());
        let waker = rig.driver.waker();
        waker();
        rig.driver.release(end.registration);
        let began = Instant::now();
        for _ in 0..3 {
            waker();
            rig.driver.wait(Some(DEADLINE), &mut rig.arrived).unwrap();
        }
        assert!(began.elapsed() < DEADLINE / 2, "the wake was lost");
    });
}

/// What is under way then lets go of its socket, also a listener's, and whoever still has the waker.
#[test]
fn a_driver_that_is_gone_listens_no_more() {
    on_every_driver(|mut rig| {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let registration = rig.driver.listen(LISTENER, &listener).unwrap();
        rig.driver.accept(LISTENER, 10);
        rig.driver.wait(Some(Duration::ZERO), &mut rig.arrived).unwrap();
        let waker = rig.driver.waker();
        thread::spawn(move || drop((rig, listener, registration))).join().unwrap();
        let began = Instant::now();
        while let Err(error) = TcpListener::bind(address) {
            assert!(began.elapsed() < DEADLINE, "{error}");
            thread::yield_now();
        }
        waker();
    });
}

/// What is under way then lets go of its socket.
#[test]
fn a_driver_may_be_dropped_on_another_thread_than_it_was_used_on() {
    on_every_driver(|mut rig| {
        let (end, mut peer) = rig.connection();
        let (second, mut second_peer) = rig.connection();
        rig.driver.receive(end.token, None, 100);
        rig.driver.receive(second.token, Some(ReceiveMemory::with_len(100)), 100);
        rig.driver.wait(Some(Duration::ZERO), &mut rig.arrived).unwrap();
        thread::spawn(move || drop((rig, end, second))).join().unwrap();
        for peer in [&mut peer, &mut second_peer] {
            // The kernel interrupts whoever closes a ring; this is read on.
            let end = peer.read_to_end(&mut Vec::new());
            assert!(matches!(end, Ok(0)), "the operation has let its socket go: {end:?}");
        }
    });
}

/// The same of one that waits for room, whose memory the network may still send from.
#[test]
fn nor_does_a_send_that_waits_for_room_keep_its_socket() {
    on_every_driver(|mut rig| {
        let (end, mut peer) = rig.connection();
        let body = Bytes::from(vec![1; 16 << 20]);
        loop {
            rig.driver.send(end.token, body.clone().into());
            rig.driver.wait(Some(Duration::ZERO), &mut rig.arrived).unwrap();
            if any(&mut rig.driver).is_none() {
                break; // nobody reads
            }
        }
        thread::spawn(move || drop((rig, end))).join().unwrap();
        let mut sink = Vec::new();
        peer.read_to_end(&mut sink).unwrap();
        assert!(sink.len() > 1 << 16, "{}", sink.len());
    });
}

#[cfg(all(feature = "io-uring", target_os = "linux", target_pointer_width = "64"))]
#[test]
fn a_ring_stays_with_the_thread_that_waited_first() {
    let Ok(mut driver) = IoUringDriver::new(Duration::ZERO) else { return };
    driver.waker()();
    driver.wait(None, &mut Vec::new()).unwrap();
    thread::spawn(move || {
        // Without anything to do there is nothing wrong either.
        driver.wait(Some(Duration::ZERO), &mut Vec::new()).unwrap();
        let error = driver.wait(None, &mut Vec::new()).unwrap_err();
        assert!(error.to_string().contains("polled it first"), "{error}");
    })
    .join()
    .unwrap();
}

/// What an event loop of the embedder's does: it waits for the descriptor unless the driver is busy.
#[test]
fn an_outer_event_loop_waits_for_the_descriptor() {
    on_every_driver(|mut rig| {
        let mut outer = outer_loop(&rig.driver);
        let (end, mut peer) = rig.connection();
        let waker = rig.driver.waker();
        let (mut written, mut got) = (0, 0);
        rig.driver.receive(end.token, None, 100);
        while got < 100 {
            rig.driver.wait(Some(Duration::ZERO), &mut rig.arrived).unwrap();
            while let Some(completion) = any(&mut rig.driver) {
                let Completion::Received { memory, result, .. } = completion else { panic!() };
                got += result.unwrap();
                rig.recycle(memory);
                rig.driver.receive(end.token, None, 100);
            }
            if rig.driver.is_busy() {
                continue;
            }
            if written > got {
                wait_outside(&mut outer, "what has come is not seen");
            } else if written % 2 == 0 {
                // A wake alone is seen as well.
                let waker = waker.clone();
                let other = thread::spawn(move || waker());
                wait_outside(&mut outer, "the wake is not seen");
                other.join().unwrap();
                peer.write_all(&[1]).unwrap();
                written += 1;
            } else {
                peer.write_all(&[1]).unwrap();
                written += 1;
            }
        }
    });
}

/// Who waits for the descriptor is told of changes only: of many connections at once, of one that has more than was
/// asked for, and of the end that came with the last bytes.
#[test]
fn an_outer_event_loop_misses_nothing_that_comes_at_once() {
    const CONNECTIONS: usize = 100;
    on_every_driver(|mut rig| {
        let mut outer = outer_loop(&rig.driver);
        let (ends, peers): (Vec<_>, Vec<_>) = (0..CONNECTIONS).map(|_| rig.connection()).unzip();
        for end in &ends {
            rig.driver.receive(end.token, None, 100);
        }
        while rig.driver.is_busy() {
            rig.driver.wait(Some(Duration::ZERO), &mut rig.arrived).unwrap();
        }
        for mut peer in peers {
            peer.write_all(&[1; 150]).unwrap();
        }
        let (mut got, mut ended) = (0, 0);
        while ended < CONNECTIONS {
            if !rig.driver.is_busy() {
                wait_outside(&mut outer, "what has come is not seen");
            }
            rig.driver.wait(Some(Duration::ZERO), &mut rig.arrived).unwrap();
            while let Some(completion) = any(&mut rig.driver) {
                let Completion::Received { token, memory, result } = completion else { panic!() };
                rig.recycle(memory);
                match result.unwrap() {
                    0 => ended += 1,
                    received => {
                        got += received;
                        rig.driver.receive(token, None, 100);
                    }
                }
            }
        }
        assert_eq!(got, CONNECTIONS * 150);
    });
}

/// Its own event alone the kernel raises up to 20 ms late, on every frame.
#[test]
fn an_outer_event_loop_is_told_at_once() {
    on_every_driver(|mut rig| {
        let descriptor = rig.driver.as_fd().try_clone_to_owned().unwrap();
        let (end, mut peer) = rig.connection();
        let mut told_at_once = 0;
        for round in 1..=50 {
            rig.driver.receive(end.token, None, 100);
            while rig.driver.is_busy() {
                rig.driver.wait(Some(Duration::ZERO), &mut rig.arrived).unwrap();
            }
            peer.write_all(&[1]).unwrap();
            // Loopback brings it within the write, unless the system has too much else to do.
            let mut polled = [PollFd::new(&descriptor, PollFlags::IN)];
            told_at_once += rustix::event::poll(&mut polled, Some(&Timespec::default())).unwrap();
            let completion = loop {
                rig.driver.wait(Some(DEADLINE), &mut rig.arrived).unwrap();
                if let Some(completion) = any(&mut rig.driver) {
                    break completion;
                }
            };
            let Completion::Received { memory, result, .. } = completion else { panic!("{completion:?}") };
            assert_eq!(result.unwrap(), 1, "round {round}");
            rig.recycle(memory);
        }
        assert!(told_at_once > 25, "{told_at_once} of 50");
    });
}

/// An event loop of the embedder's, which waits for the driver's descriptor.
fn outer_loop(driver: &SystemDriver) -> mio::Poll {
    let outer = mio::Poll::new().unwrap();
    let descriptor = driver.as_raw_fd();
    let mut source = mio::unix::SourceFd(&descriptor);
    outer.registry().register(&mut source, mio::Token(0), mio::Interest::READABLE).unwrap();
    outer
}

fn wait_outside(outer: &mut mio::Poll, unless: &str) {
    let mut events = mio::Events::with_capacity(8);
    loop {
        match outer.poll(&mut events, Some(DEADLINE)) {
            // An older ring has the kernel interrupt its thread.
            Err(error) if error.kind() == std::io::ErrorKind::Interrupted => {}
            result => {
                result.unwrap();
                assert!(!events.is_empty(), "{unless}");
                return;
            }
        }
    }
}

/// Sockets of a driver that was there before may be in either mode.
#[test]
fn the_mode_of_a_socket_makes_no_difference() {
    on_every_driver(|mut rig| {
        for blocking in [true, false] {
            let (end, mut peer) = rig.connection();
            drop(end.registration);
            end.link.stream().set_nonblocking(!blocking).unwrap();
            let token = rig.token();
            let registration = rig.driver.register(token, &end.link).unwrap();
            let end = End { token, registration, link: end.link };
            rig.driver.receive(token, None, 100);
            rig.driver.wait(Some(Duration::ZERO), &mut rig.arrived).unwrap();
            assert!(any(&mut rig.driver).is_none());
            peer.write_all(&[1]).unwrap();
            assert_eq!(rig.received().2, 1);
            assert!(end.link.as_fd().as_raw_fd() >= 0);
        }
    });
}

/// A connection that answers at once is looked at, by some drivers in ways of its own. It is none the worse for
/// it when it has nothing to say for a while, or others have.
#[test]
fn what_was_looked_at_is_waited_for_again() {
    on_every_driver(|mut rig| {
        let (mut busy, mut busy_peer) = rig.connection();
        let (calm, mut calm_peer) = rig.connection();
        rig.driver.receive(calm.token, None, 100);
        for round in 0..12 {
            for number in 0..100 {
                rig.driver.receive(busy.token, None, 100);
                busy_peer.write_all(&[number]).unwrap();
                let (token, memory, received) = rig.received();
                assert_eq!((token, bytes_of(&memory, received)), (busy.token, vec![number]));
                rig.recycle(memory);
            }
            rig.driver.receive(busy.token, None, 100);
            match round % 4 {
                0 => rig.nothing_comes(),
                1 => {
                    calm_peer.write_all(&[1]).unwrap();
                    assert_eq!(rig.received().0, calm.token);
                    rig.driver.receive(calm.token, None, 100);
                }
                2 => {
                    let released = rig.driver.release(busy.registration);
                    assert!(released.received.is_none());
                    busy.registration = rig.driver.register(busy.token, &busy.link).unwrap();
                    rig.driver.receive(busy.token, None, 100);
                }
                _ => {
                    // An outer event loop need not wait for long, either.
                    rig.driver.wait(Some(Duration::ZERO), &mut rig.arrived).unwrap();
                    assert!(rig.driver.next().is_none());
                }
            }
            let late = thread::spawn(move || {
                busy_peer.write_all(&[200]).unwrap();
                busy_peer
            });
            let (token, _, received) = rig.received();
            assert_eq!((token, received), (busy.token, 1));
            busy_peer = late.join().unwrap();
        }
        drop(busy_peer);
        rig.driver.receive(busy.token, None, 100);
        let (token, _, received) = rig.received();
        assert_eq!((token, received), (busy.token, 0));
    });
}

/// A connection that is looked at, and finds no room to write.
#[test]
fn what_is_looked_at_finds_room_to_write() {
    on_every_driver(|mut rig| {
        let (end, mut peer) = rig.connection();
        for _ in 0..100 {
            peer.write_all(&[1]).unwrap();
            assert_eq!(rig.receive_all(&end, 1), [1]);
        }
        rig.driver.receive(end.token, None, 100);
        let len = 16 << 20;
        let reader = thread::spawn(move || {
            let mut all = vec![0; len];
            peer.read_exact(&mut all).unwrap();
            (all, peer)
        });
        rig.driver.send(end.token, numbered(len).into());
        rig.wait_for(|driver, completion| {
            let Completion::Sent { mut batch, result, .. } = completion else { panic!("{completion:?}") };
            batch.advance(result.unwrap());
            if batch.is_empty() {
                return Some(());
            }
            driver.send(end.token, batch);
            None
        });
        let (all, _peer) = reader.join().unwrap();
        assert!(all == numbered(len));
    });
}

#[test]
fn finds_what_was_put_in_under_any_token() {
    let tokens = || (0..1000).chain((0..64).map(|shift| 1 << shift)).chain([u64::MAX]).map(Token);
    let mut table = Table::default();
    for token in tokens() {
        table.insert(token, token.0);
    }
    assert!(tokens().all(|token| table[&token] == token.0));
    assert_eq!(table.get(&Token(5000)), None);
}
