//! [`Endings`]: holds a process's events against the server's calls of `Handle::end_link` (C-5).

use std::collections::{BTreeMap, BTreeSet};

use replink_transport::mesh::LinkId;

use crate::rules::{Broken, broken};

/// The calls of one process. A simulation has one thread, so no frame is on its way at a call.
#[derive(Debug, Default)]
pub(crate) struct Endings {
    ended: BTreeSet<LinkId>,
    downs: BTreeSet<LinkId>,
    /// The ended links, or their replacements, that have yet to go down.
    awaited: BTreeSet<LinkId>,
    /// The links that have been renewed, with their replacements.
    renewals: BTreeMap<LinkId, LinkId>,
}

impl Endings {
    /// Records a call for `link`, which may have ended long ago.
    pub(crate) fn handle_call(&mut self, mut link: LinkId) {
        while let Some(&by) = self.renewals.get(&link) {
            link = by;
        }
        self.ended.insert(link);
        if !self.downs.contains(&link) {
            self.awaited.insert(link);
        }
    }

    pub(crate) fn handle_renewed(&mut self, link: LinkId, by: LinkId) {
        self.renewals.insert(link, by);
        if self.awaited.remove(&link) {
            self.handle_call(by);
        }
    }

    pub(crate) fn handle_down(&mut self, link: LinkId) {
        self.downs.insert(link);
        self.awaited.remove(&link);
    }

    pub(crate) fn was_renewed(&self, link: LinkId) -> bool {
        self.renewals.contains_key(&link)
    }

    pub(crate) fn check_frame(&self, link: LinkId) -> Result<(), Broken> {
        if self.ended.contains(&link) {
            return Err(broken!(Endings, "{link} has delivered a frame after `end_link`"));
        }
        Ok(())
    }

    /// Checks that no `Down` is missing. The server must have taken all events.
    pub(crate) fn check_downs(&self) -> Result<(), Broken> {
        match self.awaited.first() {
            Some(link) => Err(broken!(Endings, "{link} has not gone down after `end_link`")),
            None => Ok(()),
        }
    }
}
