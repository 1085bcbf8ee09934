//! A new configuration, and the end.

use std::mem;
use std::time::{Duration, Instant};

use replink_frame::{Flags, GoodbyeReason};
use replink_handshake::Side;

use super::jitter::Jitter;
use super::{Action, DownReason, LinkId, Mesh, MeshSettings, RETIRE_SPREAD};

impl Mesh {
    /// Puts a new configuration in force.
    ///
    /// - Links to replicas that are not on the roster any more leave with `operator`, and so do
    ///   lanes that are gone. Replicas and lanes that are new are due to be dialed at once.
    /// - Links whose key is no longer accepted are made anew, spread over [`RETIRE_SPREAD`]: the end that dials makes
    ///   another one beside each, which then has its place ([`Action::Renewed`]). The other end has as much patience,
    ///   and leaves then with `key_retired`; so does the first one where another link does not come about within
    ///   [`leave_max`](MeshSettings::leave_max), or [`LEAVE_MAX`](super::LEAVE_MAX) if that is more.
    /// - So are links that have not what is required now, or are of a version that is too low.
    /// - Where this end takes part in more than before, it makes the links anew, once, that it dials and that could have it.
    /// - What waits to be dialed is dialed within `reconnect_min`: the reason why it waits may be gone.
    /// - Other links keep running, with the new intervals and the new policy.
    pub fn reconfigure(&mut self, settings: MeshSettings, now: Instant, random: u64) {
        let mut jitter = Jitter::new(random);
        let offers_more = !self.settings.flags.contains(settings.flags);
        if offers_more {
            self.offers_more_since = Some(now);
        }
        let before = mem::replace(&mut self.settings, settings);
        let settings = &self.settings;
        self.slots.retain(|&(peer, lane), _| settings.has_place(peer, lane));
        self.weaker.retain(|peer, _| settings.members.contains_key(peer));
        self.clones.retain(|peer| settings.members.contains_key(&peer));
        self.warned.retain(|(_, peer, _)| settings.members.contains_key(peer));
        for slot in self.slots.values_mut() {
            slot.retune(settings, now, &mut jitter);
        }
        if !self.stopping {
            self.add_slots(now);
        }
        let mut gone: Vec<LinkId> = Vec::new();
        for (&id, link) in &mut self.links {
            link.keep_patience(&before, &self.settings, now);
            if let Some(leaving) = &mut link.leaving {
                leaving.set_retired(self.settings.retires(&link.peer).is_some(), now);
                continue;
            }
            link.retune(&before, &self.settings, now, &mut jitter);
            // Whoever dials makes another link first, if it has the same news; the other end has patience for that.
            let patience = match link.peer.side {
                Side::Dialer if link.renewing => self.settings.renew_max(),
                Side::Dialer => Duration::ZERO,
                Side::Acceptor => RETIRE_SPREAD,
            };
            if self.settings.lacks(&link.peer) == Flags::NONE {
                link.upgrade_at = None;
            } else if offers_more && link.may_be_renewed() {
                link.upgrade_at.get_or_insert_with(|| now + jitter.within(RETIRE_SPREAD));
            }
            match self.settings.retires(&link.peer) {
                None => (link.retire_at, link.retired_since) = (None, None),
                Some(GoodbyeReason::KEY_RETIRED) => {
                    // Not put off by one more reload.
                    link.retire_at.get_or_insert_with(|| now + patience + jitter.within(RETIRE_SPREAD));
                    link.retired_since.get_or_insert(now);
                }
                Some(_) => gone.push(id),
            }
        }
        for id in gone {
            self.leave(id, GoodbyeReason::OPERATOR, now, &mut jitter);
        }
        self.lanes.begin_anew(&self.settings);
        self.count_all_lanes(now);
    }

    /// Ends all links with `shutdown`, dials no more and admits no more. Over once
    /// [`Mesh::is_finished`].
    pub fn shutdown(&mut self, now: Instant) {
        self.stopping = true;
        self.slots.clear();
        let up: Vec<LinkId> = self.up_links().map(|(id, _)| id).collect();
        for id in up {
            self.leave(id, GoodbyeReason::SHUTDOWN, now, &mut Jitter::new(0));
        }
        self.await_no_link(now, &mut Jitter::new(0));
    }

    /// Gives all links away as they are, without a goodbye: another process goes on with them. Dials
    /// no more and admits no more. Over once [`Mesh::is_finished`].
    ///
    /// Links that the settings would have made anew before long leave instead: the other process, which has the same
    /// ones, would refuse them. How many are given away.
    pub fn hand_over(&mut self, now: Instant) -> usize {
        self.stopping = true;
        self.slots.clear();
        let up: Vec<_> = self.up_links().map(|(id, link)| (id, self.settings.retires(&link.peer))).collect();
        let mut given = 0;
        for (id, retires) in up {
            if let Some(reason) = retires {
                // Whoever dials would keep a link of a retired key until it has another one, which this process can't give.
                let is_dialed = self.links.get(&id).is_some_and(|link| link.peer.side == Side::Acceptor);
                let reason = match reason {
                    GoodbyeReason::KEY_RETIRED if is_dialed => GoodbyeReason::SHUTDOWN,
                    reason => reason,
                };
                self.leave(id, reason, now, &mut Jitter::new(0));
                continue;
            }
            given += 1;
            self.actions.push_back(Action::HandOver { link: id });
            self.take_down(id, DownReason::HandedOver, now, &mut Jitter::new(0));
            self.forget(id, now);
        }
        // The other process looks at no frame before this one is done, and nobody answers meanwhile on the links that it has.
        if let Some(silence) = self.settings.hand_over_silence() {
            for leaving in self.links.values_mut().filter_map(|link| link.leaving.as_mut()) {
                leaving.until = leaving.until.min(now + silence);
            }
        }
        self.await_no_link(now, &mut Jitter::new(0));
        given
    }

    /// A link was taken over from another process, whose settings may have offered less: then another one is made in its
    /// place, as after a reload. So it is soon where links have a greatest age.
    pub fn taken_over(&mut self, link: LinkId, now: Instant, random: u64) {
        let (jitter, settings) = (&mut Jitter::new(random), &self.settings);
        let Some(state) = self.links.get_mut(&link) else { return };
        if settings.lacks(&state.peer) != Flags::NONE && state.may_be_renewed() {
            state.upgrade_at = Some(now + jitter.within(RETIRE_SPREAD));
        }
        state.taken_over(settings, now, jitter);
    }
}
