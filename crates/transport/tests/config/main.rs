//! Tests of `cluster.toml`, key files and the configuration builder.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

mod builder;
mod directories;
mod files;
mod guessable;
mod hints;
mod limits;
mod overrides;
mod pairwise;
mod secrets;
mod settings;
mod shared_file;
mod spellings;
mod support;
