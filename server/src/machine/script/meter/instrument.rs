//! Makes a [guarded](crate::machine::script::source) script report its assignments and concatenations to the
//! meter.
//!
//! - `t[key] = ` becomes `t[store(key)] = `, and `t.name = ` becomes `t[store("name")] = `.
//! - `a .. b .. c` becomes `join(2) .. a .. b .. c`. `..` binds to the right, so the value from `join` receives the
//!   result.

use super::skip;
use crate::machine::script::source::token_length;
use std::borrow::Cow;

struct Token<'a> {
    /// The whitespace and comments before the token.
    space: &'a [u8],
    text: Cow<'a, [u8]>,
    /// The number of `..` operators in the expression that starts here.
    joins: usize,
}

/// An open bracket or block. Both fields are token indexes.
#[derive(Clone, Copy, Default)]
struct Scope {
    opener: usize,
    /// Where the first operand of a `..` would start.
    operand: usize,
}

/// Wraps a valid chunk in a chunk that takes `store` and `join` and returns the original as a function. Line numbers
/// are preserved.
pub(super) fn instrument(chunk: &[u8]) -> Vec<u8> {
    let (mut marked, words): (Vec<_>, Vec<_>) =
        tokens(chunk).map(|(space, word)| (Token { space, text: word.into(), joins: 0 }, word)).unzip();
    let (mut scope, mut outer) = (Scope::default(), Vec::new());
    for (index, around) in (1..).zip(words.windows(3)) {
        let (before, word, after, opener) = (around[0], around[1], around[2], scope.opener);
        match word {
            b"(" | b"[" | b"{" | b"function" | b"do" | b"if" => {
                outer.push(std::mem::replace(&mut scope, Scope { opener: index, operand: index + 1 }));
            }
            b")" | b"]" | b"}" | b"end" => scope = outer.pop().unwrap_or_default(),
            [b'=' | b'<' | b'>' | b',' | b';', ..] => scope.operand = index + 1,
            b"and" | b"or" | b"return" | b"elseif" | b"while" | b"until" | b"in" => scope.operand = index + 1,
            b".." if before != b"__raftyard_meter" => marked[scope.operand].joins += 1,
            _ => {}
        }
        let may_be_assigned = after == b"=" || (after == b"," && is_name(words[scope.opener]));
        if may_be_assigned && (word == b"]" || before == b".") {
            let (opener, key) = if word == b"]" { (opener, vec![]) } else { (index - 1, [b"'", word, b"'"].concat()) };
            marked[opener].text = b"[__raftyard_store(".into();
            marked[index].text = [&key[..], b")]"].concat().into();
        }
    }
    let mut text = b"local __raftyard_store, __raftyard_join = ... return function(...) ".to_vec();
    for token in marked {
        text.extend(token.space);
        if token.joins > 0 {
            text.extend(format!(" __raftyard_join({}) .. ", token.joins).bytes());
        }
        text.extend(&*token.text);
    }
    text.extend(b" end");
    text
}

/// Whether a token is a name or a keyword.
pub(super) fn is_name(token: &[u8]) -> bool {
    matches!(token, [b'a'..=b'z' | b'A'..=b'Z' | b'_', ..])
}

/// Splits any text into tokens, each with the whitespace and comments that precede it.
pub(super) fn tokens(mut text: &[u8]) -> impl Iterator<Item = (&[u8], &[u8])> {
    std::iter::from_fn(move || {
        let mut begin = 0;
        while let rest @ ([b' ' | b'\t'..=b'\r', ..] | [b'-', b'-', ..]) = &text[begin..] {
            begin += token_length(rest);
        }
        let space = text.split_off(..begin)?;
        Some((space, text.split_off(..length(text))?))
    })
}

fn length(text: &[u8]) -> usize {
    let word = |from| skip(text, from, |byte| byte.is_ascii_alphanumeric() || *byte == b'_');
    match text {
        [b'0'..=b'9', ..] | [b'.', b'0'..=b'9', ..] => {
            let end = skip(text, 0, |byte| matches!(byte, b'0'..=b'9' | b'.'));
            word(if matches!(text[end..], [b'e' | b'E', b'+' | b'-', ..]) { end + 2 } else { end })
        }
        [b'.', b'.', b'.', ..] => 3,
        [b'.', b'.', ..] | [b'=', b'=', ..] => 2,
        _ if is_name(text) => word(0),
        _ => token_length(text),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_assignments_and_concatenations_are_marked() {
        for (text, marked) in [
            ("t.a, t[t[1]], b = f(t.c, ...), t.d == 1", "t[store('a')], t[store(t[1])], b = f(t.c, ...), t.d == 1"),
            ("f(function() t. --.\n a, b = 1 end, t.c, 2)", "f(function() t[store( --.\n 'a')], b = 1 end, t.c, 2)"),
            ("return-a..f(b, c)..'..' or 1e-5..d", "return join(2) .. -a..f(b, c)..'..' or  join(1) .. 1e-5..d"),
            ("a=function() if b then c=1 end end..d", "a= join(1) .. function() if b then c=1 end end..d"),
            ("a=b~=c..[[..]]", "a=b~= join(1) .. c..[[..]]"),
        ] {
            let all =
                String::from_utf8(instrument(format!("do {text} end").as_bytes())).unwrap().replace("__raftyard_", "");
            assert!(all.ends_with(&format!("do {marked} end end")), "{all}");
        }
    }
}
