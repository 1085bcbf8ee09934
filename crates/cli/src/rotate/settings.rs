//! Locates the secret settings of `[cluster.auth]` in the text of a cluster.toml.
//!
//! Only byte ranges are recorded. The editor can then leave all other bytes alone, and no secret is copied to
//! memory that is not wiped.

use std::ops::Range;

use replink_transport::internals::masked_toml;
use toml::Spanned;
use toml::de::{DeTable, DeValue};

/// A key of `[cluster.auth]` that a rotation changes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Key {
    SharedSecret,
    SharedSecretFile,
    AcceptSecrets,
    AcceptSecretFiles,
}

impl Key {
    const ALL: [Self; 4] =
        [Self::SharedSecret, Self::SharedSecretFile, Self::AcceptSecrets, Self::AcceptSecretFiles];

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::SharedSecret => "shared_secret",
            Self::SharedSecretFile => "shared_secret_file",
            Self::AcceptSecrets => "accept_secrets",
            Self::AcceptSecretFiles => "accept_secret_files",
        }
    }
}

/// The position of one `key = value` pair.
pub(super) struct Setting {
    key: Key,
    /// Where the pair begins. For a dotted key such as `auth.shared_secret`, this is before `name`.
    pub(super) start: usize,
    /// The last component of the key.
    pub(super) name: Range<usize>,
    /// The value, including its quotes or brackets.
    pub(super) value: Range<usize>,
    /// Whether the pair is inside `{ … }`.
    pub(super) is_in_inline_table: bool,
    /// The contents of the value, if it is an array.
    pub(super) array: Option<Array>,
}

/// The positions of the tokens inside an array.
pub(super) struct Array {
    pub(super) items: Vec<Range<usize>>,
    pub(super) commas: Vec<Range<usize>>,
    pub(super) has_comment: bool,
}

impl Array {
    fn of(value: &Spanned<DeValue<'_>>, masked: &str) -> Option<Self> {
        let items = value.get_ref().as_array()?.iter().map(Spanned::span).collect();
        let commas = value.span().filter(|&at| masked.as_bytes()[at] == b',').map(|at| at..at + 1).collect();
        Some(Self { items, commas, has_comment: masked[value.span()].contains('#') })
    }
}

/// The secret settings that a text contains.
pub(super) struct Settings(Vec<Setting>);

impl Settings {
    /// Returns `None` if `text` is not valid TOML, or has no `[cluster.auth]`.
    pub(super) fn locate(text: &str) -> Option<Self> {
        // `toml` copies what it parses, so it gets a text whose strings and comments are blanked out.
        let masked = masked_toml(text)?;
        let root = DeTable::parse(&masked).ok()?.into_inner();
        let cluster = root.get("cluster")?;
        let auth = cluster.get_ref().get("auth")?;
        let is_in_inline_table = [cluster, auth].iter().any(|table| masked[table.span()].starts_with('{'));
        let setting = |key: Key| {
            let (name, value) = auth.get_ref().as_table()?.get_key_value(key.name())?;
            let before = &masked[..name.span().start];
            let dotted_prefix = before.rsplit(['\n', '{', ',', '\u{feff}']).next()?.trim_start();
            let (start, array) = (before.len() - dotted_prefix.len(), Array::of(value, &masked));
            Some(Setting { key, start, name: name.span(), value: value.span(), is_in_inline_table, array })
        };
        Some(Self(Key::ALL.into_iter().filter_map(setting).collect()))
    }

    pub(super) fn get(&self, key: Key) -> Option<&Setting> {
        self.0.iter().find(|setting| setting.key == key)
    }
}

/// Decodes the TOML string at `range` of `text`. Not for secrets: the result is not wiped.
pub(super) fn decode_string(text: &str, range: Range<usize>) -> Option<String> {
    Some(DeValue::parse(text.get(range)?).ok()?.get_ref().as_str()?.to_owned())
}
