//! The notation of values in flags, files, options and an operator's commands, and in their output. This is not part
//! of the supported API.
//!
//! Crates that parse sizes read `mb` as a million bytes, or read both `m` and `mb` as 2^20 bytes. Redis distinguishes the
//! two units, so this module has its own parser of numbers with units.

use std::fmt::Display;
use std::ops::RangeInclusive;

const QUOTES: [(char, char); 4] = [('"', '"'), ('\'', '\''), ('“', '”'), ('‘', '’')];

/// What a number counts if it is written without a unit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the names describe the variants")]
pub enum Unit {
    Count,
    Bytes,
    Microseconds,
    Milliseconds,
    Seconds,
}

/// Removes surrounding whitespace, byte order marks and one pair of quotes. Tools such as `docker run --env-file` and
/// the `args` of a pod pass quotes on, because no shell is involved.
pub fn bare(text: &str) -> &str {
    let text = trim(text);
    QUOTES.iter().find_map(|(open, close)| text.strip_prefix(*open)?.strip_suffix(*close)).map_or(text, trim)
}

fn trim(text: &str) -> &str {
    text.trim_matches(|character: char| character.is_whitespace() || character == '\u{feff}')
}

/// The entries of a list, which commas or line breaks separate. Empty entries are ignored.
pub fn entries(list: &str) -> impl Iterator<Item = &str> {
    // In `"a","b"`, the outer quotes belong to the entries.
    let list = Some(bare(list)).filter(|inner| !inner.contains(['"', '\''])).unwrap_or(list);
    list.split([',', '\n']).map(bare).filter(|entry| !entry.is_empty())
}

/// Parses the booleans of TOML, Redis and systemd.
pub fn boolean(text: &str) -> Option<bool> {
    match bare(text).to_ascii_lowercase().as_str() {
        "true" | "yes" | "on" | "1" => Some(true),
        "false" | "no" | "off" | "0" => Some(false),
        _ => None,
    }
}

/// Formats a number with thousands separators.
pub fn thousands(value: u64) -> String {
    match value {
        0..1000 => value.to_string(),
        _ => format!("{},{:03}", thousands(value / 1000), value % 1000),
    }
}

/// Formats a measured value with three digits, or as a whole number if it needs more digits.
pub fn figure(value: f64) -> String {
    match value {
        0.0 => "0".to_owned(),
        ..9.995 => format!("{value:.2}"),
        9.995..99.95 => format!("{value:.1}"),
        _ => thousands(value.round() as u64),
    }
}

/// Formats a size with a binary unit.
pub fn size(bytes: u64) -> String {
    match bytes.max(1).ilog(1024) {
        0 => format!("{bytes} B"),
        power => {
            let unit = ["KiB", "MiB", "GiB", "TiB", "PiB", "EiB"][power as usize - 1];
            format!("{} {unit}", figure(bytes as f64 / 1024_u64.pow(power) as f64))
        }
    }
}

impl Unit {
    /// Parses a number with an optional unit, and converts it to this unit. Only a size is rounded, to whole bytes.
    pub fn parse(self, text: &str) -> Option<u64> {
        let text = bare(text).replace('_', "").to_ascii_lowercase();
        let text = text.strip_prefix('+').unwrap_or(&text);
        let (number, suffix) =
            text.split_at(text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len()));
        if suffix.is_empty() {
            // A point without a unit may separate thousands, as in `1.000`.
            return number.parse().ok();
        }
        let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
        let scaled = format!("{whole}{fraction}").parse::<u128>().ok()?.checked_mul(self.scale(suffix.trim())?)?;
        let divisor = 10_u128.checked_pow(fraction.len().try_into().ok()?)?.checked_mul(self.own_scale())?;
        let is_valid = scaled.is_multiple_of(divisor) || (self == Unit::Bytes && scaled > divisor);
        u64::try_from(scaled / divisor).ok().filter(|_| is_valid)
    }

    /// As [`parse`](Unit::parse), for a number within a range. The error describes the allowed values.
    pub fn parse_in<N>(self, text: &str, range: &RangeInclusive<N>) -> Result<N, String>
    where
        N: TryFrom<u64> + PartialOrd + Display,
    {
        let unit = match self {
            Unit::Count => "",
            Unit::Bytes => " (bytes, unless a unit such as kb or MiB follows)",
            Unit::Microseconds => " (whole microseconds, unless a unit such as ms follows)",
            Unit::Milliseconds => " (whole milliseconds, unless a unit such as s follows)",
            Unit::Seconds => " (whole seconds, unless a unit such as m follows)",
        };
        let number =
            self.parse(text).and_then(|number| N::try_from(number).ok()).filter(|number| range.contains(number));
        number.ok_or_else(|| format!("a number from {} to {}{unit}", range.start(), range.end()))
    }

    /// Returns the parser of a flag.
    pub fn flag<N>(self, range: RangeInclusive<N>) -> impl Fn(&str) -> Result<N, String> + Clone
    where
        N: TryFrom<u64> + PartialOrd + Display + Clone,
    {
        move |text| self.parse_in(text, &range).map_err(|allowed| format!("expected {allowed}"))
    }

    /// The size of this unit, in bytes or microseconds.
    fn own_scale(self) -> u128 {
        match self {
            Unit::Count | Unit::Bytes | Unit::Microseconds => 1,
            Unit::Milliseconds => 1000,
            Unit::Seconds => 1_000_000,
        }
    }

    /// Sizes mean the same as in Redis and Kubernetes: `m` is a million bytes, while `mb`, `Mi` and `MiB` are 2^20 bytes.
    fn scale(self, suffix: &str) -> Option<u128> {
        match (self, suffix) {
            (Unit::Count, _) => None,
            (Unit::Bytes, "b") => Some(1),
            (Unit::Bytes, _) => {
                let (prefix, rest) = suffix.split_at_checked(1)?;
                let base: u128 =
                    if rest.is_empty() { 1000 } else { ["b", "i", "ib"].contains(&rest).then_some(1024)? };
                Some(base.pow("kmgt".find(prefix)? as u32 + 1))
            }
            (_, "us" | "µs") => Some(1),
            (_, "ms") => Some(1000),
            (_, "s" | "sec") => Some(1_000_000),
            (_, "m" | "min") => Some(60_000_000),
            (_, "h") => Some(3_600_000_000),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_converted_exactly_and_ambiguous_numbers_are_rejected() {
        for (unit, texts, number) in [
            (Unit::Count, &["1000", "+1000", "1_000", " '1000'\r", "\u{feff}1000", "“1000”"][..], Some(1000)),
            (Unit::Count, &["18446744073709551615"], Some(u64::MAX)),
            (Unit::Count, &["", "1.000", "1,000", "1 000", "1k", "-1", "18446744073709551616"], None),
            (Unit::Bytes, &["1536", "1.5kb", "1.5 KiB", "1.536k", "1536B"], Some(1536)),
            (Unit::Bytes, &["kb", "1,5kb", "1.2.3kb", "1s", "0.1b", "99999999tb", "5é"], None),
            (Unit::Milliseconds, &["90000", "90s", "1.5 min", "0.025H", "90000000us"], Some(90_000)),
            (Unit::Seconds, &["500ms", "1.5", "1m30s", "1mb"], None),
        ] {
            texts.iter().for_each(|text| assert_eq!(unit.parse(text), number, "{text}"));
        }
    }

    #[test]
    fn a_list_or_its_entries_may_be_quoted() {
        for list in ["a,b", " a , b ,", "'a,b'", "\"a\", \"b\"", "a\r\nb\r\n"] {
            assert_eq!(Vec::from_iter(entries(list)), ["a", "b"], "{list}");
        }
    }

    #[test]
    fn figures_have_three_digits() {
        assert_eq!([0.0, 1.234, 9.999, 99.99, 1234.5].map(figure), ["0", "1.23", "10.0", "100", "1,235"]);
    }

    #[test]
    fn thousands_are_separated_by_commas() {
        for (value, text) in [(0, "0"), (999, "999"), (1000, "1,000"), (1_234_567, "1,234,567")] {
            assert_eq!(thousands(value), text);
        }
        assert_eq!(thousands(u64::MAX), "18,446,744,073,709,551,615");
    }

    #[test]
    fn sizes_have_three_digits_and_a_binary_unit() {
        assert_eq!(
            [0, 1023, 1536, 100 << 20, u64::MAX].map(size),
            ["0 B", "1023 B", "1.50 KiB", "100 MiB", "16.0 EiB"]
        );
    }
}
