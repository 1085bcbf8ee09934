//! What must hold in every run, by the numbers of `docs/testing.md`.

use std::fmt;

/// What a run is checked for.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
#[allow(missing_docs, reason = "the page of each number says what it is")]
pub enum Rule {
    Identity = 1,
    Frames = 2,
    Goodbyes = 3,
    Events = 4,
    Places = 5,
    Silence = 6,
    Connected = 7,
    Keys = 8,
    Limits = 9,
    Ends = 10,
    Seam = 11,
    Changes = 12,
    Numbers = 13,
    Reasons = 14,
    Reloads = 15,
    Told = 16,
    Rivals = 17,
    Room = 18,
    Losses = 19,
    Counters = 20,
}

/// Which rule was broken, and with what. A panic says it the same way.
pub(super) type Broken = String;

/// What to say where a rule was broken: `broken!(Frames, "{key:?} gave {frame:?}")`.
macro_rules! broken {
    ($rule:ident, $($what:tt)+) => {
        format!("{}: {}", $crate::rules::Rule::$rule, format_args!($($what)+))
    };
}

pub(super) use broken;

/// For assertions.
pub(super) const SEAM: Rule = Rule::Seam;
/// For assertions.
pub(super) const NUMBERS: Rule = Rule::Numbers;

impl Rule {
    /// All of them.
    pub const ALL: [Self; 20] = [
        Self::Identity,
        Self::Frames,
        Self::Goodbyes,
        Self::Events,
        Self::Places,
        Self::Silence,
        Self::Connected,
        Self::Keys,
        Self::Limits,
        Self::Ends,
        Self::Seam,
        Self::Changes,
        Self::Numbers,
        Self::Reasons,
        Self::Reloads,
        Self::Told,
        Self::Rivals,
        Self::Room,
        Self::Losses,
        Self::Counters,
    ];

    /// Which rule it is that `broken` names. Panics of the code under test name none.
    pub(super) fn named_in(broken: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|rule| broken.starts_with(&format!("{rule}: ")))
    }
}

impl fmt::Display for Rule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "rule {}", *self as u8)
    }
}
