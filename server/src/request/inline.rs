//! Splits a typed line into words, with the quotes and escapes of `redis-cli`.

use std::ops::Range;

/// Removes quotes and escapes in place, and records the resulting range of each word. Returns `None` if the quotes are
/// unbalanced.
pub(super) fn split(line: &mut [u8], words: &mut Vec<Range<usize>>) -> Option<()> {
    let mut position = 0;
    while let Some(spaces) = line[position..].iter().position(|byte| !byte.is_ascii_whitespace()) {
        position += spaces;
        let (read, written) = unquote(&mut line[position..])?;
        words.push(position..position + written);
        position += read;
    }
    Some(())
}

/// Rewrites the first word. Returns its length before and after.
fn unquote(text: &mut [u8]) -> Option<(usize, usize)> {
    let mut written = text.iter().take_while(|byte| !byte.is_ascii_whitespace() && !b"\"'".contains(byte)).count();
    let Some(&quote @ (b'"' | b'\'')) = text.get(written) else { return Some((written, written)) };
    let mut read = written + 1;
    while *text.get(read)? != quote {
        let (byte, length) = match (quote, &text[read..]) {
            (b'"', [b'\\', escaped, rest @ ..]) => unescape(*escaped, rest),
            (b'\'', [b'\\', b'\'', ..]) => (b'\'', 2),
            _ => (text[read], 1),
        };
        text[written] = byte;
        (read, written) = (read + length, written + 1);
    }
    text.get(read + 1).is_none_or(u8::is_ascii_whitespace).then_some((read + 1, written))
}

/// The byte that an escape stands for, and its length with the backslash.
fn unescape(escaped: u8, rest: &[u8]) -> (u8, usize) {
    let digit = |index: usize| char::from(*rest.get(index)?).to_digit(16);
    match (escaped, digit(0).zip(digit(1))) {
        (b'x', Some((high, low))) => ((high * 16 + low) as u8, 4),
        (b'n', _) => (b'\n', 2),
        (b'r', _) => (b'\r', 2),
        (b't', _) => (b'\t', 2),
        (b'a', _) => (0x07, 2),
        (b'b', _) => (0x08, 2),
        _ => (escaped, 2),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(line: &str) -> Option<String> {
        let (mut line, mut words) = (line.as_bytes().to_vec(), Vec::new());
        split(&mut line, &mut words)?;
        Some(words.into_iter().map(|word| String::from_utf8_lossy(&line[word])).collect::<Vec<_>>().join("|"))
    }

    #[test]
    fn quotes_and_escapes_are_read() {
        assert_eq!(words(r#" a "b c" '' d"e" f\n"#).as_deref(), Some(r"a|b c||de|f\n"));
        assert_eq!(words(r#""\x41\n\"\xz" 'a\'\n"'"#).as_deref(), Some("A\n\"xz|a'\\n\""));
        for unbalanced in [r#"a "b"#, r#""a"b"#, "it's", r#""a\""#, r#""\"#] {
            assert_eq!(words(unbalanced), None, "{unbalanced}");
        }
    }
}
