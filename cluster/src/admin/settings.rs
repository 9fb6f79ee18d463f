//! Parses and shows the shared settings.

use super::reply::Reply;
use super::report::Table;
use crate::settings::{NAMES, SettingsChange, SharedSettings, Values};
use raftyard_node::notation::Unit;
use serde_json::{Map, Value};

const SECOND: u64 = 1_000_000;
const SIZE_UNITS: &[(&str, u64)] = &[("TiB", 1 << 40), ("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10)];
const TIME_UNITS: &[(&str, u64)] = &[("h", 3600 * SECOND), ("m", 60 * SECOND), ("s", SECOND), ("ms", 1000), ("us", 1)];

/// Parses pairs of a name and a value. An equals sign may separate them, and a space may precede a unit.
pub(super) fn parse(text: &str) -> Result<SettingsChange, String> {
    let words: Vec<&str> = text.split([' ', '=']).filter(|word| !word.is_empty()).collect();
    let is_name = |word: &str| word.starts_with(char::is_alphabetic) && word.contains(['_', '-']);
    let mut change = SettingsChange::default();

    for pair in words.chunk_by(|_, next| !is_name(next)) {
        let name = pair[0].to_lowercase().replace('-', "_");
        let Some(index) = NAMES.iter().position(|known| *known == name) else {
            return Err(format!("{name:?} is not a shared setting; those are {}", NAMES.join(", ")));
        };
        change[index] = Some(parse_value(&name, &pair[1..].join(" "))?);
    }
    Ok(change)
}

/// In JSON, sizes are in bytes and durations are in seconds.
pub(super) fn show(settings: SharedSettings) -> Reply {
    let pairs = || NAMES.into_iter().zip(Values::from(settings));
    let field = |(name, value): (&str, u64)| match unit(name) {
        Unit::Microseconds => (format!("{name}_seconds"), Value::from(value as f64 / SECOND as f64)),
        _ => (name.to_owned(), Value::from(value)),
    };

    let rows = pairs().map(|(name, value)| [name.to_owned(), format_value(name, value)]);
    let fields: Map<_, _> = pairs().map(field).collect();
    Reply::ok(Table::new(["Setting", "Value"], rows)).with("settings", fields)
}

fn unit(name: &str) -> Unit {
    match name {
        "merge_after" | "down_after" | "session_timeout" | "verify_interval" => Unit::Microseconds,
        "split_bytes" | "merge_bytes" | "session_bytes_max" | "verify_bytes_per_second" => Unit::Bytes,
        _ => Unit::Count,
    }
}

fn parse_value(name: &str, text: &str) -> Result<u64, String> {
    let number = unit(name).parse(text);

    let (valid, expected) = match unit(name) {
        Unit::Microseconds => {
            let has_unit = text.contains(char::is_alphabetic);
            (number.filter(|number| has_unit || *number == 0), "a duration with a unit, such as 30s, 10m or 24h")
        }
        Unit::Bytes => (number, "a size, such as 4096 or 64MiB"),
        _ if name == "sessions_max" => (number.filter(|number| *number < 1 << 32), "a whole number below 4294967296"),
        _ => (number, "a whole number"),
    };
    valid.ok_or_else(|| format!("{name} must be {expected}, but is {text:?}"))
}

/// The text is exact, so that an operator can pass it to `set`.
fn format_value(name: &str, value: u64) -> String {
    let units = match unit(name) {
        Unit::Microseconds => TIME_UNITS,
        Unit::Bytes => SIZE_UNITS,
        _ => &[],
    };

    let (suffix, scale) = units.iter().find(|(_, scale)| value > 0 && value.is_multiple_of(*scale)).unwrap_or(&("", 1));
    format!("{}{suffix}", value / scale)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ClusterConfig;
    use std::time::Duration;

    #[test]
    fn settings_are_accepted_as_people_type_them_and_as_they_are_shown() {
        let old = ClusterConfig::new([]).shared();
        let new = old.changed(&parse("Split-Bytes = 1.5 GiB down_after=90s verify_interval 0").unwrap());
        assert_eq!(new.split_bytes, 3 << 29);
        assert_eq!([new.down_after, new.verify_interval], [Duration::from_secs(90), Duration::ZERO]);

        let shown = show(new).text.lines().skip(1).collect::<Vec<_>>().join(" ");
        assert_eq!(old.changed(&parse(&shown).unwrap()), new);

        for text in ["down_after 90", "down_after", "split_bytes 1 000", "sessions_max 4294967296", "colour 1"] {
            assert!(parse(text).is_err(), "{text}");
        }
    }
}
