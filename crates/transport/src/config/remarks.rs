//! Warnings found while loading a configuration: suspicious secrets, loose file permissions and deprecated
//! keys.

use std::fmt;
use std::path::PathBuf;

use replink_handshake::SECRET_LEN_MIN;

use super::guessable;
use super::text::{is_code_fence, is_invisible, is_no_break_space, path_text};

/// A warning about a secret or about its file. The secret is still used unchanged.
///
/// A remark contains nothing of the secret, except for the single byte in [`Self::OddByte`].
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum SecretRemark {
    /// The secret contains a byte that an editor or a shell probably added. Secrets are used byte for byte
    /// ([K-1](crate::protocol#k-1)), so the same secret without that byte gives a different key.
    OddByte {
        /// The key, file or environment variable that holds the secret.
        source: String,
        /// The byte, such as 10 for a newline.
        byte: u8,
        /// The byte's position in the secret.
        place: OddPlace,
    },
    /// The secret's file is under a world-writable directory, so any local user could replace it.
    OpenDirectory {
        /// The file that holds the secret.
        source: String,
        /// The world-writable directory.
        directory: PathBuf,
    },
    /// The configuration file is world-writable, so any local user could disable authentication at the next
    /// reload.
    OpenConfiguration {
        /// The configuration file.
        file: PathBuf,
    },
    /// A file that holds a secret is writable by its group, or accessible to all users.
    LoosePermissions {
        /// The key file, or the `cluster.toml` that contains the secret.
        file: PathBuf,
        /// The permission bits of the file.
        mode: u32,
        /// Whether the file is on a read-only mount, so that its mode must be changed at the mount's source.
        read_only_mount: bool,
    },
    /// A file that holds a secret belongs neither to this process's user nor to root.
    ForeignOwner {
        /// The key file, or the `cluster.toml` that contains the secret.
        file: PathBuf,
        /// The user id of the owner.
        owner: u32,
    },
    /// The secret looks like text that a tool should have replaced with the real secret, or has written in its place.
    /// Such text is usually in version control or easy to guess.
    Placeholder {
        /// The key, file or environment variable that holds the secret.
        source: String,
        /// What the secret looks like.
        kind: Placeholder,
    },
    /// The secret probably differs from the intended one, and so gives a different key.
    Flawed {
        /// The key, file or environment variable that holds the secret.
        source: String,
        /// The probable difference.
        flaw: TextFlaw,
    },
}

/// A kind of text that stands in for a secret.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Placeholder {
    /// A variable or a command substitution, such as `${SECRET}` or `$(cat key)`.
    Variable,
    /// A template tag, such as `{{ secret }}`.
    TemplateTag,
    /// A reference into a secret store, such as `op://vault/item/field`.
    StoreReference,
    /// The path of a file.
    FilePath,
    /// Sample text, such as `CHANGE_ME`.
    SampleText,
    /// Words, such as the error message of a failed command.
    Prose,
    /// JSON, XML or HTML, such as a secret store's refusal.
    Markup,
    /// Repeated or consecutive characters, such as 64 zeros.
    Repetition,
    /// The digest of nothing or of an empty line, which a script computes from an unset variable.
    EmptyDigest,
}

impl Placeholder {
    /// Classifies `secret`, and leaves no copy of it. The patterns are narrow enough that random secrets do not match
    /// by chance.
    pub(super) fn detect(secret: &[u8]) -> Option<Self> {
        let Ok(text) = std::str::from_utf8(secret) else { return guessable::detect(secret) };
        let text = text.trim_matches(is_invisible);
        let text = unquote(text).unwrap_or(text);
        // The words around a key that was copied carelessly do not make it guessable. They get a `TextFlaw`.
        let is_key = |value: &&str| value.len() >= SECRET_LEN_MIN && !value.contains(char::is_whitespace);
        let value = assigned_value(text).filter(is_key).unwrap_or(text).trim_matches('`');
        // A few bytes have no shape to speak of.
        Self::detect_syntax(text)
            .or_else(|| guessable::detect(value.as_bytes()).filter(|_| secret.len() >= SECRET_LEN_MIN))
    }

    /// Recognizes the syntax with which tools refer to a secret.
    fn detect_syntax(text: &str) -> Option<Self> {
        const SAMPLE_WORDS: [&str; 8] = [
            "changeme",
            "change_me",
            "change-me",
            "replaceme",
            "replace_me",
            "replace-me",
            "replace-with",
            "placeholder",
        ];
        let may_be_template = text.len() < SECRET_LEN_MIN || guessable::is_wordy(text);
        if is_store_reference(text) {
            Some(Self::StoreReference)
        } else if may_be_template && has_template_tag(text) {
            Some(Self::TemplateTag)
        } else if may_be_template && has_variable(text) || is_variable_name(text) {
            Some(Self::Variable)
        } else if is_path(text) {
            Some(Self::FilePath)
        } else {
            SAMPLE_WORDS.iter().any(|word| contains_ignoring_case(text, word)).then_some(Self::SampleText)
        }
    }
}

impl fmt::Display for Placeholder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Variable => "an unexpanded variable or command",
            Self::TemplateTag => "an unrendered template tag",
            Self::StoreReference => "a reference to a secret store",
            Self::FilePath => "a file path",
            Self::SampleText => "a placeholder",
            Self::Prose => "an error message or other prose",
            Self::Markup => "an error page or other markup",
            Self::Repetition => "a repeated or counting pattern",
            Self::EmptyDigest => "the hash of an empty input",
        })
    }
}

/// A way in which a name or a secret may differ from what the operator intended, without being obvious.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum TextFlaw {
    /// It begins or ends with whitespace.
    SurroundingWhitespace,
    /// It contains a no-break space.
    NoBreakSpace,
    /// It contains a control character or another invisible character.
    InvisibleCharacter,
    /// It is not in Unicode normalization form C, for example because an accent is a separate character.
    DecomposedAccents,
    /// It includes surrounding quotes.
    Quotes,
    /// It begins with a variable assignment, such as `KEY=`.
    Assignment,
    /// It includes a Markdown code fence.
    CodeFence,
    /// It contains an unexpanded variable or a template tag.
    Unexpanded,
}

impl TextFlaw {
    /// Returns the flaws of a cluster name or an app name.
    pub(crate) fn of_name(name: &str) -> impl Iterator<Item = Self> {
        let invisible = if name.contains(is_no_break_space) {
            Some(Self::NoBreakSpace)
        } else if name.trim() != name {
            Some(Self::SurroundingWhitespace)
        } else {
            name.contains(|character| character != ' ' && is_invisible(character))
                .then_some(Self::InvisibleCharacter)
        };
        let unexpanded = (has_variable(name) || has_template_tag(name)).then_some(Self::Unexpanded);
        invisible.into_iter().chain(unexpanded).chain(Self::of_text(name))
    }

    /// Returns the flaws that names and secrets have in common.
    fn of_text(text: &str) -> impl Iterator<Item = Self> {
        let text = text.trim_matches(is_invisible);
        let fenced = text.lines().any(is_code_fence);
        let checks = [
            (Self::CodeFence, fenced),
            (Self::Quotes, !fenced && unquote(text).is_some()),
            (Self::Assignment, assigned_value(text).is_some()),
            (Self::DecomposedAccents, !unicode_normalization::is_nfc(text)),
        ];
        checks.into_iter().filter_map(|(flaw, found)| found.then_some(flaw))
    }
}

impl fmt::Display for TextFlaw {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::SurroundingWhitespace => "begins or ends with a space or a newline",
            Self::NoBreakSpace => "contains a no-break space",
            Self::InvisibleCharacter => "contains an invisible character",
            Self::DecomposedAccents => "has decomposed accents or is otherwise not in Unicode form NFC",
            Self::Quotes => "includes surrounding quotes",
            Self::Assignment => "begins with an assignment such as KEY=",
            Self::CodeFence => "includes a Markdown code fence",
            Self::Unexpanded => "contains an unexpanded variable or template tag",
        })
    }
}

/// Returns the text between a pair of surrounding quotes, if there is such a pair.
fn unquote(text: &str) -> Option<&str> {
    const QUOTES: [(&str, &str); 8] = [
        ("\"", "\""),
        ("'", "'"),
        ("`", "`"),
        ("\\\"", "\\\""),
        ("\u{201C}", "\u{201D}"),
        ("\u{2018}", "\u{2019}"),
        ("\u{201E}", "\u{201C}"),
        ("\u{AB}", "\u{BB}"),
    ];
    QUOTES.into_iter().find_map(|(open, close)| between(text, open, close))
}

/// Returns the rest of `text` if it starts with `open` and ends with `close`.
fn between<'a>(text: &'a str, open: &str, close: &str) -> Option<&'a str> {
    text.strip_prefix(open)?.strip_suffix(close)
}

fn contains_ignoring_case(text: &str, word: &str) -> bool {
    text.as_bytes().windows(word.len()).any(|window| window.eq_ignore_ascii_case(word.as_bytes()))
}

/// Returns whether `text` is not empty and has only ASCII letters, digits and the bytes in `punctuation`.
fn consists_of_words(text: &str, punctuation: &[u8]) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || punctuation.contains(&byte))
}

/// Returns whether `text` has `open`, directly followed by a word, and later `close`.
fn has_tag(text: &str, open: &str, close: &str) -> bool {
    text.split_once(open).is_some_and(|(_, rest)| {
        let word = rest.trim_start_matches([' ', '-', '=', '.', '$', '@', '<', '/', '"']);
        word.get(..2).is_some_and(|start| consists_of_words(start, b"_")) && rest.contains(close)
    })
}

/// Matches the variable syntax of shells, `cmd.exe`, PowerShell, Ruby and common build tools.
fn has_variable(text: &str) -> bool {
    let surrounding = [("$", ""), ("$env:", ""), ("%", "%"), ("@", "@"), ("__", "__")];
    [("${", "}"), ("$(", ")"), ("%{", "}"), ("#{", "}")]
        .iter()
        .any(|(open, close)| has_tag(text, open, close))
        || surrounding
            .iter()
            .filter_map(|(open, close)| between(text, open, close))
            .any(|name| consists_of_words(name, b"_."))
}

/// Matches a bare name such as `REPLINK_CLUSTER_SECRET`.
fn is_variable_name(text: &str) -> bool {
    text.contains('_') && consists_of_words(text, b"_") && !text.contains(char::is_lowercase)
}

/// Matches the tags of Go templates, Jinja, ERB and BOSH, and a whole value such as `<your secret>`.
fn has_template_tag(text: &str) -> bool {
    let whole = between(text, "<", ">").or_else(|| between(text, "{", "}"));
    [("{{", "}}"), ("{%", "%}"), ("<%", "%>"), ("((", "))")]
        .iter()
        .any(|(open, close)| has_tag(text, open, close))
        || whole.is_some_and(|inner| consists_of_words(inner, b" _-.,:/#"))
}

/// Matches a URL, and the reference or ciphertext syntax of common secret stores.
fn is_store_reference(text: &str) -> bool {
    const PREFIXES: [&str; 16] = [
        "vault:",
        "arn:",
        "ssm:",
        "kms:",
        "sops:",
        "env:",
        "file:",
        "secret:/",
        "secretref:",
        "secretsmanager:",
        "ENC[",
        "ENC(",
        "$ANSIBLE_VAULT",
        "!vault",
        "!secret",
        "@Microsoft.KeyVault(",
    ];
    let has_prefix =
        |prefix: &&str| text.get(..prefix.len()).is_some_and(|start| start.eq_ignore_ascii_case(prefix));
    let is_scheme = |scheme: &str| {
        scheme.len() >= 2 && consists_of_words(scheme, b"+-.") && !scheme.contains(char::is_uppercase)
    };
    PREFIXES.iter().any(has_prefix)
        || text.split_once("://").is_some_and(|(scheme, _)| is_scheme(scheme))
        || ["secret/", "kv/data/", "projects/"].iter().any(|prefix| text.starts_with(prefix))
}

/// Matches a file path. Base64 has slashes too and may start with one, so a slash alone proves nothing.
fn is_path(text: &str) -> bool {
    const PREFIXES: [&str; 12] = [
        "./", "../", "~/", "/etc/", "/run/", "/var/", "/opt/", "/srv/", "/mnt/", "/tmp/", "/home/", "/Users/",
    ];
    const EXTENSIONS: [&str; 6] = [".key", ".keys", ".pem", ".secret", ".txt", ".env"];
    // Some tools mark a path with `@`.
    let text = text.strip_prefix('@').unwrap_or(text);
    let is_windows = text.get(1..3) == Some(":\\") || text.starts_with("\\\\");
    // Base64 of 24 bytes or more all but certainly has a capital letter.
    let is_lowercase = text.contains('/') && !text.contains(char::is_uppercase);
    consists_of_words(text, b"/\\:._-~@ ")
        && (is_windows
            || is_lowercase
            || PREFIXES.iter().any(|prefix| text.starts_with(prefix))
            || EXTENSIONS.iter().any(|extension| text.ends_with(extension)))
}

/// Returns the value if `text` is a line copied from an environment, TOML or YAML file, such as `KEY=value`.
fn assigned_value(text: &str) -> Option<&str> {
    let text = text.strip_prefix("export ").unwrap_or(text);
    let (name, value) =
        text.split_once('=').into_iter().chain(text.split_once(": ")).min_by_key(|(name, _)| name.len())?;
    let name = name.trim_end();
    let is_named = (name.len() >= 3 && !name.contains(char::is_lowercase))
        || ["key", "secret", "pass", "token", "name", "psk"]
            .iter()
            .any(|word| contains_ignoring_case(name, word));
    // Base64 and Base32 end in `=` padding, which has no value after it.
    let has_value = value.contains(|character| character != '=');
    (consists_of_words(name, b"_.-") && is_named && has_value).then(|| value.trim_start())
}

/// A setting from an earlier release that still loads, with a warning.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Deprecation {
    /// `cluster.link.encryption = "off"`, which does not affect whether links are encrypted.
    Encryption,
    /// `cluster.link.renew_after = "0B"`, which has no effect.
    RenewAfter,
    /// `cluster.link.heartbeat_interval = "24h"`, which is lowered to 12 hours because no timeout can exceed
    /// it.
    DailyHeartbeat,
}

impl fmt::Display for Deprecation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Encryption => {
                "cluster.link.encryption = \"off\" is deprecated and does not turn encryption off: every sealed \
                 link is encrypted, and cluster.link.sealed controls that; remove the key"
            }
            Self::RenewAfter => {
                "cluster.link.renew_after is deprecated and has no effect: sealed links renew their keys every \
                 1024 records; remove the key"
            }
            Self::DailyHeartbeat => {
                "cluster.link.heartbeat_interval = \"24h\" is deprecated and runs as \"12h\", because the \
                 timeout must be longer and is limited to 24h; set a shorter interval"
            }
        })
    }
}

/// The position of a [`SecretRemark::OddByte`] in its secret.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum OddPlace {
    /// At the start.
    Beginning,
    /// Between visible characters.
    Within,
    /// At the end.
    End,
}

/// Returns the remarks about the content of the secret from `source`: placeholders, flaws, and at most one
/// invisible byte for each [`OddPlace`]. A secret that is not UTF-8 has no flaws or odd bytes.
pub(super) fn inspect_secret(source: &str, secret: &[u8]) -> Vec<SecretRemark> {
    let remark = |byte, place| SecretRemark::OddByte { source: source.to_owned(), byte, place };
    let placeholder =
        Placeholder::detect(secret).map(|kind| SecretRemark::Placeholder { source: source.to_owned(), kind });
    // A UTF-16 byte order mark.
    if let [first @ (0xFE | 0xFF), 0xFE | 0xFF, ..] = secret {
        return placeholder.into_iter().chain([remark(*first, OddPlace::Beginning)]).collect();
    }
    let Ok(text) = std::str::from_utf8(secret) else { return placeholder.into_iter().collect() };
    let beginning = secret.first().copied().filter(|_| text.starts_with(is_invisible));
    let end = secret.last().copied().filter(|_| text.ends_with(is_invisible));
    let inner = text.trim_matches(is_invisible);
    let within =
        inner.find(|character| character != ' ' && is_invisible(character)).map(|at| inner.as_bytes()[at]);
    let found = [(beginning, OddPlace::Beginning), (within, OddPlace::Within), (end, OddPlace::End)];
    let odd_bytes = found.into_iter().filter_map(|(byte, place)| Some(remark(byte?, place)));
    let flaws = TextFlaw::of_text(text).map(|flaw| SecretRemark::Flawed { source: source.to_owned(), flaw });
    placeholder.into_iter().chain(flaws).chain(odd_bytes).collect()
}

/// Names the widest access that `mode` grants to users other than the owner.
fn access_text(mode: u32) -> &'static str {
    match mode & 0o006 {
        0o006 => "readable and writable by all users",
        0o004 => "readable by all users",
        0o002 => "writable by all users",
        _ => "writable by its group",
    }
}

fn byte_text(byte: u8) -> &'static str {
    match byte {
        b'\n' => "a newline",
        b'\r' => "a carriage return",
        b'\t' => "a tab",
        b' ' => "a space",
        0 => "a zero byte",
        0xEF | 0xFE | 0xFF => "a byte order mark",
        // The first and last byte of U+00A0. Other invisible characters share them.
        0xC2 | 0xA0 => "a no-break space or another invisible character",
        0x80.. => "an invisible character",
        _ => "a control character",
    }
}

impl fmt::Display for SecretRemark {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::OddByte { source, byte, place } => {
                let has = match place {
                    OddPlace::Beginning => "begins with",
                    OddPlace::Within => "has",
                    OddPlace::End => "ends with",
                };
                let within = if *place == OddPlace::Within { " in it" } else { "" };
                write!(
                    f,
                    "the secret of {source} {has} {} (byte 0x{byte:02X}){within}, which changes the key; \
                     remove it, unless the secret has it on all replicas",
                    byte_text(*byte)
                )
            }
            Self::OpenDirectory { source, directory } => write!(
                f,
                "all users can write to {}, and could replace {source}; run chmod o-w {}",
                path_text(directory),
                path_text(directory)
            ),
            Self::OpenConfiguration { file } => write!(
                f,
                "all users can write to {}, and could disable authentication; run chmod o-w {}",
                path_text(file),
                path_text(file)
            ),
            Self::Placeholder { source, kind } => {
                let remedy = match kind {
                    Placeholder::FilePath => {
                        "to load a key file, name it in shared_secret_file or accept_secret_files"
                    }
                    _ => "replace it with a secret from replink keygen",
                };
                write!(
                    f,
                    "INSECURE: the secret of {source} looks like {kind}, and that text itself is used as the \
                     secret, so anyone who sees or guesses it can impersonate a replica; {remedy}"
                )
            }
            Self::Flawed { source, flaw } => write!(
                f,
                "the secret of {source} {flaw}, which changes the key; correct it, unless it is the same on all \
                 replicas"
            ),
            Self::LoosePermissions { file, mode, read_only_mount } => {
                let (file, access) = (path_text(file), access_text(*mode));
                write!(f, "{file} holds a secret and is {access} (mode {mode:04o}); ")?;
                if *read_only_mount {
                    f.write_str(
                        "the mount is read-only, so run chmod g-w,o= on the source file, or set mode 0400 or \
                         0440 where the mount is defined (defaultMode in Kubernetes, mode in Docker Swarm)",
                    )
                } else {
                    write!(f, "run chmod g-w,o= {file}")
                }
            }
            Self::ForeignOwner { file, owner } => write!(
                f,
                "{file} holds a secret and belongs to user {owner}, who can read and replace it; unless that is \
                 intended, give it to root or to the user that runs the replica: chown USER {file}",
                file = path_text(file)
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invisible_bytes_are_reported_with_their_position() {
        let secret = "correct-horse-battery-staple-0123456789";
        for (bytes, expected) in [
            (secret.to_owned(), &[][..]),
            (format!("{secret}\n"), &[(b'\n', OddPlace::End)]),
            (format!("{secret}\r\n"), &[(b'\n', OddPlace::End)]),
            (format!("{secret} "), &[(b' ', OddPlace::End)]),
            (format!("\t{secret}\0"), &[(b'\t', OddPlace::Beginning), (0, OddPlace::End)]),
            (format!("\u{FEFF}{secret}"), &[(0xEF, OddPlace::Beginning)]),
            (format!("{secret}\n{secret}"), &[(b'\n', OddPlace::Within)]),
            (format!("{secret}\u{A0}"), &[(0xA0, OddPlace::End)]),
            (format!("\u{200B}{secret}"), &[(0xE2, OddPlace::Beginning)]),
            ("correct horse battery staple 0123".to_owned(), &[]),
            ("ünïcödé-ünïcödé-ünïcödé-ünïcödé".to_owned(), &[]),
        ] {
            let found: Vec<_> = inspect_secret("it", bytes.as_bytes())
                .into_iter()
                .filter_map(|remark| match remark {
                    SecretRemark::OddByte { byte, place, .. } => Some((byte, place)),
                    SecretRemark::Placeholder { .. } => None,
                    other => panic!("{other:?}"),
                })
                .collect();
            assert_eq!(found, expected, "{bytes:?}");
        }
        assert_eq!(inspect_secret("it", b"\xFF\xFEs\0e\0c\0").len(), 1);
        assert_eq!(inspect_secret("it", b"\xFFrandom\x80\n").len(), 0, "no text");
        let shown = inspect_secret("file k", b"4f1c9a7be0d2835c6a41f7e9b3d08c25\n")[0].to_string();
        assert!(
            shown.starts_with("the secret of file k ends with a newline (byte 0x0A), which changes the key"),
            "{shown}"
        );
    }
}
