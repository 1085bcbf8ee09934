//! What is odd about a secret, and no mistake.

use std::fmt;
use std::path::PathBuf;

/// What is odd about a secret that was read, and taken as it is. Never holds a byte of it but the odd one.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum SecretRemark {
    /// It has a byte that an editor or a shell is likely to have put there. The bytes of a secret are taken
    /// exactly as they are ([K-1](crate::protocol#k-1)), so the same secret without it is another key.
    OddByte {
        /// Where the secret comes from.
        source: String,
        /// The byte, such as 10 for a newline.
        byte: u8,
        /// Where it is.
        place: OddPlace,
    },
    /// Every user of this machine could put another file into the place of the one that it comes from.
    OpenDirectory {
        /// Where the secret comes from.
        source: String,
        /// The directory that every user may write to.
        directory: PathBuf,
    },
    /// Every user of this machine could turn authentication off, with the next reload.
    OpenConfiguration {
        /// The file of the configuration.
        file: PathBuf,
    },
    /// A file that holds a secret is writable by its group, or accessible to all users.
    LoosePermissions {
        /// The key file, or the `cluster.toml` that contains the secret.
        file: PathBuf,
        /// The permission bits of the file.
        mode: u32,
        /// Whether the file is on a read-only mount, where `chmod` fails.
        read_only_mount: bool,
    },
    /// A file that holds a secret belongs neither to this process's user nor to root.
    ForeignOwner {
        /// The key file, or the `cluster.toml` that contains the secret.
        file: PathBuf,
        /// The user id of the owner.
        owner: u32,
    },
}

/// A setting from an earlier release that still loads, with a warning.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Deprecation {
    /// `cluster.link.encryption = "off"`, which does not affect whether links are encrypted.
    Encryption,
    /// `cluster.link.renew_after = "0B"`, which has no effect.
    RenewAfter,
    /// `cluster.link.heartbeat_interval = "24h"`, which is lowered to 12 hours because no timeout can exceed it.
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

/// Where an odd byte is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum OddPlace {
    /// The secret begins with it.
    Beginning,
    /// It is within the secret.
    Within,
    /// The secret ends with it.
    End,
}

/// What is odd about the bytes of the secret that comes from `source`: at most one thing at each place. Random
/// bytes, which are no text, are not looked at.
pub(super) fn of_bytes(source: &str, secret: &[u8]) -> Vec<SecretRemark> {
    let remark = |byte, place| SecretRemark::OddByte { source: source.to_owned(), byte, place };
    // As UTF-16 has it.
    if let [first @ (0xFE | 0xFF), 0xFE | 0xFF, ..] = secret {
        return vec![remark(*first, OddPlace::Beginning)];
    }
    let Ok(text) = std::str::from_utf8(secret) else { return Vec::new() };
    // A no-break space, for instance, or a space without width.
    let odd = |char: char| {
        char.is_whitespace()
            || char.is_control()
            || matches!(char, '\u{200B}'..='\u{200F}' | '\u{2060}' | '\u{FEFF}')
    };
    let beginning = secret.first().copied().filter(|_| text.starts_with(odd));
    let end = secret.last().copied().filter(|_| text.ends_with(odd));
    let inner = text.trim_matches(odd);
    let within = inner.bytes().find(u8::is_ascii_control);
    let found = [(beginning, OddPlace::Beginning), (within, OddPlace::Within), (end, OddPlace::End)];
    found.into_iter().filter_map(|(byte, place)| Some(remark(byte?, place))).collect()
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
                    "the secret of {source} {has} {} (byte 0x{byte:02X}){within}, which counts: without it, it is \
                     another key; remove it, unless all replicas have it",
                    byte_text(*byte)
                )
            }
            Self::OpenDirectory { source, directory } => write!(
                f,
                "every user of this machine may write to {}, and so put another file into the place of {source}: \
                 chmod o-w {}",
                directory.display(),
                directory.display()
            ),
            Self::OpenConfiguration { file } => write!(
                f,
                "every user of this machine may write to {}, and so decide who gets in: chmod o-w {}",
                file.display(),
                file.display()
            ),
            Self::LoosePermissions { file, mode, read_only_mount } => {
                let (file, access) = (file.display(), access_text(*mode));
                write!(f, "{file} holds a secret and is {access} (mode {mode:04o}); ")?;
                if *read_only_mount {
                    f.write_str(
                        "the mount is read-only, so set mode 0400 or 0440 where the mount is defined \
                         (defaultMode in Kubernetes, mode in Docker Swarm)",
                    )
                } else {
                    write!(f, "run chmod g-w,o= {file}")
                }
            }
            Self::ForeignOwner { file, owner } => write!(
                f,
                "{file} holds a secret and belongs to user {owner}, who can read and replace it; unless that is \
                 intended, give it to root or to the user that runs the replica: chown USER {file}",
                file = file.display()
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn odd_bytes_are_named() {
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
            let found: Vec<_> = of_bytes("it", bytes.as_bytes())
                .into_iter()
                .map(|remark| match remark {
                    SecretRemark::OddByte { byte, place, .. } => (byte, place),
                    other => panic!("{other:?}"),
                })
                .collect();
            assert_eq!(found, expected, "{bytes:?}");
        }
        assert_eq!(of_bytes("it", b"\xFF\xFEs\0e\0c\0").len(), 1);
        assert_eq!(of_bytes("it", b"\xFFrandom\x80\n").len(), 0, "no text");
        let shown = of_bytes("file k", b"0123456789abcdef0123456789abcdef\n")[0].to_string();
        assert!(
            shown.starts_with("the secret of file k ends with a newline (byte 0x0A), which counts"),
            "{shown}"
        );
    }
}
