//! `replink rotate`: a cluster gets a new key in two steps. What was done before, by this command or by hand, shows in
//! the files and in the replicas' metrics, so that it goes on wherever it was stopped.

mod credentials;
mod edit;
mod files;
mod replica;

use std::collections::BTreeSet;
use std::process::ExitCode;
use std::thread;
use std::time::{Duration, Instant};

use replink_transport::config::Address;
use replink_transport::frame::{KeyId, ReplicaId};

use self::files::{ConfigFile, Stage};
use self::replica::{GONE, Obstacle, Replica};
use crate::arguments::RotateOptions;
use crate::exit::fail;
use crate::output;

/// The exit code of a rotation that is not over.
const STOPPED: u8 = 4;

/// How long a replica may take to read its configuration again.
const RELOAD_MAX: Duration = Duration::from_secs(30);

/// How long to wait without a word.
const QUIET_MAX: Duration = Duration::from_secs(2);

const ASK_AGAIN: Duration = Duration::from_millis(200);

pub(crate) fn run(options: &RotateOptions) -> ExitCode {
    let mut rotation = match Rotation::read(options) {
        Ok(rotation) => rotation,
        Err(problem) => return fail(problem),
    };
    match rotation.run() {
        Ok(()) if rotation.is_untold => fail("the rotation is done, but its report can't be written"),
        Ok(()) => ExitCode::SUCCESS,
        Err(Obstacle { problem, cure }) => {
            let state = if rotation.has_begun() { "stopped" } else { "nothing was changed" };
            fail(format_args!(
                "{state}: {problem}\n{cure}\nThen run this command again: it goes on from here."
            ));
            ExitCode::from(STOPPED)
        }
    }
}

struct Rotation {
    files: Vec<ConfigFile>,
    metrics: Vec<Address>,
    new: KeyId,
    roster: BTreeSet<ReplicaId>,
    /// Every replica that was asked, by its id, with the one of the files that it has its configuration from.
    members: Vec<(ReplicaId, Address, Option<usize>)>,
    wait: Duration,
    /// Nobody reads what this command says. That stops nothing half-way.
    is_untold: bool,
}

impl Rotation {
    /// Reads all files, and changes none.
    fn read(options: &RotateOptions) -> Result<Self, String> {
        let read = |path: &std::path::PathBuf| ConfigFile::read(path, &options.new_key);
        let files = options.config.iter().map(read).collect::<Result<Vec<_>, _>>()?;
        let first = files.first().ok_or("no file to change: give --config")?;
        if let Some(other) = files.iter().find(|file| file.config.cluster != first.config.cluster) {
            return Err(format!("{} and {} are of two clusters", first.path.display(), other.path.display()));
        }
        if let Some(other) = files.iter().find(|file| file.new != first.new) {
            let (first, other) = (first.path.display(), other.path.display());
            return Err(format!("{first} and {other} make two keys of one secret: compare cluster.auth.app"));
        }
        let nodes = files.iter().flat_map(|file| &file.config.nodes);
        Ok(Self {
            metrics: options.metrics.clone(),
            new: first.new,
            roster: nodes.map(|node| node.id).collect(),
            members: Vec::new(),
            wait: options.wait,
            is_untold: false,
            files,
        })
    }

    /// Whether any file is in the middle of a rotation, or behind it.
    fn has_begun(&self) -> bool {
        self.files.iter().any(|file| file.stage() > Stage::Old)
    }

    fn run(&mut self) -> Result<(), Obstacle> {
        let mut replicas = self.metrics.iter().map(Replica::ask).collect::<Result<Vec<_>, _>>()?;
        let asked: BTreeSet<_> = replicas.iter().map(|replica| replica.id).collect();
        if asked.len() < replicas.len() || !asked.is_subset(&self.roster) {
            let found = replicas.iter().map(|found| format!("{} is replica {}", found.address, found.id));
            return Err(Obstacle::new(
                found.collect::<Vec<_>>().join(", "),
                "Give --metrics once for each replica of cluster.nodes.",
            ));
        }
        // H-1: the lower id dials, and makes links anew at once. Where the other end is first, that one waits two seconds
        // for it, and then can't send for a moment.
        replicas.sort_by_key(|replica| replica.id);
        let file_of = |replica: &Replica| self.files.iter().position(|file| replica.has(file));
        self.members =
            replicas.iter().map(|replica| (replica.id, replica.address.clone(), file_of(replica))).collect();
        for replica in &replicas {
            let file = file_of(replica).map(|index| &self.files[index]);
            if let Some(file) = file.filter(|file| file.stage() == Stage::New && !replica.knows(self.new)) {
                return Err(Obstacle::new(
                    format!(
                        "{} has the new key as its only one, and replica {} runs with another: most likely the new key \
                         was written over that one, which is on no disk then",
                        file.path.display(),
                        replica.id
                    ),
                    "Put the old key back, from a backup or another machine, and draw the new one into a file of its own. \
                     Restart no replica before that.",
                ));
            }
        }
        let was_done = self.files.iter().all(|file| file.stage() == Stage::New)
            && replicas.iter().all(|replica| replica.lacks(Stage::New, self.new).is_none());
        self.say(&format!("the new key is {}", self.new));
        self.step(Stage::Both)?;
        let unknown: Vec<_> = self.roster.difference(&asked).map(ToString::to_string).collect();
        if !unknown.is_empty() {
            return Err(Obstacle::new(
                format!("nobody was asked whether replica {} offers the new key", unknown.join(", ")),
                format!(
                    "The old key can go once all do. Run this command on their machines too, and give --metrics for \
                     every replica. {GONE}"
                ),
            ));
        }
        self.wait_for_all_links(Stage::Both)?;
        self.step(Stage::New)?;
        self.wait_for_all_links(Stage::New)?;
        self.report_end(was_done);
        Ok(())
    }

    fn report_end(&mut self, was_done: bool) {
        self.say(if was_done {
            // Whoever runs this again after a rotation expects it. Whoever gave the old key by mistake has to hear it.
            "done: this key was the only one on every replica already, and nothing was rotated"
        } else {
            "done: the new key is the only one on every replica"
        });
        let retired: BTreeSet<_> = self.files.iter().flat_map(|file| file.retired.clone()).collect();
        if !retired.is_empty() {
            let files = retired.into_iter().collect::<Vec<_>>().join(", ");
            self.say(&format!("the key in {files} is retired: delete the file, on every machine"));
        }
    }

    /// Brings one replica after the other to `stage`, with its file where that is one of ours.
    fn step(&mut self, stage: Stage) -> Result<(), Obstacle> {
        self.say(match stage {
            Stage::New => "step 2 of 2: accept no other key",
            Stage::Old | Stage::Both => "step 1 of 2: offer the new key, and still accept the old one",
        });
        let members = self.members.clone();
        // Nobody says that he has these. They may be on their way to other machines.
        for index in 0..self.files.len() {
            if members.iter().all(|(.., file)| *file != Some(index)) {
                self.change(index, stage)?;
            }
        }
        for (_, address, file) in &members {
            if let Some(index) = *file {
                self.change(index, stage)?;
                self.reload(address, index, stage)?;
            }
            // Where nothing but the configuration changes, all may take step 1 at once. In step 2, and where replicas are
            // restarted, this one has its links anew before the next has its turn: on this machine or another.
            if stage == Stage::New || self.files.iter().any(|file| file.is_credential) {
                self.wait_for_links(address, stage)?;
            }
        }
        let new = self.new;
        members.iter().try_for_each(|(_, address, _)| {
            self.wait_for(address, self.wait, |replica| replica.lacks(stage, new))
        })
    }

    fn wait_for_all_links(&mut self, stage: Stage) -> Result<(), Obstacle> {
        self.members.clone().iter().try_for_each(|(_, address, _)| self.wait_for_links(address, stage))
    }

    fn wait_for_links(&mut self, address: &Address, stage: Stage) -> Result<(), Obstacle> {
        let new = self.new;
        self.wait_for(address, self.wait, |replica| {
            replica.lacks(stage, new).or_else(|| replica.links_lack(stage, new))
        })
    }

    fn change(&mut self, index: usize, stage: Stage) -> Result<(), Obstacle> {
        const CURE: &str =
            "Mend that. Whoever runs this has to be allowed to write the file and the folder that it is in.";

        let file = &mut self.files[index];
        let path = file.path.display().to_string();
        if file.bring_to(stage).map_err(|problem| Obstacle::new(problem, CURE))? {
            self.say(&format!("  {path}: changed"));
        }
        Ok(())
    }

    /// Has a replica take its file in, where it does not run with it yet.
    fn reload(&mut self, address: &Address, index: usize, stage: Stage) -> Result<(), Obstacle> {
        let (new, replica) = (self.new, Replica::ask(address)?);
        let id = replica.id;
        if replica.lacks(stage, new).is_none() {
            self.say(&format!("  replica {id}: has it"));
            return Ok(());
        }
        let path = self.files[index].path.display().to_string();
        if self.files[index].is_credential {
            if stage < Stage::New {
                // Without it the replica would not come back: its configuration names the new key by now.
                let setting = self.files[index].credential_setting();
                self.say(&format!("  replica {id}: if its unit names each key, first add to it: {setting}"));
            }
            self.say(&format!("  replica {id}: restart it now; it is given its keys when it starts"));
            return Ok(());
        }
        if let Err(error) = replica.reload() {
            // The others need not wait for that, and it is waited for in the end.
            self.say(&format!("  replica {id}: {error}. Have it read {path} again: SIGHUP, or a restart"));
            return Ok(());
        }
        let (failed, mut is_refused) = (replica.failed_reloads(), false);
        self.wait_for(address, RELOAD_MAX, |replica| {
            is_refused = replica.failed_reloads() > failed;
            replica.lacks(stage, new).filter(|_| !is_refused)
        })?;
        if is_refused {
            let problem = format!("replica {id} can't take in {path}, and goes on as before");
            return Err(Obstacle::new(problem, "Its log says why: mend that."));
        }
        self.say(&format!("  replica {id}: has it now"));
        Ok(())
    }

    /// Asks a replica until it lacks nothing, for this long at most.
    fn wait_for(
        &mut self,
        address: &Address,
        wait: Duration,
        mut lacks: impl FnMut(&Replica) -> Option<Obstacle>,
    ) -> Result<(), Obstacle> {
        let (began, mut told) = (Instant::now(), None);
        loop {
            let obstacle = match Replica::ask(address) {
                Ok(replica) => lacks(&replica),
                Err(obstacle) => Some(obstacle),
            };
            let Some(obstacle) = obstacle else { return Ok(()) };
            if began.elapsed() >= wait {
                return Err(obstacle);
            }
            if began.elapsed() >= QUIET_MAX && told.as_ref() != Some(&obstacle) {
                self.say(&format!("  waiting: {}\n    {}", obstacle.problem, obstacle.cure));
                told = Some(obstacle);
            }
            thread::sleep(ASK_AGAIN);
        }
    }

    fn say(&mut self, line: &str) {
        self.is_untold |= output::print(&output::Text::line(line)).is_err();
    }
}
