//! [`Plan`]: what a seed chooses.

use std::time::Duration;

use replink_sim::Random;
use replink_tests::waiting_call::Call;
use replink_transport::Config;

use crate::pace::pair::config;

/// The most that the senders which call `queue` take of the link together.
const QUEUE_PERCENT_MAX: u32 = 24;

/// A frame without a body.
const SMALLEST: u32 = 256;

#[derive(Debug)]
pub(super) struct Plan {
    pub(super) senders: Vec<SenderPlan>,
    queue_frames: u32,
    queue_bytes: u32,
    /// The bytes that fit into the connection, which limits one write.
    pub(super) socket_bytes: usize,
    /// The follower's time for each byte, which limits the link's rate.
    pub(super) nanos_per_byte: u64,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct SenderPlan {
    pub(super) way: Way,
    /// Includes the header.
    pub(super) frame_size: u32,
    /// The bytes that the link writes from one frame of this sender to its next. With zero, it streams.
    pub(super) interval: u64,
}

/// How a sender deals with a full queue.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Way {
    Awaits(Call),
    /// It calls `queue`, and sends a refused frame again in the handler of `Drained`.
    Keeps,
    /// It calls `queue`, and drops a refused frame.
    Drops,
}

impl Plan {
    pub(super) fn choose(random: &mut Random) -> Self {
        if random.once_in(4) { Self::snapshot(random) } else { Self::free_mix(random) }
    }

    /// A stream of large frames fills a queue that takes many writes to empty, while `queue` adds small
    /// frames and a few large ones. That is common in a server, but rare in the free mix.
    fn snapshot(random: &mut Random) -> Self {
        let chunk = SMALLEST * random.pick(&[100, 200]);
        let small = SMALLEST * random.pick(&[1, 2]);
        let senders = vec![
            SenderPlan { way: Way::Awaits(random.pick(&Call::ALL)), frame_size: chunk, interval: 0 },
            SenderPlan {
                way: Way::Drops,
                frame_size: small,
                interval: (chunk / random.pick(&[3, 5, 8])).into(),
            },
            SenderPlan {
                way: Way::Keeps,
                frame_size: chunk,
                interval: (chunk * random.pick(&[13, 16, 25])).into(),
            },
        ];
        Self {
            senders,
            queue_frames: 1024,
            queue_bytes: chunk * random.pick(&[16, 32]),
            socket_bytes: 16 * 1024,
            nanos_per_byte: random.pick(&[1, 20]),
        }
    }

    fn free_mix(random: &mut Random) -> Self {
        let largest = SMALLEST * random.pick(&[16, 100, 100, 1000]);
        let sizes = [SMALLEST, (largest / 50).max(SMALLEST), largest / 10, largest];

        let frame_size = if random.once_in(2) { largest } else { random.pick(&sizes) };
        let mut senders =
            vec![SenderPlan { way: Way::Awaits(random.pick(&Call::ALL)), frame_size, interval: 0 }];
        for _ in 0..random.pick(&[0, 0, 1, 2]) {
            senders.push(SenderPlan {
                way: Way::Awaits(random.pick(&Call::ALL)),
                frame_size: random.pick(&sizes),
                interval: u64::from(largest * random.pick(&[0, 1, 10])),
            });
        }
        let queue_callers = random.pick(&[0, 1, 2, 2, 3, 3]);
        for _ in 0..queue_callers {
            let frame_size = random.pick(&sizes);
            let percent = QUEUE_PERCENT_MAX / queue_callers / random.pick(&[1, 1, 4]);
            senders.push(SenderPlan {
                way: random.pick(&[Way::Keeps, Way::Drops]),
                frame_size,
                interval: u64::from(frame_size * 100 / percent),
            });
        }

        Self {
            senders,
            queue_frames: random.pick(&[1, 8, 64, 1024, 1024]),
            queue_bytes: largest * random.pick(&[1, 2, 8, 16, 32]) + random.pick(&[0, largest / 2]),
            socket_bytes: random.pick(&[4, 16, 256]) * 1024,
            nanos_per_byte: random.pick(&[1, 20, 1000]),
        }
    }

    pub(super) fn config(&self) -> Config {
        let mut config = config(&[0]);
        config.link.send_queue_frames = self.queue_frames;
        config.link.send_queue_bytes = self.queue_bytes.into();
        config.link.max_frame_size = self.queue_bytes;
        // The write of a ping would make up for a lost wake-up.
        config.link.heartbeat_interval = Duration::ZERO;
        config
    }
}
