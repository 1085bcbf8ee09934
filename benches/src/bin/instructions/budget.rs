//! Reads and writes `instructions.toml`, which has a table per machine class and a budget per operation.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

const HEADER: &str = "\
# Instructions per operation, written by `just instructions-update`.
# See docs/internals/testing.md, \"Instruction counts\".
";

/// The allowed deviation of a count from its budget, in percent.
const TOLERANCE_PERCENT: u64 = 5;

/// The instruction counts for one machine class.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize, Serialize)]
pub(crate) struct Budget {
    /// The version of the compiler that produced the counts.
    pub(crate) rustc: String,
    /// Instructions per operation, by operation name.
    #[serde(flatten)]
    pub(crate) counts: BTreeMap<String, u64>,
}

/// The budget of each machine class, by its name.
pub(crate) type Budgets = BTreeMap<String, Budget>;

/// How a count compares with its budget.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Verdict {
    Within,
    /// Above the budget by more than the tolerance.
    Over,
    /// Below the budget by more than the tolerance.
    Under,
    /// This machine class has budgets, but none for this operation.
    Missing,
}

pub(crate) fn judge(budget: Option<u64>, found: u64) -> Verdict {
    let Some(budget) = budget else { return Verdict::Missing };
    if found * 100 > budget * (100 + TOLERANCE_PERCENT) {
        Verdict::Over
    } else if found * 100 < budget * (100 - TOLERANCE_PERCENT) {
        Verdict::Under
    } else {
        Verdict::Within
    }
}

pub(crate) fn parse(text: &str) -> Result<Budgets, toml::de::Error> {
    toml::from_str(text)
}

/// Returns the contents of `instructions.toml`.
pub(crate) fn format(budgets: &Budgets) -> Result<String, toml::ser::Error> {
    Ok(format!("{HEADER}\n{}", toml::to_string(budgets)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn more_than_five_percent_above_is_over() {
        assert_eq!(judge(Some(1000), 1050), Verdict::Within);
        assert_eq!(judge(Some(1000), 1051), Verdict::Over);
        assert_eq!(judge(Some(0), 1), Verdict::Over);
    }

    #[test]
    fn more_than_five_percent_below_is_under() {
        assert_eq!(judge(Some(1000), 950), Verdict::Within);
        assert_eq!(judge(Some(1000), 949), Verdict::Under);
    }

    #[test]
    fn an_operation_without_a_budget_is_missing() {
        assert_eq!(judge(None, 1), Verdict::Missing);
    }

    #[test]
    fn budgets_round_trip_through_toml() {
        let text = include_str!("../../../instructions.toml");
        assert_eq!(format(&parse(text).unwrap()).unwrap(), text);
    }

    #[test]
    fn malformed_budget_file_is_rejected() {
        for text in ["queue = 1", "[a]\nrustc = ''\nqueue = 'many'", "[a]\nrustc = ''\nqueue = -1", "[a"] {
            assert!(parse(text).is_err(), "{text}");
        }
    }
}
