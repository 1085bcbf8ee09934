//! The input and the output of both programs.

use tokio::sync::{mpsc, watch};

/// Returns the lines of stdin. A read blocks, so it needs a thread of its own.
pub(crate) fn read_stdin() -> mpsc::Receiver<String> {
    let (sender, receiver) = mpsc::channel(100);
    std::thread::spawn(move || {
        for line in std::io::stdin().lines() {
            let Ok(line) = line else { break };
            if sender.blocking_send(line).is_err() {
                break;
            }
        }
    });
    receiver
}

pub(crate) async fn print_applied_lines(mut applied: watch::Receiver<Vec<String>>) {
    let mut printed = 0;
    while applied.changed().await.is_ok() {
        let lines = applied.borrow_and_update();
        for line in &lines[printed..] {
            println!("line {printed}: {}", line.escape_debug());
            printed += 1;
        }
    }
}
