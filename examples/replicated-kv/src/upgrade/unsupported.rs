//! Stands in for `links` on systems where replink has no hand-off.
//!
//! [`check_supported`] keeps an upgrade from starting, so the other functions are never reached.
#![allow(clippy::unused_async, reason = "the signatures are those of `links`")]

use std::io;
use std::os::unix::net::UnixStream;
use std::time::Duration;

use replink_ops::Systemd;
use replink_tokio::ClusterOptions;

use super::check_supported;
use crate::peers::Peers;

pub(crate) fn take_over(options: ClusterOptions, _predecessor: UnixStream) -> ClusterOptions {
    options
}

pub(crate) async fn pause(_peers: &Peers, _grace: Duration) {}

pub(crate) async fn hand_over(
    _successor: tokio::net::UnixStream,
    _peers: &Peers,
    _systemd: &Systemd,
) -> io::Result<()> {
    check_supported()
}
