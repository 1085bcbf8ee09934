//! Detects the kernel's `io_uring` features and creates rings.

use std::io;

use io_uring::{IoUring, Probe, opcode};

use super::ProvidedBlocks;

/// The size of the submission queue. More entries are submitted in several system calls.
const SUBMISSIONS: u32 = 256;

/// The size of the completion queue. The kernel buffers any overflow.
const COMPLETIONS: u32 = 4096;

/// `IORING_RECVSEND_POLL_FIRST`. Linux 5.19.
pub(super) const POLL_FIRST: u16 = 1;

/// The optional `io_uring` features that a ring uses.
#[expect(clippy::struct_excessive_bools, reason = "the features are independent")]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Features {
    /// Only one thread submits, and completion work is deferred until it enters the kernel. Linux 6.1.
    pub(crate) single_issuer: bool,
    /// Any thread can post a message to the ring. Linux 6.13, but only used with `no_iowait`, because a
    /// message does not end a sleep outside the ring.
    pub(crate) messages: bool,
    /// A wait in the ring can be exempt from iowait accounting. Linux 6.15.
    pub(crate) no_iowait: bool,
    /// A buffer ring from which the kernel picks a block when data arrives. Linux 5.19, but some sandboxes
    /// forbid it.
    pub(crate) provided_blocks: bool,
}

impl Features {
    /// The features of Linux 5.19, the oldest supported kernel.
    pub(crate) const OLDEST: Self =
        Self { single_issuer: false, messages: false, no_iowait: false, provided_blocks: true };

    /// Returns these features as they would be before Linux 6.15, for tests.
    pub(crate) fn with_iowait(self) -> Self {
        Self { messages: false, no_iowait: false, ..self }
    }

    /// Detects the features of the running kernel.
    ///
    /// # Errors
    ///
    /// Fails if the kernel is too old or does not allow this process to use `io_uring`.
    pub(crate) fn find() -> io::Result<Self> {
        let newest = Self { single_issuer: true, ..Self::OLDEST };
        let (ring, single_issuer) = match build(newest) {
            Ok(ring) => (ring, true),
            Err(error) if error.raw_os_error() == Some(libc::EINVAL) => {
                (build(Self::OLDEST).map_err(too_old)?, false)
            }
            Err(error) => return Err(error),
        };
        let mut probe = Probe::new();
        ring.submitter().register_probe(&mut probe)?;
        // `POLL_FIRST` cannot be probed, so probe an opcode from the same release.
        let poll_first = opcode::Socket::CODE;
        let needed = [
            poll_first,
            opcode::Accept::CODE,
            opcode::Connect::CODE,
            opcode::RecvMsg::CODE,
            opcode::Recv::CODE,
            opcode::SendMsg::CODE,
            opcode::PollAdd::CODE,
            opcode::AsyncCancel::CODE,
        ];
        let parameters = ring.params();
        let features = [
            parameters.is_feature_nodrop(),
            parameters.is_feature_ext_arg(),
            parameters.is_feature_fast_poll(),
            parameters.is_feature_submit_stable(),
        ];
        if !needed.iter().all(|&code| probe.is_supported(code)) || features.contains(&false) {
            return Err(too_old(io::Error::from_raw_os_error(libc::EINVAL)));
        }
        let no_iowait = parameters.is_feature_no_iowait();
        let messages = single_issuer && no_iowait && has_messages(&ring);
        let provided_blocks = ProvidedBlocks::register(&ring).is_ok_and(|provided| {
            // Close the ring before freeing the memory that is registered with it.
            drop(ring);
            drop(provided);
            true
        });
        Ok(Self { single_issuer, messages, no_iowait, provided_blocks })
    }
}

/// Translates the `EINVAL` of an unsupported kernel into a readable error.
fn too_old(error: io::Error) -> io::Error {
    if error.raw_os_error() != Some(libc::EINVAL) {
        return error;
    }
    let old = "the kernel's io_uring is too old; Linux 5.19 or later is required";
    io::Error::new(io::ErrorKind::Unsupported, old)
}

/// Probes for ring messages. A kernel that supports them rejects a message to a disabled ring with `EBADFD`.
fn has_messages(ring: &IoUring) -> bool {
    let woken = super::RingAddress::of(ring).and_then(|address| address.wake());
    woken.is_err_and(|error| error.raw_os_error() == Some(libc::EBADFD))
}

pub(super) fn build(features: Features) -> io::Result<IoUring> {
    let mut builder = IoUring::builder();
    builder.dontfork().setup_submit_all().setup_cqsize(COMPLETIONS).setup_taskrun_flag();
    if features.single_issuer {
        // The ring stays disabled until `Ring::claim` knows the submitting thread.
        builder.setup_single_issuer().setup_defer_taskrun().setup_r_disabled();
    } else {
        builder.setup_coop_taskrun();
    }
    builder.build(SUBMISSIONS)
}
