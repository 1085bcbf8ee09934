//! [`Line`]: a sorted map that is fast at its two ends, where nearly every change to a wait queue happens.
//!
//! With a `BTreeMap`, a crowd of senders spends a quarter of its time on balancing, and holds the lock
//! meanwhile.

use std::collections::VecDeque;

use crate::internals::base::shrink_deque;

/// A removal in the middle leaves a hole. There is none at either end, and at most one for each value.
#[derive(Debug)]
pub(super) struct Line<K, V> {
    slots: VecDeque<(K, Option<V>)>,
    len: usize,
}

impl<K, V> Default for Line<K, V> {
    fn default() -> Self {
        Self { slots: VecDeque::new(), len: 0 }
    }
}

impl<K: Ord + Copy, V> Line<K, V> {
    #[inline]
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn get(&self, key: K) -> Option<&V> {
        self.slots[self.find(key).ok()?].1.as_ref()
    }

    pub(super) fn get_mut(&mut self, key: K) -> Option<&mut V> {
        let index = self.find(key).ok()?;
        self.slots[index].1.as_mut()
    }

    #[inline]
    pub(super) fn last_mut(&mut self) -> Option<(K, &mut V)> {
        self.slots.back_mut().and_then(|(key, value)| Some((*key, value.as_mut()?)))
    }

    /// Returns the entries after `last`, or all of them if that is `None`.
    pub(super) fn after(&self, last: Option<K>) -> impl Iterator<Item = (K, &V)> {
        self.slots.range(self.end_of(last)..).filter_map(|(key, value)| Some((*key, value.as_ref()?)))
    }

    pub(super) fn after_mut(&mut self, last: Option<K>) -> impl Iterator<Item = (K, &mut V)> {
        self.slots.range_mut(self.end_of(last)..).filter_map(|(key, value)| Some((*key, value.as_mut()?)))
    }

    /// Returns the last value up to and including `key`.
    pub(super) fn last_up_to(&self, key: K) -> Option<&V> {
        self.slots.range(..self.end_of(Some(key))).rev().find_map(|(_, value)| value.as_ref())
    }

    pub(super) fn into_all(self) -> impl Iterator<Item = (K, V)> {
        self.slots.into_iter().filter_map(|(key, value)| Some((key, value?)))
    }

    pub(super) fn insert(&mut self, key: K, value: V) {
        self.len += 1;
        match self.find(key) {
            Ok(index) => self.len -= usize::from(self.slots[index].1.replace(value).is_some()),
            Err(index) if index == self.slots.len() => self.slots.push_back((key, Some(value))),
            Err(index) => self.slots.insert(index, (key, Some(value))),
        }
    }

    pub(super) fn remove(&mut self, key: K) -> Option<V> {
        let index = self.find(key).ok()?;
        let value = self.slots[index].1.take()?;
        self.len -= 1;
        while self.slots.pop_front_if(|(_, value)| value.is_none()).is_some() {}
        while self.slots.pop_back_if(|(_, value)| value.is_none()).is_some() {}
        if self.slots.len() > 2 * self.len {
            self.slots.retain(|(_, value)| value.is_some());
        }
        shrink_deque(&mut self.slots);
        Some(value)
    }

    /// Returns the index of the slot of `key`, or else the index at which it belongs.
    #[inline]
    fn find(&self, key: K) -> Result<usize, usize> {
        if self.slots.back().is_none_or(|(last, _)| *last < key) {
            Err(self.slots.len())
        } else if self.slots[0].0 == key {
            Ok(0)
        } else if key < self.slots[0].0 {
            Err(0)
        } else {
            self.slots.binary_search_by_key(&key, |(key, _)| *key)
        }
    }

    /// Returns the number of slots up to and including `last`.
    #[inline]
    fn end_of(&self, last: Option<K>) -> usize {
        last.map_or(0, |last| self.find(last).map_or_else(|index| index, |index| index + 1))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn behaves_like_a_sorted_map_with_few_holes() {
        let (mut line, mut model) = (Line::default(), BTreeMap::new());
        for step in 0..10_000_u64 {
            let random = step.pow(2).wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 32;
            let key = random % 50;
            // The line grows and shrinks in turn.
            if (random / 50 % 4 == 0) == (step / 200 % 2 == 0) {
                assert_eq!(line.remove(key), model.remove(&key));
            } else {
                line.insert(key, step);
                model.insert(key, step);
            }
            assert_eq!((line.len(), line.get(key)), (model.len(), model.get(&key)));
            assert_eq!(line.last_up_to(key), model.range(..=key).next_back().map(|(_, value)| value));
            assert!(line.after(Some(key)).eq(model.range(key + 1..).map(|(key, value)| (*key, value))));
            assert!(line.slots.len() <= 2 * line.len());
        }
    }
}
