//! Chooses the path by which a cluster.toml names its new key.
//!
//! A replica may see the files at another place than this command does: in a container, or as copies on
//! another machine. The old key's path works there, so the new path follows it as far as possible.

use std::fs;
use std::path::{Component, Path, PathBuf};

/// Returns the path to write into `config` for the absolute path `key`. `old` is the old key's path, as
/// `config` spells it, if that key is in a file.
///
/// This looks for the nearest directory above `key` that holds `config` or is part of `old`, and spells that
/// directory as `config` does. If there is none, the result is `key`.
/// For example, if `/srv/app/cluster.toml` names `keys/old.key`:
///
/// | `key` | Result |
/// |---|---|
/// | `/srv/app/keys/new.key` | `keys/new.key` |
/// | `/srv/app/new.key` | `new.key` |
/// | `/mnt/vault/new.key`, if `/srv/app/keys` is a symbolic link to `/mnt/vault` | `keys/new.key` |
/// | `/etc/new.key` | `/etc/new.key` |
pub(super) fn choose(key: &Path, config: &Path, old: Option<&Path>) -> PathBuf {
    let mut known_directories: Vec<_> = old.iter().flat_map(|old| old.ancestors().skip(1)).collect();
    known_directories.push(Path::new(""));
    // Suppose that `config` is a symbolic link to `/srv/v2/cluster.toml`. If `/srv/v2/keys/old.key` exists, a
    // replica may have been started with that target, so the new path must work from there too. If not,
    // no replica can be using the target.
    let target = fs::canonicalize(config)
        .ok()
        .filter(|target| old.is_none_or(|old| target.with_file_name(old).exists()));
    let tails = key.ancestors().skip(1).filter_map(|directory| key.strip_prefix(directory).ok());
    tails
        .take_while(|tail| !tail.starts_with(Component::ParentDir))
        .flat_map(|tail| known_directories.iter().map(move |directory| directory.join(tail)))
        .find(|name| leads_to(key, config, name) && target.iter().all(|target| leads_to(key, target, name)))
        .unwrap_or_else(|| key.to_owned())
}

/// Returns whether a replica that opens `config` finds `key` under `name`.
pub(super) fn leads_to(key: &Path, config: &Path, name: &Path) -> bool {
    let directory = |path: &Path| fs::canonicalize(std::path::absolute(path).ok()?.parent()?).ok();
    name.file_name() == key.file_name()
        && directory(key).is_some_and(|found| Some(found) == directory(&config.with_file_name(name)))
}
