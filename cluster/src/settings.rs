//! The table of a cluster's settings, and the settings that all nodes share.

use crate::config::{ClusterConfig, FRESH_FOR, NodeSpec, check_duration, require};
use raftyard_node::notation::Unit;
use raftyard_node::settings::table::{Setting, boolean, choice, count, duration, host_port, list, optional, size};
use raftyard_node::{ReadMode, settings_table};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use std::time::Duration;

/// Defines everything that lists the settings. A row is a field of `ClusterConfig` with its parser. A shared
/// setting also has its type, and becomes a field of `SharedSettings`.
macro_rules! settings {
    (
        shared { $($name:ident $(in $part:ident)?: $kind:ty = $parse:ident,)* }
        unshared { $($unshared:tt)* }
    ) => {
        /// The names of the shared settings, in the order in which they are stored.
        pub(crate) const NAMES: &[&str] = &[$(stringify!($name)),*];
        const UNITS: &[Unit] = &[$(unit_of!($parse)),*];

        /// The settings that the catalog stores for all nodes. Each field has the meaning of the field with the same
        /// name in [`ClusterConfig`] or its [`partitions`](ClusterConfig::partitions), which supplies its first value.
        ///
        /// [`Cluster::change_settings`](crate::Cluster::change_settings) changes them while the cluster runs. A setting
        /// also changes when all nodes have been restarted with the same new value.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
        #[serde(from = "Values", into = "Values")]
        #[non_exhaustive]
        pub struct SharedSettings {
            $(
                #[doc = concat!("The value of `", stringify!($name), "` that is in effect.")]
                pub $name: $kind,
            )*
        }

        impl ClusterConfig {
            /// The settings that can be set by name. This is not part of the supported API.
            #[doc(hidden)]
            pub const SETTINGS: &[Setting<ClusterConfig>] = settings_table!(ClusterConfig {
                $($name $(in $part)?: $parse,)*
                $($unshared)*
            });

            pub(crate) const fn shared(&self) -> SharedSettings {
                SharedSettings { $($name: self$(.$part)?.$name),* }
            }
        }

        impl SharedSettings {
            /// The settings in the order in which they are stored. This is not part of the supported API.
            #[doc(hidden)]
            pub const SETTINGS: &[Setting<SharedSettings>] = settings_table!(SharedSettings { $($name: $parse,)* });
        }

        impl From<SharedSettings> for Values {
            fn from(settings: SharedSettings) -> Values {
                [$(settings.$name.to_stored()),*]
            }
        }

        impl From<Values> for SharedSettings {
            fn from([$($name),*]: Values) -> SharedSettings {
                SharedSettings { $($name: Stored::from_stored($name)),* }
            }
        }
    };
}

macro_rules! unit_of {
    (count) => {
        Unit::Count
    };
    (size) => {
        Unit::Bytes
    };
    (duration) => {
        Unit::Microseconds
    };
}

settings! {
    // The catalog and the messages between nodes have these values in this order.
    shared {
        split_bytes: u64 = size,
        split_load: u64 = count,
        merge_bytes: u64 = size,
        merge_after: Duration = duration,
        down_after: Duration = duration,
        sessions_max in partitions: u32 = count,
        session_bytes_max: u64 = size,
        session_timeout: Duration = duration,
        verify_interval: Duration = duration,
        verify_bytes_per_second: u64 = size,
        fill_percent_max: u64 = count,
    }
    unshared {
        initial_nodes: NodeSpec::parse_list,
        join_hosts: list(host_port),
        identity: optional(|text| text.parse().map_err(|_| "the identity that the cluster's status shows".to_owned())),
        adopt_data: boolean,
        replicas: count,
        policy_interval: duration,
        slow_after: duration,
        application_version: count,
        request_timeout in partitions: duration,
        merge_timeout in partitions: duration,
        poll_interval in partitions: duration,
        sync_interval in partitions: duration,
        may_bootstrap in partitions: boolean,
        read_mode in partitions: choice([
            ("index", ReadMode::Index),
            ("lease", ReadMode::Lease),
            ("follower", ReadMode::Follower),
        ]),
    }
}

/// One number per setting. Durations are in microseconds.
pub(crate) type Values = [u64; NAMES.len()];
/// The new value of each setting that should change.
pub(crate) type SettingsChange = [Option<u64>; NAMES.len()];

impl ClusterConfig {
    pub(crate) fn validate(&self) -> Result<(), String> {
        self.validate_unshared()?;
        self.check_shared(&self.shared())
    }

    pub(crate) fn check_shared(&self, settings: &SharedSettings) -> Result<(), String> {
        settings.validate()?;
        // One lost poll must not mark the node as down.
        require(
            settings.down_after >= self.partitions.poll_interval * FRESH_FOR,
            format!("down_after must be at least {FRESH_FOR} times poll_interval"),
        )
    }
}

impl SharedSettings {
    pub(crate) fn validate(&self) -> Result<(), String> {
        let sizes = [
            ("sessions_max", self.sessions_max.into()),
            ("session_bytes_max", self.session_bytes_max),
            ("verify_bytes_per_second", self.verify_bytes_per_second),
        ];
        if self.split_bytes == 0 || self.split_load == 0 {
            return Err("split_bytes and split_load must be greater than zero".to_owned());
        } else if let Some((name, _)) = sizes.into_iter().find(|(_, value)| *value == 0) {
            return Err(format!("{name} must be greater than zero"));
        } else if self.merge_bytes > self.split_bytes / 2 {
            return Err(format!(
                "merge_bytes must be at most half of split_bytes, but they are {} and {}; lower merge_bytes or raise \
                 split_bytes",
                self.merge_bytes, self.split_bytes
            ));
        } else if !(10..=100).contains(&self.fill_percent_max) {
            return Err("fill_percent_max must be from 10 to 100".to_owned());
        }
        check_duration("merge_after", self.merge_after)?;
        check_duration("down_after", self.down_after)?;
        check_duration("session_timeout", self.session_timeout)?;
        if self.verify_interval.is_zero() { Ok(()) } else { check_duration("verify_interval", self.verify_interval) }
    }

    /// Returns the change that turns these settings into `other`.
    pub(crate) fn change_to(self, other: SharedSettings) -> SettingsChange {
        let (old, new) = (Values::from(self), Values::from(other));
        std::array::from_fn(|index| (old[index] != new[index]).then_some(new[index]))
    }

    pub(crate) fn changed(self, change: &SettingsChange) -> SharedSettings {
        let old = Values::from(self);
        SharedSettings::from(std::array::from_fn(|index| change[index].unwrap_or(old[index])))
    }

    /// Returns the values on which all of `others` agree, and which differ from these settings.
    pub(crate) fn unanimous_change(self, others: &[SharedSettings]) -> SettingsChange {
        let changes = others.iter().map(|other| self.change_to(*other));
        let agree = |left: SettingsChange, right: SettingsChange| {
            std::array::from_fn(|index| left[index].filter(|_| left[index] == right[index]))
        };
        changes.reduce(agree).unwrap_or_default()
    }

    /// Returns a bit for each setting that differs in `other`.
    pub(crate) fn differences(self, other: SharedSettings) -> u32 {
        (0..).zip(self.change_to(other)).map(|(bit, value)| u32::from(value.is_some()) << bit).sum()
    }

    /// Returns the names of the settings in a result of [`differences`](SharedSettings::differences).
    pub(crate) fn names(differences: u32) -> Vec<&'static str> {
        (0..).zip(NAMES).filter(|(bit, _)| differences >> bit & 1 == 1).map(|(_, name)| *name).collect()
    }

    /// Returns the name, the unit and the value of each setting.
    pub(crate) fn entries(self) -> impl Iterator<Item = (&'static str, Unit, u64)> {
        let values = Values::from(self);
        (0..NAMES.len()).map(move |index| (NAMES[index], UNITS[index], values[index]))
    }

    /// In JSON, sizes are in bytes and durations are in seconds.
    pub(crate) fn to_json(self) -> Map<String, Value> {
        let field = |(name, unit, value): (&str, Unit, u64)| match unit {
            Unit::Microseconds => (format!("{name}_seconds"), Value::from(value as f64 / 1e6)),
            _ => (name.to_owned(), Value::from(value)),
        };
        self.entries().map(field).collect()
    }
}

/// Converts the value of a shared setting to and from its number in [`Values`]. A value that is too large saturates.
trait Stored {
    fn to_stored(self) -> u64;
    fn from_stored(number: u64) -> Self;
}

impl Stored for u64 {
    fn to_stored(self) -> u64 {
        self
    }

    fn from_stored(number: u64) -> u64 {
        number
    }
}

impl Stored for u32 {
    fn to_stored(self) -> u64 {
        self.into()
    }

    fn from_stored(number: u64) -> u32 {
        u32::try_from(number).unwrap_or(u32::MAX)
    }
}

impl Stored for Duration {
    fn to_stored(self) -> u64 {
        u64::try_from(self.as_micros()).unwrap_or(u64::MAX)
    }

    fn from_stored(number: u64) -> Duration {
        Duration::from_micros(number)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_order_of_the_settings_never_changes() {
        let stored =
            [256 << 20, 20_000, 32 << 20, 3_600_000_000, 300_000_000, 1024, 8 << 20, 60_000_000, 86_400_000_000, 7, 85];
        let settings = SharedSettings { verify_bytes_per_second: 7, ..ClusterConfig::new([]).shared() };

        assert_eq!(Values::from(settings), stored);
        assert_eq!(SharedSettings::from(stored), settings);
    }

    #[test]
    fn only_values_on_which_all_nodes_agree_are_a_change() {
        let old = ClusterConfig::new([]).shared();
        let first = SharedSettings { split_load: 7, sessions_max: 8, ..old };
        let second = SharedSettings { sessions_max: 9, merge_bytes: 0, ..first };
        let changed = old.changed(&old.unanimous_change(&[first, second]));
        assert_eq!(changed, SharedSettings { split_load: 7, ..old });
        assert_eq!(SharedSettings::names(changed.differences(second)), ["merge_bytes", "sessions_max"]);
    }
}
