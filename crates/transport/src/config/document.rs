//! Parses TOML without leaving copies of secrets in freed memory.
//!
//! The `toml` crate copies the whole input into its errors, and reallocates strings that contain escapes. It
//! wipes neither. Parsing therefore takes two passes:
//!
//! 1. [`Masked`] uses the low-level `toml_parser` to decode each string into a buffer that is wiped on drop,
//!    and makes a copy of the text in which strings and comments are blanked out.
//! 2. [`Document`] lets `toml` build the tree from that copy, then puts the decoded strings into the tree.

use std::borrow::Cow;
use std::collections::HashSet;
use std::ops::Range;

use replink_handshake::SECRET_LEN_MIN;
use toml::Spanned;
use toml::de::{DeTable, DeValue};
use toml_parser::decoder::{ScalarKind, StringBuilder};
use toml_parser::parser::{Event, EventKind, RecursionGuard, ValidateWhitespace, parse_document};
use toml_parser::{Expected, ParseError, Raw, Source};
use zeroize::{Zeroize, Zeroizing};

use super::keys;
use super::reader::{Collector, key_text};

/// The parsed tree. Its strings may be secrets, so they are wiped on drop.
pub(super) struct Document<'masked>(DeTable<'masked>);

/// Runs the first pass. Reports the syntax errors and returns `None` if there are any.
pub(super) fn mask(text: &str, collector: &Collector<'_>) -> Option<Masked> {
    Masked::of(text).map_err(|errors| report_all(text, collector, &errors)).ok()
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
    if error.description == "duplicate key" {
        let hint = "remove one of the definitions".to_owned();
        collector.report(line, key_text(raw), "is defined twice".to_owned(), hint);
        return;
    }
    let hint = match &error.expected {
        Some(expected) => format!("expected {expected}"),
        None => "see https://toml.io for the syntax".to_owned(),
    };
    // Name the line's key only if it is a known key. Any other text could be a misplaced secret.
    let start = error.span.as_ref().map_or(0, |span| span.start);
    let key = text.get(..start).and_then(|before| before.rsplit('\n').next()).and_then(key_of);
    let problem = format!("is not valid TOML: {}", error.description);
    collector.report(line, key.unwrap_or_default().to_owned(), problem, hint);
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

/// The maximum nesting depth of tables and arrays.
const DEPTH_MAX: u32 = 80;

/// Syntactically valid TOML whose string values have been moved out of the text.
pub(super) struct Masked {
    /// The original text with strings and comments blanked out. Every byte offset is unchanged.
    pub(super) text: Zeroizing<String>,
    /// The decoded strings with their byte offsets in the text, in ascending order.
    strings: Vec<(usize, Zeroizing<String>)>,
}

/// A TOML error. It contains no text from the file.
pub(super) struct SyntaxError {
    /// The byte range of the error.
    pub(super) span: Option<Range<usize>>,
    /// The parser's description of the error.
    pub(super) description: String,
    /// The tokens that the parser expected, if it named any.
    pub(super) expected: Option<String>,
}

impl Masked {
    /// Masks `text`, or returns its syntax errors.
    pub(super) fn of(text: &str) -> Result<Self, Vec<SyntaxError>> {
        let source = Source::new(text);
        let tokens = source.lex().into_vec();
        let (mut events, mut errors) = (Vec::<Event>::with_capacity(tokens.len()), Vec::new());
        let mut receiver = ValidateWhitespace::new(&mut events, source);
        parse_document(&tokens, &mut RecursionGuard::new(&mut receiver, DEPTH_MAX), &mut errors);

        let mut masked = Zeroizing::new(text.as_bytes().to_vec());
        let mut strings = Vec::new();
        for event in events {
            let Some(raw) = source.get(event) else { continue };
            let span = event.span().start()..event.span().end();
            match event.kind() {
                EventKind::SimpleKey => raw.decode_key(&mut (), &mut errors),
                EventKind::Comment => masked[span][1..].fill(b'.'),
                EventKind::Scalar => match decode(raw, &mut errors) {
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
        }
        if !errors.is_empty() {
            return Err(errors.iter().map(SyntaxError::from).collect());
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

fn decode(raw: Raw<'_>, errors: &mut Vec<ParseError>) -> Scalar {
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
        Self { span, description: error.description().to_owned(), expected }
    }
}

impl From<&toml::de::Error> for SyntaxError {
    /// Uses `message` rather than `Display`, which would quote the source line and any secret in it.
    fn from(error: &toml::de::Error) -> Self {
        let (description, expected) = match error.message().split_once(", expected ") {
            Some((description, expected)) => (description, Some(expected.to_owned())),
            None => (error.message(), None),
        };
        Self { span: error.span(), description: description.to_owned(), expected }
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

    #[test]
    fn masking_blanks_strings_and_comments_and_keeps_the_decoded_values() {
        let text = "a = \"x\\u0041y\" # secret\n\"b c\" = ['''\nd'e''', \"\"\"f\\\n   \"g\"\"\"\"]\nh = '' # \n\
                    i = 0x415926535897932384626433832795abc\nj = 1979-05-27T07:32:00Z\nk = -1.5\n\
                    l = 1979-05-27T07:32:00.123456789012+07:00\n";
        let masked = Masked::of(text).ok().unwrap();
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
        let masked = Masked::of(text).ok().unwrap();
        let (_, string) = &masked.strings[0];
        assert_eq!(string.as_str(), "\n\t\"\\\u{8}\u{c}\r\u{1b}Aé😀é😀");
    }

    #[test]
    fn parsing_continues_after_an_error() {
        let errors = Masked::of("a = b\nc = \"\\q\"\nd = 1__0\n\"f\\q\" = [\n").err().unwrap();
        assert!(errors.len() >= 5, "{}", errors.len());
        let depth = "[".repeat(100);
        assert!(Masked::of(&format!("a = {depth}")).is_err());
    }
}
