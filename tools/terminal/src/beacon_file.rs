//! Reads a beacon member's settings from a TOML file. Environment variables override the file.

use crate::toml_file::{self, TomlFileError, to_setting_text};
use raftyard_beacon::{BeaconConfig, EnvironmentError, Setting};
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use toml::Table;

/// Why a file can't be used.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum FileError {
    #[error(transparent)]
    File(#[from] TomlFileError),
    #[error("{}: unknown setting {key}; the valid settings are {}", path.display(), keys())]
    Key { path: PathBuf, key: String },
    #[error("{}: {key} must be a string, a number, true or false{}", path.display(), list(key))]
    Kind { path: PathBuf, key: String },
    #[error("{}: {error}", path.display())]
    Setting { path: PathBuf, error: EnvironmentError },
}

/// Reads the settings from a file and from the environment.
pub fn load(path: &Path) -> Result<BeaconConfig, FileError> {
    read(path, &toml_file::load(path)?, |variable| std::env::var_os(variable))
}

/// Extracts the settings from a table. `path` is used in error messages.
pub fn read(
    path: &Path,
    table: &Table,
    variable: impl Fn(&str) -> Option<OsString>,
) -> Result<BeaconConfig, FileError> {
    let path = path.to_owned();
    let mut values = BTreeMap::new();
    for (key, value) in table {
        if !BeaconConfig::SETTINGS.iter().any(|setting| setting.key == key) {
            return Err(FileError::Key { path, key: key.clone() });
        }
        // Only a list of members can be a table.
        let Some(value) = to_setting_text(value).filter(|_| key == "cluster" || !value.is_table()) else {
            return Err(FileError::Kind { path, key: key.clone() });
        };
        values.insert(key.as_str(), value);
    }
    let look_up = |setting: Setting| {
        let from_variable = setting.text(variable(setting.variable))?;
        Ok(from_variable.or_else(|| values.get(setting.key).cloned()))
    };
    BeaconConfig::from_settings(look_up).map_err(|error| FileError::Setting { path, error })
}

fn list(key: &str) -> &'static str {
    if key == "cluster" { ", or a table of ids and addresses" } else { "" }
}

fn keys() -> String {
    BeaconConfig::SETTINGS.map(|setting| setting.key).join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn load(text: &str, variables: &[(&str, &str)]) -> Result<BeaconConfig, String> {
        let variable = |name: &str| variables.iter().find(|(n, _)| *n == name).map(|(_, value)| value.into());
        let path = Path::new("b.toml");
        let table = toml_file::parse(path, text).map_err(|error| error.to_string())?;
        read(path, &table, variable).map_err(|error| error.to_string())
    }

    const GOOD: &str = "id = 1\naddress = \"a:1\"\nheartbeat_interval_ms = 100\n[cluster]\n1 = \"a:1\"\n2 = \"b:1\"\n";

    #[test]
    fn a_file_accepts_the_same_settings_as_variables_and_variables_override_it() {
        let config = load(GOOD, &[]).expect("valid");
        assert_eq!((config.id.as_str(), config.members.len()), ("1", 2));
        assert_eq!(config.heartbeat_interval.as_millis(), 100);
        assert_eq!(load(GOOD, &[("BROKER_ID", "2")]).expect("valid").address.to_string(), "b:1");
        let unset = load(GOOD, &[("CLUSTER", "")]).expect("valid");
        assert_eq!(unset.members.len(), 2, "an empty variable is ignored");
    }

    #[test]
    fn a_bad_file_is_rejected_in_one_line_that_names_file_and_key() {
        for (text, words) in [
            ("id = ", "line 1"),
            ("idd = 1", "unknown setting idd"),
            ("id = [1]", "id must be a string"),
            ("cluster = 1.5", "a table of ids and addresses"),
            ("id = 1", "address"),
            ("id = 1\naddress = \"a\"", "\"a\""),
        ] {
            let error = load(text, &[]).expect_err(words);
            assert!(error.starts_with("b.toml: ") && error.contains(words) && !error.contains('\n'), "{error}");
        }
    }
}
