//! Parses TOML without leaving copies of secrets in freed memory.
//!
//! The `toml` crate copies the whole input into its errors, and reallocates strings that contain escapes. It
//! wipes neither. Parsing therefore takes two passes:
//!
//! 1. [`Masked`] uses the low-level `toml_parser` to decode each string into a buffer that is wiped on drop,
//!    and makes a copy of the text in which strings and comments are blanked out.
//! 2. [`Document`] lets `toml` build the tree from that copy, then puts the decoded strings into the tree.
//!
//! The first pass also enforces the limits in [`TreeSize`], before the tree takes any stack or heap.

use std::borrow::Cow;
use std::collections::{BTreeMap, HashSet};
use std::ops::Range;

use replink_handshake::SECRET_LEN_MIN;
use toml::Spanned;
use toml::de::{DeTable, DeValue};
use toml_parser::decoder::{ScalarKind, StringBuilder};
use toml_parser::parser::{Event, EventKind, RecursionGuard, ValidateWhitespace, parse_document};
use toml_parser::{ErrorSink, Expected, ParseError, Raw, Source};
use zeroize::{Zeroize, Zeroizing};

use super::error::ERRORS_MAX;
use super::keys;
use super::reader::{Collector, key_text};
use super::text::unusual_character;

/// The parsed tree. Its strings may be secrets, so they are wiped on drop.
pub(super) struct Document<'masked>(DeTable<'masked>);

/// Runs the first pass. Reports the syntax errors and returns `None` if there are any.
pub(super) fn mask(text: &str, collector: &Collector<'_>) -> Option<Masked> {
    Masked::of(text, collector).map_err(|errors| report_all(text, collector, &errors)).ok()
}

/// Returns `text` with its strings and comments blanked out, or `None` if it has a syntax error. Every byte
/// offset is unchanged.
pub fn masked_toml(text: &str) -> Option<Zeroizing<String>> {
    Some(Masked::of(text, &Collector::without_file()).ok()?.text)
}

impl<'masked> Document<'masked> {
    /// Runs the second pass. Reports structural errors, such as duplicate keys, and returns `None` if there
    /// are any.
    pub(super) fn of(masked: &'masked Masked, collector: &Collector<'_>) -> Option<Self> {
        let (tree, errors) = DeTable::parse_recoverable(&masked.text);
        let mut document = Self(tree.into_inner());
        if errors.is_empty() {
            fill_table(&mut document.0, masked);
            return Some(document);
        }
        let errors: Vec<SyntaxError> = errors.iter().map(SyntaxError::from).collect();
        report_all(&masked.text, collector, &errors);
        None
    }

    pub(super) fn root(&self) -> &DeTable<'masked> {
        &self.0
    }
}

impl Drop for Document<'_> {
    fn drop(&mut self) {
        wipe_table(&mut self.0);
    }
}

/// Reports the first error of each line, because one typo usually causes several parser errors.
fn report_all(text: &str, collector: &Collector<'_>, errors: &[SyntaxError]) {
    let mut lines = HashSet::new();
    for error in errors {
        let line = error.span.as_ref().map(|span| collector.line(span.start));
        if lines.insert(line) {
            report(text, collector, error, line);
        }
    }
}

fn report(text: &str, collector: &Collector<'_>, error: &SyntaxError, line: Option<u32>) {
    let raw = error.span.as_ref().and_then(|span| text.get(span.clone())).unwrap_or_default();
    if error.is_duplicate_key {
        let hint = "remove one of the definitions".to_owned();
        collector.report(line, key_text(raw), "is defined twice".to_owned(), hint);
        return;
    }
    let start = error.span.as_ref().map_or(0, |span| span.start);
    let (before, after) = text.split_at_checked(start).unwrap_or_default();
    let line_start = before.rfind('\n').map_or(0, |newline| newline + 1);
    let line_end = before.len() + after.find('\n').unwrap_or(after.len());
    // Name the line's key only if it is a known key. Any other text could be a misplaced secret.
    let key = key_of(&before[line_start..]).unwrap_or_default().to_owned();
    let problem = format!("{}{}", error.problem, unusual_character(&text[line_start..line_end]));
    collector.report(line, key, problem, error.hint.clone());
}

fn key_of(line: &str) -> Option<&'static str> {
    let (key, _) = line.split_once('=')?;
    keys::known(key.trim())
}

/// Replaces the blanked strings in `table` with their decoded values.
fn fill_table(table: &mut DeTable<'_>, masked: &Masked) {
    table.iter_mut().for_each(|(_, value)| fill_value(value, masked));
}

fn fill_value(value: &mut Spanned<DeValue<'_>>, masked: &Masked) {
    let start = value.span().start;
    match value.get_mut() {
        DeValue::String(text) => *text = Cow::Owned(masked.string_at(start).unwrap_or_default().to_owned()),
        DeValue::Array(values) => values.iter_mut().for_each(|value| fill_value(value, masked)),
        DeValue::Table(table) => fill_table(table, masked),
        _ => {}
    }
}

fn wipe_table(table: &mut DeTable<'_>) {
    table.iter_mut().for_each(|(_, value)| wipe_value(value));
}

fn wipe_value(value: &mut Spanned<DeValue<'_>>) {
    match value.get_mut() {
        DeValue::String(Cow::Owned(text)) => text.zeroize(),
        DeValue::Array(values) => values.iter_mut().for_each(wipe_value),
        DeValue::Table(table) => wipe_table(table),
        _ => {}
    }
}

/// The maximum depth of a value. Every part of a header or dotted key counts, and every array. Building and
/// dropping the tree recurse this deep.
const DEPTH_MAX: u32 = 32;

/// The maximum number of keys, counting each part of a header or dotted key. Each may allocate a table. A
/// roster of 256 replicas has about 1,300.
const KEYS_MAX: usize = 16 * 1024;

/// The maximum number of values. It is above the longest `allow` list that fits in a file.
const VALUES_MAX: usize = 256 * 1024;

/// Measures the tree that a stream of parser events describes, without building it.
#[derive(Default)]
struct TreeSize {
    /// The depth of the latest table header.
    header_depth: u32,
    /// The depth of each open array or inline table, innermost last.
    open: Vec<u32>,
    /// The number of parts read so far of the current key or header.
    key_parts: u32,
    keys: usize,
    values: usize,
}

impl TreeSize {
    /// Accounts for one event, and returns the problem if that exceeds a limit.
    fn add(&mut self, event: EventKind) -> Result<(), String> {
        match event {
            EventKind::SimpleKey => {
                self.keys += 1;
                self.key_parts += 1;
            }
            EventKind::StdTableOpen | EventKind::ArrayTableOpen => {
                (self.header_depth, self.key_parts) = (0, 0);
            }
            EventKind::StdTableClose | EventKind::ArrayTableClose => {
                self.header_depth = std::mem::take(&mut self.key_parts);
            }
            EventKind::ArrayOpen | EventKind::InlineTableOpen => {
                self.values += 1;
                // An element of an array has no key, and is one level below the array.
                let levels = std::mem::take(&mut self.key_parts).max(1);
                self.open.push(self.parent_depth() + levels);
            }
            EventKind::ArrayClose | EventKind::InlineTableClose => {
                self.open.pop();
                self.key_parts = 0;
            }
            EventKind::Scalar => {
                self.values += 1;
                self.key_parts = 0;
            }
            // Drops the key of a line that has no value.
            EventKind::Newline if self.open.is_empty() => self.key_parts = 0,
            _ => {}
        }
        if self.parent_depth() + self.key_parts > DEPTH_MAX {
            Err(format!("is nested more than {DEPTH_MAX} levels deep"))
        } else if self.keys > KEYS_MAX {
            Err(format!("has more than {KEYS_MAX} keys"))
        } else if self.values > VALUES_MAX {
            Err(format!("has more than {VALUES_MAX} values"))
        } else {
            Ok(())
        }
    }

    fn parent_depth(&self) -> u32 {
        self.open.last().copied().unwrap_or(self.header_depth)
    }
}

/// Keeps the first parser error of each line, for a bounded number of lines.
struct LineErrors<'a> {
    collector: &'a Collector<'a>,
    by_line: BTreeMap<Option<u32>, ParseError>,
}

impl ErrorSink for LineErrors<'_> {
    fn report_error(&mut self, error: ParseError) {
        if self.by_line.len() <= ERRORS_MAX {
            let line = error.unexpected().map(|span| self.collector.line(span.start()));
            self.by_line.entry(line).or_insert(error);
        }
    }
}

/// Syntactically valid TOML whose string values have been moved out of the text.
pub(super) struct Masked {
    /// The original text with strings and comments blanked out. Every byte offset is unchanged.
    pub(super) text: Zeroizing<String>,
    /// The decoded strings with their byte offsets in the text, in ascending order.
    strings: Vec<(usize, Zeroizing<String>)>,
}

/// A TOML error or an exceeded limit. It contains no text from the file.
struct SyntaxError {
    /// The byte range of the error.
    span: Option<Range<usize>>,
    problem: String,
    hint: String,
    is_duplicate_key: bool,
}

impl SyntaxError {
    fn from_parser(span: Option<Range<usize>>, description: &str, expected: Option<String>) -> Self {
        let hint = expected.map(|expected| format!("expected {expected}"));
        Self {
            span,
            problem: format!("is not valid TOML: {description}"),
            hint: hint.unwrap_or_else(|| "see https://toml.io for the syntax".to_owned()),
            is_duplicate_key: description == "duplicate key",
        }
    }
}

impl Masked {
    /// Masks `text`, or returns its syntax errors. `collector` supplies the line numbers.
    fn of(text: &str, collector: &Collector<'_>) -> Result<Self, Vec<SyntaxError>> {
        let source = Source::new(text);
        let tokens = source.lex().into_vec();
        let [mut parse_errors, mut decode_errors] =
            std::array::from_fn(|_| LineErrors { collector, by_line: BTreeMap::new() });
        let mut masked = Zeroizing::new(text.as_bytes().to_vec());
        let mut strings = Vec::new();
        let (mut size, mut too_large) = (TreeSize::default(), None);

        let mut on_event = |event: Event| {
            // The parser cannot be stopped, so the events after an exceeded limit are skipped.
            if too_large.is_some() {
                return;
            }
            let span = event.span().start()..event.span().end();
            too_large = size.add(event.kind()).err().map(|problem| (span.clone(), problem));
            let Some(raw) = source.get(event) else { return };
            match event.kind() {
                EventKind::SimpleKey => raw.decode_key(&mut (), &mut decode_errors),
                EventKind::Comment => masked[span][1..].fill(b'.'),
                EventKind::Scalar => match decode(raw, &mut decode_errors) {
                    Scalar::String(string) => {
                        strings.push((span.start, string));
                        mask_string(&mut masked[span]);
                    }
                    Scalar::Number => mask_number(&mut masked[span]),
                    Scalar::Time => mask_time(&mut masked[span]),
                    Scalar::Boolean => {}
                },
                _ => {}
            }
        };
        let mut receiver = ValidateWhitespace::new(&mut on_event, source);
        // The guard bounds the parser's own recursion. `TreeSize` reports the depth one level earlier.
        parse_document(&tokens, &mut RecursionGuard::new(&mut receiver, DEPTH_MAX + 1), &mut parse_errors);

        if let Some((span, problem)) = too_large {
            let hint = "check that the path names a cluster.toml".to_owned();
            return Err(vec![SyntaxError { span: Some(span), problem, hint, is_duplicate_key: false }]);
        }
        let errors = parse_errors.by_line.values().chain(decode_errors.by_line.values());
        let errors: Vec<_> = errors.map(SyntaxError::from).collect();
        if !errors.is_empty() {
            return Err(errors);
        }
        // Masking replaces whole characters with ASCII, so the bytes are still UTF-8.
        let masked = String::from_utf8(std::mem::take(&mut *masked)).unwrap_or_default();
        Ok(Self { text: Zeroizing::new(masked), strings })
    }

    /// Returns the decoded value of the string at byte offset `start`.
    pub(super) fn string_at(&self, start: usize) -> Option<&str> {
        let index = self.strings.binary_search_by_key(&start, |&(start, _)| start).ok()?;
        self.strings.get(index).map(|(_, string)| string.as_str())
    }
}

/// The type of a value that is neither an array nor a table.
enum Scalar {
    String(Zeroizing<String>),
    Number,
    Time,
    Boolean,
}

fn decode(raw: Raw<'_>, errors: &mut dyn ErrorSink) -> Scalar {
    let mut decoded = FixedBuffer(Zeroizing::new(String::with_capacity(raw.len())));
    match raw.decode_scalar(&mut decoded, errors) {
        // An unquoted word also arrives here, after the decoder has reported it.
        ScalarKind::String => Scalar::String(decoded.0),
        ScalarKind::Integer(_) | ScalarKind::Float => Scalar::Number,
        ScalarKind::DateTime => Scalar::Time,
        ScalarKind::Boolean(_) => Scalar::Boolean,
    }
}

/// A string buffer that never reallocates, because reallocation would leave an unwiped copy. The source
/// length is enough capacity: decoding never lengthens a string.
struct FixedBuffer(Zeroizing<String>);

impl FixedBuffer {
    fn fits(&self, len: usize) -> bool {
        self.0.len() + len <= self.0.capacity()
    }
}

impl<'text> StringBuilder<'text> for FixedBuffer {
    fn clear(&mut self) {
        self.0.clear();
    }

    fn push_str(&mut self, append: &'text str) -> bool {
        let fits = self.fits(append.len());
        if fits {
            self.0.push_str(append);
        }
        fits
    }

    fn push_char(&mut self, append: char) -> bool {
        let fits = self.fits(append.len_utf8());
        if fits {
            self.0.push(append);
        }
        fits
    }
}

/// Overwrites a string literal with a single-line literal of dots, of the same length.
fn mask_string(literal: &mut [u8]) {
    if let [first, inner @ .., last] = literal {
        inner.fill(b'.');
        (*first, *last) = (b'"', b'"');
    }
}

/// Overwrites a number that is long enough to be an unquoted secret. The replacement has the same length and
/// is out of range for every setting.
fn mask_number(literal: &mut [u8]) {
    if literal.len() >= SECRET_LEN_MIN {
        literal.fill(b'1');
    }
}

/// Overwrites a date or time that is long enough to be an unquoted secret with a valid time of the same
/// length. No setting takes a time, so it is later reported as the wrong type.
fn mask_time(literal: &mut [u8]) {
    const TIME: &[u8] = b"07:32:00.";
    if literal.len() >= SECRET_LEN_MIN {
        let (time, fraction) = literal.split_at_mut(TIME.len());
        time.copy_from_slice(TIME);
        fraction.fill(b'1');
    }
}

impl From<&ParseError> for SyntaxError {
    /// Copies the parser's description, which consists of constants and never quotes the input.
    fn from(error: &ParseError) -> Self {
        let span = error.unexpected().map(|span| span.start()..span.end());
        let expected = error.expected().map(|expected| {
            let words: Vec<String> = expected.iter().map(expected_text).collect();
            if words.is_empty() { "nothing".to_owned() } else { words.join(", ") }
        });
        Self::from_parser(span, error.description(), expected)
    }
}

impl From<&toml::de::Error> for SyntaxError {
    /// Uses `message` rather than `Display`, which would quote the source line and any secret in it.
    fn from(error: &toml::de::Error) -> Self {
        let (description, expected) = match error.message().split_once(", expected ") {
            Some((description, expected)) => (description, Some(expected.to_owned())),
            None => (error.message(), None),
        };
        Self::from_parser(error.span(), description, expected)
    }
}

fn expected_text(expected: &Expected) -> String {
    match expected {
        Expected::Literal("\n") => "newline".to_owned(),
        Expected::Literal("`") => "'`'".to_owned(),
        Expected::Literal(literal) if literal.chars().all(|char| char.is_ascii_control()) => {
            format!("`{}`", literal.escape_debug())
        }
        Expected::Literal(literal) => format!("`{literal}`"),
        Expected::Description(description) => (*description).to_owned(),
        _ => "something else".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn masked(text: &str) -> Result<Masked, Vec<SyntaxError>> {
        Masked::of(text, &Collector::new("cluster.toml".as_ref(), text))
    }

    #[test]
    fn masking_blanks_strings_and_comments_and_keeps_the_decoded_values() {
        let text = "a = \"x\\u0041y\" # secret\n\"b c\" = ['''\nd'e''', \"\"\"f\\\n   \"g\"\"\"\"]\nh = '' # \n\
                    i = 0x415926535897932384626433832795abc\nj = 1979-05-27T07:32:00Z\nk = -1.5\n\
                    l = 1979-05-27T07:32:00.123456789012+07:00\n";
        let masked = masked(text).ok().unwrap();
        let expected = "a = \"........\" #.......\n\"b c\" = [\"........\", \".............\"]\nh = \"\" #.\n\
                        i = 11111111111111111111111111111111111\nj = 1979-05-27T07:32:00Z\nk = -1.5\n\
                        l = 07:32:00.11111111111111111111111111111\n";
        assert_eq!(*masked.text, expected);
        let decoded: Vec<&str> = masked.strings.iter().map(|(_, string)| string.as_str()).collect();
        assert_eq!(decoded, ["xAy", "d'e", "f\"g\"", ""]);
        assert_eq!(masked.string_at(4), Some("xAy"));
        assert_eq!(masked.string_at(5), None);
    }

    #[test]
    fn every_escape_fits_the_fixed_buffer() {
        let text = r#"a = "\n\t\"\\\b\f\r\e\x41\u00e9\U0001F600é😀""#;
        let masked = masked(text).ok().unwrap();
        let (_, string) = &masked.strings[0];
        assert_eq!(string.as_str(), "\n\t\"\\\u{8}\u{c}\r\u{1b}Aé😀é😀");
    }

    #[test]
    fn parsing_continues_after_an_error() {
        let errors = masked("a = b\nc = \"\\q\"\nd = 1__0\n\"f\\q\" = [\n").err().unwrap();
        assert!(errors.len() >= 5, "{}", errors.len());
    }

    #[test]
    fn only_the_depth_makes_nested_arrays_invalid() {
        let nested = |depth| masked(&format!("a = {}{}", "[".repeat(depth), "]".repeat(depth))).is_ok();
        assert!(nested(10));
        assert!(!nested(100));
    }
}
