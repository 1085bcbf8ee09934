//! Retries snapshot writes while the disk is full.

use std::io::{self, ErrorKind};
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::Ending;

/// The interval between attempts.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// How often to check for shutdown between attempts.
const SHUTDOWN_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Calls `write` until it no longer fails for lack of disk space. Returning that error would stop Raft, and
/// would stop it again after every restart.
pub(super) async fn retry_while_disk_full<T, W: Future<Output = io::Result<T>>>(
    ending: &Ending,
    mut write: impl FnMut() -> W,
) -> io::Result<T> {
    loop {
        match write().await {
            Err(error) if matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded) => {
                tracing::warn!("no disk space for a snapshot; the log grows until space is freed: {error}");
                let retry_at = Instant::now() + RETRY_INTERVAL;
                while Instant::now() < retry_at {
                    ending.check()?;
                    sleep(SHUTDOWN_CHECK_INTERVAL).await;
                }
            }
            written => return written,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_full_disk_is_retried() {
        let ending = Ending::default();
        let mut full = 3;
        let written = retry_while_disk_full(&ending, || {
            full -= 1;
            std::future::ready(if full > 0 { Err(ErrorKind::StorageFull.into()) } else { Ok("whole") })
        });
        assert_eq!(written.await.unwrap(), "whole");
        let broken =
            retry_while_disk_full(&ending, || std::future::ready(Err::<(), _>(ErrorKind::Other.into())));
        assert_eq!(broken.await.unwrap_err().kind(), ErrorKind::Other);
        // Shutdown ends the wait.
        let ended = retry_while_disk_full(&ending, || {
            ending.begin();
            std::future::ready(Err::<(), _>(ErrorKind::StorageFull.into()))
        });
        assert!(ended.await.is_err());
    }
}
