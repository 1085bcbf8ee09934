//! Tests that are slow, or need network namespaces or other programs: deployment files, the harder cases of
//! the procedures, network and machine faults, Prometheus and the Python client. The gate does not run them.
#![allow(clippy::unwrap_used, unreachable_pub, reason = "tests fail by panicking and share support code")]

#[cfg(target_os = "linux")]
mod deploy_cluster;
#[cfg(target_os = "linux")]
mod deploy_container;
#[cfg(target_os = "linux")]
mod deploy_firewall;
mod deploy_kubernetes;
#[cfg(target_os = "linux")]
mod deploy_systemd;
mod interop;
#[cfg(target_os = "linux")]
mod machine_faults;
#[cfg(target_os = "linux")]
mod network_faults;
mod observability;
#[cfg(target_os = "linux")]
mod procedures;
#[path = "../support/mod.rs"]
mod support;
