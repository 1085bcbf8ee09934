//! Parses arbitrary text as `cluster.toml`.
//!
//! The result must be a configuration that satisfies its documented invariants, or errors that give a
//! location and a remedy. Neither may reveal a secret.
//!
//! The first two input bytes choose the environment and the file's path, and the rest is the text. Four
//! control characters that TOML forbids are placeholders for secrets, so that a mutation moves a secret as a
//! whole.

use std::collections::HashSet;
use std::io;
use std::path::Path;
use std::sync::LazyLock;
use std::time::Duration;

use replink_frame::{ReplicaId, Version};
use replink_transport::codec::OutboundLimits;
use replink_transport::config::{
    ACCEPTED_SECRETS_MAX, Address, Config, ConfigErrors, Policy, SECRET_VARIABLE, SecretFileError,
    SecretSource, Sources,
};
use replink_transport::internals::{parse_size, size_text};
use zeroize::Zeroizing;

const INLINE: usize = 0;
const BASE64: usize = 1;
const SHORT: usize = 2;
const IN_FILE: usize = 3;
const IN_OLD_FILE: usize = 4;
const IN_ENVIRONMENT: usize = 5;

const SECRETS: [&str; 6] = [
    // Only letters, so it is also valid as a bare key or a host name.
    "hQzXwVjKpYbGfRtNmDcLsHvTqZkWxJyPgBnFdMrCwSxQ",
    // Contains characters that end a token or a string, or start a comment.
    "9JzK+w/Xq3vV.Hc=7TmP#bY2:Rk,Wd]8Gs'Nf-Lx=",
    // Too short to be a valid secret.
    "uVfJzQpWkXyBhGnTrMdC",
    "tKvGqZrYxWbJnPdMfHcLgSwTzQkRyVjXhBmNpDsFcGzW",
    "yNwXjRbQzTkPvHgMdLfScWqGxZrJnKtYpVhBmDwFsCzX",
    "bXqWzKjVyTgPnRdHfMcLsGvQtZwJxNkYrBpFhDmSwCzK",
];

/// The placeholders and their expansions. The second is the first secret written with a TOML escape.
const PLACEHOLDERS: [(char, &str); 4] = [
    ('\u{1}', SECRETS[INLINE]),
    ('\u{2}', "\\u0068QzXwVjKpYbGfRtNmDcLsHvTqZkWxJyPgBnFdMrCwSxQ"),
    ('\u{3}', SECRETS[BASE64]),
    ('\u{4}', SECRETS[SHORT]),
];

/// A substring of this many bytes identifies a secret.
const TRACE_LEN: usize = 8;

/// The number of errors that `ConfigErrors` displays. It only counts the rest.
const ERRORS_SHOWN: usize = 50;

/// Counts the cases that one input reached.
#[derive(Clone, Copy, Default, Debug)]
pub struct Reached {
    pub valid: usize,
    pub inline: usize,
    pub files: usize,
    pub environment: usize,
    pub disabled: usize,
    pub errors: usize,
    pub secrets_in_errors: usize,
}

pub fn run(data: &[u8]) -> Reached {
    let mut reached = Reached::default();
    let &[environment, location, ref raw @ ..] = data else { return reached };
    let sources = Fake { environment: environment % 5 };
    let path = Path::new(
        ["/etc/replink/cluster.toml", "cluster.toml", "conf/cluster.toml"][usize::from(location % 3)],
    );
    let raw = String::from_utf8_lossy(raw);
    let text = PLACEHOLDERS.iter().fold(raw.to_string(), |text, (byte, secret)| text.replace(*byte, secret));

    let result = Config::parse(&text, path, &sources);
    let shown = match &result {
        Ok(config) => {
            reached.valid = 1;
            check_config(config, path, &sources, &mut reached);
            check_strictness(config, &text, path, &sources);
            format!("{config:?}")
        }
        Err(errors) => {
            reached.errors = errors.iter().count();
            reached.secrets_in_errors = raw.contains(['\u{1}', '\u{2}', '\u{3}', '\u{4}']).into();
            check_errors(errors, path, &text);
            format!("{errors}\n{errors:?}")
        }
    };
    // Ignore secrets that the input spells out itself, without a placeholder.
    let mut traces = SecretTraces::in_text(&shown);
    traces.remove(SecretTraces::in_text(&raw));
    assert!(!traces.0[IN_FILE] && !traces.0[IN_OLD_FILE] && !traces.0[IN_ENVIRONMENT], "{shown}");
    match &result {
        // A secret used as the cluster name, app name or host name is public.
        Ok(config) if public_strings(config).any(|text| SecretTraces::in_text(&text).0.contains(&true)) => {}
        _ => assert!(!traces.0[INLINE] && !traces.0[BASE64], "a secret in\n{shown}"),
    }
    assert!(!traces.0[SHORT] || !is_in_secret_line(&raw), "a secret in\n{shown}");
    let again = match Config::parse(&text, path, &sources) {
        Ok(config) => format!("{config:?}"),
        Err(errors) => format!("{errors}\n{errors:?}"),
    };
    assert_eq!(shown, again);
    reached
}

/// Returns the strings from the file that a configuration may display.
fn public_strings(config: &Config) -> impl Iterator<Item = String> {
    let addresses = config.nodes.iter().map(|node| &node.address).chain(&config.listen);
    [config.name.clone(), config.auth.app.to_string()].into_iter().chain(addresses.map(Address::to_string))
}

/// For each entry of `SECRETS`, whether a text contains part of it.
struct SecretTraces([bool; SECRETS.len()]);

/// Every `TRACE_LEN`-byte substring of the secrets, with the index of its secret, sorted for binary search.
static PARTS: LazyLock<Vec<([u8; TRACE_LEN], usize)>> = LazyLock::new(|| {
    let mut parts = Vec::new();
    for (index, secret) in SECRETS.iter().enumerate() {
        // Skip this secret: the parser splits it into tokens, and may quote one of them.
        if index != BASE64 {
            let secret = secret.to_ascii_lowercase();
            let windows = secret.as_bytes().windows(TRACE_LEN);
            parts.extend(windows.map(|part| (part.try_into().expect("its length"), index)));
        }
    }
    parts.sort_unstable();
    parts
});

impl SecretTraces {
    fn in_text(text: &str) -> Self {
        let mut found = [false; SECRETS.len()];
        found[BASE64] = text.contains(SECRETS[BASE64]);
        // Ignore case, because host names are displayed in lower case.
        for part in text.to_ascii_lowercase().as_bytes().windows(TRACE_LEN) {
            if let Ok(at) = PARTS.binary_search_by(|(known, _)| known[..].cmp(part)) {
                found[PARTS[at].1] = true;
            }
        }
        Self(found)
    }

    fn remove(&mut self, other: Self) {
        self.0.iter_mut().zip(other.0).for_each(|(found, other)| *found &= !other);
    }
}

/// Whether the short secret occurs exactly once, as the value of a key that holds secrets.
fn is_in_secret_line(raw: &str) -> bool {
    let keys = ["shared_secret", "shared_secret_file", "accept_secrets", "accept_secret_files", "pairwise"];
    let for_secrets = |line: &str| {
        line.split_once('=').is_some_and(|(key, value)| keys.contains(&key.trim()) && value.contains('\u{4}'))
    };
    raw.matches('\u{4}').count() == 1
        && raw.split('\n').any(for_secrets)
        && !raw.contains("\"\"\"")
        && !raw.contains("'''")
}

fn check_errors(errors: &ConfigErrors, path: &Path, text: &str) {
    let lines = u32::try_from(text.split('\n').count()).expect("a small text");
    let mut last = 1;
    assert!(errors.iter().count() > 0);
    for error in errors {
        assert!(!error.problem.is_empty() && !error.cure.is_empty(), "{error}");
        if error.file.as_deref() != Some(path) {
            // Errors in the pair secrets file come last, and name no TOML key.
            assert!(error.key.is_empty() && text.contains("pairwise"), "{error}");
            last = u32::MAX;
            continue;
        }
        let line = error.line.unwrap_or(u32::MAX);
        assert!(error.line.is_none_or(|line| line <= lines), "{error} of {lines} lines");
        assert!(last <= line, "{errors}");
        last = line;
        assert!(!error.to_string().contains(char::is_control), "{error:?}");
    }
    let (shown, count) = (errors.to_string(), errors.iter().count());
    let more = count.checked_sub(ERRORS_SHOWN).filter(|&more| more > 0);
    let advice =
        usize::from(shown.split('\n').next().is_some_and(|first| first.contains("ConfigLoader::own_keys")));
    assert_eq!(shown.split('\n').count() - advice, count.min(ERRORS_SHOWN + 1), "one error per line");
    let ends_with =
        |more| ["and", "and over"].iter().any(|and| shown.ends_with(&format!("\n{and} {more} more")));
    assert!(more.is_none_or(ends_with), "{shown}");
}

fn check_config(config: &Config, path: &Path, sources: &Fake, reached: &mut Reached) {
    let Config { name, cluster, auth, link, nodes, .. } = config;
    assert_eq!(config.path.as_deref(), Some(path));
    assert!(!name.trim().is_empty());
    assert_eq!(cluster.0, blake3::hash(name.as_bytes()).as_bytes()[..16]);

    assert!(!nodes.is_empty());
    let ids: HashSet<ReplicaId> = nodes.iter().map(|node| node.id).collect();
    let addresses: HashSet<_> = nodes.iter().map(|node| canonical(&node.address)).collect();
    assert_eq!((ids.len(), addresses.len()), (nodes.len(), nodes.len()), "ids and addresses must be unique");
    assert!(config.replica_id.is_none_or(|id| ids.contains(&id)));
    for node in nodes {
        assert_eq!(config.node(node.id), Some(node));
        assert_ne!(node.address.port(), 0);
        assert_eq!(config.listen_address(node.id), Some(config.listen.as_ref().unwrap_or(&node.address)));
    }
    for address in nodes.iter().map(|node| &node.address).chain(&config.listen) {
        assert_eq!(address.to_string().parse().as_ref(), Ok(address));
    }

    let required = [link.sealed, link.forward_secrecy, link.post_quantum].contains(&Policy::Required);
    let is_one_off = [link.sealed, link.forward_secrecy].contains(&Policy::Off);
    assert!(link.post_quantum != Policy::Required || !is_one_off, "K-6");
    let v2 = auth.enabled && auth.version == Version::V2 && auth.min_version == Version::V2;
    assert!(v2 || !required, "H-12, H-13");
    assert!(link.lanes > 0 && link.send_queue_frames > 0);
    assert!(link.max_frame_size >= 256);
    assert!(link.send_queue_bytes >= link.max_frame_size.into());
    assert!(link.heartbeat_interval.is_zero() || link.heartbeat_timeout > link.heartbeat_interval);
    assert!(!link.reconnect_min.is_zero() && link.reconnect_min <= link.reconnect_max);
    assert!(!auth.handshake_timeout.is_zero());
    assert!(auth.max_pending_per_address > 0 && auth.max_pending_per_address <= auth.max_pending);
    let durations = [
        link.busy_poll,
        link.heartbeat_interval,
        link.heartbeat_timeout,
        link.reconnect_min,
        link.reconnect_max,
        auth.handshake_timeout,
    ];
    assert!(durations.iter().all(|&duration: &Duration| duration <= replink_transport::DURATION_MAX));
    assert_eq!(config.validate(), Ok(()));
    for size in [link.send_queue_bytes, link.max_frame_size.into()] {
        assert_eq!(parse_size(&size_text(size)), Some(size));
    }
    assert!(auth.allow.iter().all(|network| auth.allows(network.addr())));

    check_keys(config, path, sources, reached);
    for &id in &ids {
        let endpoint = config.endpoint(id, 1, 2).expect("a valid configuration must give an endpoint");
        assert_eq!(endpoint.local().cluster, *cluster);
        let keys = auth.keys.as_ref().map_or(0, |ring| ring.ids().len());
        for &peer in &ids {
            assert_eq!(endpoint.key_count(peer), if auth.enabled { keys } else { 0 });
        }
        let expected = OutboundLimits {
            frame_size: link.max_frame_size,
            queue_frames: link.send_queue_frames,
            queue_bytes: link.send_queue_bytes,
        };
        assert_eq!(endpoint.outbound_limits(), expected);
    }
}

/// Returns a canonical spelling of `address`.
fn canonical(address: &Address) -> String {
    match address {
        Address::Ip(address) => format!("{}:{}", address.ip().to_canonical(), address.port()),
        name => name.to_string().replace(".:", ":"),
    }
}

fn check_keys(config: &Config, path: &Path, sources: &Fake, reached: &mut Reached) {
    let auth = &config.auth;
    reached.disabled += usize::from(!auth.enabled);
    assert_eq!(auth.keys.is_some(), auth.secret_source.is_some());
    assert!(auth.keys.is_some() || !auth.enabled, "K-1");
    let (Some(ring), Some(source)) = (&auth.keys, &auth.secret_source) else { return };
    let secret = match source {
        SecretSource::Inline => {
            reached.inline += 1;
            None
        }
        SecretSource::File(file) => {
            reached.files += 1;
            assert!(file.is_absolute() || file.starts_with(path.parent().expect("a file")));
            let mut secret = sources.secret_file(file).expect("the parser read this file").to_vec();
            if secret.ends_with(b"\n") {
                secret.pop();
                secret.pop_if(|last| *last == b'\r');
            }
            Some(secret)
        }
        SecretSource::Environment => {
            reached.environment += 1;
            Some(sources.environment(SECRET_VARIABLE).expect("the parser read this variable").to_vec())
        }
        _ => unreachable!("none of the files has pair secrets"),
    };
    assert_eq!(sources.environment(SECRET_VARIABLE).is_some(), *source == SecretSource::Environment);
    let ids: HashSet<_> = ring.ids().collect();
    assert_eq!(ids.len(), ring.ids().len());
    assert!(ids.len() <= 1 + 2 * ACCEPTED_SECRETS_MAX);
    if let Some(secret) = secret {
        assert!(secret.len() >= 32, "K-1");
        let context = format!("{} replica-auth v2 psk->key-id", auth.app);
        assert_eq!(ring.offered().id().0, blake3::derive_key(&context, &secret)[..8], "H-5");
    }
}

/// Checks that another table is ignored unless it misspells `[cluster]`, and that the secret must have
/// exactly one source.
fn check_strictness(config: &Config, text: &str, path: &Path, sources: &Fake) {
    match Config::parse(&format!("{text}\n[surprise]\n"), path, sources) {
        Ok(with_table) => assert!(config.changed(&with_table).is_empty()),
        // The input may have that table already.
        Err(errors) => {
            assert!(
                errors.iter().all(|error| error.problem == "is defined twice"
                    || error.problem.starts_with("is not valid TOML")),
                "{errors}"
            )
        }
    }
    let with_table = format!("{text}\n[clutser.auth]\n");
    let errors = Config::parse(&with_table, path, sources).expect_err("a near miss must be an error");
    assert_eq!(errors.iter().map(|error| error.key.as_str()).collect::<Vec<_>>(), ["clutser"]);

    let other = Fake { environment: if sources.environment == 0 { 1 } else { 0 } };
    let parsed = Config::parse(text, path, &other);
    if sources.environment == 0 {
        // Setting the variable is valid only if the file has no secret.
        assert_eq!(parsed.is_ok(), config.auth.keys.is_none(), "a second source of the secret");
    } else {
        assert_eq!(parsed.is_ok(), !config.auth.enabled, "no secret");
    }
}

/// A fake environment and file system.
struct Fake {
    environment: u8,
}

impl Sources for Fake {
    fn environment(&self, name: &str) -> Option<Zeroizing<Vec<u8>>> {
        // The parser also looks up the protections, and `CREDENTIALS_DIRECTORY`. Leave those unset.
        if name != SECRET_VARIABLE {
            return None;
        }
        let value = match self.environment {
            0 => return None,
            1 => SECRETS[IN_ENVIRONMENT].as_bytes().to_vec(),
            2 => [b"\xff\xfe", SECRETS[IN_ENVIRONMENT].as_bytes(), b"\n"].concat(),
            3 => SECRETS[IN_ENVIRONMENT].as_bytes()[..31].to_vec(),
            _ => Vec::new(),
        };
        Some(Zeroizing::new(value))
    }

    fn secret_file(&self, path: &Path) -> Result<Zeroizing<Vec<u8>>, SecretFileError> {
        // No file exists whose path contains a secret.
        if path.to_str().is_some_and(|path| SecretTraces::in_text(path).0.contains(&true)) {
            return Err(io::Error::from(io::ErrorKind::NotFound).into());
        }
        let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        let secret = SECRETS[IN_FILE].as_bytes();
        let bytes = match name {
            "cluster.key" => [secret, b"\n"].concat(),
            "old.key" => [SECRETS[IN_OLD_FILE].as_bytes(), b"\r\n"].concat(),
            "exact.key" => secret[..32].to_vec(),
            "short.key" => [&secret[..31], b"\n"].concat(),
            "blank.key" => vec![b'\n'; 40],
            "empty.key" => Vec::new(),
            "long.key" => return Err(SecretFileError::TooLong),
            name if name.ends_with("open.key") => return Err(SecretFileError::OpenToAll { mode: 0o644 }),
            "denied.key" => return Err(io::Error::from(io::ErrorKind::PermissionDenied).into()),
            _ => return Err(io::Error::from(io::ErrorKind::NotFound).into()),
        };
        Ok(Zeroizing::new(bytes))
    }
}
