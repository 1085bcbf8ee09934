//! A pseudo-terminal for a process under test.

use std::fs::{File, OpenOptions};
use std::io::Read;
use std::os::fd::{AsFd, OwnedFd};
use std::process::Stdio;

use replink_tests::watchdog::with_watchdog;
use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};
use rustix::termios::{Winsize, tcsetwinsize};

/// Both ends of a pseudo-terminal. The test reads from `master`.
pub struct Terminal {
    pub master: OwnedFd,
    child_end: File,
}

impl Terminal {
    pub fn new(columns: u16) -> Self {
        let master = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY).unwrap();
        grantpt(&master).unwrap();
        unlockpt(&master).unwrap();
        let size = Winsize { ws_row: 24, ws_col: columns, ws_xpixel: 0, ws_ypixel: 0 };
        tcsetwinsize(&master, size).unwrap();
        let name = ptsname(&master, Vec::new()).unwrap();
        let child_end = OpenOptions::new().read(true).write(true).open(name.to_str().unwrap()).unwrap();
        Self { master, child_end }
    }

    /// Returns a handle to use as the child's stdout or stderr.
    pub fn stdio(&self) -> Stdio {
        self.child_end.as_fd().try_clone_to_owned().unwrap().into()
    }

    /// Reads until the output so far satisfies `done`, and returns it.
    pub fn read_until(&self, done: fn(&str) -> bool) -> String {
        let mut master = File::from(self.master.try_clone().unwrap());
        with_watchdog(move || {
            let (mut written, mut buffer) = (Vec::new(), [0; 4096]);
            while !str::from_utf8(&written).is_ok_and(done) {
                let len = master.read(&mut buffer).unwrap();
                written.extend_from_slice(&buffer[..len]);
            }
            String::from_utf8(written).unwrap()
        })
    }

    /// Returns all unread output. Blocks until every other handle is closed, so drop the `Command` first.
    pub fn read_to_end(self) -> String {
        drop(self.child_end);
        let mut written = Vec::new();
        // The master reports `EIO` instead of end of file.
        let _ = File::from(self.master).read_to_end(&mut written);
        String::from_utf8(written).unwrap()
    }
}
