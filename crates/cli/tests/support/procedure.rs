//! Parses the procedures in `docs/operating.md` and `docs/pair-secrets.md`, so that tests can run them as written.
//!
//! A step is a numbered item that starts with the machines to run it on, such as `1. **On replica 0**`.
//! Its actions take three forms:
//!
//! - the word "run" followed by inline code, on the step's first line;
//! - an `sh` block;
//! - a `toml` block, which edits `cluster.toml`. The phrase before the file name selects the [`Edit`].

use std::fs;

use replink_tests::packages::root;

/// One numbered step.
#[derive(Debug)]
pub struct Step {
    /// The bold text at the start of the step, without the word "On".
    pub machines: String,
    pub actions: Vec<Action>,
}

#[derive(Debug)]
pub enum Action {
    /// Runs a shell script.
    Run(String),
    /// Applies these TOML tables to `cluster.toml`.
    Edit(Edit, String),
}

#[derive(Clone, Copy, Debug)]
pub enum Edit {
    Write,
    Add,
    Replace,
    Remove,
}

/// The text of both pages.
pub struct Procedures(String);

impl Procedures {
    pub fn read() -> Self {
        let pages = ["docs/operating.md", "docs/pair-secrets.md"];
        Self(pages.map(|page| fs::read_to_string(root().join(page)).unwrap()).concat())
    }

    /// Returns the script that every shell runs before its first step.
    pub fn shell_helpers(&self) -> String {
        let (_, block) = self.section("Shell helpers").split_once("```sh\n").unwrap();
        block.split("```").next().unwrap().to_owned()
    }

    /// Returns the systemd table's replacement for a shell helper.
    pub fn systemd_helper(&self, function: &str) -> String {
        let start = format!("`{function}() {{");
        let (_, rest) = self.section("systemd").split_once(&start).unwrap_or_else(|| panic!("no {start}"));
        format!("{}{}\n", &start[1..], rest.split('`').next().unwrap())
    }

    /// Returns the steps of the procedure with this heading.
    pub fn steps(&self, heading: &str) -> Vec<Step> {
        let mut steps: Vec<Step> = Vec::new();
        let mut lines = self.section(heading).lines();
        // The prose since the start of the step or the previous block.
        let mut prose = String::new();
        while let Some(line) = lines.next() {
            if let Some(text) = list_item(line) {
                let (machines, rest) = text
                    .strip_prefix("**On ")
                    .and_then(|text| text.split_once("**"))
                    .unwrap_or_else(|| panic!("{heading}: the step names no machine: {line}"));
                let inline = rest.split_once(" run `").and_then(|(_, code)| code.split_once('`'));
                let actions = inline.map(|(script, _)| Action::Run(format!("{script}\n")));
                steps.push(Step { machines: machines.to_owned(), actions: actions.into_iter().collect() });
                prose.clear();
            }
            if let Some(language) = line.trim_start().strip_prefix("```") {
                let indent = line.len() - line.trim_start().len();
                let block: Vec<_> = lines.by_ref().take_while(|line| line.trim() != "```").collect();
                let block = block.iter().map(|line| line.get(indent..).unwrap_or_default());
                let block = block.collect::<Vec<_>>().join("\n") + "\n";
                let action = match language {
                    "sh" => Action::Run(block),
                    "toml" => Action::Edit(Edit::described_by(&prose), block),
                    _ => continue,
                };
                let step = steps.last_mut().unwrap_or_else(|| panic!("{heading}: a block outside any step"));
                step.actions.push(action);
                prose.clear();
            } else {
                prose += line;
                prose.push(' ');
            }
        }
        assert!(!steps.is_empty(), "{heading} has no steps");
        for step in &steps {
            assert!(!step.actions.is_empty(), "{heading}: the step on {} has no action", step.machines);
        }
        steps
    }

    /// Returns the text between this heading and the next heading.
    fn section(&self, heading: &str) -> &str {
        let (_, rest) =
            self.0.split_once(&format!("## {heading}\n")).unwrap_or_else(|| panic!("no heading {heading}"));
        // A shell comment starts with a single `#`, so it does not end the section.
        rest.split("\n##").next().unwrap()
    }
}

/// Returns the text of a numbered list item.
fn list_item(line: &str) -> Option<&str> {
    let (number, text) = line.split_once(". ")?;
    number.parse::<u8>().ok().map(|_| text)
}

impl Edit {
    fn described_by(prose: &str) -> Self {
        let (before, _) =
            prose.rsplit_once(" `cluster.toml`").unwrap_or_else(|| panic!("no file in: {prose}"));
        let phrases = [
            ("write", Self::Write),
            ("add this to", Self::Add),
            ("replace this table in", Self::Replace),
            ("remove this from", Self::Remove),
        ];
        let found = phrases.iter().find(|(phrase, _)| before.ends_with(phrase));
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
