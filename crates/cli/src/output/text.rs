//! [`Text`], the type that keeps control characters out of terminals and logs.

use std::fmt::{self, Display, Write};

/// Lines that are safe to print. Every function that prints a message takes this type.
///
/// Messages quote paths, configuration values, peers and metrics pages. A control character from one of those
/// could move the cursor, retitle the window or forge a line. The constructors replace each one with a
/// `\uXXXX` escape. JSON uses the same notation, so an escaped JSON document still has the same value.
///
/// Lines are separated by `\n`. There is no trailing newline.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Text(String);

/// A terminal colour, as its SGR parameter.
#[derive(Clone, Copy)]
pub(crate) enum Color {
    Red = 31,
    Green = 32,
    Yellow = 33,
    Blue = 34,
}

impl Text {
    /// Creates a single line. Newlines in `content` are escaped like any other control character.
    pub(crate) fn line(content: impl Display) -> Self {
        Self::lines([content])
    }

    /// Creates one line per item.
    pub(crate) fn lines(lines: impl IntoIterator<Item = impl Display>) -> Self {
        let mut text = String::new();
        for (index, line) in lines.into_iter().enumerate() {
            if index > 0 {
                text.push('\n');
            }
            // Writing to a `String` cannot fail.
            let _ = write!(Escaper(&mut text), "{line}");
        }
        Self(text)
    }

    /// Wraps the output of a layout library, which adds newlines and colours of its own. The caller must have
    /// passed everything that it gave to the library through [`Self::line`].
    pub(crate) fn from_layout(rendered: String) -> Self {
        Self(rendered)
    }

    /// Appends the lines of `next`.
    pub(crate) fn then(mut self, next: &Self) -> Self {
        self.0.push('\n');
        self.0.push_str(&next.0);
        self
    }

    /// Puts `prefix` at the start of the first line.
    pub(crate) fn prefixed(self, prefix: impl Display) -> Self {
        Self(Self::line(prefix).0 + &self.0)
    }

    /// Colours the first occurrence of `word`.
    pub(crate) fn highlight(self, word: &str, color: Color) -> Self {
        Self(self.0.replacen(word, &format!("\x1b[1;{}m{word}\x1b[0m", color as u8), 1))
    }

    pub(crate) fn as_str(&self) -> &str {
        &self.0
    }
}

impl Display for Text {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.0)
    }
}

/// Returns whether `character` can alter how a line is displayed: a C0 or C1 control, a Unicode line or
/// paragraph separator, or a bidirectional control.
pub(crate) fn is_control(character: char) -> bool {
    character.is_control()
        || matches!(
            character,
            '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}'
        )
}

/// Appends to a string and escapes control characters on the way.
struct Escaper<'a>(&'a mut String);

impl Write for Escaper<'_> {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        for character in text.chars() {
            if is_control(character) {
                write!(self.0, "\\u{:04x}", u32::from(character))?;
            } else {
                self.0.push(character);
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOSTILE: &str = "a\x1b[2J\r\n\t\x7f\u{9b}\u{2028}\u{202e}é";

    #[test]
    fn control_characters_are_escaped_and_cannot_start_a_line() {
        let escaped = r"a\u001b[2J\u000d\u000a\u0009\u007f\u009b\u2028\u202eé";
        assert_eq!(Text::lines([HOSTILE, "b"]).as_str(), format!("{escaped}\nb"));
        assert_eq!(Text::line("b").prefixed(HOSTILE).as_str(), format!("{escaped}b"));
    }

    #[test]
    fn escaped_json_keeps_its_value() {
        let value = serde_json::json!({"label": HOSTILE});
        let text = Text::line(&value);
        assert!(!text.as_str().contains(is_control), "{text:?}");
        assert_eq!(serde_json::from_str::<serde_json::Value>(text.as_str()).unwrap(), value);
    }
}
