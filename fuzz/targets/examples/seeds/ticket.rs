//! Seeds for the `ticket` target.

/// Returns every kind of link after different amounts of traffic, every change to every field with and
/// without a recomputed MAC, and every mismatch at the redeemer.
pub fn seeds() -> Vec<Vec<u8>> {
    let mut seeds = Vec::new();
    for kind in 0..8_u8 {
        // Control frames sent and received, records sealed and opened, and the ticket's index in the
        // hand-off.
        for uses in [[0, 0, 0, 0, 0], [1, 2, 1, 2, 1], [2, 1, 3, 4, 2], [0, 0, 4, 5, 0], [1, 1, 5, 3, 0]] {
            let head = [&[kind][..], &uses].concat();
            seeds.push([&head[..], &[0, 0, 0]].concat());
            // Vary the binding and the redeemer's configuration, one bit at a time.
            for bit in 0..if uses[4] == 0 { 0 } else { 8 } {
                seeds.push([&head[..], &[0, 1 << bit, 0]].concat());
                seeds.push([&head[..], &[0, 0, 1 << bit]].concat());
                seeds.push([&head[..], &[0, 1, 1 << bit]].concat());
            }
            seeds.push([&head[..], &[0, 6 << 5, 100, 0]].concat());
            seeds.push([&head[..], &[0, 7 << 5, 100, 0]].concat());
        }
        for field in (0..23).filter(|field| kind < 4 || (field + kind) % 3 == 0) {
            for (value, method) in [(0, 1), (1, 2), (1, 0), (0x90, 3), (0, 4), (1, 4), (2, 4), (3, 4), (9, 5)]
            {
                for signed in [0, 1] {
                    let edit = [1, field, value, method];
                    seeds.push([&[kind, 1, 1, 1, 1, 0][..], &edit, &[signed, 0]].concat());
                }
            }
        }
    }
    seeds.extend(live_links());
    seeds
}

/// Returns every kind of live link with data buffered in both directions, handed off twice, and with each
/// forgery.
fn live_links() -> Vec<Vec<u8>> {
    let (peer_frame, peer_control, arrive, take, queue, control, write, hand_over) = (0, 1, 2, 3, 4, 5, 6, 7);
    let receiving: [&[u8]; 3] = [
        &[peer_control, 0, 0, peer_frame, 9, 0, 255, arrive, 200, 1, 0, take, 0],
        &[peer_frame, 200, 7, 40, peer_frame, 1, 0, 255, arrive, 200, 6, 2, take, 1],
        &[peer_frame, 200, 7, 255, peer_control, 1, 5, arrive, 255, 8, 3, take, 0],
    ];
    let sending = [queue, 9, 0, 3, queue, 200, 7, 1, control, 0, 0, write, 100, 1, 9, queue, 1, 0, 1];
    let mut seeds = Vec::new();
    for kind in (0x80..0x88).filter(|kind| kind % 4 != 3) {
        for receiving in receiving {
            let used = [&[kind], receiving, &sending, &[hand_over, 0]].concat();
            seeds.push([&used[..], &[write, 10, 0, 5, hand_over, 0]].concat());
            seeds.push([&used[..], &[hand_over, 0x10]].concat());
            for change in (0..8).filter(|_| kind < 0x84) {
                for (signed, position) in [(0, 0), (4, 1), (4, 3)] {
                    seeds.push([&used[..], &[hand_over, 1 | signed, change, position, 1]].concat());
                }
            }
        }
    }
    seeds
}
