//! Renewals under random backlogs, with and without random faults.
//!
//! A seed fixes the steps and their pauses, but not the timing of the threads. `REPLINK_TEST_SEED` selects
//! other seeds.

use std::time::Duration;

use replink_tests::random::{Random, for_each_seed};

use super::support::{Admission, Backlog, Cast, GiveUp, Kind, Pair, Relay, Replica};
use crate::support::settings::Settings;
use crate::support::stage::Role;

const SEEDS: u64 = 2;

/// The rotations of one seed with faults.
const ROUNDS: usize = 3;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Fault {
    ResetOldest,
    ResetNewest,
    /// The replacement is reset before the acceptor has read its last KEM record.
    LostKemRecord,
    Restart,
    /// One replica removes the other from its roster, and adds it again.
    Removal,
    /// A node hands off its links, and an application on compio drops or closes its oldest one.
    Leaving,
}

/// Which end drops the old key first.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Order {
    Together,
    DialerFirst,
    /// The acceptor asks for the replacement with its goodbye. The dialer's answer overtakes the last message
    /// of the handshake.
    AcceptorFirst,
}

struct Run {
    pair: Pair,
    relay: Relay,
    random: Random,
    /// The settings of both replicas, and those that they rotate to next.
    settings: [Settings; 2],
    /// The same two, while they still accept the other key.
    transitions: [Settings; 2],
    /// The frames that the rounds so far have lost.
    lost: usize,
}

impl Run {
    fn start(mut cast: Cast, seeded: &mut Random) -> Self {
        // Each cast takes other steps from the same seed.
        let traits =
            [cast.sender == Kind::Node, cast.receiver == Kind::Node, cast.senders_role == Role::Dials];
        let index = traits.into_iter().fold(0, |index, bit| 2 * index + u64::from(bit));
        let mut random = Random::new(seeded.number() ^ index);
        for kind in [&mut cast.sender, &mut cast.receiver] {
            if *kind == Kind::Node && random.once_in(2) {
                *kind = Kind::NodeWithTwoShards;
            }
        }
        let (pair, relay) = Pair::relayed(cast, &Settings::defaults());
        if random.once_in(2) {
            pair.sender.state().note("the relay passes no half-close");
            relay.stop_passing_half_closes();
        }
        pair.sender.state().note(format_args!("{cast:?}"));
        Self {
            pair,
            relay,
            random,
            settings: [Settings::defaults(), Settings::defaults().with_next_key()],
            transitions: [Settings::defaults().accepting_next_key(), Settings::defaults().with_both_keys()],
            lost: 0,
        }
    }

    fn pause(&mut self) {
        self.pair.run_for(Duration::from_millis(self.random.pick(&[0, 20, 100, 400])));
    }

    /// Rotates the key under new backlogs, and returns once the dialer has a new link.
    fn rotate(&mut self, order: Order) {
        // The dialer must get to the acceptor's goodbye, behind any backlog.
        let work: &[u64] = if order == Order::AcceptorFirst { &[0] } else { &[0, 5, 10] };
        for replica in self.pair.both() {
            let mut state = replica.state();
            state.work = Duration::from_millis(self.random.pick(work));
            state.backlog = Backlog {
                frames: self.random.pick(&[0, 600, 2500]),
                body_len: self.random.pick(&[64, 4096]),
            };
        }
        self.settings.swap(0, 1);
        self.transitions.swap(0, 1);
        self.pair.reload(&self.transitions[0]);
        self.pause();
        let [dialer, acceptor] = self.pair.both();
        let before = dialer.links();
        match order {
            Order::Together => self.pair.reload(&self.settings[0]),
            Order::DialerFirst => dialer.reload(&self.settings[0]),
            Order::AcceptorFirst => {
                self.relay.admit(Admission::HoldsOneKemRecord);
                acceptor.reload(&self.settings[0]);
            }
        }
        self.pair.until("the dialer has a new link", || dialer.links() > before);
        if order == Order::AcceptorFirst {
            self.pair.run_for(Duration::from_millis(300));
            self.relay.release();
        }
        self.pair.reload(&self.settings[0]);
    }

    /// Lets both replicas catch up, so that the report of a later fault excuses no gap of this round. Checks
    /// what they have reported since the last call.
    fn check_reports(&mut self) {
        let lost = self.pair.reported_losses();
        let [dialer, acceptor] = self.pair.both();
        // The end of an older link would otherwise count as a report of the next round.
        self.pair.until("the older links have ended", || {
            [dialer, acceptor].iter().all(|replica| replica.state().open.len() <= 1)
        });
        if lost > std::mem::replace(&mut self.lost, lost) {
            self.pair.until("an end reports the gap as a loss", || {
                dialer.state().losses + acceptor.state().losses > 0
            });
        }
        self.pair.until("both ends agree whether the link was renewed", || {
            (dialer.state().reports == 0) == (acceptor.state().reports == 0)
        });
        for replica in self.pair.both() {
            let mut state = replica.state();
            state.reports = 0;
            state.losses = 0;
        }
    }

    fn inject(&mut self, fault: Fault) {
        let Pair { sender, receiver, .. } = &mut self.pair;
        let replica: &mut Replica = if self.random.once_in(2) { sender } else { receiver };
        replica.state().note(format_args!("{fault:?}"));
        match fault {
            Fault::ResetOldest => self.relay.reset_oldest(),
            Fault::ResetNewest | Fault::LostKemRecord => self.relay.reset_newest(),
            Fault::Restart => replica.restart(&self.settings[0]),
            Fault::Leaving if replica.is_node() => {
                #[cfg(target_os = "linux")]
                replica.hand_off();
            }
            Fault::Leaving => {
                let mut state = replica.state();
                state.give_up =
                    state.open.first().map(|&link| GiveUp { link, closes: self.random.once_in(2) });
                drop(state);
                let is_done = |replica: &Replica| {
                    let state = replica.state();
                    state.give_up.is_none_or(|give_up| !state.open.contains(&give_up.link))
                };
                self.pair.until("the link is given up", || self.pair.both().into_iter().all(is_done));
            }
            Fault::Removal => {
                replica.reload(&self.settings[0].without_the_peer());
                self.pair.run_for(Duration::from_millis(self.random.pick(&[100, 1200])));
                self.pair.reload(&self.settings[0]);
            }
        }
    }
}

pub(super) fn renewals_without_faults_leave_no_gap(cast: Cast) {
    for_each_seed(SEEDS, |random| {
        let mut run = Run::start(cast, random);
        let mut orders = [Order::Together, Order::DialerFirst, Order::AcceptorFirst];
        orders.rotate_left(run.random.below(3));
        for order in orders {
            run.rotate(order);
            let [dialer, acceptor] = run.pair.both();
            run.pair.until("the acceptor has the new link", || acceptor.links() >= dialer.links());
            if run.random.once_in(2) {
                run.pair.catch_up();
            }
        }
        run.pair.expect_no_loss();
    });
}

pub(super) fn every_gap_is_reported_to_both_applications(cast: Cast) {
    const FAULTS: [Fault; 5] =
        [Fault::ResetOldest, Fault::ResetNewest, Fault::LostKemRecord, Fault::Restart, Fault::Removal];
    for_each_seed(SEEDS, |random| {
        let mut run = Run::start(cast, random);
        for _ in 0..ROUNDS {
            let count = run.random.pick(&[1, 1, 2]);
            let faults: Vec<_> = if run.random.once_in(3) {
                vec![Fault::Leaving]
            } else {
                (0..count).map(|_| run.random.pick(&FAULTS)).collect()
            };
            if faults.contains(&Fault::LostKemRecord) {
                run.relay.admit(Admission::HoldsOneKemRecord);
            }
            let order = run.random.pick(&[Order::Together, Order::DialerFirst]);
            let before = run.pair.both()[1].links();
            run.rotate(order);
            if faults == [Fault::Leaving] {
                run.pair.until("the acceptor has the new link", || run.pair.both()[1].links() > before);
            }
            for fault in faults {
                run.pause();
                run.inject(fault);
            }
            run.pause();
            run.relay.release();
            run.check_reports();
        }
    });
}
