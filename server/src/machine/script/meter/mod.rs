//! Charges for the work that Lua does within a single instruction: interning strings, rehashing tables, following
//! metatables, and converting between strings and numbers.
//!
//! Lua reports none of this work. The meter therefore observes a script's strings and keys, and charges for the worst
//! case that they allow. The costs are chosen so that no step takes much more than 100 ns.

mod hashing;
mod instrument;
mod library;

pub(super) use library::install;

use super::{Budget, compile};
use hashing::{STEP_LINKS, Strings, Tables};
use mlua::{Lua, LuaString, Result, Value};
use rustc_hash::FxHashSet;
use std::cell::RefCell;
use std::collections::HashSet;

/// The startup cost in steps, in addition to the cost of an unmetered script.
const START_STEPS: usize = 1000;
const TOKEN_STEPS: usize = 4;
const INSTRUCTION_STEPS: usize = 3;
const STRING_STEPS: usize = 4;
const KEY_STEPS: usize = 8;
const ERROR_STEPS: usize = 400;
/// The cost of formatting a number, and the maximum length of the result.
const NUMBER_STEPS: usize = 24;
const NUMBER_BYTES_MAX: usize = 24;
/// The bytes that cost one step: of a new string, of a string that is parsed as a number, and of the memory in use when
/// an error occurs.
const STEP_STRING_BYTES: usize = 64;
const STEP_DIGITS: usize = 32;
const STEP_ERROR_BYTES: usize = 128;
/// The first digits of a number take much longer to parse if the number is hard to round.
const HARD_DIGITS: usize = 400;
const STEP_HARD_DIGITS: usize = 3;
/// The bytes of code that the compiler generates per byte of source text.
const CODE_BYTES: usize = 4;
/// The compiler searches lists of jumps and of names. This many pairs of list items cost one step.
const STEP_JUMP_PAIRS: usize = 24;
const STEP_WORD_PAIRS: usize = 128;
/// The maximum number of metatables that Lua follows for one key, and the cost of each in chain links.
const METATABLES_MAX: usize = 100;
const METATABLE_LINKS: usize = 4;
/// The libraries build a long string from chunks of this size.
const CHUNK_BYTES: usize = 8 << 10;

/// The strings and keys that a script has created so far.
#[derive(Debug, Default)]
pub(super) struct Seen {
    strings: Strings,
    tables: Tables,
    /// The addresses of the strings. Nothing is garbage collected, so two strings have the same address exactly if they
    /// are equal.
    known_strings: FxHashSet<usize>,
    string_keys: FxHashSet<usize>,
    number_keys: HashSet<u64>,
    /// The maximum number of bytes that Lua reads from any string to determine whether it is a number.
    digits: usize,
    /// How often the script has accessed a metatable.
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
    /// Charges for compiling this text in a new interpreter. The text need not be valid.
    pub(super) fn compile(self, text: &[u8]) -> Result<()> {
        self.seen.replace(Seen { code_bytes: CODE_BYTES * text.len(), ..Seen::default() });
        let (mut jumps, mut words) = (0, 0);
        for (_, token) in instrument::tokens(text) {
            self.budget.charge(TOKEN_STEPS)?;
            jumps += usize::from(matches!(token, b"and" | b"or" | b"elseif" | b"break"));
            words += usize::from(token.len() > 2 || instrument::is_name(token));
            let constant = match token {
                [b'"' | b'\'', plain @ .., _] if !plain.contains(&b'\\') => self.lua.create_string(plain)?,
                [b'"' | b'\'' | b'[', _, ..] => {
                    self.budget.charge(NUMBER_STEPS)?;
                    // The compiler stops at the first invalid string.
                    let Ok(chunk) = compile(self.lua, &[b"return ", token].concat()) else { break };
                    chunk.call(())?
                }
                _ if instrument::is_name(token) => self.lua.create_string(token)?,
                _ => continue,
            };
            self.charge_string(&constant)?;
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

    /// Any instruction may parse a string as a number, or look up a key in a chain of tables.
    pub(super) fn instructions(self, count: usize) -> Result<()> {
        self.parsed(count)?;
        self.searched(count * METATABLES_MAX.min(1 + self.seen.borrow().metatables))
    }

    /// Charges for creating a string, which may already be interned.
    pub(super) fn charge_string(self, string: &LuaString) -> Result<()> {
        let (mut seen, text) = (self.seen.borrow_mut(), string.as_bytes());
        let is_new = seen.known_strings.insert(string.to_pointer().addr());
        if is_new {
            seen.digits = seen.digits.max(digits(&text));
        }
        self.budget.charge(STRING_STEPS + text.len() / STEP_STRING_BYTES + seen.strings.make(&text, is_new))
    }

    /// Charges for a string that may have been formatted from a number.
    pub(super) fn written(self, string: &LuaString) -> Result<()> {
        let text = string.as_bytes();
        if text.len() > NUMBER_BYTES_MAX || digits(&text) < text.len() {
            return Ok(());
        }
        self.budget.charge(NUMBER_STEPS.min(4 * text.len()))?;
        self.charge_string(string)
    }

    /// Charges for inserting a key into a table that only grows.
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
        // The key is looked up when it is inserted, and again when the table grows.
        self.budget.charge(KEY_STEPS + 3 * seen.tables.links() / STEP_LINKS)
    }

    /// To format an error, Lua scans the stack and the code. The failed operation may also have created a string or
    /// followed a cycle of metatables.
    pub(super) fn error(self, error: &Value) -> Result<()> {
        self.budget.charge(ERROR_STEPS + self.memory() / STEP_ERROR_BYTES)?;
        self.searched(METATABLES_MAX)?;
        self.unseen(1, self.budget.largest(self.lua))?;
        error.as_string().map_or(Ok(()), |text| self.charge_string(text))
    }

    fn store(self, key: &Value) -> Result<()> {
        self.key(key)?;
        self.budget.charge(self.seen.borrow().tables.store_steps())
    }

    /// Each operand of `..` may be a number. Through `__concat`, the script can obtain a partial result.
    fn join(self, count: usize) -> Result<()> {
        self.budget.charge(count * NUMBER_STEPS)?;
        if self.seen.borrow().metatables == 0 {
            return self.unseen(count, NUMBER_BYTES_MAX);
        }
        self.unseen(count, self.budget.largest(self.lua))
    }

    fn pieces(self, bytes: usize) -> Result<()> {
        self.budget.charge_bytes(bytes)?;
        (0..bytes / CHUNK_BYTES).try_for_each(|_| self.unseen_within(CHUNK_BYTES, self.memory() + bytes))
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

    /// Charges for looking up a key in this many tables.
    pub(super) fn searched(self, tables: usize) -> Result<()> {
        self.budget.charge(tables * (METATABLE_LINKS + self.seen.borrow().tables.links()) / STEP_LINKS)
    }
}

/// An upper bound on the bytes that Lua reads when it converts a string to a number.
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

/// Returns the end of the run of bytes that satisfy `fits`.
fn skip(text: &[u8], from: usize, fits: impl Fn(&u8) -> bool) -> usize {
    from + text[from..].iter().take_while(|byte| fits(byte)).count()
}
