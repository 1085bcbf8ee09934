//! Tests that a task that sends without pause writes its own batches, and still lets other tasks run.

use super::*;

#[test]
fn a_full_batch_is_written_before_its_sender_yields() {
    run(|| async {
        for len in [4096, 16 * 1024] {
            let [(a, mut from_b), (b, _from_a)] = pair("").await;
            // This message follows the status that gives `a` its credit.
            b.send(A, &"ready".into()).await.unwrap();
            from_b.recv().await.unwrap();
            for number in 0..250_000 / len {
                a.try_send(B, &numbered(number, len)).unwrap();
            }
            // The first message may have been written alone, and the socket may not take the whole batch.
            let sent = &a.stats().links[0].sent;
            assert!(sent.written_bytes > 2 * len as u64, "{sent:?}");
        }
    });
}

#[test]
fn large_messages_use_up_the_budget_of_their_task() {
    run(|| async {
        let [(a, _from_b), _b] = pair("").await;
        a.send(B, &numbered(0, 1 << 20)).await.unwrap();
        assert!(!tokio::task::coop::has_budget_remaining());
    });
}
