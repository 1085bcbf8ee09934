//! Loads the configuration, together with the secret and the overrides in the environment.

use std::io;
use std::path::Path;
use std::sync::OnceLock;

use replink_transport::config::{Config, ConfigErrors, ConfigLoader, Sources, SystemSources, TakenVariable};
use replink_transport::internals::for_repair;

use crate::arguments::OwnFile;
use crate::output::Text;

/// The secret taken from the environment. It is kept for the life of the process because every reload needs
/// it.
static ENVIRONMENT: OnceLock<TakenVariable> = OnceLock::new();

/// Moves the secret out of the process environment. Call this before any thread is spawned.
///
/// # Errors
///
/// Fails if the variable cannot be removed.
pub(crate) fn take_environment() -> io::Result<()> {
    let taken = TakenVariable::take()?;
    let _ = ENVIRONMENT.set(taken);
    Ok(())
}

/// Formats `errors` with one error per line.
pub(crate) fn describe(errors: &ConfigErrors) -> Text {
    // A newline inside an error comes from a path or a value, and must not start a line of its own.
    if errors.iter().any(|error| error.to_string().contains('\n')) {
        return Text::line(errors);
    }
    Text::lines(errors.to_string().split('\n'))
}

/// Loads and validates the configuration at `path`.
pub(crate) fn load(path: &Path) -> Result<Config, ConfigErrors> {
    loader(&OwnFile::default()).load(path)
}

/// Returns the loader of all commands.
pub(crate) fn loader(own: &OwnFile) -> ConfigLoader<'_> {
    Config::loader().sources(sources()).environment_overrides().own_keys(&own.keys).default_nodes(&own.nodes)
}

/// Like [`loader`], but also loads secrets that others could guess or read. `rotate`, `probe` and
/// `status` need that to move a running cluster away from such a secret.
pub(crate) fn repair_loader(own: &OwnFile) -> ConfigLoader<'_> {
    for_repair(loader(own))
}

/// Returns the source of the secret files and variables that a configuration refers to.
pub(crate) fn sources() -> &'static dyn Sources {
    match ENVIRONMENT.get() {
        Some(taken) => taken,
        None => &SystemSources,
    }
}
