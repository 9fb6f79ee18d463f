//! Adds two checks to the text of a script, for which Lua has no hooks.
//!
//! - `[key]` becomes `[guard(key)]`. Tables and functions are hashed by their addresses, which would decide the order
//!   of `pairs`, the length of a table with holes and when a table grows.
//! - `a < b` becomes `a < meter .. b`, which pays for a string and yields `b`. A string comparison is by far the
//!   slowest instruction. `..` binds just tighter than `<`, so its operand is all of `b`.

use mlua::{Error, Result};

const RESERVED: &[u8] = b"__raftyard";

/// Wraps a valid script in a chunk that takes `guard` and `meter` and returns the script as a function. Line numbers
/// are preserved.
pub(super) fn guard(mut text: &[u8]) -> Result<Vec<u8>> {
    let mut guarded = b"local __raftyard_guard, __raftyard_meter = ... return function(...) ".to_vec();
    while !text.is_empty() {
        if text.starts_with(RESERVED) {
            return Err(Error::runtime(format!("the name {} is reserved", RESERVED.escape_ascii())));
        }
        let (token, rest) = text.split_at(token_length(text).min(text.len()));
        match token {
            b"[" => guarded.extend(b"[__raftyard_guard("),
            [b'<' | b'>', ..] => guarded.extend([token, b" __raftyard_meter .. "].concat()),
            b"]" => guarded.extend(b")]"),
            _ => guarded.extend(token),
        }
        text = rest;
    }
    guarded.extend(b"\nend");
    Ok(guarded)
}

/// The length of a leading string, comment or comparison operator. Returns 1 for anything else.
pub(super) fn token_length(text: &[u8]) -> usize {
    match text {
        [b'-', b'-', rest @ ..] => {
            2 + long_length(rest).unwrap_or_else(|| rest.iter().take_while(|byte| !b"\r\n".contains(byte)).count())
        }
        [b'<' | b'>', b'=', ..] => 2,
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

/// The length of a leading token in long brackets, such as `[=[this]=]`. An unclosed bracket extends to the end of the
/// text.
fn long_length(text: &[u8]) -> Option<usize> {
    let level = text.strip_prefix(b"[")?.iter().take_while(|byte| **byte == b'=').count();
    text.get(level + 1).filter(|byte| **byte == b'[')?;
    let close = [b"]", &text[1..level + 1], b"]"].concat();
    Some(text.windows(close.len()).position(|window| window == close).map_or(text.len(), |end| end + close.len()))
}
