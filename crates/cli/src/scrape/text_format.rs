//! A streaming parser for the Prometheus text format 0.0.4.
//!
//! It accepts the whole format, not only what `serve` writes, because a server that embeds the library may
//! use another encoder: labels in any order, extra white space, escapes, timestamps and exemplars.

use std::borrow::Cow;
use std::str::FromStr;

use thiserror::Error;

/// The longest line that holds a sample. Comments are skipped without buffering, and have no limit.
const LINE_BYTES_MAX: usize = 64 * 1024;

/// One sample. It borrows from its line.
#[derive(Clone, PartialEq, Debug)]
pub(super) struct Sample<'a> {
    pub(super) name: &'a str,
    labels: Vec<(&'a str, Cow<'a, str>)>,
    pub(super) value: f64,
}

/// A line that cannot be parsed, with its number counted from 1.
#[derive(Error, Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum FormatError {
    #[error("line {0} is not in the text format of Prometheus")]
    Invalid(usize),
    #[error("line {0} is not UTF-8 text")]
    NotText(usize),
    #[error("line {0} is longer than {max} KiB", max = LINE_BYTES_MAX >> 10)]
    TooLong(usize),
}

impl Sample<'_> {
    /// Returns the value of a label. The format treats an empty label as a missing one.
    pub(super) fn label(&self, name: &str) -> Option<&str> {
        let label = self.labels.iter().find(|(known, _)| *known == name);
        label.map(|(_, value)| value.as_ref()).filter(|value| !value.is_empty())
    }

    /// Parses the value of a label.
    pub(super) fn parsed<T: FromStr>(&self, name: &str) -> Option<T> {
        self.label(name)?.parse().ok()
    }
}

/// Splits a page into samples as its chunks arrive. It buffers at most one line.
#[derive(Default)]
pub(super) struct Parser {
    /// The part of the current line that has arrived, without leading blanks. Of a comment, only the `#`.
    line: Vec<u8>,
    completed_lines: usize,
}

impl Parser {
    /// Parses the next `chunk` of the page, and calls `visit` for each sample that it completes. The last
    /// line may lack its newline, so feed one more at the end of the page.
    pub(super) fn feed<E: From<FormatError>>(
        &mut self,
        mut chunk: &[u8],
        mut visit: impl FnMut(&Sample<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        while let Some(end) = memchr::memchr(b'\n', chunk) {
            self.append(&chunk[..end])?;
            chunk = &chunk[end + 1..];
            self.completed_lines += 1;
            if !matches!(self.line[..], [] | [b'#']) {
                let number = self.completed_lines;
                let line = std::str::from_utf8(&self.line).map_err(|_| FormatError::NotText(number))?;
                visit(&sample(trim(line)).ok_or(FormatError::Invalid(number))?)?;
            }
            self.line.clear();
        }
        Ok(self.append(chunk)?)
    }

    fn append(&mut self, part: &[u8]) -> Result<(), FormatError> {
        let part = if self.line.is_empty() { part.trim_ascii_start() } else { part };
        if self.line.first().or(part.first()) == Some(&b'#') {
            self.line.resize(1, b'#');
        } else if self.line.len() + part.len() > LINE_BYTES_MAX {
            return Err(FormatError::TooLong(self.completed_lines + 1));
        } else {
            self.line.extend_from_slice(part);
        }
        Ok(())
    }
}

/// Parses `name{label="value",…} value [timestamp]`.
fn sample(line: &str) -> Option<Sample<'_>> {
    let (name, mut rest) = name(line, ':')?;
    let mut labels = Vec::new();
    if let Some(inside) = rest.strip_prefix('{') {
        rest = trim(inside);
        loop {
            if let Some(after) = rest.strip_prefix('}') {
                rest = trim(after);
                break;
            }
            let (label, after) = self::name(rest, '_')?;
            let (value, after) = quoted(trim(after.strip_prefix('=')?).strip_prefix('"')?)?;
            labels.push((label, value));
            rest = trim(after);
            match rest.strip_prefix(',') {
                Some(after) => rest = trim(after),
                None if rest.starts_with('}') => {}
                None => return None,
            }
        }
    }
    let mut words = rest.split([' ', '\t']).filter(|word| !word.is_empty());
    let value = words.next()?.parse().ok()?;
    // A timestamp may follow, and in OpenMetrics an exemplar, which starts with `#`.
    let next = words.next();
    let after = if next.is_some_and(|word| word.parse::<f64>().is_ok()) { words.next() } else { next };
    after.is_none_or(|word| word.starts_with('#')).then_some(Sample { name, labels, value })
}

/// Splits a name off `text`. A name consists of letters, digits, underscores and the character `extra`.
fn name(text: &str, extra: char) -> Option<(&str, &str)> {
    let is_in_name = |found: char| found.is_ascii_alphanumeric() || found == '_' || found == extra;
    let end = text.find(|found| !is_in_name(found)).unwrap_or(text.len());
    let (name, rest) = text.split_at(end);
    let is_valid = name.starts_with(|first: char| !first.is_ascii_digit());
    is_valid.then(|| (name, trim(rest)))
}

/// Splits `text` at the closing quote. Returns the unescaped value and the rest.
fn quoted(text: &str) -> Option<(Cow<'_, str>, &str)> {
    let end = text.find(['"', '\\'])?;
    if text[end..].starts_with('"') {
        return Some((Cow::Borrowed(&text[..end]), &text[end + 1..]));
    }
    let (mut value, mut characters) = (text[..end].to_owned(), text[end..].chars());
    loop {
        value.push(match characters.next()? {
            '"' => return Some((Cow::Owned(value), characters.as_str())),
            '\\' => match characters.next()? {
                'n' => '\n',
                escaped @ ('\\' | '"') => escaped,
                _ => return None,
            },
            plain => plain,
        });
    }
}

/// Trims spaces and tabs, and the carriage return of a CRLF line ending.
fn trim(text: &str) -> &str {
    text.trim_matches([' ', '\t', '\r'])
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A sample that owns its name, its non-empty labels and its value.
    type Owned = (String, Vec<(String, String)>, f64);

    type Borrowed<'a> = (&'a str, &'a [(&'a str, &'a str)], f64);

    fn parse(text: &str, chunk_len: usize) -> Result<Vec<Owned>, FormatError> {
        let (mut parser, mut samples) = (Parser::default(), Vec::new());
        for chunk in text.as_bytes().chunks(chunk_len).chain([&b"\n"[..]]) {
            parser.feed(chunk, |sample| {
                let label = |&(name, _): &(&str, _)| Some((name.to_owned(), sample.label(name)?.to_owned()));
                samples.push((
                    sample.name.to_owned(),
                    sample.labels.iter().filter_map(label).collect(),
                    sample.value,
                ));
                Ok::<_, FormatError>(())
            })?;
        }
        Ok(samples)
    }

    /// The example from the format's specification, plus the other forms that it allows.
    #[test]
    fn well_formed_page_is_parsed_in_chunks_of_any_size() {
        let page = concat!(
            "# HELP http_requests_total The total number of HTTP requests.\n",
            "# TYPE http_requests_total counter\n",
            "http_requests_total{method=\"post\",code=\"200\"} 1027 1395066363000\n",
            "http_requests_total{method=\"post\",code=\"400\"}    3 1395066363000\n\n",
            "# Escaping in label values:\n",
            r#"msdos_file_access_time_seconds{path="C:\\DIR\\FILE.TXT",error="Cannot find file:\n\"FILE.TXT\""} 1.458255915e9"#,
            "\n# Minimalistic line:\nmetric_without_timestamp_and_labels 12.47\n\n",
            "something_weird{problem=\"division by zero\"} +Inf -3982045\n",
            "\t spaced \t { a = \"1, }{ = #\" , b=\"é\" , } \t NaN \r\n",
            "job:rate5m{} -1e3 # {trace=\"x\"} 1\n",
            "empty{none=\"\"} 0"
        );
        let expected: [Borrowed<'_>; 8] = [
            ("http_requests_total", &[("method", "post"), ("code", "200")], 1027.0),
            ("http_requests_total", &[("method", "post"), ("code", "400")], 3.0),
            (
                "msdos_file_access_time_seconds",
                &[("path", "C:\\DIR\\FILE.TXT"), ("error", "Cannot find file:\n\"FILE.TXT\"")],
                1.458_255_915e9,
            ),
            ("metric_without_timestamp_and_labels", &[], 12.47),
            ("something_weird", &[("problem", "division by zero")], f64::INFINITY),
            ("spaced", &[("a", "1, }{ = #"), ("b", "é")], f64::NAN),
            ("job:rate5m", &[], -1000.0),
            ("empty", &[], 0.0),
        ];
        for chunk_len in [1, 2, 7, page.len()] {
            // Compare the `Debug` text, because NaN is not equal to itself.
            assert_eq!(format!("{:?}", parse(page, chunk_len).unwrap()), format!("{expected:?}"));
        }
    }

    #[test]
    fn long_sample_is_refused_and_long_comment_is_skipped() {
        let long = "x".repeat(LINE_BYTES_MAX);
        assert_eq!(parse(&format!("a 1\n{long} 1"), 1000), Err(FormatError::TooLong(2)));
        assert_eq!(parse(&format!(" # {long}\na 1"), 1000).unwrap().len(), 1);
    }

    #[test]
    fn malformed_line_is_reported_by_number() {
        for line in [
            "<html>",
            "name",
            "1name 1",
            "name one",
            "name{a=\"1\" 1",
            "name{a=\"1\"b=\"2\"} 1",
            "name{a=1} 1",
            "name{a=\"1} 1",
            "name{a=\"\\t\"} 1",
            "name{a=\"\\",
            "name{:=\"\"} 1",
            "name{\"a\"} 1",
            "name 1 2 3",
            "name 1 two",
            "é 1",
            "{} 1",
        ] {
            let found = parse(&format!("fine 1\n{line}\nfine 2\n"), 5);
            assert_eq!(found.unwrap_err(), FormatError::Invalid(2), "{line}");
        }
    }
}
