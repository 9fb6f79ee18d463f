//! Reads the keys that an operator types into a command or into the page.

/// Reads the key of a command. A mistyped escape must not change the cluster at another key.
pub(super) fn parse(typed: &str) -> Result<Vec<u8>, String> {
    let (key, is_well_formed) = read_key(typed.as_bytes());

    if !is_well_formed {
        let problem = r"the key has an invalid escape; write a backslash as \\, and a byte with two digits, as in \x0a";
        return Err(problem.to_owned());
    }
    Ok(key)
}

/// Reads the key of a search, in which a backslash that starts no escape is literal.
pub(super) fn unescape(typed: &[u8]) -> Vec<u8> {
    read_key(typed).0
}

/// Accepts a key as the status shows it, with or without its quotes. Also returns whether all escapes are valid.
fn read_key(typed: &[u8]) -> (Vec<u8>, bool) {
    let mut rest = typed.strip_prefix(b"\"").and_then(|rest| rest.strip_suffix(b"\"")).unwrap_or(typed);
    let mut key = Vec::new();
    let mut is_well_formed = true;

    while let Some(&first) = rest.first() {
        let escape = read_escape(rest);
        is_well_formed &= escape.is_some() || first != b'\\';

        let (byte, length) = escape.unwrap_or((first, 1));
        key.push(byte);
        rest = &rest[length..];
    }
    (key, is_well_formed)
}

/// Returns the byte of the escape at the start of `text`, and the length of that escape.
fn read_escape(text: &[u8]) -> Option<(u8, usize)> {
    let digit = |byte: u8| char::from(byte).to_digit(16).map(|value| value as u8);

    match *text.strip_prefix(b"\\")? {
        [b'x', high, low, ..] => Some((digit(high)? * 16 + digit(low)?, 4)),
        [b'n', ..] => Some((b'\n', 2)),
        [b'r', ..] => Some((b'\r', 2)),
        [b't', ..] => Some((b'\t', 2)),
        [byte @ (b'\\' | b'"' | b'\''), ..] => Some((byte, 2)),
        _ => None,
    }
}
