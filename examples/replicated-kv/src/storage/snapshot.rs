//! The snapshot file format: the whole state machine as of one log entry.
//!
//! A file holds the magic, the metadata, each key followed by its value, an end marker, and a BLAKE3 hash of
//! all the preceding bytes. The hash detects truncated and damaged files. The metadata, keys and values are
//! fields with a little-endian `u32` length prefix. The metadata ends with the replica IDs that have been
//! used and the history. A snapshot of 0.1.1 or older may have neither.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, BufReader, BufWriter, ErrorKind, Read, Seek, Write};

use replink_tokio::HistoryId;

use super::{decoded, encoded, undecodable};
use crate::types::data::{KEY_BYTES_MAX, SnapshotMeta, VALUE_BYTES_MAX};

const MAGIC: &[u8; 8] = b"RKVSNAP1";

/// The end marker, written in place of a key's length.
const END: u32 = u32::MAX;

const META_BYTES_MAX: usize = 1024 * 1024;
const BUFFER_BYTES: usize = 256 * 1024;

/// Writes a snapshot file.
pub(super) struct SnapshotWriter {
    file: BufWriter<File>,
    hasher: blake3::Hasher,
}

impl SnapshotWriter {
    pub(super) fn new(
        file: File,
        meta: &SnapshotMeta,
        used_ids: &BTreeSet<u64>,
        history: Option<HistoryId>,
    ) -> io::Result<Self> {
        let file = BufWriter::with_capacity(BUFFER_BYTES, file);
        let mut writer = Self { file, hasher: blake3::Hasher::new() };
        writer.put(MAGIC)?;
        writer.put_field(&encoded(&(meta, used_ids, history.map_or(0, HistoryId::get)))?)?;
        Ok(writer)
    }

    pub(super) fn pair(&mut self, key: &str, value: &[u8]) -> io::Result<()> {
        self.put_field(key.as_bytes())?;
        self.put_field(value)
    }

    /// Writes the end marker and the hash, and syncs the file.
    pub(super) fn finish(mut self) -> io::Result<File> {
        self.put(&END.to_le_bytes())?;
        let hash = self.hasher.finalize();
        self.file.write_all(hash.as_bytes())?;
        let file = self.file.into_inner().map_err(io::IntoInnerError::into_error)?;
        file.sync_all()?;
        Ok(file)
    }

    fn put_field(&mut self, bytes: &[u8]) -> io::Result<()> {
        let len = u32::try_from(bytes.len()).map_err(io::Error::other)?;
        self.put(&len.to_le_bytes())?;
        self.put(bytes)
    }

    fn put(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.hasher.update(bytes);
        self.file.write_all(bytes)
    }
}

/// Reads a snapshot file from its start, checking each length before it allocates.
pub(super) struct SnapshotReader {
    file: BufReader<File>,
    hasher: blake3::Hasher,
    used_ids: BTreeSet<u64>,
    history: Option<HistoryId>,
}

impl SnapshotReader {
    /// Reads the metadata. Call [`Self::pair`] for the contents.
    pub(super) fn new(mut file: File) -> io::Result<(SnapshotMeta, Self)> {
        file.rewind()?;
        let file = BufReader::with_capacity(BUFFER_BYTES, file);
        let mut reader =
            Self { file, hasher: blake3::Hasher::new(), used_ids: BTreeSet::new(), history: None };
        if reader.take(MAGIC.len())? != MAGIC {
            return Err(corrupt("wrong magic number"));
        }
        let meta = reader.field(META_BYTES_MAX)?.ok_or_else(|| corrupt("missing metadata"))?;
        let (meta, rest) =
            postcard::take_from_bytes(&meta).map_err(|error| corrupt(&undecodable(error).to_string()))?;
        if !rest.is_empty() {
            let (used_ids, rest) =
                postcard::take_from_bytes(rest).map_err(|error| corrupt(&undecodable(error).to_string()))?;
            reader.used_ids = used_ids;
            if !rest.is_empty() {
                reader.history = HistoryId::new(decoded(rest)?);
            }
        }
        Ok((meta, reader))
    }

    pub(super) fn used_ids(&self) -> &BTreeSet<u64> {
        &self.used_ids
    }

    pub(super) fn history(&self) -> Option<HistoryId> {
        self.history
    }

    /// Returns the next key and value, or `None` at the end of a file whose hash is correct.
    pub(super) fn pair(&mut self) -> io::Result<Option<(String, Vec<u8>)>> {
        let Some(key) = self.field(KEY_BYTES_MAX)? else {
            let expected = self.hasher.finalize();
            let mut found = [0; 32];
            self.file.read_exact(&mut found)?;
            // The hash only detects corruption, so timing does not matter: the link authenticates the sender.
            return if expected == found { Ok(None) } else { Err(corrupt("hash mismatch")) };
        };
        let key = String::from_utf8(key).map_err(|_| corrupt("a key is not UTF-8"))?;
        let value = self.field(VALUE_BYTES_MAX)?.ok_or_else(|| corrupt("a key has no value"))?;
        Ok(Some((key, value)))
    }

    fn field(&mut self, max: usize) -> io::Result<Option<Vec<u8>>> {
        let len = self.take(4)?;
        let len = u32::from_le_bytes(len.try_into().unwrap_or_default());
        if len == END {
            return Ok(None);
        }
        if len as usize > max {
            return Err(corrupt("a field exceeds its size limit"));
        }
        self.take(len as usize).map(Some)
    }

    fn take(&mut self, len: usize) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; len];
        self.file.read_exact(&mut bytes)?;
        self.hasher.update(&bytes);
        Ok(bytes)
    }
}

fn corrupt(why: &str) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, format!("corrupt snapshot: {why}"))
}
