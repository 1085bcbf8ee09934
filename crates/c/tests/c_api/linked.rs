//! [`Linked`]: a node of the C API, with a link to a node in Rust.

use std::ffi::{CStr, CString, c_void};
use std::fs;
use std::os::fd::IntoRawFd;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::ptr::null_mut;
use std::slice;

use replink_c::*;
use replink_tests::nodes::{ClusterFixture, FAST_RECONNECT, Replica, poll_until, prepare};
use replink_transport::config::Config;
use replink_transport::frame::ReplicaId;
use replink_transport::node::NodeOptions;
use tempfile::TempDir;

use crate::boundary::last_error;

/// What the callback has received.
#[derive(Default, Debug)]
pub(crate) struct Received {
    /// The link of each `UP`.
    pub(crate) ups: Vec<u64>,
    /// The view of each `FRAME`.
    pub(crate) views: Vec<u32>,
    /// The reason of each `DOWN`.
    pub(crate) downs: Vec<String>,
    /// The explanation of each `RELOADED`.
    pub(crate) reloads: Vec<String>,
}

unsafe extern "C" fn record(user: *mut c_void, event: *const ReplinkEvent) -> i32 {
    // SAFETY: `Linked` passes a `Received` as `user`. The event is valid, and so are the fields of its kind.
    unsafe {
        let (received, event) = (&mut *user.cast::<Received>(), &*event);
        let text = |text| CStr::from_ptr(text).to_str().unwrap().to_owned();
        match event.kind {
            ReplinkEventKind::Up => received.ups.push(event.link),
            ReplinkEventKind::Frame => received.views.push(replink_header_view(event.header)),
            ReplinkEventKind::Down => received.downs.push(text(event.reason)),
            ReplinkEventKind::Reloaded => received.reloads.push(text(event.explanation)),
            _ => {}
        }
    }
    0
}

/// Replica 0 belongs to the C API, and replica 1 is the `peer`. A drop frees the pointers that are not null.
pub(crate) struct Linked {
    pub(crate) shard: *mut ReplinkShard,
    pub(crate) handle: *mut ReplinkHandle,
    pub(crate) received: Received,
    pub(crate) peer: Replica,
    folder: TempDir,
}

impl Linked {
    pub(crate) fn new() -> Self {
        let (fixture, folder) = (ClusterFixture::new(2, ""), tempfile::tempdir().unwrap());
        let file = folder.path().join("cluster.toml");
        let node = |id| format!("[[cluster.nodes]]\nid = {id}\naddress = '{}'\n", fixture.address(id));
        let auth = "shared_secret = 'a-secret-for-tests-32-bytes-or-more'";
        let (zero, one) = (node(0), node(1));
        let link = format!("{FAST_RECONNECT}heartbeat_timeout = '1h'\n");
        let text =
            format!("[cluster]\nname = 'orders'\n{zero}{one}[cluster.auth]\n{auth}\n[cluster.link]\n{link}");
        fs::write(&file, text).unwrap();
        fs::set_permissions(&file, fs::Permissions::from_mode(0o600)).unwrap();
        let peer = Replica::start(&fixture, Config::load(&file).unwrap(), NodeOptions::new(ReplicaId(1)), 1);
        let mut linked =
            Self { shard: null_mut(), handle: null_mut(), received: Received::default(), peer, folder };

        let (mut config, mut node) = (null_mut(), null_mut());
        let listener = fixture.listener(0).into_raw_fd();
        // SAFETY: all pointers are valid.
        unsafe {
            assert_ok(replink_config_load(linked.path().as_ptr(), &raw mut config));
            assert_ok(replink_node_bind_listener(config, 0, listener, &raw mut node));
            replink_config_free(config);
            assert_ok(replink_node_start(node, 1, &raw mut linked.shard));
            linked.handle = replink_shard_handle(linked.shard);
        }
        linked.poll_until("the link is up", |received, peer| received.ups.len() == 1 && peer.links() == 1);
        linked
    }

    /// Returns the configuration file, whose last table is `[cluster.link]`.
    pub(crate) fn file(&self) -> PathBuf {
        self.folder.path().join("cluster.toml")
    }

    pub(crate) fn path(&self) -> CString {
        CString::new(self.file().to_str().unwrap()).unwrap()
    }

    /// Has the peer send a frame with this view.
    pub(crate) fn send(&self, view: u32) {
        self.peer.handle().queue(ReplicaId(0), &prepare(view, 0), "").unwrap();
    }

    /// Polls both nodes until `done` returns true.
    pub(crate) fn poll_until(&mut self, what: &str, mut done: impl FnMut(&Received, &Replica) -> bool) {
        let Self { shard, received, peer, .. } = self;
        poll_until(slice::from_mut(peer), what, |peer| {
            // SAFETY: all pointers are valid.
            assert_ok(unsafe { replink_shard_poll(*shard, 0, Some(record), (&raw mut *received).cast()) });
            done(received, &peer[0])
        });
    }
}

impl Drop for Linked {
    fn drop(&mut self) {
        // SAFETY: each pointer is null or valid, and is freed once.
        unsafe {
            replink_handle_free(self.handle);
            replink_shard_free(self.shard);
        }
    }
}

#[track_caller]
pub(crate) fn assert_ok(status: ReplinkStatus) {
    assert_eq!(status, ReplinkStatus::Ok, "{}", last_error());
}
