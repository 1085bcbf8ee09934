//! [`Text`], the type that keeps control characters out of terminals and logs.

use std::fmt::{self, Display};

use replink_transport::internals::escaped;

/// Lines that are safe to print. Every function that prints a message takes this type.
///
/// Messages quote paths, configuration values, peers and metrics pages. A control character from one of those
/// could move the cursor, retitle the window or forge a line. The constructors escape each one, and a
/// JSON document keeps its value.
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
        Self(escaped(content))
    }

    /// Creates one line per item.
    pub(crate) fn lines(lines: impl IntoIterator<Item = impl Display>) -> Self {
        Self(lines.into_iter().map(escaped).collect::<Vec<_>>().join("\n"))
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

#[cfg(test)]
mod tests {
    use super::*;

    const HOSTILE: &str = "a\x1b[2J\r\n\t\x7f\u{9b}\u{2028}\u{202e}\u{e0041}é";

    #[test]
    fn control_characters_are_escaped_and_cannot_start_a_line() {
        let escaped = r"a\u001B[2J\r\n\t\u007F\u009B\u2028\u202E\uDB40\uDC41é";
        assert_eq!(Text::lines([HOSTILE, "b"]).as_str(), format!("{escaped}\nb"));
        assert_eq!(Text::line("b").prefixed(HOSTILE).as_str(), format!("{escaped}b"));
    }

    #[test]
    fn escaped_json_keeps_its_value() {
        let value = serde_json::json!({"label": HOSTILE});
        let text = Text::line(&value);
        assert!(!text.as_str().contains(char::is_control), "{text:?}");
        assert_eq!(serde_json::from_str::<serde_json::Value>(text.as_str()).unwrap(), value);
    }
}
