//! Helpers that build and read marked headers.
#![allow(dead_code, unreachable_pub, reason = "each test uses its part")]

use std::time::{Duration, Instant};

use replink_frame::{ClusterId, Command, GenericHeader, ReplicaId};
use replink_requests::tables::{Commands, MARK_OFFSET, Route};
use replink_transport::mesh::LinkId;

pub const COMMANDS: Commands = Commands::new(Command(100), Command(101));
pub const CLUSTER: ClusterId = ClusterId([7; 16]);

/// Returns a route to replica 1 on lane 0.
pub fn route(link: u64) -> Route {
    Route::new(LinkId(link), ReplicaId(1), 0)
}

/// A header without a mark.
pub fn plain(body: usize) -> GenericHeader {
    GenericHeader::new(CLUSTER, Command::PREPARE, body)
}

/// Builds a reply from the documented layout, independently of the crate's encoder.
pub fn reply(life: u64, number: u64, kind: u8, value: u32) -> GenericHeader {
    let mut header = GenericHeader::new(CLUSTER, COMMANDS.reply(), 0);
    mark(&mut header, life, number, kind, value);
    header
}

/// Builds a frame with the request command.
pub fn request(life: u64, number: u64, kind: u8, value: u32) -> GenericHeader {
    let mut header = reply(life, number, kind, value);
    header.command = COMMANDS.request();
    header
}

fn mark(header: &mut GenericHeader, life: u64, number: u64, kind: u8, value: u32) {
    let mark = &mut header.reserved_command[MARK_OFFSET..];
    mark[..8].copy_from_slice(&life.to_le_bytes());
    mark[8..16].copy_from_slice(&number.to_le_bytes());
    mark[16..20].copy_from_slice(&value.to_le_bytes());
    mark[20] = kind;
}

/// Decodes a header's mark as life, number, kind and value.
pub fn read(header: &GenericHeader) -> (u64, u64, u8, u32) {
    let mark = &header.reserved_command[MARK_OFFSET..];
    let number = |from: usize| u64::from_le_bytes(mark[from..from + 8].try_into().unwrap());
    assert_eq!(mark[21..], [0; 3]);
    (number(0), number(8), mark[20], u32::from_le_bytes(mark[16..20].try_into().unwrap()))
}

/// Returns the instant `seconds` after `epoch`.
pub fn at(epoch: Instant, seconds: u64) -> Instant {
    epoch + Duration::from_secs(seconds)
}
