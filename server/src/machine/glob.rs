//! The patterns of `KEYS` and `SCAN`: `*`, `?`, `[a-c]`, `[^a]` and `\`. They match bytes, and none is invalid.

use crate::reply::answer::ErrorText;

/// Maximum number of pattern bytes that one command or transaction may compare.
pub(super) const WORK_MAX: usize = 50_000_000;

/// A pattern, and the work that one command has spent on matching it.
#[derive(Debug)]
pub(crate) struct Glob<'a> {
    pattern: &'a [u8],
    /// Bytes of the pattern that were compared so far.
    pub(super) work: usize,
}

impl<'a> Glob<'a> {
    pub(crate) fn new(pattern: &'a [u8]) -> Glob<'a> {
        Glob { pattern, work: 0 }
    }

    /// Whether the name matches. Always false once [`check`](Glob::check) fails.
    pub(crate) fn matches(&mut self, mut name: &[u8]) -> bool {
        let mut pattern = self.pattern;
        // Backtracking only ever needs to extend the match of the last star.
        let mut star = None;
        while self.work <= WORK_MAX {
            self.work += 1;
            match (pattern, name) {
                ([], []) | ([b'*'], _) => return true,
                ([b'*', rest @ ..], _) => (pattern, star) = (rest, Some((rest, name))),
                (_, []) => return false,
                (_, [byte, others @ ..]) => {
                    let (found, rest) = item(pattern, *byte);
                    self.work += pattern.len() - rest.len();
                    match star {
                        _ if found => (pattern, name) = (rest, others),
                        Some((after, [_, from @ ..])) => (pattern, name, star) = (after, from, Some((after, from))),
                        _ => return false,
                    }
                }
            }
        }
        false
    }

    pub(super) fn check(&self) -> Result<(), ErrorText> {
        if self.work > WORK_MAX {
            return Err("ERR the pattern takes too long to match: use a simpler one, or a lower COUNT".into());
        }
        Ok(())
    }
}

/// Whether the pattern's first item matches the byte, and the rest of the pattern.
fn item(pattern: &[u8], byte: u8) -> (bool, &[u8]) {
    let (negated, mut set) = match pattern {
        [] => return (false, pattern),
        [b'?', rest @ ..] => return (true, rest),
        [b'[', b'^', set @ ..] => (true, set),
        [b'[', set @ ..] => (false, set),
        [b'\\', one, rest @ ..] | [one, rest @ ..] => return (*one == byte, rest),
    };
    let mut found = false;
    loop {
        let (from, to, rest) = match set {
            [b']', rest @ ..] | rest @ [] => return (found != negated, rest),
            [b'\\', one, rest @ ..] => (one, one, rest),
            [from, b'-', to, rest @ ..] => (from.min(to), from.max(to), rest),
            [one, rest @ ..] => (one, one, rest),
        };
        found |= (*from..=*to).contains(&byte);
        set = rest;
    }
}
