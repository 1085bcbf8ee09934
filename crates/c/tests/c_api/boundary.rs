//! The C API called from Rust: invalid arguments, error messages, body ownership and logging.

use std::assert_matches;
use std::ffi::{CStr, c_char, c_void};
use std::net::{SocketAddr, TcpListener};
use std::ptr::{null, null_mut};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use replink_c::*;
use replink_transport::config::{Config, Policy, SystemSources};
use replink_transport::frame::{Command, GenericHeader, ReplicaId};
use replink_transport::handshake::{Secret, cluster_id};
use replink_transport::node::{Node, NodeOptions};

pub(crate) const TEXT: &str = "[cluster]\nname = \"orders\"\nlisten = \"127.0.0.1:0\"\n[cluster.auth]\nshared_secret = \"a-secret-for-tests-32-bytes-or-more\"\n\
                    [[cluster.nodes]]\nid = 0\naddress = \"127.0.0.1:2\"\n[[cluster.nodes]]\nid = 1\naddress = \"127.0.0.1:1\"\n";

pub(crate) fn last_error() -> String {
    // SAFETY: the string is never null, and no other call invalidates it meanwhile.
    unsafe { CStr::from_ptr(replink_last_error()) }.to_str().unwrap().to_owned()
}

pub(crate) fn parse(text: &str) -> Result<*mut ReplinkConfig, (ReplinkStatus, String)> {
    let mut config = null_mut();
    // SAFETY: all pointers are valid.
    let status = unsafe {
        replink_config_parse(text.as_ptr(), text.len(), c"/cluster.toml".as_ptr(), &raw mut config)
    };
    if status == ReplinkStatus::Ok { Ok(config) } else { Err((status, last_error())) }
}

/// Starts a one-shard node on an ephemeral port.
pub(crate) fn start(text: &str) -> (*mut ReplinkShard, *mut ReplinkHandle) {
    let config = parse(text).unwrap();
    let (mut node, mut shard) = (null_mut(), null_mut());
    let mut address: [c_char; 64] = [0; 64];
    // SAFETY: all pointers are valid.
    unsafe {
        assert_eq!(replink_node_bind(config, 0, &raw mut node), ReplinkStatus::Ok, "{}", last_error());
        replink_config_free(config);
        assert_eq!(replink_node_address(node, address.as_mut_ptr(), 3), ReplinkStatus::InvalidArgument);
        assert_eq!(replink_node_address(node, address.as_mut_ptr(), 64), ReplinkStatus::Ok);
        assert!(CStr::from_ptr(address.as_ptr()).to_str().unwrap().starts_with("127.0.0.1:"));
        assert_eq!(replink_node_start(node, 1, &raw mut shard), ReplinkStatus::Ok);
        (shard, replink_shard_handle(shard))
    }
}

#[test]
fn null_pointers_return_errors() {
    let (shard, handle) = start(TEXT);
    let config = parse(TEXT).unwrap();
    let mut header = [0_u8; 256];
    let header: *mut ReplinkHeader = header.as_mut_ptr().cast();
    let (mut no_config, mut no_node, mut no_pause, mut no_ops) =
        (null_mut(), null_mut(), null_mut(), null_mut());
    // SAFETY: every pointer is null or valid.
    let outcomes = unsafe {
        [
            replink_config_load(null(), &raw mut no_config),
            replink_config_load(c"x".as_ptr(), null_mut()),
            replink_config_parse(null(), 3, c"x".as_ptr(), &raw mut no_config),
            replink_config_parse(TEXT.as_ptr(), TEXT.len(), null(), &raw mut no_config),
            replink_config_parse(TEXT.as_ptr(), TEXT.len(), c"x".as_ptr(), null_mut()),
            replink_node_bind(null(), 0, &raw mut no_node),
            replink_node_bind(config, 0, null_mut()),
            replink_node_bind_listener(null(), 0, 0, &raw mut no_node),
            replink_node_address(null(), null_mut(), 0),
            replink_node_start(null_mut(), 1, null_mut()),
            replink_shard_poll(null(), 0, None, null_mut()),
            replink_shard_poll(shard, 0, None, null_mut()),
            replink_header_init(null(), header, 6, 0),
            replink_header_init(handle, null_mut(), 6, 0),
            replink_queue(null(), 1, 0, header, null(), 0, None, null_mut()),
            replink_queue(handle, 1, 0, null(), null(), 0, None, null_mut()),
            replink_queue(handle, 1, 0, header, null(), 1, None, null_mut()),
            replink_send(null(), 1, 0, header, null(), 0, None, null_mut()),
            replink_reload(null(), config),
            replink_reload(handle, null()),
            replink_shutdown(null()),
            replink_wake(null()),
            replink_pause(null(), 1, 0, &raw mut no_pause),
            replink_pause(handle, 1, 0, null_mut()),
            replink_end_link(null(), 1),
            replink_ops_start(null(), null(), null(), false, &raw mut no_ops),
            replink_ops_start(handle, null(), null(), false, null_mut()),
            replink_stats(null(), null_mut()),
            replink_stats(handle, null_mut()),
            replink_links(null(), None, null_mut()),
            replink_links(handle, None, null_mut()),
        ]
    };
    assert_eq!(outcomes, [ReplinkStatus::NullArgument; 31]);
    assert_eq!(last_error(), "callback is null");
    // SAFETY: every pointer is null or valid, and each object is freed once.
    unsafe {
        assert_eq!(
            (replink_shard_fd(null()), replink_shard_timeout(null()), replink_replica(null())),
            (-1, 0, -1)
        );
        assert_eq!((replink_header_size(null()), replink_header_view(null())), (0, 0));
        replink_header_set_view(null_mut(), 3);
        assert!(replink_shard_is_stopped(null()) && replink_is_stopped(null()));
        assert!(replink_shard_handle(null()).is_null() && replink_handle_clone(null()).is_null());
        replink_config_free(null_mut());
        replink_node_free(null_mut());
        replink_pause_free(null_mut());
        replink_ops_free(null_mut());
        replink_handle_free(null_mut());
        assert_eq!(replink_shard_free(null_mut()), ReplinkStatus::Ok);
        replink_config_free(config);
        replink_handle_free(handle);
        assert_eq!(replink_shard_free(shard), ReplinkStatus::Ok);
    }
}

/// A replica without peers has no timer, but the health checks need its polls.
#[test]
fn an_idle_shard_has_a_timeout_on_every_driver() {
    unsafe extern "C" fn ignore(_: *mut c_void, _: *const ReplinkEvent) -> i32 {
        0
    }
    let (alone, _peer) = TEXT.rsplit_once("[[cluster.nodes]]").unwrap();
    for driver in ["auto", "poll"] {
        let (shard, handle) =
            start(&format!("{alone}[cluster.link]\ndriver = '{driver}'\nheartbeat_timeout = '40s'\n"));
        // SAFETY: all pointers are valid, and each object is freed once.
        unsafe {
            assert!(replink_shard_fd(shard) >= 0);
            while replink_shard_timeout(shard) == 0 {
                assert_eq!(replink_shard_poll(shard, 0, Some(ignore), null_mut()), ReplinkStatus::Ok);
            }
            let timeout = replink_shard_timeout(shard);
            assert!((0..=10_000).contains(&timeout), "{driver}: {timeout}");
            replink_handle_free(handle);
            assert_eq!(replink_shard_free(shard), ReplinkStatus::Ok);
        }
    }
}

#[test]
fn errors_have_descriptive_messages() {
    let (status, message) = parse(&TEXT.replace("32-bytes-or-more", "short")).unwrap_err();
    assert_eq!(status, ReplinkStatus::Config);
    assert!(message.contains("/cluster.toml") && message.contains("shared_secret"), "{message}");
    assert!(!message.contains("a-secret-for-tests"), "the message leaks the secret: {message}");
    let mut config = null_mut();
    // SAFETY: all pointers are valid.
    let status = unsafe { replink_config_load(c"/no/such/cluster.toml".as_ptr(), &raw mut config) };
    assert_eq!((status, config), (ReplinkStatus::Config, null_mut()));
    assert!(last_error().contains("/no/such/cluster.toml"), "{}", last_error());
    let config = parse(TEXT).unwrap();
    for (replica, expected) in [
        (-1, ReplinkStatus::InvalidArgument),
        (256, ReplinkStatus::InvalidArgument),
        (9, ReplinkStatus::Config),
    ] {
        let mut node = null_mut();
        // SAFETY: all pointers are valid.
        assert_eq!(unsafe { replink_node_bind(config, replica, &raw mut node) }, expected);
        assert!(node.is_null() && !last_error().is_empty());
    }
    // SAFETY: the object is freed once.
    unsafe { replink_config_free(config) };
    let name = |status| {
        // SAFETY: the string is static.
        unsafe { CStr::from_ptr(replink_status_name(status)) }.to_str().unwrap()
    };
    assert_eq!(
        [name(0), name(6), name(13), name(14), name(-1)],
        ["ok", "backpressure", "panic", "unknown", "unknown"]
    );
    // SAFETY: the string is static.
    let version = unsafe { CStr::from_ptr(replink_version()) };
    assert_eq!(version.to_str().unwrap(), env!("CARGO_PKG_VERSION"));
}

unsafe extern "C" fn count(user: *mut c_void) {
    // SAFETY: the tests pass an `AtomicU32` as `user`.
    unsafe { &*user.cast::<AtomicU32>() }.fetch_add(1, Ordering::SeqCst);
}

#[test]
fn refused_body_is_not_released() {
    let (shard, handle) = start(TEXT);
    let (body, released) = (vec![1_u8; 5000], AtomicU32::new(0));
    let user: *mut c_void = (&raw const released).cast_mut().cast();
    let mut header = [0_u8; 256];
    let header: *mut ReplinkHeader = header.as_mut_ptr().cast();
    // SAFETY: all pointers are valid.
    unsafe {
        assert_eq!(replink_header_init(handle, header, 6, body.len()), ReplinkStatus::Ok);
        assert_eq!(replink_header_size(header), 5256);
        for send in [replink_queue, replink_send] {
            let status = send(handle, 1, 0, header, body.as_ptr(), body.len(), Some(count), user);
            assert_eq!(status, ReplinkStatus::NotConnected);
        }
        assert_eq!(replink_header_init(handle, header, 6, usize::MAX), ReplinkStatus::InvalidArgument);
        replink_handle_free(handle);
        assert_eq!(replink_shard_free(shard), ReplinkStatus::Ok);
    }
    assert_eq!(released.load(Ordering::SeqCst), 0);
}

static LINES: Mutex<Vec<String>> = Mutex::new(Vec::new());

unsafe extern "C" fn record_log(
    _: *mut c_void,
    level: ReplinkLogLevel,
    target: *const c_char,
    line: *const c_char,
) {
    // SAFETY: the library passes valid strings.
    let [target, line] =
        unsafe { [CStr::from_ptr(target), CStr::from_ptr(line)] }.map(|text| text.to_str().unwrap());
    LINES.lock().unwrap().push(format!("{level:?} {target} {line}"));
    // SAFETY: no pointers are passed.
    let status = unsafe { replink_set_log(3, None, null_mut()) };
    assert_eq!(status, ReplinkStatus::Busy, "called from the log callback");
}

unsafe extern "C" fn ignore_event(_: *mut c_void, _: *const ReplinkEvent) -> i32 {
    0
}

/// The warning must appear at start, after a reload, and when a weaker link comes up.
#[test]
fn reduced_protection_is_logged() {
    // SAFETY: the function may be called by any thread.
    unsafe {
        assert_eq!(replink_set_log(9, Some(record_log), null_mut()), ReplinkStatus::InvalidArgument);
        assert_eq!(replink_set_log(2, Some(record_log), null_mut()), ReplinkStatus::Ok);
    }
    let assert_warned = |what: &str| {
        let lines = std::mem::take(&mut *LINES.lock().unwrap());
        assert!(
            lines.iter().any(|line| line.starts_with("Warn ") && line.contains(what)),
            "no {what}: {lines:?}"
        );
        assert!(lines.iter().all(|line| !line.starts_with("Info")), "{lines:?}");
    };
    let with = |auth: &str, link: &str| {
        let text = TEXT.replace("[cluster.auth]\n", &format!("[cluster.auth]\n{auth}\n"));
        text.replace(
            "[[cluster.nodes]]\nid = 0",
            &format!("[cluster.link]\n{link}\n[[cluster.nodes]]\nid = 0"),
        )
    };
    let stop = |shard, handle| {
        // SAFETY: each is freed once.
        unsafe {
            replink_handle_free(handle);
            assert_eq!(replink_shard_free(shard), ReplinkStatus::Ok);
        }
    };
    let open = TEXT.replace("shared_secret = \"a-secret-for-tests-32-bytes-or-more\"", "enabled = false");
    let (shard, handle) = start(&open);
    assert_warned("authentication");
    stop(shard, handle);
    let (shard, handle) = start(&with("", "forward_secrecy = \"off\""));
    assert_warned("forward");
    // After a reload.
    let config = parse(&with("min_version = 1", "")).unwrap();
    // SAFETY: all pointers are valid.
    unsafe {
        assert_eq!(replink_reload(handle, config), ReplinkStatus::Ok, "{}", last_error());
        replink_config_free(config);
    }
    assert_warned("version 1");
    stop(shard, handle);
    // When the peer has sealing off.
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let (shard, handle) =
        start(&(TEXT.replace("127.0.0.1:1", &address.to_string()) + "[cluster.link]\nsealed = 'optional'"));
    let secret = Secret::new(b"a-secret-for-tests-32-bytes-or-more".to_vec()).unwrap();
    let peers = Config::builder("orders").shared_secret(secret).sealed(Policy::Off);
    let peers = peers.node(ReplicaId(0), SocketAddr::from(([127, 0, 0, 1], 2)));
    let peers = peers.node(ReplicaId(1), address).build();
    let peer = Node::with_listener(peers.unwrap(), NodeOptions::new(ReplicaId(1)), listener).unwrap();
    let mut peer = peer.into_shards(1).unwrap();
    let deadline = Instant::now() + Duration::from_secs(120);
    let is_logged = || LINES.lock().unwrap().iter().any(|line| line.contains("not sealed"));
    while !is_logged() {
        assert!(Instant::now() < deadline, "no warning: {:?}", LINES.lock().unwrap());
        while peer[0].poll(Some(Duration::from_millis(1))).unwrap().next().is_some() {}
        // SAFETY: all pointers are valid.
        let status = unsafe { replink_shard_poll(shard, 1, Some(ignore_event), null_mut()) };
        assert_eq!(status, ReplinkStatus::Ok);
    }
    stop(shard, handle);
    // SAFETY: no pointers are passed.
    assert_eq!(unsafe { replink_set_log(2, None, null_mut()) }, ReplinkStatus::Ok);
}

/// The events that the callback has received.
#[derive(Default)]
struct Received {
    up: Option<(u32, u64)>,
    frames: usize,
    down: Option<String>,
}

unsafe extern "C" fn record_event(user: *mut c_void, event: *const ReplinkEvent) -> i32 {
    // SAFETY: the test passes a `Received` as `user`, and the event is valid.
    let (received, event) = unsafe { (&mut *user.cast::<Received>(), &*event) };
    match event.kind {
        ReplinkEventKind::Up => received.up = Some((event.release, event.incarnation)),
        ReplinkEventKind::Frame => received.frames += 1,
        ReplinkEventKind::Down => {
            // SAFETY: a `Down` event has a reason.
            let reason = unsafe { CStr::from_ptr(event.reason) };
            received.down = Some(reason.to_str().unwrap().to_owned());
        }
        _ => {}
    }
    0
}

#[test]
fn denied_command_from_a_standby_closes_the_link() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let text = TEXT.replace("127.0.0.1:1\"", &format!("{address}\"\nrole = \"standby\""));
    let peer = Config::parse(&text, std::path::Path::new("/cluster.toml"), &SystemSources).unwrap();
    let options = NodeOptions::new(ReplicaId(1)).release(7);
    let mut peer = Node::with_listener(peer, options, listener).unwrap().into_shards(1).unwrap();
    let (config, mut node, mut shard) = (parse(&text).unwrap(), null_mut(), null_mut());
    let mut received = Received::default();
    // SAFETY: all pointers are valid.
    unsafe {
        assert_eq!(replink_config_deny(null_mut(), true, 6), ReplinkStatus::NullArgument);
        assert_eq!(replink_config_deny(config, true, 6), ReplinkStatus::Ok);
        assert_eq!(replink_node_bind(config, 0, &raw mut node), ReplinkStatus::Ok, "{}", last_error());
        replink_config_free(config);
        assert_eq!(replink_node_start(node, 1, &raw mut shard), ReplinkStatus::Ok);
    }
    let deadline = Instant::now() + Duration::from_secs(120);
    let mut sent = 0;
    while received.down.is_none() {
        assert!(Instant::now() < deadline, "the link was not closed");
        while peer[0].poll(Some(Duration::from_millis(1))).unwrap().next().is_some() {}
        // SAFETY: all pointers are valid.
        unsafe { replink_shard_poll(shard, 1, Some(record_event), (&raw mut received).cast()) };
        // Send a permitted command first, then the denied one.
        for command in [Command::PREPARE_OK, Command::PREPARE].into_iter().skip(sent).take(1) {
            let header = GenericHeader::new(cluster_id("orders"), command, 0);
            sent += usize::from(peer[0].queue(ReplicaId(0), &header, "").is_ok());
        }
    }
    assert_matches!(received.up, Some((7, incarnation)) if incarnation != 0);
    assert_eq!((received.frames, received.down.as_deref()), (1, Some("not_permitted")));
    // SAFETY: the object is freed once.
    assert_eq!(unsafe { replink_shard_free(shard) }, ReplinkStatus::Ok);
}
