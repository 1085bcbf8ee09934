//! Parses and formats durations, sizes and release ranges.

use std::ops::RangeInclusive;
use std::time::Duration;

pub(super) const DURATION_HINT: &str =
    "must be a whole number with a unit (us, ms, s, m or h), such as \"5s\", up to \"24h\"";
pub(super) const POSITIVE_DURATION_HINT: &str =
    "must be above zero: a whole number with a unit (us, ms, s, m or h), such as \"5s\", up to \"24h\"";
pub(super) const SIZE_HINT: &str =
    "must be a whole number with a unit (B, KiB, MiB, GiB or TiB), such as \"64MiB\"";

const DURATION_UNITS: [(&str, u64); 5] =
    [("h", 3_600_000_000), ("m", 60_000_000), ("s", 1_000_000), ("ms", 1_000), ("us", 1)];

const SIZE_UNITS: [(&str, u64); 5] =
    [("TiB", 1 << 40), ("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10), ("B", 1)];

/// Formats a duration as in `cluster.toml`, such as `5s`. Fractions of a microsecond are dropped.
pub fn duration_text(duration: Duration) -> String {
    let micros = u64::try_from(duration.as_micros()).unwrap_or(u64::MAX);
    if micros == 0 { "0s".to_owned() } else { text(micros, &DURATION_UNITS) }
}

/// Formats a byte count as in `cluster.toml`, such as `64MiB`.
pub fn size_text(bytes: u64) -> String {
    if bytes == 0 { "0B".to_owned() } else { text(bytes, &SIZE_UNITS) }
}

/// Parses a duration. The caller checks its range.
pub(super) fn duration(text: &str) -> Option<Duration> {
    number(text, &DURATION_UNITS).map(Duration::from_micros)
}

/// Parses a size, such as `64MiB`, into bytes.
pub fn parse_size(text: &str) -> Option<u64> {
    number(text, &SIZE_UNITS)
}

fn number(text: &str, units: &[(&str, u64)]) -> Option<u64> {
    let digits = text.find(|char: char| !char.is_ascii_digit())?;
    let (number, unit) = text.split_at_checked(digits)?;
    let &(_, factor) = units.iter().find(|&&(name, _)| name == unit)?;
    number.parse::<u64>().ok()?.checked_mul(factor)
}

fn text(number: u64, units: &[(&str, u64)]) -> String {
    let exact = units.iter().find(|&&(_, factor)| number.is_multiple_of(factor));
    exact.map_or_else(|| number.to_string(), |(name, factor)| format!("{}{name}", number / factor))
}

pub(super) const RELEASES_HINT: &str = "must be \"any\", or a lowest and a highest release such as \"3..=5\"";

/// The range that accepts every release.
pub(super) const ANY_RELEASE: RangeInclusive<u32> = 0..=u32::MAX;

/// Formats a range of releases as in `cluster.toml`: `any`, or a range such as `3..=5`.
pub fn releases_text(releases: &RangeInclusive<u32>) -> String {
    if *releases == ANY_RELEASE {
        return "any".to_owned();
    }
    format!("{}..={}", releases.start(), releases.end())
}

/// Parses a range of releases. A reversed range parses, and fails validation later.
pub(super) fn releases(text: &str) -> Option<RangeInclusive<u32>> {
    if text == "any" {
        return Some(ANY_RELEASE);
    }
    let (lowest, highest) = text.split_once("..=")?;
    Some(release(lowest)?..=release(highest)?)
}

/// Parses a release number. Unlike `str::parse`, it refuses a sign.
fn release(text: &str) -> Option<u32> {
    let digits = text.bytes().all(|byte| byte.is_ascii_digit());
    text.parse().ok().filter(|_| digits)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_durations() {
        for (text, micros) in [
            ("0s", 0),
            ("0us", 0),
            ("7us", 7),
            ("50ms", 50_000),
            ("5s", 5_000_000),
            ("2m", 120_000_000),
            ("24h", 86_400_000_000),
            ("007s", 7_000_000),
        ] {
            assert_eq!(duration(text), Some(Duration::from_micros(micros)), "{text}");
        }
        for text in
            ["", "0", "5", "s", "5 s", " 5s", "5s ", "-5s", "+5s", "1.5s", "5S", "5sec", "5d", "5ns", "５s"]
        {
            assert_eq!(duration(text), None, "{text}");
        }
        for text in ["18446744073709551615s", "18446744073709551616us"] {
            assert_eq!(duration(text), None, "{text}");
        }
    }

    #[test]
    fn parses_sizes() {
        for (text, bytes) in [
            ("0B", 0),
            ("256B", 256),
            ("64KiB", 65_536),
            ("64MiB", 67_108_864),
            ("3GiB", 3_221_225_472),
            ("1TiB", 1_099_511_627_776),
            ("18446744073709551615B", u64::MAX),
        ] {
            assert_eq!(parse_size(text), Some(bytes), "{text}");
        }
        for text in ["", "64", "MiB", "64 MiB", "64MB", "64mib", "-1B", "1.5MiB", "16777216TiB", "64MiBs"] {
            assert_eq!(parse_size(text), None, "{text}");
        }
    }

    #[test]
    fn durations_and_sizes_round_trip() {
        for text in ["0s", "1us", "1500us", "50ms", "5s", "90s", "2m", "24h"] {
            assert_eq!(duration(text).map(duration_text).as_deref(), Some(text));
        }
        for text in ["0B", "1B", "1025B", "64KiB", "64MiB", "3GiB", "5TiB"] {
            assert_eq!(parse_size(text).map(size_text).as_deref(), Some(text));
        }
        assert_eq!(duration_text(Duration::MAX), "18446744073709551615us");
    }

    #[test]
    fn release_ranges_round_trip() {
        for (text, expected) in [("any", ANY_RELEASE), ("3..=5", 3..=5), ("0..=4294967294", 0..=u32::MAX - 1)]
        {
            assert_eq!(releases(text), Some(expected.clone()), "{text}");
            assert_eq!(releases_text(&expected), text);
        }
        assert_eq!(releases("0..=4294967295"), Some(ANY_RELEASE));
        for text in [
            "",
            "all",
            "Any",
            "3",
            "3..5",
            "3..",
            "..=5",
            "3..=",
            "3 ..= 5",
            "3..=+5",
            "-3..=5",
            "3..=5..=7",
            "0..=4294967296",
            " any",
        ] {
            assert_eq!(releases(text), None, "{text}");
        }
    }
}
