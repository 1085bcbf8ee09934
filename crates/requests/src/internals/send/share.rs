//! [`FairShare`]: shares a link between several sources of frames, by bytes.

/// The source that has sent the fewest bytes goes next. One that had nothing to send saves up no more than
/// one turn of another.
#[derive(Debug)]
pub(super) struct FairShare<const N: usize> {
    sent: [u64; N],
}

impl<const N: usize> Default for FairShare<N> {
    fn default() -> Self {
        Self { sent: [0; N] }
    }
}

impl<const N: usize> FairShare<N> {
    /// Returns the source that goes next among the `candidates`. Of two that are equal, that is the lower
    /// index.
    #[inline]
    pub(super) fn next(&self, candidates: [bool; N]) -> Option<usize> {
        (0..N).filter(|&source| candidates[source]).min_by_key(|&source| self.sent[source])
    }

    /// Counts `bytes` for `source`, which [`FairShare::next`] has chosen.
    #[inline]
    pub(super) fn charge(&mut self, source: usize, bytes: u64) {
        let before = self.sent[source];
        self.sent = self.sent.map(|sent| sent.saturating_sub(before));
        self.sent[source] = bytes;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn busy_sources_send_equal_bytes_whatever_their_sizes_and_past() {
        let mut share = FairShare::<2>::default();
        for _ in 0..100 {
            share.charge(1, 1000); // Source 0 is idle.
        }
        let mut sent = [0_u64; 2];
        for _ in 0..1000 {
            let source = share.next([true; 2]).unwrap();
            let bytes = [10, 1000][source];
            share.charge(source, bytes);
            sent[source] += bytes;
            assert!(sent[0].abs_diff(sent[1]) <= 1010, "{sent:?}");
        }
    }
}
