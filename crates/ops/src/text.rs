//! Makes an error message safe for a log line or a status line.

use std::fmt::Write as _;

/// Joins the lines of `message` and escapes its unprintable characters, which may come from a file.
pub(crate) fn printable_line(message: &str) -> String {
    let mut line = String::new();
    for character in message.replace(":\n", ": ").replace('\n', "; ").chars() {
        // Quotes and the backslash have two-character escapes. Only unprintable characters have longer ones.
        if character.is_control() || character.escape_debug().len() > 2 {
            let _ = write!(line, "\\u{:04x}", u32::from(character));
        } else {
            line.push(character);
        }
    }
    line
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn message_cannot_start_a_line_or_control_a_terminal() {
        let line = printable_line("failed:\n\"é\"\nMAINPID=1\r\x1b\u{202e}");
        assert_eq!(line, "failed: \"é\"; MAINPID=1\\u000d\\u001b\\u202e");
    }
}
