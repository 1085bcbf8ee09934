//! The `restore` command: makes the data directories of a new cluster from a backup of one replica.
//!
//! The new cluster has the backup's keys and values, the members in a configuration file, and a new history. No process
//! that is left over from the old cluster can therefore join it or overwrite it.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::mem;
use std::path::{Path, PathBuf};

use openraft::BasicNode;
use replink_tokio::{Config, HistoryId};
use tokio::runtime::Builder;

use crate::serve::print_line;
use crate::staging::Staging;
use crate::storage::{Restored, WorkingCopy, nested_copies};

type Failure = Box<dyn Error + Send + Sync>;

/// The command line of `restore`.
#[derive(Clone, Debug, clap::Args)]
#[non_exhaustive]
pub struct RestoreArguments {
    /// Path of the new cluster's file. Its roster becomes the membership. Its keys are not read.
    #[arg(long)]
    pub config: PathBuf,
    /// A backup, the data directory of a stopped replica, or a copy of one. It is only read.
    #[arg(long, value_name = "DIR")]
    pub from: PathBuf,
    /// Further sources of the same store, as in --from A B C. The newest of all is restored.
    #[arg(value_name = "DIR")]
    pub alternatives: Vec<PathBuf>,
    /// The directory to create. It gets a data directory named replica-ID for each member.
    #[arg(long, value_name = "DIR")]
    pub to: PathBuf,
    /// Fail unless the sources come from a majority of the old voters. Only those have every acknowledged write.
    #[arg(long)]
    pub require_majority: bool,
}

/// Writes a data directory for each replica in the file. Prints their paths, and what each source holds.
///
/// # Errors
///
/// Fails if the file lists no replicas, a source is in use or damaged, the sources have different histories, or the
/// target exists or cannot be written. With `require_majority`, also fails if there are too few sources.
pub fn restore(arguments: &RestoreArguments) -> Result<(), Failure> {
    Builder::new_current_thread().build()?.block_on(run(arguments))
}

async fn run(arguments: &RestoreArguments) -> Result<(), Failure> {
    let RestoreArguments { config, from, alternatives, to, require_majority } = arguments;
    // An outline needs no key. Under systemd, the key's path exists only inside the unit.
    let file =
        Config::loader().environment_overrides().outline(config).map_err(|errors| errors.to_string())?;
    let staging = Staging::new(to)?;
    let Sources { newest: copy, replicas, summaries } = Sources::read(from, alternatives, &staging).await?;
    for source in alternatives.iter().chain([from]) {
        refuse_newer_nested_copy(source, &copy, &staging).await?;
    }
    let source = copy.source.clone();
    if copy.is_incomplete() {
        tracing::warn!(
            "the replica of {} was on probation, so it may lack acknowledged writes",
            source.display()
        );
    }
    if let Some(voters) = copy.summary.voter_sets.iter().find(|voters| !is_majority(&replicas, voters)) {
        let problem = format!(
            "the sources have the complete logs of the replicas {replicas:?}, which are no majority of the voters {voters:?}"
        );
        if *require_majority {
            return Err(format!("{problem}; add the others to --from").into());
        }
        tracing::warn!("{problem}; the result lacks any write that only the others have");
    }

    let members: BTreeMap<u64, BasicNode> =
        file.nodes.iter().map(|node| (node.id.0.into(), BasicNode::new(&node.address))).collect();
    let history = HistoryId::random()?;
    let restored = Restored::new(copy, members, history)?;
    let name = |id| format!("replica-{id}");
    for node in &file.nodes {
        restored.write(&staging.output().join(name(node.id)), &file.name, node.id).await?;
    }
    staging.publish()?;

    print_line(&format!("restored {} as the history {history}", source.display()))?;
    for node in &file.nodes {
        let directory = to.join(name(node.id));
        print_line(&format!("replica {} at {}: {}", node.id, node.address, directory.display()))?;
    }
    Ok(print_line(&summaries.join("\n"))?)
}

fn is_majority(replicas: &BTreeSet<u64>, voters: &BTreeSet<u64>) -> bool {
    2 * voters.intersection(replicas).count() > voters.len()
}

/// What the sources hold.
struct Sources {
    /// A copy of the source whose log would win an election.
    newest: WorkingCopy,
    /// The replicas that the sources come from, apart from any that was on probation.
    replicas: BTreeSet<u64>,
    /// A line about each source.
    summaries: Vec<String>,
}

impl Sources {
    async fn read(first: &Path, others: &[PathBuf], staging: &Staging) -> Result<Self, Failure> {
        let describe = |copy: &WorkingCopy| format!("{}: {}", copy.source.display(), copy.summary);
        let replica = |copy: &WorkingCopy| copy.complete_replica().map(|replica| u64::from(replica.0));
        let mut newest = WorkingCopy::new(first, &staging.scratch()?).await?;
        let mut replicas = BTreeSet::from_iter(replica(&newest));
        let mut summaries = vec![describe(&newest)];
        let mut history = newest.summary.history;
        for source in others {
            let mut other = WorkingCopy::new(source, &staging.scratch()?).await?;
            replicas.extend(replica(&other));
            summaries.push(describe(&other));
            history = history.or(other.summary.history);
            if other.summary.history.is_some() && other.summary.history != history {
                let problem =
                    "the sources have different histories, so none is the newest; name those of one history";
                return Err(format!("{problem}\n{}", summaries.join("\n")).into());
            }
            if other.summary.last > newest.summary.last {
                mem::swap(&mut newest, &mut other);
            }
            other.delete()?;
        }
        Ok(Self { newest, replicas, summaries })
    }
}

/// Fails if a directory inside `source` is newer than `chosen`. Running `cp -a DATA SOURCE` twice has that result.
async fn refuse_newer_nested_copy(
    source: &Path,
    chosen: &WorkingCopy,
    staging: &Staging,
) -> Result<(), Failure> {
    for path in nested_copies(source) {
        match WorkingCopy::new(&path, &staging.scratch()?).await {
            Ok(nested) if nested.summary.last > chosen.summary.last => {
                return Err(format!(
                    "{} has a newer copy inside it, with {}; pass --from {}, or move that directory away",
                    source.display(),
                    nested.summary,
                    path.display()
                )
                .into());
            }
            Ok(older) => older.delete()?,
            Err(error) => tracing::warn!("a copy inside {} may be newer: {error}", source.display()),
        }
    }
    Ok(())
}
