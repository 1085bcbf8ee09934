//! Chooses which of its sources `restore` continues.

use std::collections::BTreeSet;
use std::fmt;
use std::path::PathBuf;

use replink_tokio::HistoryId;

use crate::storage::{Summary, WorkingCopy};

/// A backup or a data directory that `restore` has read.
#[derive(Debug)]
pub(crate) struct Source {
    pub(crate) path: PathBuf,
    pub(crate) summary: Summary,
    /// The replica that it comes from, unless that was on probation.
    replica: Option<u64>,
}

impl Source {
    pub(crate) fn of(copy: &WorkingCopy) -> Self {
        let replica = copy.complete_replica().map(|replica| u64::from(replica.0));
        Self { path: copy.source.clone(), summary: copy.summary.clone(), replica }
    }
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.path.display(), self.summary)
    }
}

/// The sources, divided by whether they belong to one [history](crate::history).
#[derive(Debug)]
pub(crate) struct Choice<'a> {
    /// The source of that history whose log would win an election.
    pub(crate) newest: &'a Source,
    /// The replicas that the sources of that history come from.
    replicas: BTreeSet<u64>,
    /// The sources of other histories.
    pub(crate) left_out: Vec<&'a Source>,
}

impl<'a> Choice<'a> {
    /// Chooses the newest source. Fails unless all have the same history, or none.
    pub(crate) fn of_only_history(sources: &[&'a Source]) -> Result<Self, String> {
        let mut histories = sources.iter().filter_map(|source| source.summary.position.history);
        let first = histories.next();
        let newest = sources.iter().rev().max_by_key(|source| source.summary.position.last);
        match newest {
            Some(newest) if histories.all(|history| Some(history) == first) => {
                Ok(Self { newest, replicas: replicas(sources), left_out: Vec::new() })
            }
            _ => {
                Err("the sources have different histories, so none is the newest; name those of one history"
                    .into())
            }
        }
    }

    /// Chooses the newest source of the one history that has the disks of a majority of its voters.
    ///
    /// After a move has failed halfway, the disks have several histories. One that lacks a majority cannot
    /// have acknowledged a write of its own.
    pub(crate) fn of_majority(sources: &[&'a Source]) -> Result<Self, String> {
        let (majorities, minorities): (Vec<_>, Vec<_>) = Self::each(sources).partition(Self::is_majority);
        // A restored directory without later entries counts for two histories, so both can have a majority.
        let rank = |choice: &Self| (choice.newest.summary.effective_position().last, choice.replicas.len());
        let Some(choice) = majorities.into_iter().max_by_key(rank) else {
            let largest = minorities.iter().max_by_key(|choice| choice.replicas.len());
            let problem = largest.and_then(Self::missing_majority).unwrap_or_default();
            return Err(format!("{problem}; add the others to --from"));
        };
        if let Some(rival) = Self::each(&choice.left_out).find(Self::is_majority) {
            return Err(format!(
                "{} and {} have different histories, and each has a majority of its own voters, so both may have \
                 acknowledged writes; name only the sources of the history that you want to keep",
                choice.newest.path.display(),
                rival.newest.path.display()
            ));
        }
        Ok(choice)
    }

    /// Returns a choice for each history that a source has or counts as.
    fn each(sources: &[&'a Source]) -> impl Iterator<Item = Self> {
        let positions =
            sources.iter().flat_map(|source| [source.summary.position, source.summary.effective_position()]);
        positions.filter_map(|position| Self::of_history(sources, position.history))
    }

    fn of_history(sources: &[&'a Source], history: Option<HistoryId>) -> Option<Self> {
        let (members, left_out): (Vec<&Source>, Vec<&Source>) =
            sources.iter().partition(|source| source.summary.may_belong_to(history));
        // Among equals, a source that has the history itself knows its voters. Then the first one wins.
        let newest = members.iter().rev().max_by_key(|source| {
            (source.summary.effective_position().last, source.summary.position.history == history)
        })?;
        Some(Self { newest, replicas: replicas(&members), left_out })
    }

    fn is_majority(&self) -> bool {
        self.missing_majority().is_none()
    }

    /// Describes the problem if the chosen sources come from no majority of the voters.
    pub(crate) fn missing_majority(&self) -> Option<String> {
        let replicas = &self.replicas;
        let mut voter_sets = self.newest.summary.voter_sets.iter();
        let voters = voter_sets.find(|voters| 2 * voters.intersection(replicas).count() <= voters.len())?;
        let sources = if self.left_out.is_empty() {
            "the sources"
        } else {
            "the sources have different histories; those of one"
        };
        Some(format!(
            "{sources} have the complete logs of the replicas {replicas:?}, which are no majority of the voters {voters:?}"
        ))
    }
}

fn replicas(sources: &[&Source]) -> BTreeSet<u64> {
    sources.iter().filter_map(|source| source.replica).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::examples::{disk, moved, position};

    /// Returns the chosen replica and those that are left out, given the disks of the replicas 0, 1 and so
    /// on.
    fn choose(disks: &[&Summary]) -> Result<(u64, Vec<u64>), String> {
        let source = |(id, &summary): (u64, &&Summary)| Source {
            path: id.to_string().into(),
            summary: summary.clone(),
            replica: Some(id),
        };
        let sources: Vec<_> = (0..).zip(disks).map(source).collect();
        let choice = Choice::of_majority(&Vec::from_iter(&sources))?;
        Ok((choice.newest.replica.unwrap(), Vec::from_iter(replicas(&choice.left_out))))
    }

    #[test]
    fn majority_decides_the_history_even_against_a_later_entry() {
        let older = disk(position(1, 5, 1, 100));
        let newer = disk(position(1, 5, 1, 101));
        let other = disk(position(2, 9, 0, 500));
        assert_eq!(choose(&[&other, &older, &newer]), Ok((2, vec![0])));
        assert!(choose(&[&other, &older]).unwrap_err().contains("no majority"));
    }

    #[test]
    fn source_without_a_history_counts_for_any() {
        let unnamed = disk(position(0, 5, 1, 101));
        assert_eq!(choose(&[&disk(position(1, 5, 1, 100)), &unnamed]), Ok((1, vec![])));
        assert_eq!(choose(&[&unnamed, &unnamed]), Ok((0, vec![])));
    }

    #[test]
    fn results_of_several_tries_count_as_their_source() {
        let source = position(1, 5, 1, 100);
        let first_try = moved(source, 2);
        assert_eq!(choose(&[&first_try, &moved(source, 3), &disk(source)]), Ok((2, vec![])));
        // Its entry is later than the source, but earlier than the one that stands for the restore.
        let old_store = disk(position(1, 5, 1, 101));
        assert_eq!(choose(&[&first_try, &first_try, &old_store]), Ok((2, vec![])));
    }

    #[test]
    fn try_that_has_taken_writes_wins_over_its_source() {
        let source = position(1, 5, 1, 100);
        let unused = moved(source, 2);
        let mut used = unused.clone();
        used.position = position(2, 7, 0, 150);
        assert_eq!(choose(&[&disk(source), &unused, &used]), Ok((2, vec![0])));
        assert_eq!(choose(&[&moved(source, 3), &used, &used]), Ok((1, vec![0])));
    }

    #[test]
    fn two_histories_with_majorities_of_their_own_are_refused() {
        let old = disk(position(1, 5, 1, 100));
        let mut sole_voter = disk(position(2, 7, 0, 150));
        sole_voter.voter_sets = vec![BTreeSet::from([0])];
        assert!(
            choose(&[&sole_voter, &old, &old]).unwrap_err().contains("both may have acknowledged writes")
        );
    }
}
