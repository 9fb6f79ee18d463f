//! Reads passwords, and keeps them out of error messages.
//!
//! Clients and other nodes depend on a password's exact text. A password that looks like a mistake therefore causes a
//! warning, and is never corrected.

use crate::{path, print_warning, text_file, value};
use clap::error::{ContextKind, ContextValue, ErrorKind};
use std::env::VarError;
use std::ffi::OsString;
use std::io;
use std::path::Path;

/// The allowed values of a setting that names a password file.
pub const EXPECTED_FILE: &str = "a file with the password on its first line";

/// The password with which a command logs in.
pub struct Login {
    /// The password that a node would read from the same setting.
    pub password: String,
    /// The value of a variable with its quotes, if it has any. Earlier releases of `raftyard cluster` kept the quotes.
    pub quoted: Option<String>,
}

/// Reads a setting such as `admin-password` from the `file` in its flag, from the file in its `_FILE` variable, or from
/// its variable. Prints any warnings.
pub fn for_login(setting: &str, file: Option<&Path>) -> Result<Option<Login>, String> {
    let name = format!("RAFTYARD_{}", setting.replace('-', "_").to_ascii_uppercase());
    let file_name = format!("{name}_FILE");
    let (source, path) = match file {
        Some(path) => (format!("--{setting}-file"), Ok(path.to_owned())),
        None => match variable(&file_name)? {
            Some(text) => (file_name.clone(), path::resolve(&text, |warning| print_warning(&file_name, &warning))),
            None => return Ok(variable(&name)?.map(from_variable)),
        },
    };
    match path.and_then(|path| read(&path, |warning| print_warning(&source, warning))) {
        Ok(password) if password.is_empty() => Err(format!("{source}: expected {EXPECTED_FILE}")),
        Ok(password) => Ok(Some(Login { password, quoted: None })),
        Err(allowed) => Err(format!("{source}: expected {allowed}")),
    }
}

pub(crate) fn variable(name: &str) -> Result<Option<String>, String> {
    match std::env::var(name) {
        Ok(text) => Ok(Some(text.trim().to_owned()).filter(|text| !value::bare(text).is_empty())),
        Err(VarError::NotPresent) => Ok(None),
        Err(VarError::NotUnicode(_)) => Err(format!("{name} is not valid UTF-8")),
    }
}

/// A node removes only ASCII quotes from a password variable.
fn from_variable(text: String) -> Login {
    match ['"', '\''].iter().find_map(|quote| text.strip_prefix(*quote)?.strip_suffix(*quote)) {
        Some(inner) => Login { password: inner.trim().to_owned(), quoted: Some(text) },
        None => Login { password: text, quoted: None },
    }
}

/// Reads the first line, without surrounding whitespace. The result may be empty. The error describes the allowed
/// values. It does not show the path, which may be the password itself.
pub fn read(path: &Path, warn: impl FnOnce(&str)) -> Result<String, String> {
    let text = text_file::read(path).map_err(|error| {
        let is_misplaced = path.is_relative() && error.kind() == io::ErrorKind::NotFound;
        let hint = if is_misplaced { "; a relative path starts at the working directory" } else { "" };
        format!("a readable text file ({error}{hint})")
    })?;
    let mut lines = text.trim_start_matches('\u{feff}').lines().map(str::trim);
    let (first, has_more) = (lines.next().unwrap_or_default(), lines.any(|line| !line.is_empty()));
    let is_comment = ["#", ";", "//"].iter().any(|mark| first.starts_with(mark)) && (has_more || first.contains(' '));
    if is_comment {
        warn("the first line looks like a comment, but it is used as the password; keep only the password in the file");
    } else if let Some(warning) = warning(first) {
        warn(warning);
    } else if has_more {
        warn("only the first line is used as the password, and the other lines are ignored; remove them");
    }
    Ok(first.to_owned())
}

/// Returns a warning if a password seems to include text that was not meant to be a part of it.
pub fn warning(password: &str) -> Option<&'static str> {
    let lower = password.to_ascii_lowercase();
    let is_assignment = lower.split_once(['=', ':']).is_some_and(|(name, _)| name.trim_end().ends_with("password"));
    if password.contains(|character: char| character.is_control() || matches!(character, '\u{feff}' | '\u{200b}')) {
        Some("the password includes invisible characters, which clients must send too; check its encoding")
    } else if value::bare(password) != password {
        Some("the quotes are a part of the password, so clients must send them too")
    } else if is_assignment || lower.starts_with("requirepass ") {
        Some("the password looks like a setting with its name, but clients must send the whole text")
    } else if password.contains(" #") {
        Some("the password seems to end in a comment, but clients must send the whole text")
    } else if password.starts_with("${") || password.starts_with("$(") {
        Some("the password looks like a variable, but it is not expanded")
    } else {
        None
    }
}

/// Whether a rejected value looks as if it contains a password, as `password=...` and `redis://:...@host` do.
pub fn may_contain_password(value: &str) -> bool {
    // In a node's address, only the replication port follows the `@`.
    let precedes_host = |after: &str| after.split(',').next().is_some_and(|word| word.trim().parse::<u32>().is_err());
    value.to_ascii_lowercase().contains("password") || value.split('@').skip(1).any(precedes_host)
}

/// Removes a rejected argument from a command-line error if that argument may be a password, or a part of one.
pub fn redact(error: &mut clap::Error, arguments: &[OsString]) {
    let arguments: Vec<_> = arguments.iter().map(|argument| argument.to_string_lossy()).collect();
    // An unquoted password with spaces becomes several arguments, and a password with a leading dash looks like a flag.
    let from_password =
        arguments.iter().skip_while(|argument| !argument.starts_with('-') || !argument.contains("pass"));
    let mut after_flag = from_password.skip(1);
    let suspects: Vec<_> =
        after_flag.next().into_iter().chain(after_flag.take_while(|argument| !argument.starts_with("--"))).collect();
    let kind = match error.kind() {
        ErrorKind::UnknownArgument => ContextKind::InvalidArg,
        ErrorKind::InvalidSubcommand => ContextKind::InvalidSubcommand,
        _ => ContextKind::InvalidValue,
    };
    let Some(ContextValue::String(rejected)) = error.get(kind).filter(|value| !value.to_string().is_empty()) else {
        return;
    };
    if suspects.iter().any(|suspect| suspect.starts_with(rejected))
        || !rejected.starts_with('-') && may_contain_password(rejected)
    {
        let flag = error.get(ContextKind::InvalidArg).filter(|_| kind == ContextKind::InvalidValue);
        let problem = flag.map_or("unexpected argument".to_owned(), |flag| format!("invalid value for '{flag}'"));
        *error = clap::Error::raw(error.kind(), format!("{problem} (not shown, because it may contain a password)"));
    }
}
