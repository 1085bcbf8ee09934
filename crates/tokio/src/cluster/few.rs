//! [`Few`]: a list for the outputs of one change, of which there are rarely more than two.

/// It allocates only for a third value. Unlike a general small vector, it costs a few instructions when it
/// stays empty.
pub(super) struct Few<T> {
    first: Option<T>,
    second: Option<T>,
    rest: Option<Vec<T>>,
}

impl<T> Few<T> {
    #[inline]
    pub(super) fn new() -> Self {
        Self { first: None, second: None, rest: None }
    }

    /// Appends `value`, if there is one.
    #[inline]
    pub(super) fn push(&mut self, value: Option<T>) {
        let Some(value) = value else { return };
        if self.first.is_none() {
            self.first = Some(value);
        } else if self.second.is_none() {
            self.second = Some(value);
        } else {
            self.rest.get_or_insert_default().push(value);
        }
    }

    #[inline]
    pub(super) fn for_each(self, mut consume: impl FnMut(T)) {
        let Some(first) = self.first else { return };
        consume(first);
        let Some(second) = self.second else { return };
        consume(second);
        if let Some(rest) = self.rest {
            rest.into_iter().for_each(consume);
        }
    }
}
