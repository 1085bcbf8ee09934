//! Renewals under random backlogs, with and without random faults.
//!
//! A seed fixes the steps and their pauses, but not the timing of the threads. `REPLINK_TEST_SEED` selects other seeds.

use std::time::Duration;

use replink_tests::random::{Random, for_each_seed};

use super::support::{Admission, Backlog, Cast, Kind, Pair, Relay, Replica};
use crate::support::settings::Settings;
use crate::support::stage::Role;

const SEEDS: u64 = 2;

/// The rotations of one seed.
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
}

struct Run {
    pair: Pair,
    relay: Relay,
    random: Random,
    /// The settings of both replicas, and those that they rotate to next.
    settings: [Settings; 2],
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
        pair.sender.state().note(format_args!("{cast:?}"));
        Self { pair, relay, random, settings: [Settings::defaults(), Settings::defaults().with_next_key()] }
    }

    fn pause(&mut self) {
        self.pair.run_for(Duration::from_millis(self.random.pick(&[0, 20, 100, 400])));
    }

    /// Rotates the key under new backlogs, and returns once the dialer has a new link.
    fn rotate(&mut self) {
        for replica in self.pair.both() {
            let mut state = replica.state();
            state.work = Duration::from_millis(self.random.pick(&[0, 5, 10]));
            state.backlog = Backlog {
                frames: self.random.pick(&[0, 600, 2500]),
                body_len: self.random.pick(&[64, 4096]),
            };
        }
        self.pair.reload(&Settings::defaults().with_both_keys());
        self.pause();
        self.settings.swap(0, 1);
        let [dialer, _] = self.pair.both();
        let before = dialer.links();
        self.pair.reload(&self.settings[0]);
        self.pair.until("the dialer has a new link", || dialer.links() > before);
    }

    fn inject(&mut self, fault: Fault) {
        let Pair { sender, receiver, .. } = &mut self.pair;
        let replica: &mut Replica = if self.random.once_in(2) { sender } else { receiver };
        replica.state().note(format_args!("{fault:?}"));
        match fault {
            Fault::ResetOldest => self.relay.reset_oldest(),
            Fault::ResetNewest | Fault::LostKemRecord => self.relay.reset_newest(),
            Fault::Restart => replica.restart(&self.settings[0]),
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
        for _ in 0..ROUNDS {
            run.rotate();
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
            let faults: Vec<_> = (0..count).map(|_| run.random.pick(&FAULTS)).collect();
            if faults.contains(&Fault::LostKemRecord) {
                run.relay.admit(Admission::HoldsOneKemRecord);
            }
            run.rotate();
            for fault in faults {
                run.pause();
                run.inject(fault);
            }
            run.pause();
            run.relay.release();
            // The replicas catch up, so that the report of a later fault excuses no gap of this round.
            run.pair.reported_losses();
        }
    });
}
