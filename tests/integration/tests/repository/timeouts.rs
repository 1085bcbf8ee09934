//! Tests that a test is repeated after a timeout, and after no other failure.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::thread;
use std::time::Instant;

use replink_tests::timeouts::{join_all, racing, repeat_after_timeouts, timed_out};
use replink_tests::watchdog::test_deadline;

/// Returns the number of reported repeats, as an error if `test` fails in the end.
fn repeats(test: fn(u32)) -> Result<usize, usize> {
    let mut log = Vec::new();
    let outcome = catch_unwind(AssertUnwindSafe(|| repeat_after_timeouts(test, &mut log)));
    let count = String::from_utf8(log).unwrap().matches("repeated: timeouts::").count();
    if outcome.is_ok() { Ok(count) } else { Err(count) }
}

#[test]
fn a_wrong_result_fails_although_the_next_run_would_pass() {
    assert_eq!(repeats(|scale| assert_ne!(scale, 1)), Err(0));
    assert_eq!(repeats(|scale| if scale == 1 { timed_out("a link") } else { assert_ne!(scale, 4) }), Err(1));
}

#[test]
fn a_timeout_is_repeated_twice_at_most() {
    assert_eq!(repeats(|_| timed_out("a link")), Err(2));
}

#[test]
fn a_failed_step_is_a_timeout_only_after_its_deadline() {
    assert_eq!(repeats(|scale| racing(Instant::now(), "a step", || assert_ne!(scale, 1))), Ok(1));
    assert_eq!(repeats(|scale| racing(test_deadline(), "a step", || assert_ne!(scale, 1))), Err(0));
}

#[test]
fn a_timeout_on_one_thread_does_not_hide_a_wrong_result_on_another() {
    let outcome = repeats(|scale| {
        thread::scope(|scope| {
            let late = scope.spawn(|| timed_out("a link"));
            let wrong = scope.spawn(|| assert_ne!(scale, 4));
            join_all(vec![late, wrong]);
        });
    });
    assert_eq!(outcome, Err(1));
}
