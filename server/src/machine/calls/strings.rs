//! Commands on strings.

use super::expiry::Unit;
use super::{Context, Words};
use crate::machine::command::{Draft, KEEP, Operation, Tail};
use crate::machine::keys::NEVER;
use crate::machine::number::{Float, parse_integer};
use crate::machine::operations::checked_length;
use crate::reply::answer::{ErrorText, Outcome, SYNTAX, encode_stored, integer, value};

/// The options of `SET` or `GETEX`. An option may be repeated, but options must not conflict.
#[derive(Default)]
struct Options<'a> {
    condition: Option<Operation>,
    gets: bool,
    time: Option<(Unit, &'a [u8])>,
    /// `KEEPTTL` or `PERSIST`.
    fixed: Option<Tail>,
}

impl<'a> Options<'a> {
    fn parse(words: Words<'a>, of_set: bool) -> Result<Options<'a>, ErrorText> {
        let (mut options, mut words) = (Options::default(), words.iter());
        while let Some(word) = words.next() {
            let is = |name: &str| word.eq_ignore_ascii_case(name.as_bytes());
            if of_set && is("nx") && options.condition != Some(Operation::SetOld) {
                options.condition = Some(Operation::SetNew);
            } else if of_set && is("xx") && options.condition != Some(Operation::SetNew) {
                options.condition = Some(Operation::SetOld);
            } else if of_set && is("get") {
                options.gets = true;
            } else if is(if of_set { "keepttl" } else { "persist" }) && options.time.is_none() {
                options.fixed = Some(Tail::Number(if of_set { KEEP } else { NEVER }));
            } else {
                let fits = |unit: &Unit| options.fixed.is_none() && options.time.is_none_or(|(old, _)| old == *unit);
                options.time = Some(Unit::named(word).filter(fits).zip(words.next().copied()).ok_or(SYNTAX)?);
            }
        }
        Ok(options)
    }

    fn expires(&self, command: &str) -> Result<Option<Tail>, ErrorText> {
        self.time.map_or(Ok(self.fixed), |(unit, count)| unit.parse_positive(count, command).map(Some))
    }
}

/// Returns the write for a `SET`, and whether the old value must also be read.
pub(super) fn parse_set(slot: u16, words: Words<'_>) -> Result<(Draft, bool), ErrorText> {
    let options = Options::parse(&words[3..], true)?;
    let operation = options.condition.unwrap_or(if options.gets { Operation::Exchange } else { Operation::Set });
    let draft = Draft::new(operation, slot, words[1..3].iter().copied(), options.expires("set")?);
    Ok((draft, options.gets && options.condition.is_some()))
}

pub(super) fn set_and_get(context: &mut Context<'_>, words: Words<'_>) -> Outcome {
    let old = context.keys.string(context.slot, words[1])?;
    context.run(parse_set(context.slot, words)?.0)?;
    Ok(old)
}

pub(super) fn get_and_expire(Context { keys, slot, .. }: &mut Context<'_>, words: Words<'_>) -> Outcome {
    let options = Options::parse(&words[2..], false)?;
    let string = keys.string(*slot, words[1])?;
    if !string.is_empty()
        && let Some(expires) = options.expires("getex")?
    {
        keys.expire(*slot, words[1], expires.resolve(keys.now, keys.lag()));
    }
    Ok(string)
}

pub(super) fn add_float(Context { keys, slot, .. }: &mut Context<'_>, words: Words<'_>) -> Outcome {
    let old = keys.string(*slot, words[1])?;
    let old = if old.is_empty() { Float::ZERO } else { Float::parse(value(&old))? };
    let sum = old.sum(Float::parse(words[2])?)?;
    keys.update(*slot, words[1], &[sum.as_bytes()]);
    Ok(encode_stored(&[sum.as_bytes()]))
}

pub(super) fn get_range(Context { keys, slot, .. }: &mut Context<'_>, words: Words<'_>) -> Outcome {
    let (first, last) = (parse_integer(words[2])?, parse_integer(words[3])?);
    let string = keys.string(*slot, words[1])?;
    let string = value(&string);
    if last < first && first < 0 {
        return Ok(encode_stored(&[]));
    }
    let offset = |index: i64| if index < 0 { (index + string.len() as i64).max(0) } else { index } as usize;
    Ok(encode_stored(&[string.get(offset(first)..string.len().min(offset(last) + 1)).unwrap_or_default()]))
}

pub(super) fn set_range(Context { keys, slot, .. }: &mut Context<'_>, words: Words<'_>) -> Outcome {
    let offset = usize::try_from(parse_integer(words[2])?).map_err(|_| "ERR offset is out of range")?;
    let old = keys.string(*slot, words[1])?;
    let (old, new) = (value(&old), words[3]);
    if new.is_empty() {
        return Ok(integer(old.len()));
    }
    let end = checked_length(offset + new.len())?;
    let (before, after) = (old.get(..offset).unwrap_or(old), old.get(end..).unwrap_or_default());
    keys.update(*slot, words[1], &[before, &vec![0; offset - before.len()], new, after]);
    Ok(integer(end + after.len()))
}
