//! Files with a password.

use std::io;
use std::path::Path;

/// The first line, without what editors put around it. It may be empty.
pub(crate) fn read(path: &Path) -> io::Result<String> {
    let text = std::fs::read_to_string(path)?;
    Ok(text.trim_start_matches('\u{feff}').lines().next().unwrap_or_default().trim().to_owned())
}
