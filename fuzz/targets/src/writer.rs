//! Drains bytes from an `Outbound` codec through each of its write APIs.

use std::io::IoSlice;

use replink_frame::Flags;
use replink_transport::Outbound;
use replink_transport::memory::{SEND_MAX, SendBatch};

use crate::records::{CIPHERTEXT_MAX, OVERHEAD};

/// The most sealed bytes that can wait to be written: eight records of the maximum size.
const SEALED_MAX: usize = 8 * (CIPHERTEXT_MAX + OVERHEAD);

/// Values of `method` in [`Writer::write`]. Any other value writes directly with [`Outbound::slices`].
const LEND: u8 = 1;
const LEND_UNTIL_NEXT_CALL: u8 = 2;
const RELAX: u8 = 3;

/// Plays the part of the I/O driver that writes a codec's output.
#[derive(Default)]
pub struct Writer {
    /// A batch that the codec has lent and that has not been returned yet.
    lent: Option<SendBatch>,
}

impl Writer {
    /// Whether the writer holds a lent batch.
    pub fn holds_batch(&self) -> bool {
        self.lent.is_some()
    }

    /// Writes at most `most` bytes from at most `slots` slices, and returns them.
    ///
    /// `LEND` borrows a batch and returns it within this call. `LEND_UNTIL_NEXT_CALL` only borrows it, and
    /// the next call writes it. `RELAX` releases spare memory and then writes directly.
    pub fn write(&mut self, outbound: &mut Outbound, method: u8, slots: usize, most: usize) -> Vec<u8> {
        if method == RELAX {
            outbound.relax();
        }
        if let Some(batch) = self.lent.take() {
            return give_back(outbound, batch, slots, most);
        }
        if !matches!(method, LEND | LEND_UNTIL_NEXT_CALL) {
            return write_directly(outbound, slots, most);
        }
        let waiting = outbound.queued_bytes();
        let Some(batch) = outbound.lend() else {
            assert_eq!(waiting, 0, "`lend` returned nothing although bytes are queued");
            return Vec::new();
        };
        if is_sealed(outbound) {
            assert!((1..=SEALED_MAX).contains(&batch.len()), "a sealed batch is empty or too large");
        } else {
            assert_eq!(batch.len() as u64, waiting, "the batch must hold all queued bytes");
        }
        if method == LEND {
            return give_back(outbound, batch, slots, most);
        }
        self.lent = Some(batch);
        Vec::new()
    }
}

fn write_directly(outbound: &mut Outbound, slots: usize, most: usize) -> Vec<u8> {
    let (waiting, is_sealed) = (outbound.queued_bytes(), is_sealed(outbound));
    let mut slices = vec![IoSlice::new(&[]); slots];
    let count = outbound.slices(&mut slices);
    let mut bytes = joined(&slices[..count]);
    if is_sealed {
        assert!(count == usize::from(waiting > 0) && bytes.len() <= SEALED_MAX, "records must be contiguous");
    } else {
        let whole = [waiting, SEND_MAX as u64].contains(&(bytes.len() as u64));
        assert!((count == slots || whole) && bytes.len() <= SEND_MAX, "the slices omit queued bytes");
    }
    bytes.truncate(most);
    outbound.advance(bytes.len());
    bytes
}

/// Writes as much of `batch` as `slots` and `most` allow, and returns the batch to the codec.
fn give_back(outbound: &mut Outbound, mut batch: SendBatch, slots: usize, most: usize) -> Vec<u8> {
    assert!(
        outbound.lend().is_none() && outbound.slices(&mut [IoSlice::new(&[])]) == 0,
        "bytes were lent twice"
    );
    outbound.relax();
    assert_eq!(outbound.queued_bytes() == 0, batch.is_empty());
    let all = batch.iter().collect::<Vec<_>>().concat();
    assert!(batch.only().is_none_or(|only| only == all));
    let mut slices = vec![IoSlice::new(&[]); slots];
    let count = batch.slices(&mut slices, most);
    let bytes = joined(&slices[..count]);
    assert!(bytes.len() <= most && all.starts_with(&bytes));
    assert!(count == slots || bytes.len() == most.min(all.len()), "the slices omit queued bytes");
    assert_eq!(batch.can_be_shared(), !is_sealed(outbound), "S-4");
    if slots % 2 == 1 && batch.can_be_shared() {
        let shared = batch.share(slots);
        assert!(shared.concat().starts_with(&bytes));
        outbound.take_back(batch, bytes.len());
        assert!(all.starts_with(&shared.concat()), "shared bytes changed after `take_back`");
    } else {
        outbound.take_back(batch, bytes.len());
    }
    bytes
}

/// Whether the codec's output is sealed records instead of plain frames.
fn is_sealed(outbound: &Outbound) -> bool {
    outbound.peer().flags.contains(Flags::SEALED)
}

fn joined(slices: &[IoSlice<'_>]) -> Vec<u8> {
    assert!(slices.iter().all(|slice| !slice.is_empty()));
    slices.iter().map(|slice| &**slice).collect::<Vec<_>>().concat()
}
