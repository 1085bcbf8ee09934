//! [`Call`]: what both applications have done with one request, and the rules for its reply and its stream.

use std::time::Duration;

use replink_requests::internals::Mode;
use replink_sim::internals::thread::nanos;

use super::payload::{self, Content, ItemId};
use crate::rules::{Broken, broken};

#[derive(Debug)]
pub(super) struct Call {
    item: ItemId,
    pub(super) mode: Mode,
    /// The earliest time at which the caller's current wait times out, or `None` if it is not waiting.
    pub(super) waits_until: Option<u64>,
    /// The number of parts that the layer has accepted.
    pub(super) parts_written: u32,
    parts_read: u32,
    /// Whether the layer has accepted the end of the stream.
    pub(super) is_finished: bool,
    /// Whether the layer has accepted a single reply.
    pub(super) is_answered: bool,
    /// Whether this is a request for a quorum that has failed with its session.
    pub(super) is_interrupted: bool,
}

impl Call {
    pub(super) fn new(item: ItemId, mode: Mode) -> Self {
        Self {
            item,
            mode,
            waits_until: None,
            parts_written: 0,
            parts_read: 0,
            is_finished: false,
            is_answered: false,
            is_interrupted: false,
        }
    }

    pub(super) fn check_reply(&self, reply: &[u8]) -> Result<(), Broken> {
        let found = payload::read(reply);
        if found == Some((self.item, Content::Reply)) && self.is_answered {
            return Ok(());
        }
        Err(broken!(Requests, "{self:?} got the reply {found:?}"))
    }

    /// Checks the next part of the stream, and returns what it is.
    pub(super) fn read_part(&mut self, part: &[u8]) -> Result<Content, Broken> {
        let is_single = self.mode == Mode::Stream && self.is_answered;
        let expected =
            if is_single && self.parts_read == 0 { Content::Reply } else { Content::Part(self.parts_read) };
        let found = payload::read(part);
        if found != Some((self.item, expected)) || self.parts_read >= self.parts() {
            return Err(broken!(Order, "{self:?} got the part {found:?}"));
        }
        self.parts_read += 1;
        Ok(expected)
    }

    /// Checks a stream that has ended without an error.
    pub(super) fn check_complete(&self) -> Result<(), Broken> {
        let is_finished = self.is_finished || self.mode == Mode::Stream && self.is_answered;
        if is_finished && self.parts_read == self.parts() {
            return Ok(());
        }
        Err(broken!(Requests, "an incomplete stream ended without an error: {self:?}"))
    }

    /// Checks the remaining time that was reported to the responder.
    pub(super) fn check_remaining(&self, remaining: Option<Duration>, now: u64) -> Result<(), Broken> {
        match remaining.zip(self.waits_until) {
            Some((remaining, until)) if now + nanos(remaining) < until => {
                Err(broken!(Remaining, "{remaining:?} remain at {now} ns for {self:?}"))
            }
            _ => Ok(()),
        }
    }

    /// Returns the number of parts that the reader can get. A single reply to a request for a stream is one.
    fn parts(&self) -> u32 {
        self.parts_written + u32::from(self.mode == Mode::Stream && self.is_answered)
    }
}
