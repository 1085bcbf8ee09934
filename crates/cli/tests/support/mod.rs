//! Shared test support: child processes, scripted peers, load generators and simulated networks. Every wait
//! has a deadline, and no process outlives its test.
#![allow(dead_code, reason = "each test binary uses only some of the helpers")]

pub mod cluster;
#[cfg(target_os = "linux")]
pub mod deployment;
pub mod embedder;
pub mod history;
#[cfg(target_os = "linux")]
pub mod hosts;
pub mod load;
#[cfg(target_os = "linux")]
pub mod machine;
#[cfg(target_os = "linux")]
pub mod name_server;
#[cfg(target_os = "linux")]
pub mod operated_cluster;
#[cfg(target_os = "linux")]
pub mod operator;
pub mod peer;
pub mod primary;
pub mod procedure;
pub mod process;
pub mod prometheus;
pub mod proxy;
#[cfg(target_os = "linux")]
pub mod random_faults;
#[cfg(target_os = "linux")]
pub mod sandbox;
pub mod scrape;
#[cfg(target_os = "linux")]
pub mod streaming_server;
#[cfg(target_os = "linux")]
pub mod terminal;
#[cfg(target_os = "linux")]
pub mod unit;
