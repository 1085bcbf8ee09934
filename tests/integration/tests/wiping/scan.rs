//! Searches the private, writable memory of this process for key material.

use std::fs::{self, File};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread;

/// The length of a match. Finding either half of a 32-byte key counts.
const HALF: usize = 16;

/// The number of bytes that are read at once.
const BUFFER_LEN: usize = 64 * 1024;

static ZEROS: [u8; BUFFER_LEN] = [0; BUFFER_LEN];

/// A key to search for. It is stored masked, so that the search does not find its own pattern.
#[derive(Clone, Debug)]
pub(crate) struct Pattern {
    pub(crate) name: String,
    pub(crate) masked: [u8; 2 * HALF],
}

/// Returns the XOR mask for byte `index`. The sequence is unlikely to occur in memory by chance.
pub(crate) fn mask(index: usize) -> u8 {
    u8::try_from((index * 89 + 57) % 251).unwrap()
}

/// A match and its location.
#[derive(Debug)]
#[allow(dead_code, reason = "the fields are only read by `Debug`")]
pub(crate) struct Found {
    pub(crate) name: String,
    /// Which half of the key matched: 0 or 1.
    half: usize,
    address: String,
    /// The line of `/proc/self/maps` that describes the mapping.
    map: String,
}

/// Scans on a separate thread, so that the scan does not overwrite what is left on the caller's stack.
pub(crate) struct Scanner {
    ask: Sender<Vec<Pattern>>,
    answers: Receiver<Vec<Found>>,
}

impl Scanner {
    pub(crate) fn start() -> Self {
        let (ask, asked) = channel::<Vec<Pattern>>();
        let (answer, answers) = channel();
        thread::spawn(move || {
            let mut buffer = vec![0; BUFFER_LEN];
            for patterns in asked {
                let _ = answer.send(scan(&patterns, &mut buffer));
                buffer.fill(0);
            }
        });
        Self { ask, answers }
    }

    pub(crate) fn find(&self, patterns: &[Pattern]) -> Vec<Found> {
        self.ask.send(patterns.to_vec()).unwrap();
        self.answers.recv().unwrap()
    }
}

fn scan(patterns: &[Pattern], buffer: &mut [u8]) -> Vec<Found> {
    // The scan buffer holds a copy of the memory read last, so matches inside it do not count.
    let start = buffer.as_ptr() as usize;
    let own = start..start + buffer.len();
    let mut first = [const { Vec::new() }; 256];
    for (index, pattern) in patterns.iter().enumerate() {
        for half in [0, 1] {
            let byte = pattern.masked[half * HALF] ^ mask(half * HALF);
            first[usize::from(byte)].push((index, half));
        }
    }
    let memory = File::open("/proc/self/mem").unwrap();
    let mut found = Vec::new();
    let mut searched = 0;
    for line in fs::read_to_string("/proc/self/maps").unwrap().lines() {
        let Some(range) = private_and_writable(line) else { continue };
        // Consecutive reads overlap, so that a match across their boundary is found.
        let mut address = range.start;
        while address < range.end {
            let len = buffer.len().min(range.end - address);
            if memory.read_exact_at(&mut buffer[..len], address as u64).is_err() {
                // A mapping may disappear during the scan, when a thread exits.
                let now = fs::read_to_string("/proc/self/maps").unwrap();
                assert!(!now.lines().any(|now| now == line), "cannot read mapping: {line}");
                break;
            }
            searched += len;
            // Most memory is unused stack. In a block of zeros, every offset gives the same result as the
            // first.
            let examined = if buffer[..len] == ZEROS[..len] { len.min(HALF) } else { len };
            for offset in 0..examined.saturating_sub(HALF - 1) {
                if own.contains(&(address + offset)) {
                    continue;
                }
                for &(index, half) in &first[usize::from(buffer[offset])] {
                    let masked = &patterns[index].masked[half * HALF..][..HALF];
                    let bytes = &buffer[offset..offset + HALF];
                    let is_match = (0..HALF).all(|at| bytes[at] ^ mask(half * HALF + at) == masked[at]);
                    if is_match {
                        let (name, map) = (patterns[index].name.clone(), line.to_owned());
                        found.push(Found { name, half, address: format!("{:x}", address + offset), map });
                    }
                }
            }
            if len < buffer.len() {
                break;
            }
            address += len - HALF;
        }
    }
    assert!(searched > 1 << 20, "searched only {searched} bytes");
    found
}

fn private_and_writable(line: &str) -> Option<Range<usize>> {
    let mut words = line.split_whitespace();
    let (start, end) = words.next()?.split_once('-')?;
    let address = |text| usize::from_str_radix(text, 16).unwrap();
    (words.next()? == "rw-p").then(|| address(start)..address(end))
}
