//! Runs the tests that reach a mutant, to find out whether any of them detects it.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant, SystemTime};

use serde::{Deserialize, Serialize};

use crate::Failure;

/// The longest that a test may take during profiling to count as fast.
const FAST_MAX: Duration = Duration::from_secs(1);

/// The result of testing one mutant.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Outcome {
    /// A test failed.
    Caught,
    /// The tests timed out.
    TimedOut,
    /// Tests reach the mutant, and all that ran passed.
    Missed,
    /// No test reaches the mutant.
    Unreached,
}

#[derive(Serialize, Deserialize)]
struct Test {
    name: String,
    duration: Duration,
    /// The numbers of the mutants that the test reaches.
    reaches: BTreeSet<u32>,
}

/// The cached profile of a test binary. It is valid while the binary's modification time equals `built`.
#[derive(Serialize, Deserialize)]
struct Profile {
    built: SystemTime,
    tests: Vec<Test>,
}

/// The tests of all binaries, fastest first.
pub(crate) struct Tests<'a>(Vec<(&'a TestProgram, Test)>);

impl<'a> Tests<'a> {
    /// Runs each test alone and without a mutant, to record its duration and the mutants that it reaches.
    /// Caches the results for each binary in `folder`.
    pub(crate) fn profile(programs: &'a [TestProgram], folder: &Path) -> Result<Self, Failure> {
        fs::create_dir_all(folder)?;
        let mut all = Vec::new();
        for program in programs {
            let built = fs::metadata(&program.path)?.modified()?;
            let known = folder.join(program.path.file_name().unwrap_or_default()).with_extension("json");
            let kept = fs::read(&known).ok().and_then(|bytes| serde_json::from_slice::<Profile>(&bytes).ok());
            let profile = match kept.filter(|profile| profile.built == built) {
                Some(profile) => profile,
                None => Profile { built, tests: program.profile(&folder.join("asked"))? },
            };
            fs::write(known, serde_json::to_vec(&profile)?)?;
            all.extend(profile.tests.into_iter().map(|test| (program, test)));
        }
        all.sort_by_key(|(_, test)| test.duration);
        Ok(Self(all))
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    /// Runs the tests that reach mutant `number`, fastest first, until one fails. `fast` selects either the
    /// fast tests or the slow ones.
    pub(crate) fn run_mutant(&self, number: u32, fast: bool) -> Result<Outcome, Failure> {
        let selects =
            |(_, test): &&(_, Test)| test.reaches.contains(&number) && fast == (test.duration <= FAST_MAX);
        let selected: Vec<_> = self.0.iter().filter(selects).collect();
        let (mut rest, mut batch_len) = (&selected[..], 4);
        while !rest.is_empty() {
            let (now, later) = rest.split_at(rest.len().min(batch_len));
            (rest, batch_len) = (later, batch_len * 4);
            let mut programs = BTreeMap::<&TestProgram, Vec<&Test>>::new();
            for (program, test) in now {
                programs.entry(program).or_default().push(test);
            }
            for (program, tests) in programs {
                let usual: Duration = tests.iter().map(|test| test.duration).sum();
                let mut arguments = vec!["--exact"];
                arguments.extend(tests.iter().map(|test| test.name.as_str()));
                let run = |at_most| {
                    let mut run = program.command(&arguments, at_most);
                    run.env("REPLINK_MUTANT", number.to_string()).output().map(|output| output.status.code())
                };
                let mut ended = run(usual * 3 + Duration::from_secs(5))?;
                if let Some(124 | 137) = ended {
                    // The machine may only be busy, so retry with a longer timeout.
                    ended = run(usual * 10 + Duration::from_secs(30))?;
                }
                match ended {
                    Some(0) => {}
                    Some(124 | 137) => return Ok(Outcome::TimedOut),
                    _ => return Ok(Outcome::Caught),
                }
            }
        }
        let reached = self.0.iter().any(|(_, test)| test.reaches.contains(&number));
        Ok(if reached { Outcome::Missed } else { Outcome::Unreached })
    }
}

/// A test binary.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct TestProgram {
    pub(crate) path: PathBuf,
    pub(crate) package_folder: PathBuf,
}

impl TestProgram {
    fn profile(&self, reached_log: &Path) -> Result<Vec<Test>, Failure> {
        let listed = self.command(&["--list", "--format=terse"], Duration::from_secs(60)).output()?;
        let mut tests = Vec::new();
        for name in String::from_utf8(listed.stdout)?.lines().filter_map(|line| line.strip_suffix(": test")) {
            let _ = fs::remove_file(reached_log);
            let began = Instant::now();
            let mut run = self.command(&["--exact", name], Duration::from_secs(120));
            if !run.env("REPLINK_MUTANTS_ASKED", reached_log).output()?.status.success() {
                eprintln!("skipped, because it fails without a mutant: {name} of {}", self.path.display());
                continue;
            }
            let duration = began.elapsed();
            let reaches = fs::read_to_string(reached_log).unwrap_or_default();
            let reaches = reaches.lines().map(str::parse).collect::<Result<_, _>>()?;
            tests.push(Test { name: name.to_owned(), duration, reaches });
        }
        Ok(tests)
    }

    /// Builds a command that runs the binary in its package's directory, as `cargo test` does, under
    /// `timeout`.
    fn command(&self, arguments: &[&str], at_most: Duration) -> Command {
        let mut command = Command::new("timeout");
        command.arg("--kill-after=1").arg(at_most.as_secs().to_string()).arg(&self.path).args(arguments);
        // The slow tests detect mutants too.
        command.arg("--include-ignored");
        // Limit the simulation: 2,000 seeds would exceed the timeout.
        command.env("REPLINK_SEEDS", "200").current_dir(&self.package_folder);
        command
    }
}
