//! The demo's primary, which sends the file to the backups.

use std::io::{self, Read};
use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use replink_transport::SendCause;
use replink_transport::config::{Config, open_file};
use replink_transport::frame::{Command, GenericHeader, HEADER_SIZE, ReplicaId};
use replink_transport::node::{Event, Handle};
use serde_json::json;

use super::node::start;
use super::parent::report;
use super::replication::{PROGRESS_INTERVAL, Replication};
use crate::arguments::DemoReplicaOptions;
use crate::demo::protocol::Position;
use crate::shard_threads::{Handler, ShardThreads};

/// Sends the file to all backups, and returns when each has acknowledged all of it.
pub(super) fn send(
    options: &DemoReplicaOptions,
    config: Config,
    input: &Path,
) -> Result<ShardThreads, String> {
    let failed = |error: io::Error| format!("{}: {error}", input.display());
    let mut file = open_file(input).map_err(failed)?;
    let size = file.metadata().map_err(failed)?.len();
    let cluster = config.cluster;
    let backups = config.nodes.len() - 1;
    let replication = Arc::new(Replication::default());
    let threads = start(options, config, |_| Primary(Arc::clone(&replication)))?;
    let backups = replication.wait_for(backups)?;

    let began = Instant::now();
    let body_size = options.frame_size as usize - HEADER_SIZE;
    let mut offset = 0;
    let mut last_report = began;
    while offset < size {
        let len = usize::try_from(size - offset).map_or(body_size, |left| left.min(body_size));
        let mut body = vec![0; len];
        file.read_exact(&mut body).map_err(failed)?;
        let body = Bytes::from(body);
        let next = offset + len as u64;
        let header = Position { offset, last: next == size }.prepare(cluster, &body);
        replication.expect(blake3::hash(&body).into(), len as u64);
        for &backup in &backups {
            send_to(threads.handle(), &replication, backup, &header, &body)?;
        }
        offset = next;
        replication.check()?;
        if last_report.elapsed() >= PROGRESS_INTERVAL {
            last_report = Instant::now();
            replication.report_progress();
        }
    }
    replication.wait_until_acknowledged(size)?;
    let micros = u64::try_from(began.elapsed().as_micros()).unwrap_or(u64::MAX);
    report(&json!({"event": "replicated", "bytes": size, "micros": micros}));
    Ok(threads)
}

/// Sends one frame, waiting while the send queue is full.
fn send_to(
    handle: &Handle,
    replication: &Replication,
    backup: ReplicaId,
    header: &GenericHeader,
    body: &Bytes,
) -> Result<(), String> {
    loop {
        let drained = replication.drain_count(backup);
        match handle.send((backup, 0), header, body.clone()) {
            Ok(_) => return Ok(()),
            Err(error) if matches!(error.cause(), SendCause::Backpressure { .. }) => {
                replication.wait_until_drained(backup, drained)?;
            }
            // The shard's `Down` event has a better explanation, and arrives soon if it has not already.
            Err(error) => return replication.wait_for_failure(&error.to_string()),
        }
    }
}

/// Passes the events of one shard to the [`Replication`].
struct Primary(Arc<Replication>);

impl Handler for Primary {
    fn event(&mut self, event: Event<'_>) {
        match event {
            Event::Up(up) => self.0.up(up.peer.replica),
            Event::Frame { peer, frame, .. } if frame.header().command == Command::PREPARE_OK => {
                self.0.acknowledge(peer, &frame.header().reserved_command[..32]);
            }
            Event::Drained { peer, .. } => self.0.record_drain(peer),
            Event::Down(down) => {
                let peer = down.peer.replica;
                self.0.fail(format!("the link to replica {peer} is down: {}", down.reason));
            }
            _ => {}
        }
    }
}
