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
    #[error("{}: at line {line}, column {column}: {message}", path.display())]
    Toml { path: PathBuf, line: usize, column: usize, message: String },
    #[error("{}: {key} is inside the table [{table}]; move it above the first table", path.display())]
    NestedPassword { path: PathBuf, table: String, key: String },
    #[error("{}: {key} is set twice, in different spellings; remove one of them", path.display())]
    Twice { path: PathBuf, key: String },
    #[error("{}: the file contains zero bytes, as UTF-16 does; save it as UTF-8", path.display())]
    Encoding { path: PathBuf },
    #[error("{}: line {line} has a typographic quote or an invisible character; type the line again", path.display())]
    Pasted { path: PathBuf, line: usize },
}

/// Reads a file.
///
/// # Errors
/// Fails if the file cannot be read, is not valid TOML, or has a password setting inside a table.
pub fn load(path: &Path) -> Result<Table, TomlFileError> {
    let text = crate::text_file::read(path).map_err(|error| TomlFileError::Read { path: path.to_owned(), error })?;
    parse(path, &text)
}

/// Parses the text of a file. `path` is used in error messages.
pub fn parse(path: &Path, text: &str) -> Result<Table, TomlFileError> {
    if text.contains('\0') {
        return Err(TomlFileError::Encoding { path: path.to_owned() });
    }
    let table = text.parse().map_err(|error| syntax_error(path, text, &error))?;
    match nested_password(&table) {
        Some((table, key)) => Err(TomlFileError::NestedPassword { path: path.to_owned(), table, key }),
        None => normalize_keys(path, table),
    }
}

fn syntax_error(path: &Path, text: &str, error: &toml::de::Error) -> TomlFileError {
    let before = error.span().and_then(|span| text.get(..span.start)).unwrap_or_default();
    let index = before.matches('\n').count();
    let column = before.chars().rev().take_while(|letter| *letter != '\n').count() + 1;
    // The error's full text quotes the line, which may contain a password.
    let message = error.message().replace('\n', ", ");

    match text.lines().nth(index).is_some_and(|line| line.contains(['“', '‘', '\u{a0}', '\u{200b}', '\u{feff}'])) {
        true => TomlFileError::Pasted { path: path.to_owned(), line: index + 1 },
        false => TomlFileError::Toml { path: path.to_owned(), line: index + 1, column, message },
    }
}

/// Accepts keys that are spelled like flags or in upper case, such as `data-dir`.
pub(crate) fn normalize_keys(path: &Path, table: Table) -> Result<Table, TomlFileError> {
    let mut normalized = Table::new();
    for (key, value) in table {
        if normalized.insert(normalize_key(&key), value).is_some() {
            return Err(TomlFileError::Twice { path: path.to_owned(), key });
        }
    }
    Ok(normalized)
}

fn normalize_key(key: &str) -> String {
    key.replace('-', "_").to_ascii_lowercase()
}

/// Finds a password setting that was appended to a file and became part of its last table. An error about that table's
/// value would print the password. Returns the names of the table and the key.
fn nested_password(outer: &Table) -> Option<(String, String)> {
    outer.iter().find_map(|(name, value)| {
        let table = value.as_table()?;
        let key = table.keys().find(|key| normalize_key(key).trim_end_matches("_file").ends_with("password"));
        key.map(|key| (name.clone(), key.clone())).or_else(|| nested_password(table))
    })
}

/// Converts a value to the text of a flag or environment variable. If the setting is a list, a table becomes
/// `key=value,key=value`, and an array `a,b`. Returns `None` if the value has no such form.
pub fn to_setting_text(value: &Value, is_list: bool) -> Option<String> {
    match value {
        Value::String(text) => Some(text.clone()),
        Value::Integer(number) => Some(number.to_string()),
        Value::Boolean(flag) => Some(flag.to_string()),
        Value::Array(array) if is_list => Some(array.iter().map(Value::as_str).collect::<Option<Vec<_>>>()?.join(",")),
        Value::Table(table) if is_list => {
            let entry = |(key, value): (&String, &Value)| Some(format!("{key}={}", value.as_str()?));
            Some(table.iter().map(entry).collect::<Option<Vec<_>>>()?.join(","))
        }
        _ => None,
    }
}
