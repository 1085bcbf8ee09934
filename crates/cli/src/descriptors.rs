//! Raises the limit on open file descriptors.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// `OPEN_MAX` on macOS, which refuses a higher soft limit even when the hard limit is unlimited.
const FALLBACK_LIMIT: u64 = 10_240;

/// Raises the soft limit to the hard limit.
///
/// systemd and container runtimes default to a soft limit of 1024 for programs that use `select`. Every link
/// needs a descriptor, so a large cluster does not fit. A failure is not fatal: the node warns if its links
/// exceed the limit.
pub(crate) fn raise_limit() {
    let Rlimit { current: Some(current), maximum } = getrlimit(Resource::Nofile) else { return };
    if maximum == Some(current) {
        return;
    }
    let set = |current| setrlimit(Resource::Nofile, Rlimit { current, maximum });
    if let Err(error) = set(maximum)
        && (current >= FALLBACK_LIMIT || set(Some(FALLBACK_LIMIT)).is_err())
    {
        tracing::debug!("can't raise the limit on open files above {current}: {error}");
    }
}
