//! [`OwnedLinks`]: the table of the links that one shard reads.

use std::collections::hash_map::Keys;

use rustc_hash::FxHashMap;

use crate::node::link::OwnedLink;
use crate::proto::mesh::LinkId;

/// A link's position in [`OwnedLinks`]. It is valid until the link is removed.
pub(super) type LinkIndex = usize;

/// The links of one shard. A link is looked up by ID once per completion, and by index for each frame.
pub(super) struct OwnedLinks<S> {
    indices: FxHashMap<LinkId, LinkIndex>,
    slots: Vec<Option<OwnedLink<S>>>,
    free: Vec<LinkIndex>,
}

impl<S> OwnedLinks<S> {
    pub(super) fn new() -> Self {
        Self { indices: FxHashMap::default(), slots: Vec::new(), free: Vec::new() }
    }

    pub(super) fn insert(&mut self, id: LinkId, link: OwnedLink<S>) -> LinkIndex {
        let index = self.free.pop().unwrap_or_else(|| {
            self.slots.push(None);
            self.slots.len() - 1
        });
        self.slots[index] = Some(link);
        self.indices.insert(id, index);
        index
    }

    pub(super) fn remove(&mut self, id: LinkId) -> Option<(LinkIndex, OwnedLink<S>)> {
        let index = self.indices.remove(&id)?;
        let link = self.slots[index].take()?;
        self.free.push(index);
        Some((index, link))
    }

    pub(super) fn ids(&self) -> Keys<'_, LinkId, LinkIndex> {
        self.indices.keys()
    }

    pub(super) fn contains(&self, index: LinkIndex) -> bool {
        self.slots[index].is_some()
    }

    pub(super) fn index_of(&self, id: LinkId) -> Option<LinkIndex> {
        self.indices.get(&id).copied()
    }

    #[inline]
    pub(super) fn get_mut(&mut self, id: LinkId) -> Option<&mut OwnedLink<S>> {
        self.index_of(id).map(|index| &mut self[index])
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &OwnedLink<S>> {
        self.slots.iter().flatten()
    }

    pub(super) fn drain(&mut self) -> impl Iterator<Item = OwnedLink<S>> {
        self.indices.clear();
        self.free.clear();
        self.slots.drain(..).flatten()
    }
}

impl<S> std::ops::Index<LinkIndex> for OwnedLinks<S> {
    type Output = OwnedLink<S>;

    #[inline]
    fn index(&self, index: LinkIndex) -> &OwnedLink<S> {
        self.slots[index].as_ref().expect("an index is not used after its link is removed")
    }
}

impl<S> std::ops::IndexMut<LinkIndex> for OwnedLinks<S> {
    #[inline]
    fn index_mut(&mut self, index: LinkIndex) -> &mut OwnedLink<S> {
        self.slots[index].as_mut().expect("an index is not used after its link is removed")
    }
}
