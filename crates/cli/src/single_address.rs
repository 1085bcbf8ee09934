//! Refuses several addresses for a command that takes one.
//!
//! This runs before clap, which would call a second argument unexpected, and take a list of URLs for one URL
//! with a long path.

use crate::address::MetricsList;

/// The commands that take one address, each with its option.
const OPTIONS: [(&str, &str); 3] = [("serve", "--metrics"), ("reload", "--metrics"), ("probe", "--address")];

/// Fails if the program's arguments give several addresses to one of the [`OPTIONS`].
pub(crate) fn check() -> Result<(), String> {
    let mut arguments = std::env::args_os().skip(1).map(|argument| argument.to_string_lossy().into_owned());
    let name = arguments.next().unwrap_or_default();
    let Some((command, option)) = OPTIONS.into_iter().find(|(command, _)| *command == name) else {
        return Ok(());
    };
    let lists: Vec<_> = values_of(option, arguments).iter().filter_map(|value| value.parse().ok()).collect();
    match MetricsList::concat(&lists).len() {
        0 | 1 => Ok(()),
        count => Err(format!("{command} takes only one address for {option}, but got {count}")),
    }
}

/// Returns all that follows each occurrence of `option`, up to the next option.
fn values_of(option: &str, arguments: impl Iterator<Item = String>) -> Vec<String> {
    let mut values = Vec::new();
    let mut follows_option = false;
    for argument in arguments {
        let mut value = argument.as_str();
        if argument.starts_with('-') {
            let (name, attached) = argument.split_once('=').unwrap_or((&argument, ""));
            follows_option = name == option;
            value = attached;
        }
        if follows_option && !value.is_empty() {
            values.push(value.to_owned());
        }
    }
    values
}
