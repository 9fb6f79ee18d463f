//! Assigns settings by name, from text. This is not part of the supported API.
//!
//! Each type of settings has one table of [`Setting`]s, which the C library, the admin handler and the test of
//! `docs/configuration.md` all use. This module has the parsers from which those tables are built.

use super::node_settings::CPU_NUMBER_MAX;
use crate::addresses::{self, HostPort};
use crate::notation::{self, Unit, bare};
use raftyard_storage::device::IoDriver;
use std::net::SocketAddr;
use std::time::Duration;

/// The error describes the values that are allowed, and completes the message of [`invalid_value`].
pub type Parsed<T> = Result<T, String>;

/// A setting of a `T`.
pub struct Setting<T> {
    /// The name, which may follow the name of a nested struct, as in `partitions.read_mode`.
    pub path: &'static str,
    /// Parses a value and assigns it. An invalid value changes nothing.
    pub set: fn(&mut T, &str) -> Parsed<()>,
}

impl<T> Setting<T> {
    /// Returns the name in `docs/configuration.md`.
    pub fn name(&self) -> &'static str {
        self.path.rsplit_once('.').map_or(self.path, |(_, name)| name)
    }
}

/// Builds the table of a struct from rows of the form `field: parser,` or `field in nested_struct: parser,`.
#[doc(hidden)]
#[macro_export]
macro_rules! settings_table {
    ($target:ty { $($name:ident $(in $part:ident)?: $parse:expr),* $(,)? }) => {
        &[$($crate::settings::table::Setting {
            path: concat!($(stringify!($part), ".",)? stringify!($name)),
            set: |target: &mut $target, text: &str| {
                target$(.$part)?.$name = $parse(text)?;
                Ok(())
            },
        },)*]
    };
}

/// Assigns the setting with this [normalized](normalize) name or path, and returns whether the table has it.
pub fn assign<T>(table: &[Setting<T>], target: &mut T, name: &str, text: &str) -> Parsed<bool> {
    let Some(setting) = table.iter().find(|setting| setting.name() == name || setting.path == name) else {
        return Ok(false);
    };

    (setting.set)(target, text)?;
    Ok(true)
}

/// Returns the message for a value that a parser has rejected with the error `allowed`.
pub fn invalid_value(name: &str, text: &str, allowed: &str) -> String {
    format!("{name} is {text:?}, but must be {allowed}")
}

/// Converts a name as people type it, such as `Split-Bytes`, to the form in the tables.
pub fn normalize(word: &str) -> String {
    bare(word).to_ascii_lowercase().replace('-', "_")
}

/// Parses a number without a unit.
pub fn count<N: TryFrom<u64>>(text: &str) -> Parsed<N> {
    number(Unit::Count, text, "a whole number that is not negative")
}

/// Parses a number of bytes.
pub fn size<N: TryFrom<u64>>(text: &str) -> Parsed<N> {
    number(Unit::Bytes, text, "a size, such as 4096 or 64MiB")
}

fn number<N: TryFrom<u64>>(unit: Unit, text: &str, allowed: &str) -> Parsed<N> {
    N::try_from(unit.parse(text).ok_or(allowed)?).map_err(|_| format!("below {}", 1_u128 << (8 * size_of::<N>())))
}

/// Parses a duration. A number other than 0 needs a unit, because the names of the settings do not imply one.
pub fn duration(text: &str) -> Parsed<Duration> {
    let has_unit = text.contains(char::is_alphabetic);
    let microseconds = Unit::Microseconds.parse(text).filter(|number| has_unit || *number == 0);
    microseconds
        .map(Duration::from_micros)
        .ok_or_else(|| "a duration with a unit, such as 250ms, 30s, 10m or 24h".to_owned())
}

/// Parses a boolean.
pub fn boolean(text: &str) -> Parsed<bool> {
    notation::boolean(text).ok_or_else(|| "true or false".to_owned())
}

/// Parses `HOST:PORT` without resolving it.
pub fn host_port(text: &str) -> Parsed<HostPort> {
    bare(text).parse().map_err(|_| "an address of the form HOST:PORT, such as 10.0.0.1:7000".to_owned())
}

/// Parses `HOST:PORT` or `:PORT`, and may block to resolve a name.
pub(crate) fn listen_address(text: &str) -> Parsed<SocketAddr> {
    addresses::listen_address(bare(text)).map_err(|error| match host_port(text) {
        Ok(_) => format!("an IP address, a name that resolves, or :PORT for all interfaces ({error})"),
        Err(form) => form,
    })
}

/// Parses a list of CPUs in the form that `taskset` and the kernel use, such as `2-5,8`.
pub(crate) fn cpus(text: &str) -> Parsed<Vec<usize>> {
    let range = |entry: &str| {
        let (first, last) = entry.split_once('-').unwrap_or((entry, entry));
        let range = first.trim().parse().ok()?..=last.trim().parse().ok()?;
        (!range.is_empty() && *range.end() <= CPU_NUMBER_MAX).then_some(range)
    };

    let ranges: Option<Vec<_>> = notation::entries(text).map(range).collect();
    let ranges = ranges.ok_or_else(|| format!("a list of CPUs up to {CPU_NUMBER_MAX}, such as 2-5,8"))?;
    Ok(ranges.into_iter().flatten().collect())
}

pub(crate) fn io_driver(text: &str) -> Parsed<IoDriver> {
    text.parse().map_err(|_| IoDriver::NAMES.to_owned())
}

/// Returns a parser that also accepts `none`.
pub fn optional<T>(parse: impl Fn(&str) -> Parsed<T>) -> impl Fn(&str) -> Parsed<Option<T>> {
    move |text| match normalize(text).as_str() {
        "none" => Ok(None),
        _ => parse(bare(text)).map(Some).map_err(|allowed| allowed + ", or none"),
    }
}

/// Returns the parser of a list.
pub fn list<T>(parse: impl Fn(&str) -> Parsed<T>) -> impl Fn(&str) -> Parsed<Vec<T>> {
    move |text| notation::entries(text).map(&parse).collect()
}

/// Returns the parser of an enum. It ignores case, hyphens and underscores.
pub fn choice<T: Copy, const N: usize>(choices: [(&str, T); N]) -> impl Fn(&str) -> Parsed<T> {
    move |text| {
        let chosen = choices.iter().find(|(name, _)| name.replace('_', "") == normalize(text).replace('_', ""));
        chosen.map(|(_, value)| *value).ok_or_else(|| format!("one of {}", choices.map(|(name, _)| name).join(", ")))
    }
}
