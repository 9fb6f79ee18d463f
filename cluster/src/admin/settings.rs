//! Parses and shows the shared settings.

use super::reply::Reply;
use super::report::Table;
use crate::settings::{NAMES, SettingsChange, SharedSettings, Values};
use raftyard_node::notation::Unit;
use raftyard_node::settings::table::{invalid_value, normalize};

const SECOND: u64 = 1_000_000;
const SIZE_UNITS: &[(&str, u64)] = &[("TiB", 1 << 40), ("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10)];
const TIME_UNITS: &[(&str, u64)] = &[("h", 3600 * SECOND), ("m", 60 * SECOND), ("s", SECOND), ("ms", 1000), ("us", 1)];

/// Parses pairs of a name and a value. An equals sign may separate them, and a space may precede a unit.
pub(super) fn parse(text: &str) -> Result<SettingsChange, String> {
    let words: Vec<&str> = text.split([' ', '=']).filter(|word| !word.is_empty()).collect();
    let is_name = |word: &str| word.starts_with(char::is_alphabetic) && word.contains(['_', '-']);
    let mut parsed = SharedSettings::from(Values::default());
    let mut change = SettingsChange::default();

    for pair in words.chunk_by(|_, next| !is_name(next)) {
        let name = normalize(pair[0]);
        let Some(index) = NAMES.iter().position(|known| *known == name) else {
            return Err(format!("{name:?} is not a shared setting; those are {}", NAMES.join(", ")));
        };

        let value = pair[1..].join(" ");
        let set = SharedSettings::SETTINGS[index].set;
        set(&mut parsed, &value).map_err(|allowed| invalid_value(&name, &value, &allowed))?;
        change[index] = Some(Values::from(parsed)[index]);
    }
    Ok(change)
}

pub(super) fn show(settings: SharedSettings) -> Reply {
    let rows = settings.entries().map(|(name, unit, value)| [name.to_owned(), format_value(unit, value)]);
    Reply::ok(Table::new(["Setting", "Value"], rows)).with("settings", settings.to_json())
}

/// The text is exact, so that an operator can pass it to `set`.
fn format_value(unit: Unit, value: u64) -> String {
    let units = match unit {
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
