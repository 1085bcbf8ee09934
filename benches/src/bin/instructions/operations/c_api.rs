//! End-to-end operations: a frame from `replink_queue` to its peer's callback, over loopback.
//!
//! Each does what its counterpart in [`node`](super::node) does, so the difference is the cost of the C API.
#![allow(unsafe_code, reason = "the operations call the C API")]

use std::ffi::c_void;
use std::hint::black_box;
use std::mem::MaybeUninit;
use std::net::{Ipv4Addr, TcpListener};
use std::os::fd::IntoRawFd;
use std::ptr::{null, null_mut};

use replink_c::{
    ReplinkEvent, ReplinkEventKind, ReplinkHandle, ReplinkRelease, ReplinkShard, ReplinkStatus,
    replink_config_free, replink_config_parse, replink_header_init, replink_node_bind_listener,
    replink_node_start, replink_ops_start, replink_queue, replink_shard_handle, replink_shard_poll,
};
use replink_transport::frame::Command;

use super::counted;
use super::node::{RECEIVER, SECRET, SENDER, burst};

/// Copies, queues, writes, reads and delivers one frame of a stream, whose body has `LEN` bytes.
pub(crate) fn queue<const LEN: usize>(times: usize) {
    count(&connect(), &[7; LEN], times);
}

/// Like [`queue`], while both nodes serve their metrics.
pub(crate) fn queue_with_ops<const LEN: usize>(times: usize) {
    let nodes = connect();
    for node in &nodes {
        let mut ops = null_mut();
        // SAFETY: every pointer is null or valid.
        check(unsafe {
            replink_ops_start(node.handle, c"127.0.0.1:0".as_ptr(), null(), false, &raw mut ops)
        });
    }
    count(&nodes, &[7; LEN], times);
}

fn count([sender, receiver]: &[Node; 2], body: &[u8], times: usize) {
    stream(sender, receiver, body, times / 4); // To warm up.
    counted(|| stream(sender, receiver, body, times));
}

fn stream(sender: &Node, receiver: &Node, body: &[u8], times: usize) {
    // A program in C cannot inline the library's functions.
    let header_init = black_box(replink_header_init as unsafe extern "C" fn(_, _, _, _) -> _);
    let queue = black_box(replink_queue as unsafe extern "C" fn(_, _, u16, _, _, _, ReplinkRelease, _) -> _);
    let burst = burst(body.len());
    for _ in 0..times / burst {
        for _ in 0..burst {
            let mut header = MaybeUninit::uninit();
            // SAFETY: every pointer is null or valid, and the first call initializes the header.
            unsafe {
                check(header_init(sender.handle, header.as_mut_ptr(), Command::PREPARE.0, body.len()));
                check(queue(
                    sender.handle,
                    RECEIVER.0,
                    0,
                    header.as_ptr(),
                    body.as_ptr(),
                    body.len(),
                    None,
                    null_mut(),
                ));
            }
        }
        let mut frames = 0;
        while frames < burst {
            sender.poll();
            frames += receiver.poll().frames;
        }
    }
}

/// A node with one shard. It lives until the process exits.
struct Node {
    shard: *const ReplinkShard,
    handle: *const ReplinkHandle,
}

/// The events of one poll.
#[derive(Default)]
struct Counts {
    ups: usize,
    frames: usize,
}

impl Node {
    /// Polls without waiting.
    fn poll(&self) -> Counts {
        let mut counts = Counts::default();
        // SAFETY: all pointers are valid.
        check(unsafe {
            replink_shard_poll(self.shard, 0, black_box(Some(on_event)), (&raw mut counts).cast())
        });
        counts
    }
}

unsafe extern "C" fn on_event(user: *mut c_void, event: *const ReplinkEvent) -> i32 {
    // SAFETY: `Node::poll` passes a `Counts` as `user`, and the event is valid.
    let (counts, event) = unsafe { (&mut *user.cast::<Counts>(), &*event) };
    match event.kind {
        ReplinkEventKind::Frame => counts.frames += 1,
        ReplinkEventKind::Up => counts.ups += 1,
        ReplinkEventKind::Down => panic!("the link went down"),
        _ => {}
    }
    0
}

fn check(status: ReplinkStatus) {
    assert!(status == ReplinkStatus::Ok, "a call of the C API has failed");
}

/// Returns the sender and the receiver, once their link is up.
fn connect() -> [Node; 2] {
    let listeners = [SENDER, RECEIVER].map(|id| (id, TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap()));
    let nodes = listeners.each_ref().map(|(id, listener)| {
        format!("[[cluster.nodes]]\nid = {id}\naddress = '{}'\n", listener.local_addr().unwrap())
    });
    let text = format!(
        "[cluster]\nname = 'instructions'\n[cluster.auth]\nshared_secret = '{SECRET}'\n\
         [cluster.link]\nsealed = 'off'\ndriver = 'poll'\n{}",
        nodes.concat()
    );
    let nodes = listeners.map(|(id, listener)| {
        let (mut config, mut node, mut shard) = (null_mut(), null_mut(), null_mut());
        // SAFETY: all pointers are valid, and the configuration is freed once.
        unsafe {
            check(replink_config_parse(
                text.as_ptr(),
                text.len(),
                c"/cluster.toml".as_ptr(),
                &raw mut config,
            ));
            check(replink_node_bind_listener(config, id.0.into(), listener.into_raw_fd(), &raw mut node));
            replink_config_free(config);
            check(replink_node_start(node, 1, &raw mut shard));
            Node { shard, handle: replink_shard_handle(shard) }
        }
    });
    let mut ups = 0;
    while ups < nodes.len() {
        ups += nodes.iter().map(|node| node.poll().ups).sum::<usize>();
    }
    nodes
}
