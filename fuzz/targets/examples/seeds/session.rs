//! Seeds for the `session` target.

use replink_fuzz::session::Action::{self, *};

/// An action, its route and its arguments.
type Step = (Action, u8, [u8; 3]);

/// Bits of a route.
const LANE_1: u8 = 1;
const TIMES_2: u8 = 1 << 2;
const TIMES_8: u8 = 3 << 2;
const TIMES_32: u8 = 5 << 2;
const TIMES_128: u8 = 7 << 2;
const BULK: u8 = 1 << 5;
const URGENT: u8 = 2 << 5;
const UNUSUAL: u8 = 128;

/// The size that takes three pieces.
const LARGE: u8 = 11;

/// The choice of item that makes a gap.
const GAP: u8 = 146;

const fn plain(action: Action) -> Step {
    (action, 0, [0; 3])
}

const TAKE: Step = (Take, TIMES_8, [0; 3]);

const TRAFFIC: [&[Step]; 13] = [
    // Messages in each form and direction.
    &[plain(Item), (Pack, TIMES_8 | URGENT, [0; 3]), (Pieces, BULK, [0, 0, LARGE]), plain(Status), TAKE],
    &[(Send, TIMES_8, [0; 3]), (Send, BULK, [2, 0, LARGE]), (Send, URGENT, [1, 0, 0]), plain(Drain)],
    // Requests in both directions, and a timeout.
    &[(Item, 0, [4, 12, 0]), TAKE, plain(Continue), plain(Request), (Item, 0, [11, 0, 0])],
    &[(Request, 0, [0, 3, 0]), (Wait, 0, [5, 0, 0]), (Item, 0, [11, 0, 0])],
    // A streamed reply in each direction.
    &[(Request, 0, [1, 0, 0]), plain(Continue), (Item, TIMES_2, [12, 0, 9]), (Continue, TIMES_8, [0; 3])],
    &[(Item, 0, [5, 0, 0]), TAKE, (Continue, TIMES_8, [0, 0, 9]), (Item, 0, [7, 16, 1]), plain(Continue)],
    // A streamed body in each direction.
    &[(Request, 0, [2, 0, 0]), (Item, 0, [15, 16, 1]), plain(Continue), (Continue, UNUSUAL, [0; 3])],
    &[(Item, 0, [6, 0, 0]), TAKE, plain(Continue), (Item, TIMES_8, [8, 0, 5]), (Continue, TIMES_8, [0; 3])],
    // A full queue here, and an overrun window there.
    &[plain(Congest), (Send, TIMES_128, [0, 0, LARGE]), (Send, 0, [1, 0, 0]), plain(Drain), plain(Continue)],
    &[(Item, TIMES_128, [0, 0, LARGE]), (Pack, UNUSUAL, [0; 3]), (Raw, 0, [0, 0, 0]), TAKE],
    // Requests that are left behind fill the backlog, newest first, and a gap takes the place of the rest.
    &[
        plain(Congest),
        (Send, TIMES_2, [0, 0, LARGE]),
        (Request, TIMES_32, [0, 0, LARGE]),
        (Continue, TIMES_32, [0, 2, 0]),
        plain(Drain),
        plain(Drain),
        plain(Drain),
        TAKE,
    ],
    // Gaps of a peer that is up, and of one whose main lane is down.
    &[plain(Item), (Item, TIMES_8, [GAP, 0, 1]), plain(Item), (Pack, TIMES_8 | URGENT, [GAP, 0, 1]), TAKE],
    &[
        (Up, LANE_1, [0; 3]),
        (Status, LANE_1, [0, 64, 0]),
        plain(Down),
        (Item, LANE_1 | TIMES_8, [GAP, 0, 1]),
        (Item, LANE_1 | BULK, [GAP, 0, 1]),
        TAKE,
        plain(Up),
    ],
];

const ENDINGS: [&[Step]; 5] = [
    &[plain(Renew), (Status, 0, [64, 0, 0]), plain(Down), plain(Up), TAKE],
    // The peer hands off, and is then removed.
    &[(Status, 0, [1, 0, 0]), (Status, 0, [16, 0, 0]), (Reload, 0, [1, 0, 0]), plain(Status)],
    // This replica hands off.
    &[
        plain(Lifecycle),
        (Status, 0, [2, 0, 0]),
        plain(Wait),
        (Lifecycle, 0, [2, 0, 0]),
        (Lifecycle, 0, [4, 0, 0]),
    ],
    &[(Lifecycle, 0, [5, 0, 0]), plain(Status), plain(Wait)],
    &[(Up, LANE_1, [0; 3]), (Status, LANE_1, [0; 3]), (Send, BULK, [0; 3]), (Down, LANE_1, [0; 3]), TAKE],
];

/// Returns each kind of traffic with each ending.
pub fn seeds() -> Vec<Vec<u8>> {
    let mut seeds = Vec::new();
    for traffic in TRAFFIC {
        for ending in ENDINGS {
            let steps = [&[plain(Up), (Status, 0, [0; 3])], traffic, ending].concat();
            let steps =
                steps.into_iter().flat_map(|(action, route, [a, b, c])| [action as u8, route, a, b, c]);
            seeds.push([0].into_iter().chain(steps).collect());
        }
    }
    seeds
}
