//! Commands that rename or copy a key within its slot.

use super::{Context, Words};
use crate::machine::number::parse_integer;
use crate::reply::answer::{Outcome, SYNTAX, done, integer};

const NO_SUCH_KEY: &str = "ERR no such key";

pub(super) fn rename(Context { keys, slot, .. }: &mut Context<'_>, words: Words<'_>) -> Outcome {
    keys.get(*slot, words[1]).ok_or(NO_SUCH_KEY)?;
    keys.rename(*slot, words[1], words[2]);
    Ok(done())
}

pub(super) fn rename_new(Context { keys, slot, .. }: &mut Context<'_>, words: Words<'_>) -> Outcome {
    keys.get(*slot, words[1]).ok_or(NO_SUCH_KEY)?;
    let is_free = keys.get(*slot, words[2]).is_none();
    if is_free {
        keys.rename(*slot, words[1], words[2]);
    }
    Ok(integer(is_free))
}

pub(super) fn copy(Context { keys, slot, .. }: &mut Context<'_>, words: Words<'_>) -> Outcome {
    let (mut replaces, mut other_database) = (false, false);
    let mut options = words[3..].iter();
    while let Some(option) = options.next() {
        if option.eq_ignore_ascii_case(b"replace") {
            replaces = true;
        } else if option.eq_ignore_ascii_case(b"db") {
            other_database = parse_integer(options.next().ok_or(SYNTAX)?)? != 0;
        } else {
            return Err(SYNTAX.into());
        }
    }
    if other_database {
        return Err("ERR Copying to another database is not allowed in cluster mode".into());
    }
    if words[1] == words[2] {
        return Err("ERR source and destination objects are the same".into());
    }
    let is_allowed = replaces || keys.get(*slot, words[2]).is_none();
    Ok(integer(is_allowed && keys.copy(*slot, words[1], words[2])))
}
