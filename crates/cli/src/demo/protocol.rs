//! The demo's use of the Prepare header: it carries the position of its body in the file.

use replink_transport::frame::{ClusterId, Command, GenericHeader};

/// The release number that the demo's replicas send in their handshakes.
pub(super) const RELEASE: u32 = 1;

/// The file offset of a Prepare's body, and whether it is the last chunk.
pub(super) struct Position {
    pub(super) offset: u64,
    pub(super) last: bool,
}

impl Position {
    /// Builds the header of the Prepare that carries `body` at this position.
    pub(super) fn prepare(&self, cluster: ClusterId, body: &[u8]) -> GenericHeader {
        let mut header = GenericHeader::new(cluster, Command::PREPARE, body.len());
        header.release = RELEASE.into();
        header.reserved_command[..8].copy_from_slice(&self.offset.to_le_bytes());
        header.reserved_command[8] = self.last.into();
        header
    }

    /// Reads the position from the header of a Prepare.
    pub(super) fn of(prepare: &GenericHeader) -> Self {
        let mut offset = [0; 8];
        offset.copy_from_slice(&prepare.reserved_command[..8]);
        Self { offset: u64::from_le_bytes(offset), last: prepare.reserved_command[8] != 0 }
    }
}
