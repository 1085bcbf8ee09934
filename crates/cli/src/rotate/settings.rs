//! Locates the secret settings of `[cluster.auth]` in the text of a cluster.toml.
//!
//! Only byte ranges are recorded. The editor can then leave all other bytes alone, and no secret is copied to
//! memory that is not wiped.

use std::ops::Range;

use toml_parser::parser::{Event, EventKind, RecursionGuard, parse_document};
use toml_parser::{ParseError, Source};

/// The nesting limit, which bounds the parser's recursion.
const DEPTH_MAX: u32 = 80;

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
#[derive(Default)]
pub(super) struct Array {
    pub(super) items: Vec<Range<usize>>,
    pub(super) commas: Vec<Range<usize>>,
    pub(super) has_comment: bool,
}

/// The secret settings that a text contains.
pub(super) struct Settings(Vec<Setting>);

impl Settings {
    /// Returns `None` if `text` is not valid TOML.
    pub(super) fn locate(text: &str) -> Option<Self> {
        let source = Source::new(text);
        let (mut events, mut error) = (Vec::<Event>::new(), None::<ParseError>);
        let tokens = source.lex().into_vec();
        parse_document(&tokens, &mut RecursionGuard::new(&mut events, DEPTH_MAX), &mut error);
        if error.is_some() {
            return None;
        }
        let mut walker = Walker::default();
        for event in events {
            walker.visit(source, event);
        }
        Some(Self(walker.found))
    }

    pub(super) fn get(&self, key: Key) -> Option<&Setting> {
        self.0.iter().find(|setting| setting.key == key)
    }
}

/// Decodes the TOML string at `range` of `text`. Not for secrets: the result is not wiped.
pub(super) fn decode_string(text: &str, range: Range<usize>) -> Option<String> {
    let source = Source::new(text.get(range)?);
    let mut decoded = String::new();
    let _kind = source.get(source.lex().next()?)?.decode_scalar(&mut decoded, &mut ());
    Some(decoded)
}

/// How far a key path has followed `cluster.auth.<key>`.
#[derive(Clone, Copy, Default)]
enum Scope {
    #[default]
    Root,
    Cluster,
    Auth,
    Setting(Key),
    Elsewhere,
}

impl Scope {
    fn child(self, name: &str) -> Self {
        match (self, name) {
            (Self::Root, "cluster") => Self::Cluster,
            (Self::Cluster, "auth") => Self::Auth,
            (Self::Auth, _) => {
                Key::ALL.into_iter().find(|key| key.name() == name).map_or(Self::Elsewhere, Self::Setting)
            }
            _ => Self::Elsewhere,
        }
    }
}

/// Tracks the key path through the parser's flat list of events.
#[derive(Default)]
struct Walker {
    /// The scope of the last `[table]` header.
    table: Scope,
    /// The scopes of the arrays and inline tables that are open, outermost first.
    open: Vec<Scope>,
    /// The scope of the key that is being read, until its value begins.
    key: Option<Scope>,
    key_start: usize,
    key_name: Range<usize>,
    found: Vec<Setting>,
}

impl Walker {
    fn visit(&mut self, source: Source<'_>, event: Event) {
        let span = event.span().start()..event.span().end();
        match event.kind() {
            EventKind::StdTableOpen => self.key = Some(Scope::Root),
            EventKind::ArrayTableOpen => self.key = Some(Scope::Elsewhere),
            EventKind::StdTableClose | EventKind::ArrayTableClose => {
                self.table = self.key.take().unwrap_or(Scope::Elsewhere);
            }
            EventKind::SimpleKey => {
                let mut name = String::new();
                if let Some(raw) = source.get(event) {
                    raw.decode_key(&mut name, &mut ());
                }
                if self.key.is_none() {
                    self.key_start = span.start;
                }
                let parent = self.key.or(self.open.last().copied()).unwrap_or(self.table);
                (self.key, self.key_name) = (Some(parent.child(&name)), span);
            }
            EventKind::Scalar => {
                if let Some(array) = self.open_array() {
                    array.items.push(span.clone());
                }
                self.begin_value(span, None);
            }
            EventKind::ArrayOpen => {
                let scope = self.begin_value(span, Some(Array::default()));
                self.open.push(if matches!(scope, Scope::Setting(_)) { scope } else { Scope::Elsewhere });
            }
            EventKind::InlineTableOpen => {
                let scope = self.key.take().filter(|scope| !matches!(scope, Scope::Setting(_)));
                self.open.push(scope.unwrap_or(Scope::Elsewhere));
            }
            EventKind::ArrayClose | EventKind::InlineTableClose => {
                if let (Some(Scope::Setting(_)), Some(setting)) = (self.open.pop(), self.found.last_mut()) {
                    setting.value.end = span.end;
                }
            }
            EventKind::ValueSep => {
                if let Some(array) = self.open_array() {
                    array.commas.push(span);
                }
            }
            EventKind::Comment => {
                if let Some(array) = self.open_array() {
                    array.has_comment = true;
                }
            }
            _ => {}
        }
    }

    /// Ends the current key, records the pair if it is a secret setting, and returns its scope.
    fn begin_value(&mut self, value: Range<usize>, array: Option<Array>) -> Scope {
        let scope = self.key.take().unwrap_or(Scope::Elsewhere);
        if let Scope::Setting(key) = scope {
            let (start, name) = (self.key_start, self.key_name.clone());
            let is_in_inline_table = !self.open.is_empty();
            self.found.push(Setting { key, start, name, value, is_in_inline_table, array });
        }
        scope
    }

    /// Returns the innermost open array if it is the value of a secret setting.
    fn open_array(&mut self) -> Option<&mut Array> {
        let Some(Scope::Setting(_)) = self.open.last() else { return None };
        self.found.last_mut()?.array.as_mut()
    }
}
