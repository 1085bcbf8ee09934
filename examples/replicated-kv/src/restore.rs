//! The `restore` command: makes the data directories of a new cluster from a backup of one replica.
//!
//! The new cluster has the backup's keys and values, the members in a configuration file, and a new history.
//! No process that is left over from the old cluster can therefore join it or overwrite it.

use std::collections::BTreeMap;
use std::error::Error;
use std::mem;
use std::path::{Path, PathBuf};

use openraft::BasicNode;
use replink_tokio::{Config, HistoryId};
use tokio::runtime::Builder;

use crate::serve::print_line;
use crate::shell::shell_word;
use crate::sources::{Choice, Source};
use crate::staging::Staging;
use crate::storage::{Position, Restored, WorkingCopy, nested_copies};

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
    /// Keep every acknowledged write, as a move must. This takes the history that the disks of a majority of
    /// the old voters have, or fails. replace then refuses to put the result over later data.
    #[arg(long)]
    pub require_majority: bool,
}

/// Writes a data directory for each replica in the file. Prints their paths, and what each source holds.
///
/// # Errors
///
/// Fails if the file lists no replicas, a source is in use or damaged, or the target exists or cannot be
/// written. With `require_majority`, fails unless exactly one history has a majority. Without it, fails if
/// there are several histories.
pub fn restore(arguments: &RestoreArguments) -> Result<(), Failure> {
    Builder::new_current_thread().build()?.block_on(run(arguments))
}

async fn run(arguments: &RestoreArguments) -> Result<(), Failure> {
    let RestoreArguments { config, from, alternatives, to, require_majority } = arguments;
    // An outline needs no key. Under systemd, the key's path exists only inside the unit.
    let file =
        Config::loader().environment_overrides().outline(config).map_err(|errors| errors.to_string())?;
    // `Staging` would advise deleting the target. That is safe in a move, whose second result cannot
    // overwrite later writes.
    if !require_majority && to.exists() {
        return Err(format!(
            "{} exists; if it is the result of this restore, go on with step 3 in RECOVERY.md, because a second restore \
             discards every write since the first; otherwise delete it, or give --to a new directory",
            to.display()
        )
        .into());
    }
    let staging = Staging::new(to)?;
    let (sources, greatest) = read_sources(from, alternatives, &staging).await?;
    let summaries = sources.iter().map(Source::to_string).collect::<Vec<_>>().join("\n");
    let sources = Vec::from_iter(&sources);
    let choice =
        if *require_majority { Choice::of_majority(&sources) } else { Choice::of_only_history(&sources) };
    let choice = choice.map_err(|problem| format!("{problem}\n{summaries}"))?;
    let copy = copy_of(choice.newest, greatest, &staging).await?;
    for source in &sources {
        refuse_newer_nested_copy(&source.path, &copy, &staging).await?;
    }
    let source = copy.source.clone();
    if copy.is_incomplete() {
        tracing::warn!(
            "the replica of {} was on probation, so it may lack acknowledged writes",
            source.display()
        );
    }
    for other in &choice.left_out {
        tracing::warn!("leaving out {}, because a majority has another history", other.path.display());
    }
    if !require_majority {
        // Even the sources of a majority prove nothing, because a backup may be older than its replica's last
        // write.
        let problem =
            choice.missing_majority().unwrap_or_else(|| "a backup or a copy may be out of date".into());
        tracing::warn!("{problem}; the result lacks any acknowledged write that is in none of the sources");
    }

    let members: BTreeMap<u64, BasicNode> =
        file.nodes.iter().map(|node| (node.id.0.into(), BasicNode::new(&node.address))).collect();
    let history = HistoryId::random()?;
    let superseded = require_majority.then(|| superseded_by(choice.newest, &sources));
    let restored = Restored::new(copy, members, history, superseded)?;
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
    Ok(print_line(&summaries)?)
}

/// Reads each source. Also returns a copy of the one with the greatest last entry, which is nearly always the
/// one to restore.
async fn read_sources(
    first: &Path,
    others: &[PathBuf],
    staging: &Staging,
) -> Result<(Vec<Source>, WorkingCopy), Failure> {
    let mut greatest = WorkingCopy::new(first, &staging.scratch()?).await?;
    let mut sources = vec![Source::of(&greatest)];
    for path in others {
        let mut other = WorkingCopy::new(path, &staging.scratch()?).await?;
        sources.push(Source::of(&other));
        if other.summary.position.last > greatest.summary.position.last {
            mem::swap(&mut greatest, &mut other);
        }
        other.delete()?;
    }
    Ok((sources, greatest))
}

/// Returns a copy of `source`. That is `existing`, or else takes its disk space.
async fn copy_of(source: &Source, existing: WorkingCopy, staging: &Staging) -> Result<WorkingCopy, Failure> {
    if existing.source == source.path {
        return Ok(existing);
    }
    existing.delete()?;
    let copy = WorkingCopy::new(&source.path, &staging.scratch()?).await?;
    if copy.summary != source.summary {
        let problem = "has changed while this command ran; stop its replica, and repeat the command";
        return Err(format!("{} {problem}", source.path.display()).into());
    }
    Ok(copy)
}

/// Returns the positions in other histories that a move from `chosen` knowingly leaves behind.
fn superseded_by(chosen: &Source, sources: &[&Source]) -> Vec<Position> {
    let history = chosen.summary.effective_position().history;
    let predecessor = chosen.summary.origin.as_ref().map(|origin| origin.source);
    let positions = sources.iter().map(|source| source.summary.effective_position()).chain(predecessor);
    positions.filter(|position| position.history != history).collect()
}

/// Fails if a directory inside `source` is newer than `chosen`. Running `cp -a DATA SOURCE` twice has that
/// result.
async fn refuse_newer_nested_copy(
    source: &Path,
    chosen: &WorkingCopy,
    staging: &Staging,
) -> Result<(), Failure> {
    for path in nested_copies(source) {
        match WorkingCopy::new(&path, &staging.scratch()?).await {
            Ok(nested) if nested.summary.position.last > chosen.summary.position.last => {
                return Err(format!(
                    "{} has a newer copy inside it, with {}; pass --from {}, or move that directory away",
                    source.display(),
                    nested.summary,
                    shell_word(&path)
                )
                .into());
            }
            Ok(older) => older.delete()?,
            Err(error) => tracing::warn!("a copy inside {} may be newer: {error}", source.display()),
        }
    }
    Ok(())
}
