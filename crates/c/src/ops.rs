//! Metrics, health checks and reloads, for `replink status`, `reload` and `rotate`.

use std::ffi::{CStr, c_char};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use replink_ops::{MetricsServer, Reloader, RunningReloader, RunningServer, parse_listen_address};
use replink_transport::config::Config;
use replink_transport::internals::escaped;

use crate::config::to_path;
use crate::handle::ReplinkHandle;
use crate::health::{Health, Process};
use crate::pointers;
use crate::status::{Failure, ReplinkStatus, guarded};

/// The threads that serve a node's metrics and reload its configuration.
#[derive(Debug)]
pub struct ReplinkOps {
    _reloader: Option<RunningReloader>,
    _server: Option<RunningServer>,
    process: Process,
}

/// Starts what `replink status`, `reload` and `rotate` need, on threads that block all signals. Call it
/// before the first poll, so that a port which is taken stops the server before its peers have seen it. The
/// caller owns `*ops`, and frees it with `replink_ops_free`. A library that was built with
/// `--no-default-features` has neither function.
///
/// Unless `address` is null, this serves `/metrics`, `/healthz` and `/readyz` there, without authentication.
/// The address is `HOST:PORT`, such as `127.0.0.1:9400`, or `:PORT` for all interfaces.
///
/// Unless `path` is null, this reloads that file whenever it or a key file changes. It also does so once at
/// the start, because the file may have changed since you loaded it. A reload reads the environment, as
/// `replink_config_load` does, so do not call `setenv` meanwhile. One that fails keeps the old configuration,
/// and logs a warning. So the files must stay readable, also after a `setuid`. If the configuration is not
/// that of a file, pass null and call `replink_reload` yourself. `replink reload` and `rotate` then ask the
/// operator to reload the server.
///
/// If `on_sighup` is true, SIGHUP reloads the file too, and never again ends the process or a forked child.
/// Your own handler still runs, so pass false if SIGHUP stops your server. `replink reload` then touches the
/// file, which only its owner or root can do.
///
/// Returns `INVALID_ARGUMENT` for a malformed address or for `on_sighup` without a path, `LISTEN` if the
/// address cannot be bound, and `CONFIG` if `path` is not a regular file.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn replink_ops_start(
    handle: *const ReplinkHandle,
    address: *const c_char,
    path: *const c_char,
    on_sighup: bool,
    ops: *mut *mut ReplinkOps,
) -> ReplinkStatus {
    guarded(|| {
        // SAFETY: the caller passes null or a valid handle.
        let health = unsafe { pointers::borrowed(handle, "handle") }?.health();
        pointers::not_null(ops, "ops")?;
        // SAFETY: the caller passes null or a NUL-terminated string.
        let address = unsafe { pointers::optional_text(address) };
        // SAFETY: as above.
        let path = unsafe { pointers::optional_text(path) };
        let started = ReplinkOps::start(health, address, path, on_sighup)?;
        // SAFETY: `ops` is not null, and the caller guarantees that it is writable.
        unsafe { pointers::write(ops, Box::into_raw(Box::new(started))) };
        Ok(())
    })
}

/// Closes the port of `replink_ops_start`, and ends its reloads. One that has been requested may still
/// finish. The node keeps running. Does nothing if `ops` is null.
///
/// Any thread may call this, before or after it frees the node's other objects, but not in the log callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn replink_ops_free(ops: *mut ReplinkOps) {
    guarded(|| {
        if !ops.is_null() {
            // A forked child lacks the threads, and would shut down the socket that wakes the parent's.
            // SAFETY: the caller passes a valid object, and this borrow ends before it is freed.
            unsafe { pointers::borrowed(ops, "ops") }?.process.check()?;
            // SAFETY: this library allocated it, and the caller frees it only once.
            drop(unsafe { pointers::owned(ops, "ops") }?);
        }
        Ok(())
    });
}

impl ReplinkOps {
    fn start(
        health: &Arc<Health>,
        address: Option<&CStr>,
        path: Option<&CStr>,
        on_sighup: bool,
    ) -> Result<Self, Failure> {
        health.check()?;
        if on_sighup && path.is_none() {
            let message = "on_sighup is true, but path is null; pass the file that SIGHUP should reload";
            return Err(Failure::new(ReplinkStatus::InvalidArgument, message));
        }
        // The arguments are checked first, because the handler of SIGHUP cannot be removed again.
        let file = path.map(|path| reloadable_file(to_path(path)?)).transpose()?;
        let server = address.map(bind).transpose()?;
        // The first page of metrics must already show the reloader.
        let reloader = file.map(|file| start_reloader(health, file, on_sighup)).transpose();
        let reloader = reloader.map_err(|error| system_failure("can't start the reloads", &error))?;
        let server = server.map(|server| start_server(health, server)).transpose();
        let server = server.map_err(|error| system_failure("can't serve metrics", &error))?;
        Ok(Self { _reloader: reloader, _server: server, process: health.process() })
    }
}

/// Checks that `path` can be read again and again, and makes it independent of the working directory.
fn reloadable_file(path: &Path) -> Result<PathBuf, Failure> {
    let refuse = |problem: &dyn std::fmt::Display| {
        Failure::new(ReplinkStatus::Config, format!("can't watch {}: {problem}", escaped(path.display())))
    };
    let metadata = fs::metadata(path).map_err(|error| refuse(&error))?;
    if !metadata.is_file() {
        return Err(refuse(&"it is not a regular file; pass null as the path, and call replink_reload"));
    }
    std::path::absolute(path).map_err(|error| refuse(&error))
}

fn bind(address: &CStr) -> Result<MetricsServer, Failure> {
    let address = parse_listen_address(&address.to_string_lossy()).map_err(|error| {
        Failure::new(ReplinkStatus::InvalidArgument, format!("the address of the metrics {error}"))
    })?;
    MetricsServer::bind(&address).map_err(|error| {
        Failure::new(ReplinkStatus::Listen, format!("can't serve metrics on {address}: {error}"))
    })
}

fn start_reloader(health: &Arc<Health>, file: PathBuf, on_sighup: bool) -> io::Result<RunningReloader> {
    let mut reloader = Reloader::new().on_file_change().with_file(&file);
    if on_sighup {
        reloader = reloader.on_sighup()?;
    }
    let node_health = Arc::clone(health);
    let running = reloader.start(health.monitor(), move |node| {
        node_health.check()?;
        Ok(node.reload(Config::load(&file)?)?)
    })?;
    // The reloader sees only the changes after its creation, and the server has loaded the file before that.
    running.request();
    Ok(running)
}

fn start_server(health: &Arc<Health>, server: MetricsServer) -> io::Result<RunningServer> {
    // Otherwise a replica whose shard has panicked could look ready until that shard counts as stalled.
    let node_health = Arc::clone(health);
    server.start(&health.monitor().clone().with_readiness(move || node_health.check()))
}

fn system_failure(what: &str, error: &io::Error) -> Failure {
    Failure::new(ReplinkStatus::System, format!("{what}: {error}"))
}
