//! Returns the memory of a collection after a burst.

use std::collections::VecDeque;

use super::token::TokenMap;

/// The number of entries for which a collection keeps its memory. Steady traffic needs no more, so it never
/// reallocates.
const RETAINED: usize = 4096;

#[inline]
fn is_oversized(len: usize, capacity: usize) -> bool {
    capacity > 2 * RETAINED && len < RETAINED / 16
}

/// Call this after removing an entry.
#[inline]
pub(crate) fn shrink_deque<T>(deque: &mut VecDeque<T>) {
    if is_oversized(deque.len(), deque.capacity()) {
        deque.shrink_to(RETAINED);
    }
}

/// Call this after removing an entry.
#[inline]
pub(crate) fn shrink_table<T>(table: &mut TokenMap<T>) {
    if is_oversized(table.len(), table.capacity()) {
        table.shrink_to(RETAINED);
    }
}

#[cfg(test)]
mod tests {
    use replink_frame::ReplicaId;

    use super::*;
    use crate::internals::base::Token;

    #[test]
    fn memory_returns_once_a_burst_is_over() {
        let tokens = (0..60_000).map(|index| Token::new(index, ReplicaId(0)));
        let mut deque: VecDeque<_> = tokens.clone().collect();
        let mut table: TokenMap<_> = tokens.map(|token| (token, token.number())).collect();
        while let Some(token) = deque.pop_front() {
            table.remove(&token);
            shrink_deque(&mut deque);
            shrink_table(&mut table);
        }
        assert!(deque.capacity() <= 2 * RETAINED && table.capacity() <= 2 * RETAINED);
    }
}
