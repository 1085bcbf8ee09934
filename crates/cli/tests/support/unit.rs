//! Runs the repository's systemd unit without systemd, by emulating credentials and the notification socket.

use std::fs;
use std::net::SocketAddr;
use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::process::Command;

use replink_tests::packages::root;

use super::process::{TEST_TIMEOUT, replink};

/// The unit's path, relative to the repository root.
pub const UNIT: &str = "deploy/systemd/replink@.service";

pub fn text() -> String {
    fs::read_to_string(root().join(UNIT)).unwrap()
}

/// Returns all values of a setting.
pub fn settings(unit: &str, name: &str) -> Vec<String> {
    let lines = unit.lines().filter_map(|line| line.strip_prefix(name)?.strip_prefix('='));
    lines.map(str::to_owned).collect()
}

/// Returns the unit's `ExecStart` command for one replica, with `folder` replacing `/etc/replink`.
///
/// Each call copies the key directory into a fresh credentials directory, as systemd does at every start.
pub fn command(replica: u8, folder: &Path, metrics: SocketAddr) -> Command {
    let unit = text();
    let [line] = &settings(&unit, "ExecStart")[..] else { panic!("one ExecStart") };
    let fill = |word: &str| {
        word.replace("%i", &replica.to_string())
            .replace("${METRICS}", &metrics.to_string())
            .replace("/etc/replink", folder.to_str().unwrap())
    };
    let mut words = line.split(' ').map(fill);
    assert_eq!(words.next().unwrap(), "/usr/bin/replink");
    let credentials = folder.join(format!("credentials-{replica}"));
    load_credentials(&unit, folder, &credentials);
    let mut command = replink();
    command.args(words).env("CREDENTIALS_DIRECTORY", credentials);
    command
}

fn load_credentials(unit: &str, folder: &Path, credentials: &Path) {
    let _ = fs::remove_dir_all(credentials);
    fs::create_dir(credentials).unwrap();
    for credential in settings(unit, "LoadCredential") {
        let (name, source) = credential.split_once(':').unwrap();
        let source = folder.join(source.strip_prefix("/etc/replink/").unwrap());
        for file in fs::read_dir(source).unwrap().map(Result::unwrap) {
            let to = credentials.join(format!("{name}_{}", file.file_name().to_str().unwrap()));
            fs::copy(file.path(), to).unwrap();
        }
    }
}

/// The service manager's end of the `sd_notify` socket.
pub struct Manager {
    socket: UnixDatagram,
}

impl Manager {
    /// Binds the socket and sets `NOTIFY_SOCKET` for `command`.
    pub fn of(command: &mut Command, folder: &Path) -> Self {
        let path = folder.join("notify");
        let socket = UnixDatagram::bind(&path).unwrap();
        socket.set_read_timeout(Some(TEST_TIMEOUT)).unwrap();
        command.env("NOTIFY_SOCKET", path);
        Self { socket }
    }

    /// Waits for a message with the line `wanted`. Earlier messages must start with `skippable`; if that is
    /// empty, none is allowed.
    pub fn expect(&self, wanted: &str, skippable: &str) -> String {
        loop {
            let mut message = [0; 1024];
            let length = self.socket.recv(&mut message).unwrap();
            let message = String::from_utf8(message[..length].to_vec()).unwrap();
            if message.lines().any(|line| line == wanted) {
                return message;
            }
            assert!(!skippable.is_empty() && message.starts_with(skippable), "{message:?} before {wanted}");
        }
    }
}
