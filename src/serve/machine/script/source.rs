//! Keeps tables and functions from being the keys of a table.
//!
//! Lua hashes them by their addresses, which then decide the order of `pairs`, the length of a table with holes and when
//! a table grows. It has no hook for that, so each `[key]` of a script becomes `[guard(key)]`.

use mlua::{Error, Result};

const GUARD: &[u8] = b"__raftyard_key";

/// Turns a valid script into a chunk that takes the guard and returns the script as a function. Lines keep their numbers.
pub(super) fn guard_keys(mut text: &[u8]) -> Result<Vec<u8>> {
    let mut guarded = [b"local ", GUARD, b" = ... return function(...) "].concat();
    while !text.is_empty() {
        if text.starts_with(GUARD) {
            return Err(Error::runtime(format!("the name {} is reserved", GUARD.escape_ascii())));
        }
        let (token, rest) = text.split_at(token_length(text).min(text.len()));
        match token {
            b"[" => guarded.extend([b"[", GUARD, b"("].concat()),
            b"]" => guarded.extend(b")]"),
            _ => guarded.extend(token),
        }
        text = rest;
    }
    guarded.extend(b"\nend");
    Ok(guarded)
}

/// The length of the string or comment at the beginning; otherwise one.
fn token_length(text: &[u8]) -> usize {
    match text {
        [b'-', b'-', rest @ ..] => {
            2 + long_length(rest).unwrap_or_else(|| rest.iter().take_while(|byte| !b"\r\n".contains(byte)).count())
        }
        [quote @ (b'"' | b'\''), ..] => {
            let mut end = 1;
            while let Some(byte) = text.get(end).filter(|byte| *byte != quote) {
                end += if *byte == b'\\' { 2 } else { 1 };
            }
            end + 1
        }
        _ => long_length(text).unwrap_or(1),
    }
}

/// The length of what stands in long brackets at the beginning, such as `[=[this]=]`.
fn long_length(text: &[u8]) -> Option<usize> {
    let level = text.strip_prefix(b"[")?.iter().take_while(|byte| **byte == b'=').count();
    text.get(level + 1).filter(|byte| **byte == b'[')?;
    let close = [b"]", &text[1..level + 1], b"]"].concat();
    text.windows(close.len()).position(|window| window == close).map(|position| position + close.len())
}
