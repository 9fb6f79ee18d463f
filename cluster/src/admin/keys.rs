//! Reads the keys that an operator types into a command or into the page.

/// Accepts a key as the status shows it, with or without its quotes. A backslash that starts no escape is literal.
pub(super) fn unescape(typed: &[u8]) -> Vec<u8> {
    let mut rest = typed.strip_prefix(b"\"").and_then(|rest| rest.strip_suffix(b"\"")).unwrap_or(typed);
    let mut key = Vec::new();

    while let Some(&first) = rest.first() {
        let (byte, length) = read_escape(rest).unwrap_or((first, 1));
        key.push(byte);
        rest = &rest[length..];
    }
    key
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
