//! The operations of a ring: their resources, their submission entries, and fault injection for tests.

use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::sync::Arc;
use std::{io, ptr};

use io_uring::{opcode, squeue, types};
use socket2::SockAddr;

use super::buffer_ring;
use super::setup::POLL_FIRST;
use crate::proto::memory::{BLOCK_SIZE, ReceiveMemory, SEND_MAX, SLICES_MAX, SendBatch};

/// The heap-allocated state of one in-flight operation. The memory that its submission entry points to is
/// neither moved nor modified until the kernel is done with it.
pub(super) struct InFlight {
    pub(super) work: Work,
    /// The caller's tag, returned with the completion.
    pub(super) owner: u64,
    header: libc::msghdr,
    slices: Vec<libc::iovec>,
    address: Option<SockAddr>,
}

impl Default for Box<InFlight> {
    fn default() -> Self {
        Box::new(InFlight {
            work: Work::None,
            owner: 0,
            // SAFETY: `msghdr` contains only pointers and integers, for which all zeros is a valid value.
            header: unsafe { std::mem::zeroed() },
            slices: Vec::new(),
            address: None,
        })
    }
}

/// Converts libc flags to the type that submission entries use.
fn bits(flags: libc::c_int) -> u32 {
    u32::try_from(flags).expect("flags are small numbers")
}

impl InFlight {
    /// Builds the submission entry, limited to `at_most` bytes. The entry points only to memory that `self`
    /// owns.
    pub(super) fn prepare(&mut self, at_most: usize) -> squeue::Entry {
        match &mut self.work {
            Work::None => opcode::Nop::new().build(),
            Work::Accept { listener } => {
                // The peer's address is queried later, with `peer_name`.
                let listener = types::Fd(listener.as_raw_fd());
                opcode::Accept::new(listener, ptr::null_mut(), ptr::null_mut())
                    .flags(libc::SOCK_CLOEXEC)
                    .build()
            }
            Work::Connect { socket, address } => {
                let address = self.address.insert((*address).into());
                let socket = types::Fd(socket.as_raw_fd());
                opcode::Connect::new(socket, address.as_ptr().cast(), address.len()).build()
            }
            Work::Receive { socket, memory, at_most: asked_for, poll_first } => {
                let flags = if *poll_first { POLL_FIRST } else { 0 };
                let mut left = at_most.min(*asked_for);
                for bytes in memory.slices() {
                    let len = bytes.len().min(left);
                    left -= len;
                    if len > 0 {
                        self.slices.push(libc::iovec { iov_base: bytes.as_mut_ptr().cast(), iov_len: len });
                    }
                }
                // A zero-length receive would look like end of stream.
                assert!(!self.slices.is_empty(), "the receive buffer is empty");
                let socket = types::Fd(socket.as_raw_fd());
                if let [only] = self.slices[..] {
                    let len = u32::try_from(only.iov_len).unwrap_or(u32::MAX);
                    return opcode::Recv::new(socket, only.iov_base.cast(), len).ioprio(flags).build();
                }
                self.point_to_slices();
                opcode::RecvMsg::new(socket, &raw mut self.header).ioprio(flags).build()
            }
            Work::ReceiveProvided { socket, at_most: asked_for, poll_first } => {
                let flags = if *poll_first { POLL_FIRST } else { 0 };
                let len = at_most.min(*asked_for).min(BLOCK_SIZE);
                // A length of zero would let the kernel fill the whole block.
                assert!(len > 0, "the receive length is zero");
                let len = u32::try_from(len).expect("a block is small");
                opcode::Recv::new(types::Fd(socket.as_raw_fd()), ptr::null_mut(), len)
                    .buf_group(buffer_ring::GROUP)
                    .ioprio(flags)
                    .build()
                    .flags(squeue::Flags::BUFFER_SELECT)
            }
            Work::AwaitReadable { socket } => {
                let events = bits(libc::POLLIN.into()) | bits(libc::POLLRDHUP.into());
                opcode::PollAdd::new(types::Fd(socket.as_raw_fd()), events).build()
            }
            Work::Send { socket, batch } => {
                let socket = types::Fd(socket.as_raw_fd());
                let mut left = at_most.min(SEND_MAX);
                for bytes in batch.iter().take(SLICES_MAX) {
                    let len = bytes.len().min(left);
                    left -= len;
                    if len > 0 {
                        let iov_base = bytes.as_ptr().cast_mut().cast();
                        self.slices.push(libc::iovec { iov_base, iov_len: len });
                    }
                }
                self.point_to_slices();
                opcode::SendMsg::new(socket, &raw const self.header).flags(bits(libc::MSG_NOSIGNAL)).build()
            }
            Work::Wakeable { event } => {
                let events = bits(libc::POLLIN.into());
                opcode::PollAdd::new(types::Fd(event.as_raw_fd()), events).multi(true).build()
            }
        }
    }

    #[allow(
        clippy::cast_possible_truncation,
        clippy::cast_possible_wrap,
        reason = "`msg_iovlen` is an int in musl"
    )]
    fn point_to_slices(&mut self) {
        self.header.msg_iov = self.slices.as_mut_ptr();
        #[allow(clippy::unnecessary_cast, reason = "its type differs from libc to libc")]
        {
            self.header.msg_iovlen = self.slices.len() as _;
        }
    }

    /// Resets the eventfd, so that the next wake-up triggers the poll again.
    pub(super) fn reset_event(&self) {
        if let Work::Wakeable { event } = &self.work {
            // This fails only if the counter is already zero.
            let _ = rustix::io::read(event, &mut [0; 8]);
        }
    }

    /// Drops the socket of a receive or send. A receive leaks its buffer, because the kernel may still fill
    /// it. Returns whether the kernel may still use memory of the operation, in which case it must never
    /// be finished.
    pub(super) fn release_socket(&mut self) -> bool {
        match std::mem::take(&mut self.work) {
            // The batch holds the embedder's bodies, which must not leak. TCP copies data only while it holds
            // the socket's lock and the write side is open, so it reads no more of the batch
            // after this shutdown.
            Work::Send { socket, batch } => match socket.shutdown(Shutdown::Write) {
                Err(error) if error.kind() != io::ErrorKind::NotConnected => std::mem::forget(batch),
                _ => drop(batch),
            },
            Work::Receive { memory, .. } => std::mem::forget(memory),
            // The ring keeps its provided blocks as long as this operation counts as in flight.
            Work::ReceiveProvided { .. } => {}
            other => {
                self.work = other;
                return false;
            }
        }
        true
    }

    /// Resets the state for reuse and returns the work.
    pub(super) fn clear(&mut self) -> Work {
        self.header.msg_iov = ptr::null_mut();
        self.slices.clear();
        self.address = None;
        std::mem::take(&mut self.work)
    }
}

/// An operation and the resources that it needs until it completes. It holds its socket open, so that the
/// descriptor cannot be reused while the kernel refers to it.
#[derive(Default)]
pub(crate) enum Work {
    /// No operation.
    #[default]
    None,
    /// Accepts one connection.
    Accept {
        listener: Arc<TcpListener>,
    },
    Connect {
        socket: Arc<TcpStream>,
        address: SocketAddr,
    },
    /// Receives up to `at_most` bytes. `poll_first` tells the kernel that the socket is probably empty.
    Receive {
        socket: Arc<TcpStream>,
        memory: ReceiveMemory,
        at_most: usize,
        poll_first: bool,
    },
    /// Receives into a block that the kernel picks when data arrives. It then completes as a
    /// [`Work::Receive`].
    ReceiveProvided {
        socket: Arc<TcpStream>,
        at_most: usize,
        poll_first: bool,
    },
    /// Waits until the socket is readable.
    AwaitReadable {
        socket: Arc<TcpStream>,
    },
    /// Sends from the front of `batch`.
    Send {
        socket: Arc<TcpStream>,
        batch: SendBatch,
    },
    /// A multishot poll on the eventfd with which other threads wake the ring.
    Wakeable {
        event: Arc<OwnedFd>,
    },
}

impl Work {
    /// Returns the descriptor that the operation waits for, and the `poll` events that let it proceed.
    pub(super) fn readiness(&self) -> Option<(RawFd, libc::c_short)> {
        match self {
            Self::None => None,
            Self::Accept { listener } => Some((listener.as_raw_fd(), libc::POLLIN)),
            Self::Wakeable { event } => Some((event.as_raw_fd(), libc::POLLIN)),
            Self::Receive { socket, .. }
            | Self::ReceiveProvided { socket, .. }
            | Self::AwaitReadable { socket } => Some((socket.as_raw_fd(), libc::POLLIN)),
            Self::Connect { socket, .. } | Self::Send { socket, .. } => {
                Some((socket.as_raw_fd(), libc::POLLOUT))
            }
        }
    }

    /// Returns the buffer of a receive.
    pub(crate) fn into_memory(self) -> Option<ReceiveMemory> {
        match self {
            Self::Receive { memory, .. } => Some(memory),
            _ => None,
        }
    }

    /// Returns the batch of a send.
    pub(crate) fn into_batch(self) -> Option<SendBatch> {
        match self {
            Self::Send { batch, .. } => Some(batch),
            _ => None,
        }
    }
}

/// A fault that is injected into an operation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Fault {
    /// The operation is not submitted, and completes with this `errno`.
    Fail(i32),
    /// The operation transfers at most this many bytes.
    Short(usize),
}

/// Chooses faults from a seed. No fault loses data, because a failed operation never starts.
pub(crate) struct Faults {
    state: u64,
}

impl Faults {
    pub(crate) fn new(seed: u64) -> Self {
        Self { state: seed | 1 }
    }

    pub(super) fn next(&mut self, work: &Work) -> Option<Fault> {
        if !matches!(work, Work::Receive { .. } | Work::ReceiveProvided { .. } | Work::Send { .. }) {
            return None;
        }
        match self.number() % 16 {
            0 => Some(Fault::Fail(libc::ECANCELED)),
            1 => Some(Fault::Fail(libc::ENOBUFS)),
            2 => Some(Fault::Fail(libc::EINTR)),
            3 => Some(Fault::Fail(libc::EAGAIN)),
            4..=7 => Some(Fault::Short(1 + usize::try_from(self.number() % 700).unwrap_or(0))),
            8 => Some(Fault::Short(1)),
            _ => None,
        }
    }

    /// Returns the next `xorshift64*` number. Faults must be reproducible, not unpredictable.
    fn number(&mut self) -> u64 {
        self.state ^= self.state >> 12;
        self.state ^= self.state << 25;
        self.state ^= self.state >> 27;
        self.state.wrapping_mul(0x2545_F491_4F6C_DD1D) >> 33
    }
}
