//! Parses and reports expiry times.

use super::{Context, Words, truncate_for_reply};
use crate::machine::command::Tail;
use crate::machine::keys::NEVER;
use crate::machine::number::parse_integer;
use crate::machine::operations;
use crate::reply::answer::{ErrorText, Outcome, integer};

/// The longest duration, in milliseconds. Added to any date in this century, it still fits into a reply.
const DURATION_MAX: i64 = i64::MAX - (1 << 42);

/// The meaning of a time argument. The variants are named after the options of `SET`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unit {
    Ex,
    Px,
    ExAt,
    PxAt,
}

impl Unit {
    pub(super) fn named(name: &[u8]) -> Option<Unit> {
        let units = [("ex", Unit::Ex), ("px", Unit::Px), ("exat", Unit::ExAt), ("pxat", Unit::PxAt)];
        units.into_iter().find_map(|(known, unit)| name.eq_ignore_ascii_case(known.as_bytes()).then_some(unit))
    }

    pub(super) fn parse(self, count: &[u8], command: &str) -> Result<Tail, ErrorText> {
        let scale = if matches!(self, Unit::Ex | Unit::ExAt) { 1000 } else { 1 };
        match (self, parse_integer(count)?.checked_mul(scale)) {
            (Unit::Ex | Unit::Px, Some(duration @ ..=DURATION_MAX)) => Ok(Tail::After(duration)),
            (Unit::ExAt | Unit::PxAt, Some(date)) => Ok(Tail::At(date)),
            _ => Err(invalid(command)),
        }
    }

    pub(super) fn parse_positive(self, count: &[u8], command: &str) -> Result<Tail, ErrorText> {
        match self.parse(count, command)? {
            Tail::After(..=0) | Tail::At(..=0) => Err(invalid(command)),
            time => Ok(time),
        }
    }
}

fn invalid(command: &str) -> ErrorText {
    format!("ERR invalid expire time in '{command}' command").into()
}

/// `EXPIRE` and related commands, with conditions.
pub(super) fn expire_if(context: &mut Context<'_>, words: Words<'_>, unit: Unit, name: &str) -> Outcome {
    let mut given = [false; 4];
    for option in &words[3..] {
        let index = [b"nx", b"xx", b"gt", b"lt"].iter().position(|known| option.eq_ignore_ascii_case(*known));
        given[index.ok_or_else(|| format!("ERR Unsupported option {}", truncate_for_reply(option)))?] = true;
    }
    let [nx, xx, gt, lt] = given;
    if nx && (xx || gt || lt) {
        return Err("ERR NX and XX, GT or LT options at the same time are not compatible".into());
    }
    if gt && lt {
        return Err("ERR GT and LT options at the same time are not compatible".into());
    }
    let Context { keys, slot, .. } = context;
    let (old, new) = (keys.expires(*slot, words[1]), unit.parse(words[2], name)?.resolve(keys.now, keys.lag()));
    let fails = (nx && old != NEVER) || (xx && old == NEVER) || (gt && new <= old) || (lt && new >= old);
    Ok(integer(!fails && keys.expire(*slot, words[1], new)))
}

/// Returns a key's wall-clock expiry time, in units of `UNIT` milliseconds.
pub(super) fn date<const UNIT: u64>(context: &mut Context<'_>, words: Words<'_>) -> Outcome {
    Ok(operations::expiry(context.keys, context.slot, words[1], context.keys.lag(), UNIT))
}
