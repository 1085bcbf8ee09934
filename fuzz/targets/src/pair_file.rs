//! Parses arbitrary text as a pair secrets file.
//!
//! The result must match a reference parser written from `docs/configuration.md`: the same keys, or errors on
//! the same lines. No output may reveal a secret.
//!
//! The first input byte chooses the replica, and the rest is the text. Bytes that are invalid in UTF-8 are
//! placeholders for secrets, so that a mutation moves a secret as a whole.

use std::collections::BTreeSet;
use std::path::Path;

use replink_frame::ReplicaId;
use replink_transport::config::{Config, SECRET_FILE_BYTES_MAX, SecretFileError, Sources};
use replink_transport::internals::for_repair;
use zeroize::Zeroizing;

use crate::mac::Keys;

/// The replica ids in `cluster.nodes`.
const NODES: [u8; 3] = [0, 1, 2];
/// The most secrets that one pair may have.
const SECRETS_PER_PAIR_MAX: usize = 8;
/// The number of errors that the loader keeps.
const ERRORS_MAX: usize = 1000;
const PATH: &str = "/etc/replink/pairs";
/// A substring of this many digits identifies a secret.
const TRACE_LEN: usize = 12;

/// Counts the cases that one input reached.
#[derive(Clone, Copy, Default, Debug)]
pub struct Reached {
    pub valid: usize,
    /// Files with several secrets for one pair, and files with secrets for replicas outside the roster.
    pub several: usize,
    pub unused: usize,
    /// Files of a replica that is not in the roster yet.
    pub joining: usize,
    /// Well-formed files that belong to another replica or lack a peer.
    pub unfit: usize,
    /// Errors: a bad header, a bad line, one secret used by two pairs, and too many secrets for one pair.
    pub header: usize,
    pub lines: usize,
    pub of_two_pairs: usize,
    pub too_many: usize,
}

pub fn run(data: &[u8]) -> Reached {
    let mut reached = Reached::default();
    let Some((&choice, raw)) = data.split_first() else { return reached };
    let replica = NODES.get(usize::from(choice % 4)).copied();
    let mut bytes = Vec::new();
    for &byte in raw {
        match byte {
            0xc0..=0xc1 | 0xf5..=0xfd => bytes.extend(digits(byte)),
            _ => bytes.push(byte),
        }
    }
    // Most generated secrets look guessable, which would hide what the parser makes of the file.
    let sources = Fake(&bytes);
    let loader = for_repair(Config::loader().sources(&sources));
    let result = loader.parse(&configuration(replica), Path::new("/etc/replink/cluster.toml"));
    let shown = match &result {
        Ok(config) => format!("{config:?}"),
        Err(errors) => format!("{errors}\n{errors:?}"),
    };
    check_no_secret_leaks(&shown, raw);
    if bytes.len() > SECRET_FILE_BYTES_MAX {
        assert!(result.is_err(), "an oversized file was accepted");
        return reached;
    }
    match PairFile::of(&bytes, &mut reached) {
        Err(mut lines) => {
            lines.truncate(ERRORS_MAX);
            let errors = result.expect_err("an invalid file was accepted");
            assert!(errors.iter().all(|error| error.file.as_deref() == Some(Path::new(PATH))), "{errors}");
            assert_eq!(errors.iter().map(|error| error.line).collect::<Vec<_>>(), lines, "{errors}");
        }
        Ok(file) => {
            let fits = replica.is_none_or(|replica| replica == file.owner)
                && NODES
                    .iter()
                    .all(|&node| node == file.owner || file.keys.iter().any(|(peer, _)| *peer == node));
            reached.unfit += usize::from(!fits);
            match result {
                Ok(config) => {
                    assert!(fits, "accepted a file that does not match the roster");
                    file.check(&config, &mut reached);
                }
                Err(errors) => assert!(!fits, "{errors}"),
            }
        }
    }
    reached
}

fn configuration(replica: Option<u8>) -> String {
    let mut text = "[cluster]\nname = \"orders\"\n".to_owned();
    if let Some(replica) = replica {
        text += &format!("replica_id = {replica}\n");
    }
    text += "[cluster.auth]\npairwise = \"pairs\"\n";
    for id in NODES {
        text += &format!("[[cluster.nodes]]\nid = {id}\naddress = \"10.0.0.{id}:7400\"\n");
    }
    text
}

/// Expands a placeholder byte to a hexadecimal secret. An odd byte gives the same secret as the even byte
/// before it, in upper case.
fn digits(byte: u8) -> Vec<u8> {
    let secret = blake3::hash(&[byte | 1]).to_hex();
    if byte.is_multiple_of(2) { secret.as_bytes().to_vec() } else { secret.to_uppercase().into_bytes() }
}

/// Checks that `shown` contains no part of a secret that came from a placeholder.
fn check_no_secret_leaks(shown: &str, raw: &[u8]) {
    let shown = shown.to_lowercase();
    for &byte in raw.iter().filter(|byte| matches!(byte, 0xc0..=0xc1 | 0xf5..=0xfd)).collect::<BTreeSet<_>>()
    {
        let secret = digits(byte).to_ascii_lowercase();
        for part in secret.windows(TRACE_LEN) {
            let part = std::str::from_utf8(part).expect("digits");
            assert!(!shown.contains(part), "a secret in\n{shown}");
        }
    }
}

/// A well-formed file, as the reference parser reads it.
struct PairFile {
    owner: u8,
    /// The peer and key id of each line, in file order.
    keys: Vec<(u8, [u8; 8])>,
}

impl PairFile {
    /// Parses a file, or returns the line number of each error. An error that concerns the whole file has
    /// `None`.
    fn of(bytes: &[u8], reached: &mut Reached) -> Result<Self, Vec<Option<u32>>> {
        let mut raw_lines = (1..).zip(bytes.split(|&byte| byte == b'\n'));
        if let Some((number, _)) = raw_lines.find(|(_, line)| std::str::from_utf8(line).is_err()) {
            return Err(vec![Some(number)]);
        }
        let text = std::str::from_utf8(bytes).expect("each line is text");
        let text = text.trim_prefix('\u{feff}');
        let body = text.trim_suffix('\n');
        if !body.contains('\n') && body.trim().contains('\r') {
            return Err(vec![Some(1)]);
        }
        let lines = body.split('\n').map(|line| line.trim_suffix('\r'));
        let mut lines = (1..)
            .zip(lines)
            .filter(|(_, line)| !matches!(line.trim_start().chars().next(), None | Some('#')));
        let first = lines.next();
        let owner = first.and_then(|(_, line)| {
            let (id, rest) =
                line.trim().strip_prefix("pair secrets of replica ")?.split_once(", app replink")?;
            let is_comment = rest.starts_with([' ', '\t']) && rest.trim_start().starts_with('#');
            number(id).filter(|_| rest.is_empty() || is_comment)
        });
        let Some(owner) = owner else {
            reached.header += 1;
            return Err(vec![first.map(|(number, _)| number)]);
        };
        let (mut keys, mut wrong) = (Vec::new(), Vec::new());
        for (line, text) in lines {
            match read_line(text).filter(|(peer, _)| *peer != owner) {
                None => reached.lines += 1,
                Some((peer, key)) if keys.iter().any(|(other, held)| *held == key && *other != peer) => {
                    reached.of_two_pairs += 1;
                }
                Some((peer, _))
                    if keys.iter().filter(|(other, _)| *other == peer).count() == SECRETS_PER_PAIR_MAX =>
                {
                    reached.too_many += 1;
                }
                Some(read) => {
                    keys.push(read);
                    continue;
                }
            }
            wrong.push(Some(line));
        }
        if wrong.is_empty() { Ok(Self { owner, keys }) } else { Err(wrong) }
    }

    fn check(&self, config: &Config, reached: &mut Reached) {
        let pairwise = config.auth.pairwise.as_ref().expect("a file of pair secrets");
        assert_eq!(pairwise.replica, ReplicaId(self.owner));
        let (used, unused): (Vec<_>, Vec<_>) =
            self.keys.iter().copied().partition(|(peer, _)| NODES.contains(peer));
        let unused: BTreeSet<_> = unused.into_iter().map(|(peer, _)| ReplicaId(peer)).collect();
        assert_eq!(pairwise.unused, unused.iter().copied().collect::<Vec<_>>());

        let ring = config.auth.keys.as_ref().expect("the keys of the pairs");
        // The ring also holds the keys for replicas outside the roster, although no link uses them.
        let ids: BTreeSet<_> = self.keys.iter().map(|(_, id)| *id).collect();
        assert_eq!(ring.ids().map(|id| id.0).collect::<BTreeSet<_>>(), ids);
        let endpoint = config.endpoint(ReplicaId(self.owner), 1, 2);
        assert_eq!(endpoint.is_ok(), NODES.contains(&self.owner), "only a roster member can run");
        let Ok(endpoint) = endpoint else {
            reached.joining += 1;
            return;
        };
        for &node in NODES.iter().filter(|&&node| node != self.owner) {
            let of_pair: BTreeSet<_> =
                used.iter().filter(|(peer, _)| *peer == node).map(|(_, id)| *id).collect();
            assert_eq!(endpoint.key_count(ReplicaId(node)), of_pair.len(), "K-3");
            reached.several += usize::from(of_pair.len() > 1);
        }
        reached.valid += 1;
        reached.unused += usize::from(!unused.is_empty());
    }
}

/// Parses a decimal replica id.
fn number(text: &str) -> Option<u8> {
    let value = text.bytes().try_fold(0_u32, |value, digit| {
        digit.is_ascii_digit().then(|| (value * 10 + u32::from(digit - b'0')).min(1000))
    })?;
    if text.is_empty() { None } else { value.try_into().ok() }
}

/// Parses one line into a peer and the id of its key.
fn read_line(text: &str) -> Option<(u8, [u8; 8])> {
    let text = text.split_once('#').map_or(text, |(before, _)| before);
    let words: Vec<_> = text
        .split(|character: char| character.is_ascii_whitespace())
        .filter(|word| !word.is_empty())
        .collect();
    let [peer, secret] = words[..] else { return None };
    let value = |digit: u8| "0123456789abcdef".find(char::from(digit.to_ascii_lowercase()));
    let values: Option<Vec<_>> = secret.bytes().map(value).collect();
    let values = values.filter(|values| values.len() == 64)?;
    let secret: Vec<u8> = values.chunks(2).map(|pair| (pair[0] * 16 + pair[1]) as u8).collect();
    Some((number(peer)?, Keys::new(&secret).id))
}

/// A fake file system with a single file, and an empty environment.
struct Fake<'a>(&'a [u8]);

impl Sources for Fake<'_> {
    fn environment(&self, _name: &str) -> Option<Zeroizing<Vec<u8>>> {
        None
    }

    fn secret_file(&self, path: &Path) -> Result<Zeroizing<Vec<u8>>, SecretFileError> {
        assert_eq!(path, Path::new(PATH));
        Ok(Zeroizing::new(self.0.to_vec()))
    }
}
