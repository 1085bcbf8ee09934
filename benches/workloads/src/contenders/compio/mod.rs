//! The contenders on compio, as a thread-per-core server would use them.
//!
//! All carry the same frames: a 256-byte header and a body. Each received frame gets a `Vec` of its own, from the default
//! allocator.

mod framing;
mod links;
mod shard;
mod streams;
mod traffic;

use anyhow::{Result, anyhow};
use compio::driver::ProactorBuilder;
use compio::runtime::Runtime;
use replink_transport::Admitted;
use replink_transport::frame::{ClusterId, Command, GenericHeader, HEADER_SIZE};
use replink_transport::memory::OwnMemory;

use self::links::Links;
use self::streams::{Tcp, Tls};
use super::headers;
use crate::job::{Contender, Job};
use crate::testbed::{End, Testbed};

/// The size from which a body is not worth a copy from or into a shared buffer.
const LARGE_BODY_MIN: usize = 16 << 10;

pub(super) fn start(testbed: &Testbed, job: Job) -> Result<()> {
    match job.contender {
        Contender::CompioShard => shard::start(testbed, job.workload, job.tuning),
        Contender::CompioTls => traffic::start::<Tls>(testbed, job),
        Contender::CompioTcp => traffic::start::<Tcp>(testbed, job),
        _ => traffic::start::<Links>(testbed, job),
    }
}

/// A received header and its body.
struct Frame(Vec<u8>);

impl Frame {
    /// Takes a frame from replink. A small one is copied anyway, so its buffer need not be zeroed first.
    #[inline]
    fn take(frame: Admitted<'_>, memory: &OwnMemory<Vec<u8>>) -> Self {
        if frame.body().len() < LARGE_BODY_MIN {
            let mut bytes = Vec::with_capacity(HEADER_SIZE + frame.body().len());
            bytes.extend_from_slice(frame.header().bytes());
            bytes.extend_from_slice(frame.body());
            Self(bytes)
        } else {
            Self(frame.into_own(memory))
        }
    }

    #[inline]
    fn sequence(&self) -> u64 {
        headers::sequence(GenericHeader::view(self.0.first_chunk().expect("a frame begins with a header")))
    }

    #[inline]
    fn body_len(&self) -> usize {
        self.0.len() - HEADER_SIZE
    }
}

#[inline]
fn header(cluster: ClusterId, sequence: u64, body_len: usize) -> GenericHeader {
    headers::numbered(cluster, Command::PREPARE, sequence, body_len)
}

/// Runs `work` as a task on a new thread of `end`. A task is cheaper to wake than the future of `block_on`.
fn spawn<F>(testbed: &Testbed, end: End, work: impl FnOnce() -> F + Send + 'static)
where
    F: Future<Output = Result<()>> + 'static,
{
    testbed.spawn(end, move || {
        // These flags keep the kernel from interrupting the thread for each completion.
        let mut proactor = ProactorBuilder::new();
        proactor.coop_taskrun(true).taskrun_flag(true);
        let runtime = Runtime::builder().with_proactor(proactor).build().or_else(|_| Runtime::new())?;
        runtime.block_on(async { runtime.spawn(work()).await }).map_err(|_| anyhow!("a task has panicked"))?
    });
}
