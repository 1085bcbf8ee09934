//! The metrics, health checks and reloads. The CLI's tests run its commands against programs in C.

use std::ffi::{CStr, CString, c_char, c_void};
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::ptr::{null, null_mut};
use std::sync::Mutex;
use std::{fs, mem};

use replink_c::*;
use replink_tests::alone::alone;
use replink_tests::free_addresses::free_addresses;
use replink_tests::watchdog::with_watchdog;
use replink_transport::config::Config;

use crate::boundary::{TEXT, last_error, parse};
use crate::linked::{Linked, assert_ok};

fn try_start(
    linked: &Linked,
    address: Option<&str>,
    path: Option<&CStr>,
    on_sighup: bool,
) -> Result<*mut ReplinkOps, (ReplinkStatus, String)> {
    let address = address.map(|address| CString::new(address).unwrap());
    let [address, path] = [address.as_deref(), path].map(|text| text.map_or(null(), CStr::as_ptr));
    let mut ops = null_mut();
    // SAFETY: every pointer is null or valid.
    let status = unsafe { replink_ops_start(linked.handle, address, path, on_sighup, &raw mut ops) };
    if status == ReplinkStatus::Ok { Ok(ops) } else { Err((status, last_error())) }
}

fn start(linked: &Linked, path: Option<&CStr>) -> (*mut ReplinkOps, SocketAddr) {
    let address = free_addresses(1)[0];
    (try_start(linked, Some(&address.to_string()), path, false).unwrap(), address)
}

fn free(ops: *mut ReplinkOps) {
    // SAFETY: the tests pass a valid object, once.
    unsafe { replink_ops_free(ops) };
}

fn get(address: SocketAddr, page: &str) -> String {
    let mut stream = TcpStream::connect(address).unwrap();
    write!(stream, "GET {page} HTTP/1.1\r\n\r\n").unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    answer
}

/// Replaces the file in one step, so that no reload sees half of it.
fn edit(linked: &Linked, change: impl FnOnce(String) -> String) {
    let (file, next) = (linked.file(), linked.file().with_extension("next"));
    fs::copy(&file, &next).unwrap(); // This keeps the file private.
    fs::write(&next, change(fs::read_to_string(&file).unwrap())).unwrap();
    fs::rename(next, file).unwrap();
}

#[test]
fn the_metrics_say_why_a_link_has_ended_even_before_they_were_started() {
    with_watchdog(|| {
        let mut linked = Linked::new();
        // SAFETY: the handle is valid.
        assert_ok(unsafe { replink_end_link(linked.handle, linked.received.ups[0]) });
        linked.poll_until("the link is back", |received, _| {
            received.downs.len() == 1 && received.ups.len() == 2
        });
        let (ops, address) = start(&linked, None);
        let metrics = get(address, "/metrics");
        let last_down = metrics.lines().find(|line| line.starts_with("replink_peer_last_down_seconds{"));
        assert!(last_down.is_some_and(|line| line.contains("reason=\"violation\"")), "{metrics}");
        for page in ["/healthz", "/readyz"] {
            assert!(get(address, page).starts_with("HTTP/1.1 200"), "{page}");
        }
        free(ops);
    });
}

#[test]
fn changes_of_the_file_apply_also_if_they_precede_the_start() {
    with_watchdog(|| {
        let mut linked = Linked::new();
        edit(&linked, |text| text + "send_queue_frames = 7\n");
        // The watcher takes a file that is younger than the clock's tick for a changed one.
        std::thread::sleep(std::time::Duration::from_millis(100));
        let ops = try_start(&linked, None, Some(&linked.path()), false).unwrap();
        let has = |reloads: &[String], key| reloads.iter().any(|changed| changed == key);
        linked.poll_until("the first applies", |received, _| {
            has(&received.reloads, "cluster.link.send_queue_frames")
        });
        edit(&linked, |text| text + "link_max_age = '1h'\n");
        linked.poll_until("the second applies", |received, _| {
            has(&received.reloads, "cluster.link.link_max_age")
        });
        free(ops);
    });
}

#[test]
fn the_metrics_show_the_result_of_the_servers_own_reload() {
    with_watchdog(|| {
        let linked = Linked::new();
        let (ops, address) = start(&linked, None);
        let config = parse(&TEXT.replace("orders", "another")).unwrap();
        // SAFETY: all pointers are valid, and the configuration is freed once.
        unsafe {
            assert_eq!(replink_reload(linked.handle, config), ReplinkStatus::Config);
            replink_config_free(config);
        }
        assert!(get(address, "/metrics").contains("\nreplink_last_reload_successful 0\n"));
        free(ops);
    });
}

fn is_sighup_handled() -> bool {
    // SAFETY: zero is a valid value of the struct, and the call only writes to it.
    unsafe {
        let mut action: libc::sigaction = mem::zeroed();
        assert_eq!(libc::sigaction(libc::SIGHUP, null(), &raw mut action), 0);
        ![libc::SIG_DFL, libc::SIG_IGN].contains(&action.sa_sigaction)
    }
}

#[test]
fn only_a_successful_call_that_asks_for_sighup_takes_it() {
    alone(None, || {
        let linked = Linked::new();
        let path = linked.path();
        let taken = TcpListener::bind("127.0.0.1:0").unwrap();
        let taken = taken.local_addr().unwrap().to_string();
        for (address, path, status, message) in [
            (Some("9400"), Some(&*path), ReplinkStatus::InvalidArgument, "must be HOST:PORT"),
            (Some(&*taken), Some(&*path), ReplinkStatus::Listen, &*taken),
            (None, Some(c"/no/such/cluster.toml"), ReplinkStatus::Config, "/no/such/cluster.toml"),
            (None, Some(c"/"), ReplinkStatus::Config, "not a regular file"),
            (None, None, ReplinkStatus::InvalidArgument, "path is null"),
        ] {
            let error = try_start(&linked, address, path, true).unwrap_err();
            assert!(error.0 == status && error.1.contains(message), "{error:?}");
        }
        free(start(&linked, Some(&path)).0);
        assert!(!is_sighup_handled());
        free(try_start(&linked, None, Some(&path), true).unwrap());
        assert!(is_sighup_handled());
    });
}

#[test]
fn the_objects_can_be_freed_in_any_order() {
    with_watchdog(|| {
        for order in ["osh", "ohs", "soh", "sho", "hos", "hso"] {
            let mut linked = Linked::new();
            let (ops, address) = start(&linked, Some(&linked.path()));
            let mut is_serving = true;
            for object in order.chars() {
                // SAFETY: each object is valid, and is freed once.
                unsafe {
                    match object {
                        'o' => replink_ops_free(ops),
                        's' => assert_ok(replink_shard_free(mem::take(&mut linked.shard))),
                        _ => replink_handle_free(mem::take(&mut linked.handle)),
                    }
                }
                is_serving &= object != 'o';
                if is_serving {
                    assert!(get(address, "/metrics").starts_with("HTTP/1.1 200"), "{order}");
                    let is_ready = get(address, "/readyz").starts_with("HTTP/1.1 200");
                    assert_eq!(is_ready, !linked.shard.is_null(), "{order}");
                }
            }
        }
    });
}

#[test]
fn every_reload_logs_the_offered_and_the_accepted_keys() {
    static LINES: Mutex<Vec<String>> = Mutex::new(Vec::new());
    unsafe extern "C" fn record(_: *mut c_void, _: ReplinkLogLevel, _: *const c_char, line: *const c_char) {
        // SAFETY: the library passes a valid string.
        LINES.lock().unwrap().push(unsafe { CStr::from_ptr(line) }.to_str().unwrap().to_owned());
    }
    // The log callback belongs to the whole process.
    alone(None, || {
        // SAFETY: any thread may call the function.
        assert_ok(unsafe { replink_set_log(ReplinkLogLevel::Info as i32, Some(record), null_mut()) });
        let mut linked = Linked::new();
        let old = "'a-secret-for-tests-32-bytes-or-more'";
        let both = format!("'the-new-secret-which-is-long-enough'\naccept_secrets = [{old}]");
        edit(&linked, |text| text.replace(old, &both));
        let ids: Vec<_> = Config::load(linked.file()).unwrap().auth.keys.unwrap().ids().collect();
        let keys = format!("offered_keys={0} accepted_keys={0},{1}", ids[0], ids[1]);
        for (count, changed) in [(1, "cluster.auth secrets"), (2, "")] {
            let mut config = null_mut();
            // SAFETY: all pointers are valid, and the configuration is freed once.
            unsafe {
                assert_ok(replink_config_load(linked.path().as_ptr(), &raw mut config));
                assert_ok(replink_reload(linked.handle, config));
                replink_config_free(config);
            }
            linked.poll_until("the reload applies", |received, _| received.reloads.len() == count);
            let lines = mem::take(&mut *LINES.lock().unwrap());
            let expected = format!("configuration reloaded replica=0 changed={changed} {keys}");
            assert!(lines.contains(&expected), "{expected}: {lines:#?}");
        }
    });
}
