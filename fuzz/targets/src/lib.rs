//! The fuzz targets, and the reference implementation that they compare replink with.
//!
//! [`wire`], [`mac`], [`records`] and [`aegis`] reimplement `docs/internals/protocol.md` from its offsets and
//! formulas, and share no code with the crates under test. A target can therefore check whole frames and
//! exact outcomes, not only the absence of panics. [`node`] builds the nodes under test from the input, and
//! [`patch`] builds frames from it. [`feed`] and [`writer`] move bytes into and out of the codecs through
//! each of their APIs.
//!
//! A target is a `run(data)` function here plus a shim in `../shims/`, so `cargo test` can replay its corpus
//! without libFuzzer. See `../README.md`.
#![forbid(unsafe_code)]

pub mod acceptor;
pub mod aegis;
pub mod config;
pub mod dialer;
pub mod dialing;
pub mod empty_log;
pub mod exchange;
pub mod feed;
pub mod frame_parse;
pub mod inbound;
pub mod introduction;
pub mod link;
pub mod live;
pub mod mac;
pub mod node;
pub mod pair_file;
pub mod patch;
mod predecessor;
pub mod records;
pub mod remac;
pub mod sealed;
pub mod session;
pub mod sweep;
pub mod ticket;
pub mod typed_arrays;
mod waiting;
pub mod wire;
pub mod writer;
