//! The cipher of one record: AEGIS-128X2 (S-2).
//!
//! A computed tag never leaves this module as a value. It is written into the outgoing record, or the cipher
//! compares it with the received one in constant time. So no caller has a tag that it could compare with
//! `==`.

use aegis::aegis128x2::Aegis128X2;

/// The size of an authentication tag.
pub(crate) const TAG_LEN: usize = 16;

/// The longest record that is copied and then processed in place, with one call. The incremental interface
/// needs no copy, but it moves its 448-byte state several times and then wipes it byte by byte.
pub(crate) const IN_PLACE_MAX: usize = 2048;

/// The key and the nonce of one record.
///
/// Neither this nor the cipher's state is wiped on drop. Use it inside
/// [`with_record_stack_wipe`](crate::key_bytes::with_record_stack_wipe).
pub(crate) struct Cipher(Aegis128X2<TAG_LEN>);

/// A record's tag did not verify.
pub(crate) struct WrongTag;

impl Cipher {
    #[inline]
    pub(crate) fn new(key: &[u8; 16], nonce: &[u8; 16]) -> Self {
        Self(Aegis128X2::new(key, nonce))
    }

    /// Fills `sealed` with the ciphertext of the concatenated `pieces`, followed by its tag.
    ///
    /// # Panics
    ///
    /// Panics if `sealed` is not exactly [`TAG_LEN`] bytes longer than the pieces.
    #[inline]
    pub(crate) fn seal<'a>(&self, pieces: impl IntoIterator<Item = &'a [u8]>, sealed: &mut [u8]) {
        let (ciphertext, tag) = sealed.split_at_mut(sealed.len() - TAG_LEN);
        if ciphertext.len() <= IN_PLACE_MAX {
            fill(ciphertext, pieces, |piece, into| into.copy_from_slice(piece));
            tag.copy_from_slice(&self.0.encrypt_in_place(ciphertext, &[]));
        } else {
            let mut encryptor = self.0.encryptor(&[]);
            fill(ciphertext, pieces, |piece, into| encryptor.update(piece, into));
            tag.copy_from_slice(&encryptor.finalize());
        }
    }

    /// Decrypts `ciphertext` into `plaintext`, which must be equally long. Zeroes it if `tag` does not
    /// verify.
    #[inline]
    pub(crate) fn open(
        &self,
        ciphertext: &[u8],
        tag: &[u8; TAG_LEN],
        plaintext: &mut [u8],
    ) -> Result<(), WrongTag> {
        if ciphertext.len() <= IN_PLACE_MAX {
            plaintext.copy_from_slice(ciphertext);
            if self.0.decrypt_in_place(plaintext, tag, &[]).is_err() {
                plaintext.fill(0);
                return Err(WrongTag);
            }
            return Ok(());
        }
        let mut decryptor = self.0.decryptor(&[], plaintext);
        // The lengths are equal, so `update` cannot overflow.
        let opened = decryptor.update(ciphertext).and_then(|()| decryptor.finalize(tag).map(|_| ()));
        opened.map_err(|_| WrongTag)
    }
}

/// Calls `write` for each piece, with the part of `output` that belongs to it.
#[inline]
fn fill<'a>(
    mut output: &mut [u8],
    pieces: impl IntoIterator<Item = &'a [u8]>,
    mut write: impl FnMut(&[u8], &mut [u8]),
) {
    for piece in pieces {
        let (into, rest) = output.split_at_mut(piece.len());
        write(piece, into);
        output = rest;
    }
    assert!(output.is_empty(), "the pieces do not fill the record");
}
