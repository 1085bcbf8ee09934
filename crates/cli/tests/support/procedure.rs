//! Parses the procedures in `docs/operating.md`, `docs/pair-secrets.md` and the READMEs in `deploy`, so that
//! tests can run them as written.
//!
//! A step is a numbered item that starts with the machines to run it on, such as `1. **On replica 0**`.
//! Only the steps for Kubernetes name none. A step's actions run in the order of its text, and take these
//! forms:
//!
//! - the word "run" followed by inline code;
//! - the words "start it", "restart it" or "stop it", which stand for the service manager. A restart may
//!   continue "with the metrics address";
//! - the words "check that the others are linked", as a link. They stand for the command under "Readiness",
//!   and must precede each stop or restart;
//! - an `sh` block;
//! - a `toml` block, which edits the file that is named just before it. The phrase before that name selects
//!   the [`Edit`].

use std::fs;

use replink_tests::packages::root;

/// One numbered step.
#[derive(Debug)]
pub struct Step {
    /// The bold text at the start of the step, without the word "On". It is empty if there is none.
    pub machines: String,
    pub actions: Vec<Action>,
}

#[derive(Debug)]
pub enum Action {
    /// Runs a shell script.
    Run(String),
    /// Applies TOML tables to a file.
    Edit {
        edit: Edit,
        file: String,
        tables: String,
    },
    /// Starts the replica, possibly with a new address for its metrics.
    Start {
        metrics: Option<String>,
    },
    Stop,
    /// Checks that the other replicas are linked to each other.
    CheckOthers,
}

#[derive(Clone, Copy, Debug)]
pub enum Edit {
    Write,
    Add,
    Replace,
    Remove,
}

/// The pages with procedures. If two have the same heading, such as "Hot upgrade", the first counts.
const PAGES: [&str; 4] =
    ["docs/operating.md", "docs/pair-secrets.md", "deploy/kubernetes/README.md", "deploy/systemd/README.md"];

/// The text of each of the [`PAGES`].
pub struct Procedures(Vec<String>);

impl Procedures {
    pub fn read() -> Self {
        Self(PAGES.map(|page| fs::read_to_string(root().join(page)).unwrap()).into())
    }

    /// Returns the command that the service manager runs.
    pub fn service_command(&self) -> &str {
        self.first_script("Starting")
    }

    /// Returns the first `sh` block under this heading.
    pub fn first_script(&self, heading: &str) -> &str {
        let (_, block) = self.section(heading).split_once("```sh\n").unwrap();
        block.split("```").next().unwrap()
    }

    /// Returns the inline code under this heading that begins with `start`.
    pub fn inline_code(&self, heading: &str, start: &str) -> &str {
        let found = self.section(heading).split('`').find(|code| code.starts_with(start));
        found.unwrap_or_else(|| panic!("{heading} has no {start}"))
    }

    /// Returns the steps of the procedure with this heading.
    pub fn steps(&self, heading: &str) -> Vec<Step> {
        let mut steps = Vec::new();
        let mut lines = self.section(heading).lines().peekable();
        while let Some(line) = lines.next() {
            assert!(!line.starts_with("```"), "{heading}: a block outside any step");
            let Some(first_line) = list_item(line) else { continue };
            let mut text = format!("{first_line}\n");
            while let Some(line) = lines.next_if(|line| line.is_empty() || line.starts_with(' ')) {
                text.extend([line.trim_start(), "\n"]);
            }
            steps.push(Step::parse(&text));
        }
        assert!(!steps.is_empty(), "{heading} has no steps");
        steps
    }

    /// Returns the text between this heading and the next heading.
    fn section(&self, heading: &str) -> &str {
        let found = self.0.iter().find_map(|page| page.split_once(&format!("## {heading}\n")));
        let (_, rest) = found.unwrap_or_else(|| panic!("no heading {heading}"));
        // A shell comment starts with a single `#`, so it does not end the section.
        rest.split("\n##").next().unwrap()
    }
}

/// Returns the text of a numbered list item.
fn list_item(line: &str) -> Option<&str> {
    let (number, text) = line.split_once(". ")?;
    number.parse::<u8>().ok().map(|_| text)
}

impl Step {
    fn parse(text: &str) -> Self {
        let parts = text.strip_prefix("**On ").and_then(|text| text.split_once("**"));
        let (machines, rest) = parts.unwrap_or(("", text));
        let mut actions = Vec::new();
        // Prose and blocks alternate.
        let mut pieces = rest.split("```");
        while let Some(prose) = pieces.next() {
            let prose = prose.replace('\n', " ");
            actions.extend(actions_in_prose(&prose));
            match pieces.next().and_then(|block| block.split_once('\n')) {
                Some(("sh", script)) => actions.push(Action::Run(script.to_owned())),
                Some(("toml", tables)) => {
                    let (phrase, file) = prose.trim_end_matches([' ', ':', '`']).rsplit_once(" `").unwrap();
                    actions.push(Action::Edit {
                        edit: Edit::described_by(phrase),
                        file: file.to_owned(),
                        tables: tables.to_owned(),
                    });
                }
                _ => {}
            }
        }
        assert!(!actions.is_empty(), "the step has no action: {text}");
        let mut unchecked = actions.iter().take_while(|action| !matches!(action, Action::CheckOthers));
        assert!(!unchecked.any(|action| matches!(action, Action::Stop)), "a stop without a check: {text}");
        Self { machines: machines.to_owned(), actions }
    }
}

fn actions_in_prose(prose: &str) -> Vec<Action> {
    let mut actions = Vec::new();
    for (index, _) in prose.match_indices(' ') {
        let rest = &prose[index + 1..];
        if let Some(code) = rest.strip_prefix("run `") {
            actions.push(Action::Run(code.split('`').next().unwrap().to_owned()));
        } else if rest.starts_with("[check that the others are linked]") {
            actions.push(Action::CheckOthers);
        } else if rest.starts_with("stop it") {
            actions.push(Action::Stop);
        } else if rest.starts_with("start it") {
            actions.push(Action::Start { metrics: None });
        } else if let Some(rest) = rest.strip_prefix("restart it") {
            let address =
                rest.strip_prefix(" with the metrics address ").and_then(|rest| rest.split(". ").next());
            actions.extend([Action::Stop, Action::Start { metrics: address.map(str::to_owned) }]);
        }
    }
    actions
}

impl Edit {
    fn described_by(prose: &str) -> Self {
        let phrases = [
            ("write", Self::Write),
            ("add this to", Self::Add),
            ("replace this table in", Self::Replace),
            ("remove this from", Self::Remove),
        ];
        let found = phrases.iter().find(|(phrase, _)| prose.ends_with(phrase));
        found.unwrap_or_else(|| panic!("unknown kind of edit: {prose}")).1
    }

    /// Returns `file` with the tables in `fragment` applied.
    pub fn apply(self, file: &str, fragment: &str) -> String {
        let mut tables = split_tables(file);
        for table in split_tables(fragment) {
            let found = tables.iter().position(|other| identity(other) == identity(&table));
            match (self, found) {
                (Self::Write | Self::Add, None) => tables.push(table),
                (Self::Replace, Some(index)) => tables[index] = table,
                (Self::Remove, Some(index)) => drop(tables.remove(index)),
                _ => panic!("cannot apply {self:?} of\n{table}\nto\n{file}"),
            }
        }
        tables.concat()
    }
}

/// Splits TOML text into tables, each with its header and without indentation.
fn split_tables(toml: &str) -> Vec<String> {
    let mut tables: Vec<String> = Vec::new();
    for line in toml.lines().map(str::trim_start).filter(|line| !line.is_empty()) {
        if line.starts_with('[') {
            tables.push(String::new());
        }
        tables.last_mut().unwrap().extend([line, "\n"]);
    }
    tables
}

/// Returns the lines that identify a table: its header and, for a replica, the `id` line after it.
fn identity(table: &str) -> Vec<&str> {
    let lines = if table.starts_with("[[") { 2 } else { 1 };
    table.lines().take(lines).collect()
}
