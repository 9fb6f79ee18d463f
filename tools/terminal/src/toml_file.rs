//! Reads settings from a TOML file. The settings are the same as for flags and environment variables, so each value is
//! converted to the equivalent text.

use std::io;
use std::path::{Path, PathBuf};
use toml::{Table, Value};

/// Why a file can't be read.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum TomlFileError {
    #[error("{}: {error}", path.display())]
    Read { path: PathBuf, error: io::Error },
    #[error("{}: {}", path.display(), one_line(error))]
    Toml { path: PathBuf, error: toml::de::Error },
    #[error("{}: {key} is inside the table [{table}]; move it above the first table", path.display())]
    NestedPassword { path: PathBuf, table: String, key: String },
}

/// Reads a file.
///
/// # Errors
/// Fails if the file cannot be read, is not valid TOML, or has a password setting inside a table.
pub fn load(path: &Path) -> Result<Table, TomlFileError> {
    let text = std::fs::read_to_string(path).map_err(|error| TomlFileError::Read { path: path.to_owned(), error })?;
    parse(path, &text)
}

/// Parses the text of a file. `path` is used in error messages.
pub fn parse(path: &Path, text: &str) -> Result<Table, TomlFileError> {
    let table = text.parse().map_err(|error| TomlFileError::Toml { path: path.to_owned(), error })?;
    match nested_password(&table) {
        Some((table, key)) => Err(TomlFileError::NestedPassword { path: path.to_owned(), table, key }),
        None => Ok(table),
    }
}

/// Finds a password setting that was appended to a file and became part of its last table. An error about that table's
/// value would print the password. Returns the names of the table and the key.
fn nested_password(outer: &Table) -> Option<(String, String)> {
    outer.iter().find_map(|(name, value)| {
        let table = value.as_table()?;
        let key = table.keys().find(|key| key.ends_with("password") || key.ends_with("password_file"));
        key.map(|key| (name.clone(), key.clone())).or_else(|| nested_password(table))
    })
}

/// Converts a value to the text of a flag or environment variable. A table becomes a list such as
/// `key=value,key=value`. Returns `None` if the value has no such form.
pub fn to_setting_text(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.clone()),
        Value::Integer(number) => Some(number.to_string()),
        Value::Boolean(flag) => Some(flag.to_string()),
        Value::Table(table) => {
            let entry = |(key, value): (&String, &Value)| Some(format!("{key}={}", value.as_str()?));
            Some(table.iter().map(entry).collect::<Option<Vec<_>>>()?.join(","))
        }
        _ => None,
    }
}

/// Formats the location and message of an error, without the source excerpt.
fn one_line(error: &toml::de::Error) -> String {
    let text = error.to_string();
    let location = text.lines().next().unwrap_or_default();
    format!("{}: {}", location.trim_start_matches("TOML parse error "), error.message().replace('\n', ", "))
}
