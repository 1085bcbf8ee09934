//! `replink completions` and `replink man`, both generated from the clap definition.

use std::io;
use std::path::Path;
use std::process::ExitCode;

use clap::{Command, CommandFactory};
use clap_mangen::Man;

use crate::arguments::{Arguments, CompletionsOptions, ManOptions};
use crate::exit::fail;
use crate::output;

/// Prints the completion script for a shell.
pub(crate) fn completions(options: &CompletionsOptions) -> ExitCode {
    let mut script = Vec::new();
    clap_complete::generate(options.shell, &mut shown(), "replink", &mut script);
    exit_code(output::print_unbuffered(&script))
}

/// Prints the main manual page, or writes all pages to `--out`.
pub(crate) fn man(options: &ManOptions) -> ExitCode {
    if let Some(directory) = &options.out {
        return exit_code(write_pages(directory));
    }
    let mut text = Vec::new();
    exit_code(page(shown()).render(&mut text).and_then(|()| output::print_unbuffered(&text)))
}

fn write_pages(directory: &Path) -> io::Result<()> {
    std::fs::create_dir_all(directory)?;
    let mut command = shown();
    command.build();
    for subcommand in command.get_subcommands().cloned() {
        page(subcommand).generate_to(directory)?;
    }
    page(command).generate_to(directory).map(drop)
}

/// Builds a manual page without a date, so that the output is reproducible.
fn page(command: Command) -> Man {
    let source = concat!("replink ", env!("CARGO_PKG_VERSION"));
    // With an empty date, roff would take the next field of the header for the date.
    Man::new(command).date("\"\"").source(source).manual("replink")
}

/// Returns the command definition without hidden subcommands, which `clap_complete` would otherwise offer.
pub(crate) fn shown() -> Command {
    let full = Arguments::command().disable_help_subcommand(true);
    let subcommands: Vec<_> =
        full.get_subcommands().filter(|command| !command.is_hide_set()).cloned().collect();
    let about = full.get_about().cloned().unwrap_or_default();
    let footer = full.get_after_long_help().cloned().unwrap_or_default();
    Command::new("replink")
        .version(env!("CARGO_PKG_VERSION"))
        .about(about)
        .after_long_help(footer)
        .disable_help_subcommand(true)
        .subcommand_required(true)
        .subcommands(subcommands)
}

fn exit_code(result: io::Result<()>) -> ExitCode {
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => fail(format_args!("can't write the output: {error}")),
    }
}
