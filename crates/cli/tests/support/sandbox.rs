//! Seccomp filters like those that systemd and container engines apply.

use std::process::Command;
use std::thread;

use replink_tests::children::{Guard, Guarded};
use seccompiler::{BpfProgram, compile_from_json};
use serde_json::json;

/// A compiled system call filter.
pub struct Sandbox(BpfProgram);

impl Sandbox {
    /// Allows only these calls. All others fail with `EPERM`.
    pub fn allowing(calls: &[&str]) -> Self {
        // Skip names that do not exist on this architecture.
        let known: Vec<_> =
            calls.iter().filter(|call| compile("errno", "allow", &[call]).is_some()).collect();
        Self(compile("errno", "allow", &known.into_iter().copied().collect::<Vec<_>>()).unwrap())
    }

    /// Allows all calls except these.
    pub fn denying(calls: &[&str]) -> Self {
        Self(compile("allow", "errno", calls).unwrap())
    }

    /// Applies the filter to the calling thread and to all that it starts. This cannot be undone.
    pub fn enter(&self) {
        seccompiler::apply_filter(&self.0).unwrap();
    }

    /// Spawns a process under the filter, from a temporary thread.
    pub fn spawn(&self, command: &mut Command) -> Guarded {
        let start = || {
            self.enter();
            command.spawn_guarded().unwrap()
        };
        thread::scope(|scope| scope.spawn(start).join().unwrap())
    }
}

fn compile(others: &str, these: &str, calls: &[&str]) -> Option<BpfProgram> {
    const NOT_PERMITTED: u32 = 1;
    let action = |name: &str| if name == "errno" { json!({"errno": NOT_PERMITTED}) } else { json!(name) };
    let calls: Vec<_> = calls.iter().map(|call| json!({"syscall": call})).collect();
    let filter = json!({"all": {
        "default_action": action(others), "filter_action": action(these), "filter": calls,
    }});
    let compiled =
        compile_from_json(filter.to_string().as_bytes(), std::env::consts::ARCH.try_into().unwrap());
    compiled.ok()?.remove("all")
}
