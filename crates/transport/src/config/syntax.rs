//! Recognizes the syntax with which tools and people refer to a value: quotes, variables, template tags, URLs
//! and paths.

use replink_handshake::SECRET_LEN_MIN;

/// How much likelier each letter is in the words of a name than in a random key, from `a` to `z`, in half
/// bits.
const LETTER_SCORES: [i32; 26] =
    [2, -3, 1, 0, 3, -2, -2, -2, 2, -8, -2, 1, -1, 1, 2, 0, -8, 2, 2, 2, 0, -3, -4, -6, -2, -8];

/// The sum of [`name_score`] from which text is a name. Four words score about 60, and a random key far below
/// zero.
const NAME_SCORE_MIN: i32 = 20;

/// The longest run of letters and digits in a name. A longer one is a key, whatever words precede it.
const WORD_LEN_MAX: usize = 24;

/// Returns the text between a pair of surrounding quotes, if there is such a pair.
pub(super) fn unquote(text: &str) -> Option<&str> {
    const QUOTES: [(&str, &str); 8] = [
        ("\"", "\""),
        ("'", "'"),
        ("`", "`"),
        ("\\\"", "\\\""),
        ("\u{201C}", "\u{201D}"),
        ("\u{2018}", "\u{2019}"),
        ("\u{201E}", "\u{201C}"),
        ("\u{AB}", "\u{BB}"),
    ];
    QUOTES.into_iter().find_map(|(open, close)| text.strip_circumfix(open, close))
}

fn contains_ignoring_case(text: &str, word: &str) -> bool {
    text.as_bytes().windows(word.len()).any(|window| window.eq_ignore_ascii_case(word.as_bytes()))
}

/// Returns whether `text` is not empty and has only ASCII letters, digits and the bytes in `punctuation`.
fn consists_of_words(text: &str, punctuation: &[u8]) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || punctuation.contains(&byte))
}

/// Returns whether `text` has `open`, directly followed by a word, and later `close`.
fn has_tag(text: &str, open: &str, close: &str) -> bool {
    text.split_once(open).is_some_and(|(_, rest)| {
        let word = rest.trim_start_matches([' ', '-', '=', '.', '$', '@', '<', '/', '"']);
        word.get(..2).is_some_and(|start| consists_of_words(start, b"_")) && rest.contains(close)
    })
}

/// Matches the variable syntax of shells, `cmd.exe`, PowerShell, Ruby and common build tools.
pub(super) fn has_variable(text: &str) -> bool {
    let surrounding = [("$", ""), ("$env:", ""), ("%", "%"), ("@", "@"), ("__", "__")];
    [("${", "}"), ("$(", ")"), ("%{", "}"), ("#{", "}")]
        .iter()
        .any(|(open, close)| has_tag(text, open, close))
        || surrounding
            .iter()
            .filter_map(|(open, close)| text.strip_circumfix(open, close))
            .any(|name| consists_of_words(name, b"_."))
}

/// Matches a bare name such as `REPLINK_CLUSTER_SECRET`.
pub(super) fn is_variable_name(text: &str) -> bool {
    text.contains('_')
        && consists_of_words(text, b"_")
        && !text.contains(char::is_lowercase)
        && reads_as_name(text)
}

/// Matches one name in capitals, with nothing but punctuation around it, such as `${K8S_DB01_KEY}`.
pub(super) fn is_one_name(text: &str) -> bool {
    let name = text.trim_matches(|character: char| !character.is_alphanumeric());
    consists_of_words(name, b"_.") && !name.contains(char::is_lowercase)
}

/// Matches the tags of Go templates, Jinja, ERB and BOSH, and a whole value such as `<your secret>`.
pub(super) fn has_template_tag(text: &str) -> bool {
    let whole = text.strip_circumfix("<", ">").or_else(|| text.strip_circumfix("{", "}"));
    [("{{", "}}"), ("{%", "%}"), ("<%", "%>"), ("((", "))")]
        .iter()
        .any(|(open, close)| has_tag(text, open, close))
        || whole.is_some_and(|inner| consists_of_words(inner, b" _-.,:/#"))
}

/// Matches a URL, and the reference or ciphertext syntax of common secret stores.
pub(super) fn is_store_reference(text: &str) -> bool {
    const PREFIXES: [&str; 15] = [
        "vault:",
        "arn:",
        "ssm:",
        "kms:",
        "sops:",
        "env:",
        "file:",
        "secret:/",
        "secretref:",
        "secretsmanager:",
        "ENC[",
        "ENC(",
        "!vault",
        "!secret",
        "@Microsoft.KeyVault(",
    ];
    let has_prefix =
        |prefix: &&str| text.get(..prefix.len()).is_some_and(|start| start.eq_ignore_ascii_case(prefix));
    let is_scheme = |scheme: &str| {
        scheme.len() >= 2 && consists_of_words(scheme, b"+-.") && !scheme.contains(char::is_uppercase)
    };
    PREFIXES.iter().any(has_prefix)
        || text.split_once("://").is_some_and(|(scheme, _)| is_scheme(scheme))
        || ["secret/", "kv/data/", "projects/"].iter().any(|prefix| text.starts_with(prefix))
}

/// Matches a file path. Base64 has slashes too and may start with one, so a slash alone proves nothing.
pub(super) fn is_path(text: &str) -> bool {
    const PREFIXES: [&str; 12] = [
        "./", "../", "~/", "/etc/", "/run/", "/var/", "/opt/", "/srv/", "/mnt/", "/tmp/", "/home/", "/Users/",
    ];
    const EXTENSIONS: [&str; 6] = [".key", ".keys", ".pem", ".secret", ".txt", ".env"];
    // Some tools mark a path with `@`.
    let text = text.trim_prefix('@');
    let is_windows = text.get(1..3) == Some(":\\") || text.starts_with("\\\\");
    // Base64 may have been converted to lower case, but neither of its alphabets has both a slash and one of
    // these.
    let is_absolute = text.starts_with('/') && text.contains(['.', '-', '_']);
    let is_lowercase_path =
        text.contains('/') && !text.contains(char::is_uppercase) && (is_absolute || reads_as_name(text));
    consists_of_words(text, b"/\\:._-~@ ")
        && (is_windows
            || is_lowercase_path
            || PREFIXES.iter().any(|prefix| text.starts_with(prefix))
            || EXTENSIONS.iter().any(|extension| text.ends_with(extension)))
}

/// Returns the value if `text` is a line copied from an environment, TOML or YAML file, such as `KEY=value`.
pub(super) fn assigned_value(text: &str) -> Option<&str> {
    let text = text.trim_prefix("export ");
    let (name, value) =
        text.split_once('=').into_iter().chain(text.split_once(": ")).min_by_key(|(name, _)| name.len())?;
    let name = name.trim_end();
    let is_named = (name.len() >= 3 && !name.contains(char::is_lowercase))
        || ["key", "secret", "pass", "token", "name", "psk"]
            .iter()
            .any(|word| contains_ignoring_case(name, word));
    // Base64 and Base32 end in `=` padding, which has no value after it.
    let has_value = value.contains(|character| character != '=');
    (consists_of_words(name, b"_.-") && is_named && has_value).then(|| value.trim_start())
}

/// Matches the words with which a sample file asks for a real value.
pub(super) fn is_sample_text(text: &str) -> bool {
    const SAMPLE_WORDS: [&str; 8] = [
        "changeme",
        "change_me",
        "change-me",
        "replaceme",
        "replace_me",
        "replace-me",
        "replace-with",
        "placeholder",
    ];
    SAMPLE_WORDS.iter().any(|word| contains_ignoring_case(text, word))
}

/// Tells the name of a variable or a file from a random key that has the same alphabet.
fn reads_as_name(text: &str) -> bool {
    if text.len() < SECRET_LEN_MIN {
        return true; // Too short to be a key, and too short to score.
    }
    let has_long_word =
        text.split(|c: char| !c.is_ascii_alphanumeric()).any(|word| word.len() > WORD_LEN_MAX);
    let characters = || text.bytes().map(|byte| byte.to_ascii_lowercase());
    let previous = std::iter::once(b' ').chain(characters());
    let score: i32 = previous.zip(characters()).map(|(previous, next)| name_score(previous, next)).sum();
    !has_long_word && score >= NAME_SCORE_MIN
}

/// Returns how much likelier `next` follows `previous` in a name than in a random key, in half bits. Words
/// have common letters, alternate between vowels and consonants, keep their digits at the end, and are short.
fn name_score(previous: u8, next: u8) -> i32 {
    let is_vowel = |letter| b"aeiouy".contains(&letter);
    let transition = match (previous, next) {
        (b'a'..=b'z', b'a'..=b'z') if is_vowel(previous) == is_vowel(next) => -1,
        (b'a'..=b'z', b'a'..=b'z') => 1,
        (b'a'..=b'z', b'0'..=b'9') => -3,
        (b'0'..=b'9', b'a'..=b'z') => -6,
        _ if previous.is_ascii_alphanumeric() && !next.is_ascii_alphanumeric() => 4,
        _ => 0,
    };
    let letter = if next.is_ascii_lowercase() { LETTER_SCORES[usize::from(next - b'a')] } else { 0 };
    transition + letter
}
