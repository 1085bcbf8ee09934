//! Tests of when an item takes its place in the order, and that it keeps that place.

use futures_util::future::{LocalBoxFuture, maybe_done};
use tokio::task::coop::consume_budget;

use super::losses::fill;
use super::*;

/// Longer than a blocking `fsync` usually takes. Later items wait this long for a sender that has a place
/// before them.
const LATE: Duration = Duration::from_millis(600);

/// Starts two replicas, and waits until the first knows what the second supports.
async fn introduced(adjust: impl Fn(ClusterOptions) -> ClusterOptions) -> [Replica; 2] {
    let (_fixture, mut replicas) = connected("", adjust).await;
    let [(a, _), (_, incoming)] = &mut replicas;
    a.send_bulk(B, &Bytes::new()).await.unwrap();
    message(incoming).await;
    replicas
}

/// Polls `future` once. The result can be awaited whether or not that poll has completed it.
fn polled_once<'a>(future: impl Future + 'a) -> LocalBoxFuture<'a, ()> {
    let mut future = Box::pin(maybe_done(future));
    future.as_mut().now_or_never();
    future
}

/// Uses up the task's cooperative budget without yielding.
fn exhaust_budget() {
    while consume_budget().now_or_never().is_some() {}
}

/// Returns the numbers of the next `count` messages and requests. Each request gets an empty reply.
async fn arrivals(incoming: &mut Incoming, count: usize) -> Vec<usize> {
    let mut numbers = Vec::new();
    while numbers.len() < count {
        let payload = match incoming.recv().await {
            Some(Received::Message(_, payload)) => payload,
            Some(Received::Request(payload, responder)) => {
                let _ = responder.reply(&Bytes::new()).await; // The requester may have dropped its stream.
                payload
            }
            other => panic!("expected a message or a request, got {other:?}"),
        };
        numbers.push(u64::from_le_bytes(payload[..8].try_into().unwrap()).try_into().unwrap());
    }
    numbers
}

fn assert_ascending(numbers: &[usize]) {
    let misplaced = numbers.iter().enumerate().find(|&(position, &number)| position != number);
    assert_eq!(misplaced, None, "(position, number) of the first item that is out of order");
}

#[test]
fn pipelined_majorities_arrive_in_the_order_of_their_first_polls() {
    const ENTRIES: usize = 300;
    run(|| async {
        let [(a, _a), (_b, mut incoming)] = introduced(|options| options).await;
        let commit = |number| {
            let majority = a.request_all(&numbered(number, 8)).majority(|_, _| true);
            polled_once(majority.map(Result::unwrap))
        };
        let mut commits: Vec<_> = (0..ENTRIES).map(commit).collect();
        commits.reverse();
        let (_, numbers) = tokio::join!(join_all(commits), arrivals(&mut incoming, ENTRIES));
        assert_ascending(&numbers);
    });
}

#[test]
fn every_way_of_sending_takes_its_place_in_a_task_without_budget() {
    run(|| async {
        let [(a, _a), (_b, mut incoming)] = introduced(|options| options).await;
        let mut replies = a.request_all(&numbered(2, 8));
        exhaust_budget();
        let mut calls = vec![
            polled_once(a.send(B, &numbered(0, 8))),
            polled_once(a.request(B, &numbered(1, 8)).into_future()),
            polled_once(replies.next()),
            polled_once(a.request_all(&numbered(3, 8)).majority(|_, _| true)),
            polled_once(a.request(B, &numbered(4, 8)).stream()),
            polled_once(a.request(B, &numbered(5, 8)).push()),
        ];
        a.try_send(B, &numbered(6, 8)).unwrap();
        assert!(a.broadcast(&numbered(7, 8)).is_empty());
        calls.reverse();
        let (_, numbers) = tokio::join!(join_all(calls), arrivals(&mut incoming, 8));
        assert_eq!(numbers, [0, 1, 2, 3, 4, 5, 6, 7]);
    });
}

#[test]
fn message_takes_its_place_when_its_future_is_first_polled() {
    run(|| async {
        let [(a, _a), (_b, mut incoming)] = introduced(|options| options).await;
        let first = a.send(B, &numbered(0, 8));
        let second = a.send(B, &numbered(1, 8));
        tokio::try_join!(biased; second, first).unwrap();
        assert_eq!(arrivals(&mut incoming, 2).await, [1, 0]);
    });
}

#[test]
fn waiting_sender_keeps_its_place_when_it_is_polled_late() {
    run(|| async {
        let [(a, _a), (_b, mut incoming)] = introduced(|options| options.receive_window(SMALL_WINDOW)).await;
        let backlog = fill(&a, B, 100_000).await;
        let late = polled_once(a.send(B, &numbered(1, 300_000)).map(Result::unwrap));
        let prompt = polled_once(a.send(B, &numbered(2, 300_000)).map(Result::unwrap));
        let receive = async {
            arrivals(&mut incoming, backlog).await;
            sleep(LATE).await;
            late.await;
            arrivals(&mut incoming, 2).await
        };
        assert_eq!(tokio::join!(prompt, receive).1, [1, 2]);
    });
}

#[test]
fn sender_that_is_polled_late_does_not_wait_for_the_queue_again() {
    run(|| async {
        let [(a, _a), (_b, mut incoming)] = introduced(|options| options.receive_window(SMALL_WINDOW)).await;
        let backlog = fill(&a, B, 100_000).await;
        let late = polled_once(a.send(B, &numbered(0, 8)).map(Result::unwrap));
        arrivals(&mut incoming, backlog).await;
        sleep(LATE).await;
        fill(&a, B, 100_000).await;
        yield_now().await; // This renews the task's budget.
        assert!(late.now_or_never().is_some(), "the sender waits behind later messages");
    });
}

#[test]
fn sender_that_is_never_polled_again_does_not_block_the_queue() {
    run(|| async {
        let [(a, _a), (_b, mut incoming)] = introduced(|options| options.receive_window(SMALL_WINDOW)).await;
        let backlog = fill(&a, B, 100_000).await;
        let _forgotten = polled_once(a.send(B, &numbered(1, 8)));
        let later = polled_once(a.send(B, &numbered(2, 8)).map(Result::unwrap));
        let ((), numbers) = tokio::join!(later, arrivals(&mut incoming, backlog + 1));
        assert_eq!(numbers[backlog], 2);
    });
}

#[test]
fn send_that_is_dropped_while_it_waits_is_withdrawn() {
    run(|| async {
        let [(a, _a), (_b, mut incoming)] = introduced(|options| options.receive_window(SMALL_WINDOW)).await;
        let backlog = fill(&a, B, 100_000).await;
        let [first, second, third] = [1, 2, 3].map(|number| polled_once(a.send(B, &numbered(number, 8))));
        drop(second);
        let ((), (), numbers) = tokio::join!(first, third, arrivals(&mut incoming, backlog + 2));
        assert_eq!(numbers[backlog..], [1, 3]);
    });
}

/// More requests than may be in flight to one peer, so that some of them wait.
const MANY_REQUESTS: usize = 17_000;

fn start_many_requests(cluster: &Cluster) -> Vec<LocalBoxFuture<'static, ()>> {
    let call = |number| cluster.request(B, &numbered(number, 100)).into_future().map(Result::unwrap);
    (0..MANY_REQUESTS).map(call).map(polled_once).collect()
}

#[test]
fn requests_beyond_the_limit_wait_for_a_reply_unless_they_are_urgent() {
    const IN_FLIGHT_MAX: usize = 16_384;
    run(|| async {
        let [(a, _a), (_b, mut incoming)] = introduced(|options| options).await;
        let mut next = async || match incoming.recv().await {
            Some(Received::Request(request, responder)) => (request, responder),
            other => panic!("expected a request, but received {other:?}"),
        };
        let call = |number| a.request(B, &numbered(number, 8)).timeout(Duration::from_mins(10));
        let _calls: Vec<_> =
            (0..=IN_FLIGHT_MAX).map(|number| polled_once(call(number).into_future())).collect();
        let mut unanswered = Vec::new();
        for _ in 0..IN_FLIGHT_MAX {
            unanswered.push(next().await.1);
        }
        let _urgent = polled_once(call(0).urgent().into_future());
        let (urgent, responder) = next().await;
        assert_eq!(urgent, numbered(0, 8));
        drop((responder, unanswered.pop()));
        assert_eq!(next().await.0, numbered(IN_FLIGHT_MAX, 8));
    });
}

#[test]
fn message_does_not_overtake_waiting_requests() {
    run(|| async {
        let [(a, _a), (_b, mut incoming)] = introduced(|options| options).await;
        let mut calls = start_many_requests(&a);
        calls.push(polled_once(a.send(B, &numbered(MANY_REQUESTS, 8)).map(Result::unwrap)));
        let (_, numbers) = tokio::join!(join_all(calls), arrivals(&mut incoming, MANY_REQUESTS + 1));
        assert_ascending(&numbers);
    });
}

#[test]
fn try_send_does_not_overtake_waiting_requests() {
    run(|| async {
        let [(a, _a), (_b, mut incoming)] = introduced(|options| options).await;
        let calls = start_many_requests(&a);
        let count = match a.try_send(B, &numbered(MANY_REQUESTS, 8)) {
            Ok(()) => MANY_REQUESTS + 1,
            Err(error) => {
                assert_eq!(error.kind(), ErrorKind::QueueFull);
                MANY_REQUESTS
            }
        };
        let (_, numbers) = tokio::join!(join_all(calls), arrivals(&mut incoming, count));
        assert_ascending(&numbers);
    });
}

#[test]
fn loop_of_successful_sends_lets_other_tasks_run() {
    // So few small messages never fill the queue, which would make the loop wait.
    const MESSAGES: usize = 2048;
    run(|| async {
        let [(a, _a), (_b, mut incoming)] = introduced(|options| options).await;
        let other = tokio::spawn(async {});
        for number in 0..MESSAGES {
            a.send(B, &numbered(number, 8)).await.unwrap();
        }
        assert!(other.is_finished(), "no other task ran during {MESSAGES} sends");
        assert_ascending(&arrivals(&mut incoming, MESSAGES).await);
    });
}

#[test]
fn crowd_keeps_its_order_and_is_not_woken_for_each_message() {
    const TASKS: usize = 2000;
    const MESSAGES: usize = 50 * TASKS;
    run(|| async {
        let [(a, _a), (_b, mut incoming)] = introduced(|options| options).await;
        let (next, runs) = (Arc::new(AtomicUsize::new(0)), Arc::new(AtomicUsize::new(0)));
        for _ in 0..TASKS {
            let (a, next, runs) = (a.clone(), Arc::clone(&next), Arc::clone(&runs));
            let mut sending = Box::pin(async move {
                while let number @ ..MESSAGES = next.fetch_add(1, Ordering::Relaxed) {
                    a.send(B, &numbered(number, 100)).await.unwrap();
                }
            });
            tokio::spawn(std::future::poll_fn(move |context| {
                runs.fetch_add(1, Ordering::Relaxed);
                sending.poll_unpin(context)
            }));
        }
        assert_ascending(&arrivals(&mut incoming, MESSAGES).await);
        let runs = runs.load(Ordering::Relaxed);
        assert!(runs < MESSAGES / 3, "the senders ran {runs} times");
    });
}
