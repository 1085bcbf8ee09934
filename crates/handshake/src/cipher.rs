//! The cipher of one record: AEGIS-128X2 (S-2).
//!
//! A computed tag never leaves this module as a value. It is written into the outgoing record, or the cipher
//! compares it with the received one in constant time. So no caller has a tag that it could compare with `==`.

use aegis::aegis128x2::Aegis128X2;

/// The size of an authentication tag.
pub(crate) const TAG_LEN: usize = 16;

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
        let (mut ciphertext, tag) = sealed.split_at_mut(sealed.len() - TAG_LEN);
        let mut encryptor = self.0.encryptor(&[]);
        for piece in pieces {
            let (into, rest) = ciphertext.split_at_mut(piece.len());
            encryptor.update(piece, into);
            ciphertext = rest;
        }
        assert!(ciphertext.is_empty(), "the pieces do not fill the record");
        tag.copy_from_slice(&encryptor.finalize());
    }

    /// Decrypts `ciphertext` into `plaintext`, which must be equally long. Zeroes it if `tag` does not verify.
    #[inline]
    pub(crate) fn open(
        &self,
        ciphertext: &[u8],
        tag: &[u8; TAG_LEN],
        plaintext: &mut [u8],
    ) -> Result<(), WrongTag> {
        let mut decryptor = self.0.decryptor(&[], plaintext);
        // The lengths are equal, so `update` cannot overflow.
        let opened = decryptor.update(ciphertext).and_then(|()| decryptor.finalize(tag).map(|_| ()));
        opened.map_err(|_| WrongTag)
    }
}
