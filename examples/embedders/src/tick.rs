//! The loop of a server with a tick, which decides for itself how much of each tick goes to its shard.

use std::io;
use std::time::{Duration, Instant};

use replink_transport::{Event, Shard};

/// Handles events until no input is left, or until `deadline`. The next call goes on where this one has
/// stopped.
///
/// # Errors
///
/// Returns the error of [`Shard::poll`].
pub fn take_input(shard: &mut Shard, deadline: Instant, mut handle: impl FnMut(Event<'_>)) -> io::Result<()> {
    loop {
        let mut events = shard.poll(Some(Duration::ZERO))?;
        while let Some(event) = events.next() {
            handle(event);
            if Instant::now() >= deadline {
                return Ok(()); // The next poll has the remaining events.
            }
        }
        let has_work = shard.timeout() == Some(Duration::ZERO);
        if !has_work || Instant::now() >= deadline {
            return Ok(());
        }
    }
}
