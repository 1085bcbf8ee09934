//! The transports under measurement. Each starts its threads, and reports to the [meter](crate::meter).

mod callers;
mod cluster;
mod connections;
mod framed;
mod frames;
mod grpc;
mod grpc_service;
mod handshakes;
mod headers;
mod messages;
mod messenger;
mod raw;
mod replicas;
mod round_trips;
mod shard;

use anyhow::{Result, bail};
use bytes::Bytes;

use self::connections::Protocol;
use self::shard::Proposals;
use crate::job::{Contender, Driver, Job, Tuning, Workload};
use crate::testbed::Testbed;

/// Starts the traffic of `job`, and returns without waiting for it.
pub(crate) fn start(testbed: &Testbed, job: Job) -> Result<()> {
    let Job { workload, tuning, .. } = job;
    connections::select_provider(job.provider)?;
    match job.contender {
        Contender::Async if workload == Workload::Handshake => handshakes::start_replink(testbed, tuning),
        Contender::Async | Contender::AsyncThreads => cluster::start(testbed, workload, tuning),
        Contender::Shard => shard::start(testbed, workload, tuning, Proposals::AfterEachEvent),
        Contender::ShardPoll => {
            let tuning = Tuning { driver: Some(Driver::Poll), ..tuning };
            shard::start(testbed, workload, tuning, Proposals::AfterEachEvent)
        }
        Contender::ShardBatched => shard::start(testbed, workload, tuning, Proposals::AfterEachPoll),
        Contender::Messenger => messenger::start(testbed, workload, tuning),
        Contender::Compio
        | Contender::CompioShard
        | Contender::ShardThread
        | Contender::CompioTls
        | Contender::CompioTlsDirect
        | Contender::CompioTcp
        | Contender::TokioShard
        | Contender::TokioTcp
        | Contender::FramedLink
        | Contender::TokioTls
        | Contender::TokioTlsDirect => frames::start(testbed, job),
        Contender::Rustls if workload == Workload::Handshake => {
            handshakes::start_mutual_tls(testbed, Protocol::Tls, tuning)
        }
        Contender::RustlsTuned if workload == Workload::Handshake => {
            handshakes::start_mutual_tls(testbed, Protocol::TunedTls, tuning)
        }
        Contender::Rustls => framed::start(testbed, workload, Protocol::Tls),
        Contender::RustlsTuned | Contender::RustlsThreads => {
            framed::start(testbed, workload, Protocol::TunedTls)
        }
        Contender::Tonic => grpc::start_unary(testbed, workload),
        Contender::TonicStream => grpc::start_streaming(testbed, workload),
        Contender::Quinn => framed::start(testbed, workload, Protocol::Quic),
        Contender::Tcp => match workload {
            Workload::Stream { size } => raw::stream(testbed, size),
            Workload::Quorum { size, in_flight, .. } => raw::quorum(testbed, size, in_flight),
            // The link is the bottleneck, so tokio's overhead does not matter.
            Workload::Bulk { .. } => framed::start(testbed, workload, Protocol::Tcp),
            _ => unsupported(workload),
        },
    }
}

/// Fails for a job that [`Contender::supports`] excludes.
fn unsupported(workload: Workload) -> Result<()> {
    bail!("the contender does not support {workload:?}")
}

/// Returns `size` bytes, each of which is its index modulo 256.
fn payload(size: usize) -> Bytes {
    (0..=u8::MAX).cycle().take(size).collect()
}
