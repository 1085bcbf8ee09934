//! The documents tell of every option, key, event and metric, and of none that there is not.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};

use clap::{Arg, Command};
use replink_tests::snapshot;
use replink_transport::config::{Config, SystemSources};
use replink_transport::exchange::UnreachableReason;
use replink_transport::frame::Status;
use replink_transport::mesh::DownReason;

use crate::completions::shown;
use crate::metrics;

fn root() -> &'static Path {
    Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../.."))
}

fn document(name: &str) -> String {
    fs::read_to_string(root().join(name)).unwrap()
}

/// What people read who run replicas.
fn documents() -> Vec<(PathBuf, String)> {
    let docs = fs::read_dir(root().join("docs")).unwrap().map(|entry| entry.unwrap().path());
    let pages = docs.filter(|path| path.extension().is_some_and(|extension| extension == "md"));
    let readmes = ["README.md", "crates/cli/README.md"].map(|name| root().join(name));
    let all: Vec<_> =
        pages.chain(readmes).map(|path| (path.clone(), fs::read_to_string(path).unwrap())).collect();
    assert!(all.len() > 8, "looked in the wrong place");
    all
}

/// The lines of a document from this heading up to the next of the same depth or above.
fn section<'a>(document: &'a str, heading: &str) -> Vec<&'a str> {
    let depth = heading.split(' ').next().unwrap().len();
    let is_next = |line: &&str| {
        let hashes = line.len() - line.trim_start_matches('#').len();
        hashes > 0 && hashes <= depth
    };
    let mut lines = document.lines().skip_while(|line| *line != heading);
    assert!(lines.next().is_some(), "no {heading}");
    lines.take_while(|line| !is_next(line)).collect()
}

/// The pieces of code in a line.
fn code(line: &str) -> impl Iterator<Item = &str> {
    line.split('`').skip(1).step_by(2)
}

/// The code in the column `index` of the rows of all tables in `lines`.
fn column<'a>(lines: &[&'a str], index: usize) -> Vec<&'a str> {
    let cells =
        lines.iter().filter(|line| line.starts_with('|')).filter_map(|line| line.split('|').nth(index + 1));
    cells.flat_map(code).collect()
}

fn assert_same<'t, 'k>(
    what: &str,
    told: impl IntoIterator<Item = &'t str>,
    known: impl IntoIterator<Item = &'k str>,
) {
    let told: BTreeSet<_> = told.into_iter().map(str::to_owned).collect();
    let known: BTreeSet<_> = known.into_iter().map(str::to_owned).collect();
    let found: [Vec<_>; 2] = [known.difference(&told).collect(), told.difference(&known).collect()];
    assert_eq!(found, [[""; 0]; 2], "{what}: those that nobody is told of, and those that there are not");
}

/// `docs/command.md` is what `--help` says; `just command-reference` writes it anew.
#[test]
fn every_option_has_its_row() {
    let mut page =
        "# Options of the command\n\nWhat `replink COMMAND --help` says. What the commands are for is in \
                    [operations.md](operations.md#the-command).\n"
            .to_owned();
    for command in shown().get_subcommands() {
        describe(command, &mut page);
    }
    snapshot::check("../../docs/command.md", &page);
}

fn describe(command: &Command, page: &mut String) {
    let about = command.get_about().unwrap();
    writeln!(page, "\n## `replink {}`\n\n{about}.\n", command.get_name()).unwrap();
    page.push_str("| option | default | means |\n|---|---|---|\n");
    for argument in command.get_arguments().filter(|argument| !argument.is_hide_set()) {
        let defaults =
            argument.get_default_values().iter().map(|value| format!("`{}`", value.to_string_lossy()));
        let default = match defaults.collect::<Vec<_>>().join(" ") {
            _ if argument.is_required_set() => "*must be given*".to_owned(),
            // A switch is off unless it is there.
            _ if !argument.get_action().takes_values() => String::new(),
            default => default,
        };
        // What depends on something is said in words.
        let meaning = meaning(argument);
        let (meaning, default) = match meaning.split_once(" [default: ") {
            Some((meaning, default)) => (meaning, default.trim_end_matches(']').to_owned()),
            None => (meaning.as_str(), default),
        };
        writeln!(page, "| `{}` | {default} | {meaning} |", usage(argument)).unwrap();
    }
    if let Some(more) = command.get_after_help() {
        writeln!(page, "\n{more}").unwrap();
    }
}

fn usage(argument: &Arg) -> String {
    let values = argument.get_value_names().filter(|_| argument.get_action().takes_values());
    let value = values.map(|names| names.join(" ")).unwrap_or_default();
    let many = argument.get_num_args().is_some_and(|count| count.max_values() > 1);
    let value = value + if many { "…" } else { "" };
    match argument.get_long() {
        Some(long) => format!("--{long} {value}").trim_end().to_owned(),
        None => value,
    }
}

fn meaning(argument: &Arg) -> String {
    let mut meaning = argument.get_help().unwrap().to_string();
    let values = argument.get_possible_values();
    if argument.get_action().takes_values() && !values.is_empty() {
        let told = values.iter().map(|value| {
            let help = value.get_help().map(|help| format!(" ({help})")).unwrap_or_default();
            format!("`{}`{help}", value.get_name())
        });
        write!(meaning, ": {}", told.collect::<Vec<_>>().join(", ")).unwrap();
    }
    meaning
}

/// Options that documents name by themselves, and that other programs have.
const OF_OTHERS: [&str; 6] = ["health-cmd", "help", "network", "tmpfs", "ulimit", "workspace"];

/// Whoever types what a document has finds that it is there.
#[test]
fn the_documents_name_no_other_command_or_option() {
    let command = shown();
    let mut found = 0;
    for (path, text) in documents() {
        for piece in pieces(&text) {
            if let Some(option) = piece.strip_prefix("--").and_then(|option| option.split([' ', '=']).next())
            {
                let known = command.get_subcommands().flat_map(Command::get_arguments);
                let is_known = known.into_iter().any(|argument| argument.get_long() == Some(option));
                assert!(
                    is_known || OF_OTHERS.contains(&option),
                    "{}: nothing has --{option}",
                    path.display()
                );
            }
            for words in calls(&piece, &command) {
                let told = format!("{}: {piece}", path.display());
                let name = words[0];
                let subcommand =
                    command.find_subcommand(name).unwrap_or_else(|| panic!("no {name} in {told}"));
                for option in words.iter().filter_map(|word| word.strip_prefix("--")) {
                    let option = option.split(['=', ']', ')', ',']).next().unwrap();
                    let known =
                        subcommand.get_arguments().any(|argument| argument.get_long() == Some(option));
                    assert!(known || option == "help", "{name} has no --{option}: {told}");
                    found += 1;
                }
            }
        }
    }
    assert!(found > 40, "only {found} options were found");
}

/// All code of a document: what is between backticks, and the lines of blocks, with those that go on put together.
fn pieces(text: &str) -> Vec<String> {
    let text = text.replace("\\\n", " ");
    let (mut is_block, mut pieces) = (false, Vec::new());
    for line in text.lines() {
        if line.trim_start().starts_with("```") {
            is_block = !is_block;
        } else if is_block {
            pieces.push(line.to_owned());
        } else {
            pieces.extend(code(line).map(str::to_owned));
        }
    }
    pieces
}

/// The calls of `replink` in a piece of code, each from its subcommand to its end. Where that is plain, the name of the
/// command may be left out.
fn calls<'a>(piece: &'a str, command: &Command) -> Vec<Vec<&'a str>> {
    let ends = |word: &&&str| !["|", "&&", ">", "||", "#"].contains(*word) && !word.ends_with([';', ')']);
    let words: Vec<_> = piece.split_whitespace().collect();
    let is_name = |word: &str| word.chars().all(|character| character.is_ascii_lowercase());
    let called = |at: usize| words[at..].iter().take_while(ends).copied().collect::<Vec<_>>();
    let short = words.first().is_some_and(|first| command.find_subcommand(first).is_some());
    let is_short = short && words.get(1).is_some_and(|second| second.starts_with("--"));
    let named = (1..words.len()).filter(|&at| {
        let before = words[at - 1].trim_start_matches(['(', '$']);
        let is_call = before == "replink" || before.ends_with("/replink");
        // What follows an option is its value, and not the command.
        let is_value = at > 1 && words[at - 2].starts_with('-');
        is_call && !is_value && is_name(words[at]) && !words[..at].contains(&"cargo")
    });
    named.map(called).chain(is_short.then(|| called(0))).filter(|call| !call.is_empty()).collect()
}

/// The keys that a file may have are those that its errors name.
#[test]
fn every_key_of_the_configuration_has_its_row() {
    let text =
        "[cluster]\nzz = 1\n[cluster.auth]\nzz = 1\n[cluster.link]\nzz = 1\n[[cluster.nodes]]\nzz = 1\n";
    let errors = Config::parse(text, Path::new("cluster.toml"), &SystemSources).unwrap_err();
    let configuration = document("docs/configuration.md");
    let mut all = BTreeSet::new();
    let mut sections = 0;
    for cure in errors.iter().map(|error| &error.cure) {
        let Some((header, keys)) = cure.split_once(" takes ") else { continue };
        let keys: Vec<_> = keys.split(", ").filter(|key| !["auth", "link", "nodes"].contains(key)).collect();
        let lines = section(&configuration, &format!("## `{header}`"));
        let first_table =
            lines.iter().skip_while(|line| !line.starts_with('|')).take_while(|line| line.starts_with('|'));
        assert_same(header, column(&first_table.copied().collect::<Vec<_>>(), 0), keys.iter().copied());
        let table = header.trim_matches(['[', ']']);
        all.extend(keys.iter().map(|key| format!("{table}.{key}")));
        sections += 1;
    }
    assert_eq!(sections, 4, "{errors}");
    all.extend(
        ["cluster.auth", "cluster.link", "cluster.nodes", "cluster.toml", "cluster.key", "cluster.rs"]
            .map(str::to_owned),
    );
    for (path, text) in documents() {
        for piece in text.lines().flat_map(code).filter(|piece| piece.starts_with("cluster.")) {
            let key = piece.split([' ', '[', '=']).next().unwrap();
            assert!(all.contains(key), "{}: there is no {piece}", path.display());
        }
    }
}

#[test]
fn every_event_and_every_reason_has_its_row() {
    let operations = document("docs/operations.md");
    let source = include_str!("serve/event.rs");
    let names = source.split("fn name(").nth(1).unwrap().split("fn ").next().unwrap();
    let events = section(&operations, "## Events");
    let table = |head: &str| {
        let rows = events.iter().skip_while(|line| !line.starts_with(head)).skip(1);
        rows.take_while(|line| line.starts_with('|')).copied().collect::<Vec<_>>()
    };
    assert_same("events", column(&table("| event |"), 0), names.split('"').skip(1).step_by(2));
    assert_same("reasons of down", column(&table("| `reason` of `down` |"), 0), DownReason::NAMES);

    let told = section(&operations, "## What is told where");
    let unreachable: Vec<_> = told.iter().filter(|line| line.contains("`unreachable`")).copied().collect();
    let reasons = column(&unreachable, 1)
        .into_iter()
        .filter(|word| !["unreachable", "warning", "accept", "peer"].contains(word));
    assert_same("reasons of unreachable", reasons, UnreachableReason::ALL.map(UnreachableReason::name));

    let known = (1..=u8::MAX).map(Status).filter_map(Status::name);
    let rows = section(&operations, "## Statuses");
    let statuses =
        rows.iter().filter(|line| line.starts_with("| ")).filter_map(|line| line.split('|').nth(2));
    let statuses = statuses
        .map(str::trim)
        .filter(|status| !["status", "unknown"].contains(status) && !status.contains(' '));
    assert_same("statuses", statuses.filter(|status| !status.starts_with("at the")), known);
}

#[test]
fn every_metric_has_its_row_and_there_is_no_other() {
    let page = metrics::example_page();
    let known: BTreeSet<&str> =
        page.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split(' ').next()).collect();
    let operations = document("docs/operations.md");
    let rows = section(&operations, "## Metrics");
    let told = column(&rows, 0).into_iter().filter(|name| name.starts_with("replink_"));
    assert_same("metrics", told, known.iter().copied().filter(|name| name.starts_with("replink_")));

    for name in known.iter().filter(|name| !name.starts_with("replink_")) {
        assert!(operations.contains(&format!("`{name}`")), "{name} is not in docs/operations.md");
    }

    let of_crates = [
        "replink_transport",
        "replink_frame",
        "replink_handshake",
        "replink_tokio",
        "replink_requests",
        "replink_c",
    ];
    let rules = ["alerts.yml", "alerts_test.yml"].map(|name| root().join("deploy/observability").join(name));
    let rules = rules.map(|path| (path.clone(), fs::read_to_string(path).unwrap()));
    for (path, text) in documents().into_iter().chain(rules) {
        let words = text.split(|character: char| !character.is_ascii_alphanumeric() && character != '_');
        for word in words.filter(|word| word.starts_with("replink_") && !word.ends_with('_')) {
            let ends = ["_bucket", "_sum", "_count"].into_iter().find_map(|end| word.strip_suffix(end));
            let is_known = known.contains(word) || ends.is_some_and(|name| known.contains(name));
            assert!(is_known || of_crates.contains(&word), "{}: there is no {word}", path.display());
        }
    }
    // There their prefix is left out.
    for name in column(&section(&operations, "## What is told where"), 3) {
        let name = name.split(['{', ' ']).next().unwrap();
        let is_known = known.contains(name) || known.contains(format!("replink_{name}").as_str());
        assert!(is_known || name.starts_with('/'), "there is no {name}");
    }
}
