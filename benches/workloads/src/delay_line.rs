//! Carries packets between two TUN devices with the delay and the rate of a long path.
//!
//! This runs in user space, because many kernels are built without `sch_netem`.

use std::path::Path;
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use tun_rs::{DeviceBuilder, SyncDevice, VIRTIO_NET_HDR_LEN};

use crate::exit::exit_on_error;

pub(crate) const ROUND_TRIP: Duration = Duration::from_millis(50);

/// 1 Gbit/s.
const NANOS_PER_BYTE: u64 = 8;

/// The bottleneck drops a packet that would wait longer than this. Its queue holds one bandwidth-delay
/// product.
const QUEUE_TIME_MAX: Duration = ROUND_TRIP;

/// The largest IP packet, with the header that describes its offloads.
const PACKET_SIZE_MAX: usize = VIRTIO_NET_HDR_LEN + (64 << 10);

/// How many packets the kernel keeps while the reading thread waits for a core.
const DEVICE_QUEUE_LEN: u32 = 10_000;

/// Creates a TUN device in the calling thread's namespace.
pub(crate) fn create_device(name: &str) -> Result<SyncDevice> {
    // `tun_rs` would create a missing device file, which would outlive this process.
    ensure!(Path::new("/dev/net/tun").exists(), "/dev/net/tun is missing; load the `tun` module");
    // With offloads, TCP passes up to 64 KiB at a time, so the line takes little CPU time from the contender.
    let builder = DeviceBuilder::new().name(name).offload(true).tx_queue_len(DEVICE_QUEUE_LEN);
    builder.build_sync().context("cannot create a TUN device; run as root")
}

/// Forwards packets in both directions until the process exits. Both devices must be up.
pub(crate) fn start(first: SyncDevice, second: SyncDevice) {
    let (first, second) = (Arc::new(first), Arc::new(second));
    for (from, to) in [(first.clone(), second.clone()), (second, first)] {
        // `Bottleneck` limits the bytes in the channel.
        let (line, packets) = mpsc::channel();
        thread::spawn(move || exit_on_error(admit(&from, &line)));
        thread::spawn(move || exit_on_error(deliver(&packets, &to)));
    }
}

struct Packet {
    arrival: Instant,
    bytes: Vec<u8>,
}

fn admit(device: &SyncDevice, line: &mpsc::Sender<Packet>) -> Result<()> {
    let (mut buffer, mut bottleneck) = (vec![0; PACKET_SIZE_MAX], Bottleneck { idle_at: Instant::now() });
    loop {
        let len = device.recv(&mut buffer).context("cannot read from the TUN device")?;
        if let Some(arrival) = bottleneck.schedule(len - VIRTIO_NET_HDR_LEN, Instant::now()) {
            line.send(Packet { arrival, bytes: buffer[..len].to_vec() })?;
        }
    }
}

fn deliver(packets: &mpsc::Receiver<Packet>, device: &SyncDevice) -> Result<()> {
    for packet in packets {
        thread::sleep(packet.arrival.saturating_duration_since(Instant::now()));
        device.send(&packet.bytes).context("cannot write to the TUN device")?;
    }
    Ok(())
}

/// One direction's transmitter, behind a drop-tail queue.
struct Bottleneck {
    /// When the last queued packet will have been transmitted.
    idle_at: Instant,
}

impl Bottleneck {
    /// Returns when a packet of `len` bytes reaches the other end, or `None` if the queue is full.
    fn schedule(&mut self, len: usize, now: Instant) -> Option<Instant> {
        let start = self.idle_at.max(now);
        if start - now > QUEUE_TIME_MAX {
            return None;
        }
        self.idle_at = start + Duration::from_nanos(len as u64 * NANOS_PER_BYTE);
        Some(self.idle_at + ROUND_TRIP / 2)
    }
}

#[cfg(test)]
mod tests {
    use std::iter;

    use super::*;

    #[test]
    fn a_burst_is_delayed_spaced_and_cut_off() {
        let (now, millis) = (Instant::now(), Duration::from_millis);
        let mut bottleneck = Bottleneck { idle_at: now };
        // At 1 Gbit/s, each packet takes 1 ms.
        let burst: Vec<_> = iter::from_fn(|| bottleneck.schedule(125_000, now)).take(100).collect();
        assert_eq!(burst, (26..=76).map(|time| now + millis(time)).collect::<Vec<_>>());
        assert_eq!(bottleneck.schedule(125_000, now + millis(1000)), Some(now + millis(1026)));
    }
}
