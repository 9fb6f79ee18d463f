//! Reads a beacon member's settings from variables and from a TOML file, in the notation that all commands accept.
//! Variables override the file.

use crate::toml_file::{self, TomlFileError, to_setting_text};
use crate::value::{self, Unit};
use crate::{path, print_warning};
use raftyard_beacon::{BeaconConfig, EnvironmentError, Setting, TlsFiles};
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use toml::Table;

/// Why the settings can't be used.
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
    #[error(transparent)]
    Environment(#[from] EnvironmentError),
    #[error("{setting} = {value:?}: expected {allowed}")]
    Path { setting: &'static str, value: String, allowed: String },
}

/// Reads the settings of `raftyard beacon`, and prints any warnings.
pub fn load(file: Option<&Path>) -> Result<BeaconConfig, FileError> {
    let variable = |name: &str| std::env::var_os(name);
    let (mut config, has_data_dir) = match file {
        Some(path) => {
            let table = toml_file::load(path)?;
            (read(path, &table, variable)?, table.contains_key("data_dir"))
        }
        None => (from_variables(variable)?, false),
    };
    resolve("data_dir", &mut config.data_dir)?;
    if let Some(warning) = file.filter(|_| has_data_dir).and_then(|file| path::relative_warning(&config.data_dir, file))
    {
        print_warning("data_dir", &warning);
    }
    Ok(config)
}

/// Reads the TLS settings of a command that connects to a member.
pub fn client_tls() -> Result<Option<TlsFiles>, FileError> {
    let mut tls = TlsFiles::from_env()?;
    tls.iter_mut().try_for_each(resolve_tls)?;
    Ok(tls)
}

/// Reads the settings from variables only.
pub fn from_variables(variable: impl Fn(&str) -> Option<OsString>) -> Result<BeaconConfig, FileError> {
    combine(&BTreeMap::new(), variable)
}

/// Extracts the settings from a table. `path` is used in error messages.
pub fn read(
    path: &Path,
    table: &Table,
    variable: impl Fn(&str) -> Option<OsString>,
) -> Result<BeaconConfig, FileError> {
    let path = path.to_owned();
    let mut values = BTreeMap::new();
    for (key, value) in &toml_file::normalize_keys(&path, table.clone())? {
        if !BeaconConfig::SETTINGS.iter().any(|setting| setting.key == key) {
            return Err(FileError::Key { path, key: key.clone() });
        }
        let Some(value) = to_setting_text(value, key == "cluster") else {
            return Err(FileError::Kind { path, key: key.clone() });
        };
        values.insert(key.clone(), value);
    }
    combine(&values, variable).map_err(|error| match error {
        FileError::Environment(error) => FileError::Setting { path, error },
        error => error,
    })
}

fn combine(
    in_file: &BTreeMap<String, String>,
    variable: impl Fn(&str) -> Option<OsString>,
) -> Result<BeaconConfig, FileError> {
    let mut config = BeaconConfig::from_settings(|setting: Setting| {
        let text = setting.text(variable(setting.variable))?.or_else(|| in_file.get(setting.key).cloned());
        Ok(text.map(|text| normalize(setting.key, &text).unwrap_or(text)))
    })?;
    config.tls.iter_mut().try_for_each(resolve_tls)?;
    Ok(config)
}

/// Converts a value to the library's stricter notation. Returns `None` for a path and for an invalid value.
fn normalize(key: &str, text: &str) -> Option<String> {
    Some(match key {
        "k8s" | "allow_unauthenticated" => value::boolean(text)?.to_string(),
        // A list without any entry must not turn the member into a cluster of its own.
        "cluster" => value::entries(text).map(str::to_owned).reduce(|list, entry| format!("{list},{entry}"))?,
        "service" => value::bare(text).to_ascii_lowercase(),
        "configuration_bytes_max" => Unit::Bytes.parse(text)?.to_string(),
        _ if key.ends_with("_ms") => Unit::Milliseconds.parse(text)?.to_string(),
        _ if key == "data_dir" || key.starts_with("tls_") => return None,
        _ => value::bare(text).to_owned(),
    })
}

fn resolve_tls(files: &mut TlsFiles) -> Result<(), FileError> {
    resolve("tls_certificate", &mut files.certificate)?;
    resolve("tls_key", &mut files.key)?;
    resolve("tls_authority", &mut files.authority)
}

fn resolve(setting: &'static str, path: &mut PathBuf) -> Result<(), FileError> {
    let value = path.to_string_lossy().into_owned();
    let resolved = path::resolve(&value, |warning| print_warning(setting, &warning));
    *path = resolved.map_err(|allowed| FileError::Path { setting, value, allowed })?;
    Ok(())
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
    fn values_have_the_same_notation_as_those_of_the_server() {
        let text = "ID = ' 1 '\naddress = 'a:1'\nheartbeat-interval-ms = '0.1s'\ncluster = ['1=a:1', '2=b:1']";
        let config = load(text, &[("K8S", "no"), ("RAFTYARD_BEACON_CONFIGURATION_BYTES_MAX", "2kb")]).expect("valid");
        assert_eq!((config.id.as_str(), config.members.len()), ("1", 2));
        assert_eq!((config.heartbeat_interval.as_millis(), config.configuration_bytes_max), (100, 2048));
    }

    #[test]
    fn a_bad_file_is_rejected_in_one_line_that_names_file_and_key() {
        for (text, words) in [
            ("id = ", "line 1"),
            ("id = 1\naddress = “a:1”", "line 2 has a typographic quote"),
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
