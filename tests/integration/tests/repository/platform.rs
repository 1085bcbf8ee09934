//! Names the tests that are compiled only for Linux, so that a run on another system says what it left out.

use replink_tests::skip::skipped;

/// Each group of tests, and what it needs.
const LINUX_ONLY: [(&str, &str); 5] = [
    ("the hand-off tests and the cluster simulation", "hand-off"),
    ("the tests of the io_uring driver", "io_uring"),
    ("the searches for secrets in memory and the tests of process metrics", "/proc"),
    ("the tests of socket options, TCP timeouts and SIGPIPE", "sockets"),
    (
        "the CLI's tests of probe, rotate, status, signals, limits and the manual's procedures",
        "/proc, seccomp or namespaces",
    ),
];

#[test]
fn tests_that_need_linux_are_reported() {
    for (tests, needed) in LINUX_ONLY {
        skipped(format_args!("{tests} need Linux's {needed}"));
    }
}
