//! Charges for the work that Lua does within one instruction: it looks up each string that it makes, rebuilds tables,
//! follows metatables, and turns strings into numbers and back.
//!
//! Lua reports none of that. So the meter is shown the strings and keys of a script, and charges for the worst that can be
//! done with them. The costs are chosen so that no step takes much more than 100 ns.

mod hashing;
mod library;
mod marks;

pub(super) use library::install;

use super::{Budget, compile};
use hashing::{STEP_LINKS, Strings, Tables};
use mlua::{Lua, LuaString, Result, Value};
use rustc_hash::FxHashSet;
use std::cell::RefCell;
use std::collections::HashSet;

/// Steps on top of those that a script pays without a meter.
const START_STEPS: usize = 1000;
const TOKEN_STEPS: usize = 4;
const INSTRUCTION_STEPS: usize = 3;
const STRING_STEPS: usize = 4;
const KEY_STEPS: usize = 8;
const ERROR_STEPS: usize = 400;
/// What it costs to write a number, and how long it gets.
const NUMBER_STEPS: usize = 24;
const NUMBER_BYTES_MAX: usize = 24;
/// For one step: bytes of a new string, of a string that is read as a number, and of the memory at an error.
const STEP_STRING_BYTES: usize = 64;
const STEP_DIGITS: usize = 32;
const STEP_ERROR_BYTES: usize = 128;
/// The first digits of a number take much longer, if it is hard to round.
const HARD_DIGITS: usize = 400;
const STEP_HARD_DIGITS: usize = 3;
/// What the compiler makes of a byte of text.
const CODE_BYTES: usize = 4;
/// The compiler searches lists of jumps and of names. It gets a step for this many pairs of them.
const STEP_JUMP_PAIRS: usize = 24;
const STEP_WORD_PAIRS: usize = 128;
/// Lua follows this many metatables for one key. Each takes as long as so many links.
const METATABLES_MAX: usize = 100;
const METATABLE_LINKS: usize = 4;
/// The libraries put a long string together from strings of this size.
const PIECE_BYTES: usize = 8 << 10;

/// What a script has made so far.
#[derive(Debug, Default)]
pub(super) struct Seen {
    strings: Strings,
    tables: Tables,
    /// Addresses. Nothing is collected, so equal strings have the same one, and others never.
    known_strings: FxHashSet<usize>,
    string_keys: FxHashSet<usize>,
    number_keys: HashSet<u64>,
    /// The most bytes of a string that Lua reads to find out whether it is a number.
    digits: usize,
    /// How often it has reached for a metatable.
    metatables: usize,
    code_bytes: usize,
    /// The memory of the interpreter itself, which may differ between builds.
    start_bytes: usize,
}

/// Each method fails if no step is left.
#[derive(Clone, Copy)]
pub(super) struct Meter<'a> {
    pub(super) lua: &'a Lua,
    pub(super) budget: &'a Budget,
    pub(super) seen: &'a RefCell<Seen>,
}

impl Meter<'_> {
    /// A new interpreter is about to compile this text, which need not be valid.
    pub(super) fn compile(self, text: &[u8]) -> Result<()> {
        self.seen.replace(Seen { code_bytes: CODE_BYTES * text.len(), ..Seen::default() });
        let (mut jumps, mut words) = (0, 0);
        for (_, token) in marks::tokens(text) {
            self.budget.charge(TOKEN_STEPS)?;
            jumps += usize::from(matches!(token, b"and" | b"or" | b"elseif" | b"break"));
            words += usize::from(token.len() > 2 || marks::is_name(token));
            let constant = match token {
                [b'"' | b'\'', plain @ .., _] if !plain.contains(&b'\\') => self.lua.create_string(plain)?,
                [b'"' | b'\'' | b'[', _, ..] => {
                    self.budget.charge(NUMBER_STEPS)?;
                    // The compiler gets no further than to an invalid string.
                    let Ok(chunk) = compile(self.lua, &[b"return ", token].concat()) else { break };
                    chunk.call(())?
                }
                _ if marks::is_name(token) => self.lua.create_string(token)?,
                _ => continue,
            };
            self.made(&constant)?;
            self.key(&Value::String(constant))?;
        }
        self.budget.charge(START_STEPS + jumps * jumps / STEP_JUMP_PAIRS + words * words / STEP_WORD_PAIRS)
    }

    /// The sandbox is set up, and the script is about to run.
    pub(super) fn start(self) -> Result<()> {
        library::hide(self.lua)?;
        let mut seen = self.seen.borrow_mut();
        (seen.metatables, seen.start_bytes) = (0, self.lua.used_memory());
        Ok(())
    }

    /// Any instruction may read a string as a number, or look for a key in a chain of tables.
    pub(super) fn instructions(self, count: usize) -> Result<()> {
        self.parsed(count)?;
        self.searched(count * METATABLES_MAX.min(1 + self.seen.borrow().metatables))
    }

    /// A string was made, or made again.
    pub(super) fn made(self, string: &LuaString) -> Result<()> {
        let (mut seen, text) = (self.seen.borrow_mut(), string.as_bytes());
        let is_new = seen.known_strings.insert(string.to_pointer().addr());
        if is_new {
            seen.digits = seen.digits.max(digits(&text));
        }
        self.budget.charge(STRING_STEPS + text.len() / STEP_STRING_BYTES + seen.strings.make(&text, is_new))
    }

    /// A string may have been made of a number.
    pub(super) fn written(self, string: &LuaString) -> Result<()> {
        let text = string.as_bytes();
        if text.len() > NUMBER_BYTES_MAX || digits(&text) < text.len() {
            return Ok(());
        }
        self.budget.charge(NUMBER_STEPS.min(4 * text.len()))?;
        self.made(string)
    }

    /// A key goes into a table that only grows.
    pub(super) fn key(self, key: &Value) -> Result<()> {
        let mut seen = self.seen.borrow_mut();
        match (key, key.as_number().or(key.as_integer().map(|integer| integer as f64))) {
            (Value::String(text), _) if seen.string_keys.insert(text.to_pointer().addr()) => {
                seen.tables.add_string(&text.as_bytes());
            }
            // The bits of NaN differ between processors.
            (_, Some(number)) if !number.is_nan() && seen.number_keys.insert(number.to_bits()) => {
                seen.tables.add_number(number);
            }
            _ => {}
        }
        // It is searched for when it is added, and again when the table grows.
        self.budget.charge(KEY_STEPS + 3 * seen.tables.links() / STEP_LINKS)
    }

    /// To word an error, Lua goes through the stack and the code. What failed may have left a string behind, or gone
    /// round a circle of metatables.
    pub(super) fn error(self, error: &Value) -> Result<()> {
        self.budget.charge(ERROR_STEPS + self.memory() / STEP_ERROR_BYTES)?;
        self.searched(METATABLES_MAX)?;
        self.unseen(1, self.budget.largest(self.lua))?;
        error.as_string().map_or(Ok(()), |text| self.made(text))
    }

    fn store(self, key: &Value) -> Result<()> {
        self.key(key)?;
        self.budget.charge(self.seen.borrow().tables.store_steps())
    }

    /// Each operand of `..` may be a number. With `__concat` the script gets hold of a part of the result.
    fn join(self, count: usize) -> Result<()> {
        self.budget.charge(count * NUMBER_STEPS)?;
        if self.seen.borrow().metatables == 0 {
            return self.unseen(count, NUMBER_BYTES_MAX);
        }
        self.unseen(count, self.budget.largest(self.lua))
    }

    fn pieces(self, bytes: usize) -> Result<()> {
        self.budget.charge_bytes(bytes)?;
        (0..bytes / PIECE_BYTES).try_for_each(|_| self.unseen_within(PIECE_BYTES, self.memory() + bytes))
    }

    fn unseen(self, count: usize, bytes: usize) -> Result<()> {
        (0..count).try_for_each(|_| self.unseen_within(bytes, self.memory()))
    }

    fn unseen_within(self, bytes: usize, memory: usize) -> Result<()> {
        self.budget.charge(self.seen.borrow_mut().strings.make_unseen(bytes, memory))
    }

    fn parsed(self, count: usize) -> Result<()> {
        let digits = self.seen.borrow().digits;
        self.budget
            .charge(count * (INSTRUCTION_STEPS + digits.min(HARD_DIGITS) / STEP_HARD_DIGITS + digits / STEP_DIGITS))
    }

    /// Bytes of the script's code and of what it has allocated.
    fn memory(self) -> usize {
        let seen = self.seen.borrow();
        seen.code_bytes + self.lua.used_memory().saturating_sub(seen.start_bytes)
    }

    /// A key was looked for in so many tables.
    pub(super) fn searched(self, tables: usize) -> Result<()> {
        self.budget.charge(tables * (METATABLE_LINKS + self.seen.borrow().tables.links()) / STEP_LINKS)
    }
}

/// At least as many bytes as Lua reads when it takes a string for a number.
fn digits(text: &[u8]) -> usize {
    let blanks = |from| skip(text, from, |byte| matches!(byte, b' ' | b'\t'..=b'\r'));
    let end = skip(text, blanks(0), |byte| matches!(byte, b'0'..=b'9' | b'+' | b'-' | b'.' | b'e' | b'E'));
    let (decimal, rest) = text.split_at(end);
    let follows = |word: &[u8]| rest.get(..word.len()).is_some_and(|begin| begin.eq_ignore_ascii_case(word));
    match [&b"infinity"[..], b"inf", b"nan"].into_iter().find(|word| follows(word)) {
        _ if follows(b"nan(") || (decimal.ends_with(b"0") && follows(b"x")) => text.len(),
        Some(word) => blanks(end + word.len()),
        None => blanks(end),
    }
}

/// Where the bytes that fit end.
fn skip(text: &[u8], from: usize, fits: impl Fn(&u8) -> bool) -> usize {
    from + text[from..].iter().take_while(|byte| fits(byte)).count()
}
