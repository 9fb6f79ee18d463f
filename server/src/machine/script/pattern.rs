//! Lua's patterns (reference manual 5.1, section 5.4.1). Lua's own matcher cannot be interrupted and recurses without a
//! bound. This matcher charges for each step and keeps its backtracking state in a list.

use super::Budget;
use mlua::{Error, Result};
use std::ops::Range;

const CAPTURES_MAX: usize = 32;

#[derive(Clone, Copy)]
enum Item<'a> {
    /// Between `min` and `max` bytes of a class.
    Run {
        class: &'a [u8],
        min: usize,
        max: usize,
        lazy: bool,
    },
    Open(usize),
    Close(usize),
    /// A back-reference to a capture.
    Again(usize),
    Balanced(u8, u8),
    Frontier(&'a [u8]),
    End,
}

#[derive(Clone)]
pub(super) struct Capture {
    pub(super) range: Range<usize>,
    /// Written as `()`.
    pub(super) is_position: bool,
}

pub(super) struct Pattern<'a> {
    budget: &'a Budget,
    items: Vec<Item<'a>>,
    pub(super) anchored: bool,
    /// The captures of the last match.
    pub(super) captures: Vec<Capture>,
    /// The repetitions that can backtrack, each with its item index and its current start and end.
    alternatives: Vec<(usize, usize, usize)>,
}

impl<'a> Pattern<'a> {
    pub(super) fn parse(budget: &'a Budget, text: &'a [u8]) -> Result<Pattern<'a>> {
        budget.charge(4 * text.len())?;
        let anchored = text.starts_with(b"^");
        let (mut items, mut captures, mut open) = (Vec::new(), Vec::new(), Vec::new());
        let mut rest = &text[usize::from(anchored)..];
        while !rest.is_empty() {
            let (item, length) = match *rest {
                [b'(', ..] if captures.len() == CAPTURES_MAX => return Err(Error::runtime("too many captures")),
                [b'(', ..] => {
                    open.push(captures.len());
                    captures.push(Capture { range: 0..0, is_position: rest.starts_with(b"()") });
                    (Item::Open(captures.len() - 1), 1)
                }
                [b')', ..] => (Item::Close(open.pop().ok_or_else(|| Error::runtime("invalid pattern capture"))?), 1),
                [b'$'] => (Item::End, 1),
                [b'%', b'b', left, right, ..] => (Item::Balanced(left, right), 4),
                [b'%', b'f', b'[', ..] => class(&rest[2..]).map(|class| (Item::Frontier(class), 2 + class.len()))?,
                [b'%', b'b' | b'f', ..] => return Err(Error::runtime("malformed pattern (after '%b' or '%f')")),
                [b'%', digit @ b'0'..=b'9', ..] => match usize::from(digit.wrapping_sub(b'1')) {
                    index if index < captures.len() && !open.contains(&index) => (Item::Again(index), 2),
                    _ => return Err(Error::runtime("invalid capture index")),
                },
                _ => run(rest)?,
            };
            items.push(item);
            rest = &rest[length..];
        }
        if !open.is_empty() {
            return Err(Error::runtime("unfinished capture"));
        }
        Ok(Pattern { budget, items, anchored, captures, alternatives: Vec::new() })
    }

    /// Finds the first match that starts at or after `from`.
    pub(super) fn find(&mut self, text: &[u8], from: usize) -> Result<Option<Range<usize>>> {
        for begin in (from..=text.len()).take(if self.anchored { 1 } else { usize::MAX }) {
            self.alternatives.clear();
            let mut next = Some((0, begin));
            while let Some((index, at)) = next {
                self.budget.charge(1)?;
                if index == self.items.len() {
                    return Ok(Some(begin..at));
                }
                next = self.advance(text, index, at).map(|end| (index + 1, end)).or_else(|| self.backtrack(text));
            }
        }
        Ok(None)
    }

    /// Matches an item at `at`, and returns the end of the match.
    fn advance(&mut self, text: &[u8], index: usize, at: usize) -> Option<usize> {
        let rest = &text[at..];
        match self.items[index] {
            Item::Open(capture) => self.captures[capture].range.start = at,
            Item::Close(capture) => self.captures[capture].range.end = at,
            Item::End => return rest.is_empty().then_some(at),
            Item::Frontier(class) => {
                let [before, after] =
                    [text[..at].last(), rest.first()].map(|byte| self.has(class, *byte.unwrap_or(&0)));
                return (after && !before).then_some(at);
            }
            Item::Again(capture) => {
                let again = &text[self.captures[capture].range.clone()];
                self.budget.charge_bytes(again.len()).ok()?;
                return rest.starts_with(again).then_some(at + again.len());
            }
            Item::Balanced(left, right) => {
                let mut depth = 1;
                let closes = |byte: &u8| {
                    self.budget.spend(1);
                    depth += if *byte == right { -1 } else { i64::from(*byte == left) };
                    depth == 0
                };
                return rest.strip_prefix(&[left])?.iter().position(closes).map(|inner| at + inner + 2);
            }
            Item::Run { class, min, max, lazy } => {
                let count =
                    rest.iter().take(if lazy { 0 } else { max }).take_while(|byte| self.has(class, **byte)).count();
                self.alternatives.extend((lazy || count > min).then_some((index, at, at + count)));
                return (count >= min).then_some(at + count);
            }
        }
        Some(at)
    }

    /// Backtracks by changing the end of the last repetition. Returns the item and the text position at which to
    /// resume.
    fn backtrack(&mut self, text: &[u8]) -> Option<(usize, usize)> {
        loop {
            let (index, begin, end) = self.alternatives.pop()?;
            let end = match self.items[index] {
                Item::Run { lazy: true, class, .. } if text.get(end).is_some_and(|byte| self.has(class, *byte)) => {
                    end + 1
                }
                Item::Run { lazy: false, min, .. } if end > begin + min => end - 1,
                _ => continue,
            };
            self.alternatives.push((index, begin, end));
            return Some((index + 1, end));
        }
    }

    fn has(&self, class: &[u8], byte: u8) -> bool {
        self.budget.charge(1 + class.len() / 8).is_ok()
            && match class {
                [b'.'] => true,
                [b'[', b'^', set @ .., b']'] => !set_has(set, byte),
                [b'[', set @ .., b']'] | set => set_has(set, byte),
            }
    }
}

/// Parses a leading character class with its repetition operator. Also returns the parsed length.
fn run(text: &[u8]) -> Result<(Item<'_>, usize)> {
    let class = class(text)?;
    let (min, max, lazy) = match text.get(class.len()) {
        Some(b'?') => (0, 1, false),
        Some(b'+') => (1, usize::MAX, false),
        Some(sign @ (b'*' | b'-')) => (0, usize::MAX, *sign == b'-'),
        _ => (1, 1, false),
    };
    Ok((Item::Run { class, min, max, lazy }, class.len() + usize::from(min != max)))
}

/// Parses a leading character class: a byte, an escape or a set.
fn class(text: &[u8]) -> Result<&[u8]> {
    let mut end = match text {
        [b'%', ..] => return text.get(..2).ok_or_else(|| Error::runtime("malformed pattern (ends with '%')")),
        [b'[', b'^', ..] => 2,
        [b'[', ..] => 1,
        _ => return Ok(&text[..1]),
    };
    while let Some(byte) = text.get(end) {
        end += if *byte == b'%' { 2 } else { 1 };
        if text.get(end) == Some(&b']') {
            return Ok(&text[..=end]);
        }
    }
    Err(Error::runtime("malformed pattern (missing ']')"))
}

fn set_has(mut set: &[u8], byte: u8) -> bool {
    let mut found = false;
    while !found {
        (found, set) = match set {
            [] => return false,
            [b'%', letter, rest @ ..] => (escape_has(*letter, byte), rest),
            [from, b'-', to, rest @ ..] => ((*from..=*to).contains(&byte), rest),
            [one, rest @ ..] => (*one == byte, rest),
        };
    }
    true
}

fn escape_has(letter: u8, byte: u8) -> bool {
    let found = match letter.to_ascii_lowercase() {
        b'a' => byte.is_ascii_alphabetic(),
        b'c' => byte.is_ascii_control(),
        b'd' => byte.is_ascii_digit(),
        b'l' => byte.is_ascii_lowercase(),
        b'p' => byte.is_ascii_punctuation(),
        b's' => matches!(byte, b' ' | b'\t'..=b'\r'),
        b'u' => byte.is_ascii_uppercase(),
        b'w' => byte.is_ascii_alphanumeric(),
        b'x' => byte.is_ascii_hexdigit(),
        b'z' => byte == 0,
        _ => return letter == byte,
    };
    found != letter.is_ascii_uppercase()
}
