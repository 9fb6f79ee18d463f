//! Interprets the paths in settings, which usually have not passed through a shell.
//!
//! Earlier releases took every path literally, so they may have stored data in a directory named `~`. A path that exists
//! as it is written therefore always keeps its meaning.

use crate::password::variable;
use crate::{print_warning, value};
use std::path::{Path, PathBuf};

const HOME_NAMES: [&str; 3] = ["~", "$HOME", "${HOME}"];

/// Removes quotes and whitespace, and expands the home directory. The error describes the allowed values.
pub fn resolve(text: &str, warn: impl FnOnce(String)) -> Result<PathBuf, String> {
    let (literal, meant) = (Path::new(text), expand(value::bare(text), std::env::home_dir()));
    if meant.as_deref() == Ok(literal) || literal.symlink_metadata().is_err() {
        if meant.is_ok() && [" #", "\t#"].iter().any(|mark| text.contains(mark)) {
            warn(
                "the path seems to end in a comment, but the whole text is used; put comments on their own lines"
                    .to_owned(),
            );
        }
        return meant;
    }
    // The operator has moved the files, and has left their directory behind.
    if meant.as_deref().is_ok_and(|meant| is_empty(meant) == Some(false)) && is_empty(literal) == Some(true) {
        return meant;
    }
    let used = std::path::absolute(literal).unwrap_or_else(|_| literal.to_owned());
    let alternative =
        meant.map(|meant| format!(", or move it to {meant:?} while it is not in use")).unwrap_or_default();
    warn(format!("{text:?} is taken literally, because {used:?} exists; specify that full path{alternative}"));
    Ok(literal.to_owned())
}

/// Reads a path from an environment variable, and prints any warning. An empty variable counts as not set.
pub fn from_variable(name: &str) -> Result<Option<PathBuf>, String> {
    let path = variable(name)?.map(|text| resolve(&text, |warning| print_warning(name, &warning)));
    path.transpose().map_err(|allowed| format!("{name}: expected {allowed}"))
}

/// Returns a warning if a relative path in a settings file may be meant as relative to that file.
pub fn relative_warning(path: &Path, settings_file: &Path) -> Option<String> {
    let directory = std::path::absolute(settings_file).ok()?.parent()?.canonicalize().ok()?;
    let used = std::path::absolute(path).ok()?;
    (path.is_relative() && directory != std::env::current_dir().ok()?).then(|| {
        format!("{path:?} is relative to the working directory and not to this file, so it means {used:?}; specify a full path")
    })
}

fn is_empty(directory: &Path) -> Option<bool> {
    Some(directory.read_dir().ok()?.next().is_none())
}

fn expand(text: &str, home: Option<PathBuf>) -> Result<PathBuf, String> {
    let (first, rest) = text.split_once('/').unwrap_or((text, ""));
    let is_in_home = HOME_NAMES.contains(&first);
    let plain = if is_in_home { rest } else { text };
    if plain.starts_with('$') || ["/$", "${", "$("].iter().any(|start| plain.contains(start)) {
        return Err("a path without variables, because only a leading ~ or $HOME is expanded".to_owned());
    }
    if is_in_home {
        let home =
            home.filter(|home| home.is_absolute()).ok_or("a full path, because HOME does not name a directory")?;
        return Ok(home.join(rest.trim_start_matches('/')));
    }
    match text.chars().next() {
        Some('~') => Err("a full path, because ~ is expanded only before a slash".to_owned()),
        Some('"' | '\'') => Err("a path with both of its quotes, or with none".to_owned()),
        _ => Ok(text.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_home_directory_is_expanded() {
        let expanded = |text| expand(text, Some("/home/a".into()));
        for text in ["~/data", "~//data/", "$HOME/data", "${HOME}/data"] {
            assert_eq!(expanded(text), Ok("/home/a/data".into()));
            expand(text, None).expect_err(text);
        }
        for text in ["./~/data", "/a/~", "a~", "a$", "-", ""] {
            assert_eq!(expanded(text), Ok(text.into()));
        }
        for text in ["~b/data", "~\\data", "$HOMES/data", "/a/$USER", "~/node-${ID}", "/a/$(POD)", "\"/a"] {
            expanded(text).expect_err(text);
        }
    }
}
