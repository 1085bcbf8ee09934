//! Operations that fail, or do less than they were asked to: for tests.

use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::fd::{AsRawFd, OwnedFd};
use std::ptr;
use std::sync::Arc;

use bytes::Bytes;
use io_uring::{opcode, squeue, types};
use socket2::SockAddr;

use super::buffer_ring;
use super::setup::{POLL_FIRST, REPORT_USAGE};
use crate::memory::{BLOCK_SIZE, ReceiveMemory, SEND_MAX, SLICES_MAX, SendBatch};

/// The memory of one operation under way. Its address does not change, and nothing in it is touched
/// until the kernel is done with it.
pub(super) struct InFlight {
    pub(super) work: Work,
    /// Whose it is; told with its end.
    pub(super) owner: u64,
    header: libc::msghdr,
    slices: Vec<libc::iovec>,
    address: Option<SockAddr>,
    /// Bytes that are sent without being copied: needed for longer than the send takes.
    held: Vec<Bytes>,
}

impl Default for Box<InFlight> {
    fn default() -> Self {
        Box::new(InFlight {
            work: Work::None,
            owner: 0,
            // SAFETY: a header of null pointers and zero lengths is a valid one.
            header: unsafe { std::mem::zeroed() },
            slices: Vec::new(),
            address: None,
            held: Vec::new(),
        })
    }
}

/// Flags of the C library, as those of an entry.
fn bits(flags: libc::c_int) -> u32 {
    u32::try_from(flags).expect("flags are small numbers")
}

impl InFlight {
    /// The entry that has the kernel do the work, with `at_most` bytes to receive or to send. It points
    /// to memory of this operation and of nothing else.
    pub(super) fn prepare(&mut self, at_most: usize) -> squeue::Entry {
        match &mut self.work {
            Work::None => opcode::Nop::new().build(),
            Work::Accept { listener } => {
                // Where it comes from is asked for when it is here.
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
                // To receive nothing would look like the end of the stream.
                assert!(!self.slices.is_empty(), "a receive has room for a byte at least");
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
                // With zero as the length a whole block would be filled.
                assert!(len > 0, "a receive has room for a byte at least");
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
            Work::Send { socket, batch, zero_copy } => {
                let socket = types::Fd(socket.as_raw_fd());
                if *zero_copy {
                    self.held = batch.share(SLICES_MAX);
                }
                let mut left = at_most.min(SEND_MAX);
                for bytes in batch.iter().take(SLICES_MAX) {
                    let len = bytes.len().min(left);
                    left -= len;
                    if len > 0 {
                        let iov_base = bytes.as_ptr().cast_mut().cast();
                        self.slices.push(libc::iovec { iov_base, iov_len: len });
                    }
                }
                let zero_copy = *zero_copy;
                self.point_to_slices();
                let (header, flags) = (&raw const self.header, bits(libc::MSG_NOSIGNAL));
                if zero_copy {
                    opcode::SendMsgZc::new(socket, header).flags(flags).ioprio(REPORT_USAGE).build()
                } else {
                    opcode::SendMsg::new(socket, header).flags(flags).build()
                }
            }
            Work::Wakeable { event } => {
                let events = bits(libc::POLLIN.into());
                opcode::PollAdd::new(types::Fd(event.as_raw_fd()), events).multi(true).build()
            }
        }
    }

    fn point_to_slices(&mut self) {
        self.header.msg_iov = self.slices.as_mut_ptr();
        #[allow(clippy::unnecessary_cast, reason = "its type differs from libc to libc")]
        {
            self.header.msg_iovlen = self.slices.len() as _;
        }
    }

    /// What woke us is to wake us again.
    pub(super) fn reset_event(&self) {
        if let Work::Wakeable { event } = &self.work {
            // Fails only where it is reset already.
            let _ = rustix::io::read(event, &mut [0; 8]);
        }
    }

    /// Lets go of the socket of what receives or sends, and never frees its memory: somebody may still use that. Whether
    /// there is any.
    pub(super) fn let_go_of_socket(&mut self) -> bool {
        match std::mem::take(&mut self.work) {
            Work::Send { batch, .. } => std::mem::forget(batch),
            Work::Receive { memory, .. } => std::mem::forget(memory),
            // The ring keeps its blocks as long as this counts as under way.
            Work::ReceiveProvided { .. } => {}
            other => {
                self.work = other;
                return !self.held.is_empty();
            }
        }
        true
    }

    /// It is over: the next one has nothing of it.
    pub(super) fn clear(&mut self) -> Work {
        self.header.msg_iov = ptr::null_mut();
        self.slices.clear();
        self.held.clear();
        self.address = None;
        std::mem::take(&mut self.work)
    }
}

/// What an operation does, and all that it needs for that until it is over. It holds its socket open:
/// the descriptor is this socket's as long as an operation names it.
#[derive(Default)]
pub(crate) enum Work {
    /// Nothing.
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
    /// Receives at most `at_most` bytes. `poll_first`: there is most likely nothing yet.
    Receive {
        socket: Arc<TcpStream>,
        memory: ReceiveMemory,
        at_most: usize,
        poll_first: bool,
    },
    /// As [`Work::Receive`], into a block that the kernel picks once there is something; it comes back as that
    /// then.
    ReceiveProvided {
        socket: Arc<TcpStream>,
        at_most: usize,
        poll_first: bool,
    },
    /// Waits until there is something to receive.
    AwaitReadable {
        socket: Arc<TcpStream>,
    },
    /// Sends what comes first. `zero_copy`: from where it is, if the network can.
    Send {
        socket: Arc<TcpStream>,
        batch: SendBatch,
        zero_copy: bool,
    },
    /// Waits until others wake the ring by this event.
    Wakeable {
        event: Arc<OwnedFd>,
    },
}

impl Work {
    /// The memory of a receive.
    pub(crate) fn into_memory(self) -> Option<ReceiveMemory> {
        match self {
            Self::Receive { memory, .. } => Some(memory),
            _ => None,
        }
    }

    /// The batch of a send.
    pub(crate) fn into_batch(self) -> Option<SendBatch> {
        match self {
            Self::Send { batch, .. } => Some(batch),
            _ => None,
        }
    }
}

/// What happens to an operation instead of what it was started for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Fault {
    /// It is never submitted, and ends with this error.
    Fail(i32),
    /// It is asked for so many bytes at most.
    Short(usize),
}

/// Decides by a seed which operations fail. Nothing is lost by any of it: a failed operation has not
/// begun.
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

    /// `xorshift64*`: faults have to be repeatable, not unpredictable.
    fn number(&mut self) -> u64 {
        self.state ^= self.state >> 12;
        self.state ^= self.state << 25;
        self.state ^= self.state >> 27;
        self.state.wrapping_mul(0x2545_F491_4F6C_DD1D) >> 33
    }
}
