//! Reads password files, and keeps passwords out of error messages.

use clap::error::{ContextKind, ContextValue, ErrorKind};
use std::ffi::OsString;
use std::io;
use std::path::Path;

/// Reads the first line, without a byte order mark or surrounding whitespace. The result may be empty.
pub fn read(path: &Path) -> io::Result<String> {
    let text = std::fs::read_to_string(path)?;
    Ok(text.trim_start_matches('\u{feff}').lines().next().unwrap_or_default().trim().to_owned())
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
