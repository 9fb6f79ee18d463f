//! The settings that all nodes of a cluster share.

use serde::{Deserialize, Serialize};
use std::time::Duration;

const DURATION_MAX: Duration = Duration::from_secs(10 * 365 * 24 * 3600);

/// The names of the settings, in the order in which they are stored.
pub(crate) const NAMES: [&str; 11] = [
    "split_bytes",
    "split_load",
    "merge_bytes",
    "merge_after",
    "down_after",
    "sessions_max",
    "session_bytes_max",
    "session_timeout",
    "verify_interval",
    "verify_bytes_per_second",
    "fill_percent_max",
];

/// One number per setting. Durations are in microseconds.
pub(crate) type Values = [u64; NAMES.len()];
/// The new value of each setting that should change.
pub(crate) type SettingsChange = [Option<u64>; NAMES.len()];

/// The settings that the catalog stores for all nodes. Each field has the meaning of the field with the same name in
/// [`ClusterConfig`](crate::ClusterConfig), which supplies its first value.
///
/// [`Cluster::change_settings`](crate::Cluster::change_settings) changes them while the cluster runs. A setting also changes when all
/// nodes have been restarted with the same new value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Values", into = "Values")]
#[non_exhaustive]
pub struct SharedSettings {
    /// The size at which a partition is split.
    pub split_bytes: u64,
    /// The requests per second at which a partition is split.
    pub split_load: u64,
    /// The combined size below which two neighbours are merged.
    pub merge_bytes: u64,
    /// How long after its last split a partition waits before it is merged automatically.
    pub merge_after: Duration,
    /// How long a node does not work before its replicas are replaced.
    pub down_after: Duration,
    /// Maximum number of clients whose last command a partition remembers.
    pub sessions_max: u32,
    /// Maximum size of a partition's sessions of each kind.
    pub session_bytes_max: u64,
    /// How long a partition remembers a response.
    pub session_timeout: Duration,
    /// How often the replicas of each partition are compared.
    pub verify_interval: Duration,
    /// The average rate at which each node compares the partitions that it leads.
    pub verify_bytes_per_second: u64,
    /// The share of its capacity up to which a node receives replicas.
    pub fill_percent_max: u64,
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
        (0..).zip(NAMES).filter(|(bit, _)| differences >> bit & 1 == 1).map(|(_, name)| name).collect()
    }
}

impl From<SharedSettings> for Values {
    fn from(settings: SharedSettings) -> Values {
        let micros = |duration: Duration| u64::try_from(duration.as_micros()).unwrap_or(u64::MAX);
        [
            settings.split_bytes,
            settings.split_load,
            settings.merge_bytes,
            micros(settings.merge_after),
            micros(settings.down_after),
            settings.sessions_max.into(),
            settings.session_bytes_max,
            micros(settings.session_timeout),
            micros(settings.verify_interval),
            settings.verify_bytes_per_second,
            settings.fill_percent_max,
        ]
    }
}

impl From<Values> for SharedSettings {
    fn from(values: Values) -> SharedSettings {
        SharedSettings {
            split_bytes: values[0],
            split_load: values[1],
            merge_bytes: values[2],
            merge_after: Duration::from_micros(values[3]),
            down_after: Duration::from_micros(values[4]),
            sessions_max: u32::try_from(values[5]).unwrap_or(u32::MAX),
            session_bytes_max: values[6],
            session_timeout: Duration::from_micros(values[7]),
            verify_interval: Duration::from_micros(values[8]),
            verify_bytes_per_second: values[9],
            fill_percent_max: values[10],
        }
    }
}

pub(crate) fn check_duration(name: &str, value: Duration) -> Result<(), String> {
    let is_valid = (Duration::from_millis(1)..=DURATION_MAX).contains(&value);
    is_valid.then_some(()).ok_or_else(|| format!("{name} must be from 1 ms to 10 years"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ClusterConfig;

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
