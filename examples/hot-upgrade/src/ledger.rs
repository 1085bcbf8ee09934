//! The replica's application state: a count and a hash chain of all Prepares so far, and the acknowledgements
//! that have not been sent yet.

use std::collections::{BTreeMap, VecDeque};
use std::io::{self, Read, Write};

use replink_transport::frame::{Command, GenericHeader, HEADER_SIZE, ReplicaId};

/// The maximum number of pending acknowledgements that a successor accepts.
const PENDING_MAX: usize = 1 << 20;

#[derive(Default)]
pub(crate) struct Ledger {
    count: u64,
    chain: [u8; 32],
    /// Unsent acknowledgements, queued per peer so that a slow or dead peer does not delay the others.
    pending: BTreeMap<ReplicaId, VecDeque<GenericHeader>>,
}

impl Ledger {
    /// Records a Prepare and returns its acknowledgement, which carries the new count and hash.
    pub(crate) fn record(&mut self, prepare: &GenericHeader, body: &[u8]) -> GenericHeader {
        self.count += 1;
        let mut hasher = blake3::Hasher::new();
        hasher.update(&self.chain).update(prepare.bytes()).update(body);
        self.chain = hasher.finalize().into();
        let mut ok = GenericHeader::new(prepare.cluster, Command::PREPARE_OK, 0);
        ok.view = prepare.view;
        ok.reserved_command[..32].copy_from_slice(&self.chain);
        ok.reserved_command[32..40].copy_from_slice(&self.count.to_le_bytes());
        ok
    }

    pub(crate) fn enqueue(&mut self, peer: ReplicaId, ok: GenericHeader) {
        self.pending.entry(peer).or_default().push_back(ok);
    }

    /// Passes a peer's pending acknowledgements to `send` in order, until it returns `false`.
    pub(crate) fn flush(&mut self, peer: ReplicaId, mut send: impl FnMut(&GenericHeader) -> bool) {
        let Some(pending) = self.pending.get_mut(&peer) else { return };
        while pending.pop_front_if(|answer| send(answer)).is_some() {}
    }

    pub(crate) fn write_to(&self, stream: &mut impl Write) -> io::Result<()> {
        let mut bytes = Vec::new();
        bytes.extend_from_slice(&self.count.to_le_bytes());
        bytes.extend_from_slice(&self.chain);
        let pending = self.pending.iter().flat_map(|(peer, pending)| pending.iter().map(|ok| (peer.0, ok)));
        bytes.extend_from_slice(&(pending.clone().count() as u64).to_le_bytes());
        for (peer, ok) in pending {
            bytes.push(peer);
            bytes.extend_from_slice(ok.bytes());
        }
        stream.write_all(&bytes)
    }

    pub(crate) fn read_from(stream: &mut impl Read) -> io::Result<Self> {
        let mut ledger = Self { count: read_u64(stream)?, ..Self::default() };
        stream.read_exact(&mut ledger.chain)?;
        let pending = usize::try_from(read_u64(stream)?).unwrap_or(usize::MAX);
        if pending > PENDING_MAX {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "too many pending acknowledgements"));
        }
        for _ in 0..pending {
            let (mut peer, mut ok) = ([0; 1], [0; HEADER_SIZE]);
            stream.read_exact(&mut peer)?;
            stream.read_exact(&mut ok)?;
            ledger.enqueue(ReplicaId(peer[0]), *GenericHeader::view(&ok));
        }
        Ok(ledger)
    }
}

fn read_u64(stream: &mut impl Read) -> io::Result<u64> {
    let mut bytes = [0; 8];
    stream.read_exact(&mut bytes)?;
    Ok(u64::from_le_bytes(bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dead_peer_does_not_delay_acknowledgements_to_others() {
        let mut ledger = Ledger::default();
        let prepare = GenericHeader::new(replink_transport::frame::ClusterId([1; 16]), Command::PREPARE, 0);
        for peer in [0, 2, 0, 2] {
            let ok = ledger.record(&prepare, &[]);
            ledger.enqueue(ReplicaId(peer), ok);
        }
        ledger.flush(ReplicaId(0), |_| false);
        let mut counts = Vec::new();
        ledger.flush(ReplicaId(2), |ok| {
            counts.push(ok.reserved_command[32]);
            true
        });
        assert_eq!(counts, [2, 4]);
        let mut bytes = Vec::new();
        ledger.write_to(&mut bytes).unwrap();
        let next = Ledger::read_from(&mut &bytes[..]).unwrap();
        assert_eq!(next.pending.values().map(VecDeque::len).collect::<Vec<_>>(), [2]);
    }
}
