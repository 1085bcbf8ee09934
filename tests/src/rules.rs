//! Finds citations of the rules in `docs/internals/protocol.md` in comments and documents.

/// Returns the byte offset and the name of each rule that `text` cites.
pub fn cited(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let words = text.split(|char: char| !char.is_ascii_alphanumeric() && char != '-');
    words.filter(|word| is_rule(word)).map(|word| (word.as_ptr().addr() - text.as_ptr().addr(), word))
}

fn is_rule(word: &str) -> bool {
    let Some((kind, number)) = word.split_at_checked(2) else { return false };
    ["C-", "D-", "F-", "H-", "K-", "M-", "S-"].contains(&kind) && number.parse::<u8>().is_ok()
}
