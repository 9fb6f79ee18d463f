//! Commands on hashes.

use super::{Context, Words, wrong_arity};
use crate::machine::keys::Field;
use crate::machine::map::Map;
use crate::machine::number::{Float, OVERFLOW, parse_integer};
use crate::machine::scan::{Step, parse_cursor};
use crate::reply::answer::{ErrorText, Outcome, done, encode_stored, integer, list, pairs, value, value_list};
use bytes::Bytes;

/// `HSCAN` returns a hash of up to this many fields at once, as Redis does.
const SMALL_FIELDS_MAX: usize = 128;
/// The limit on a key's length multiplied by the number of fields that one command changes. Each change looks up the
/// key and may copy it.
const KEY_BYTES_MAX: usize = 64 << 20;

/// A field's rank, name and value. Sorting by rank follows no pointers, which matters for a large hash.
type Entry<'a> = (u64, &'a [u8], &'a [u8]);

fn entry<'a>((name, field): (&'a [u8], &'a Field)) -> Entry<'a> {
    (field.rank, name, value(&field.value))
}

fn field(hash: Option<&Map<Field>>, name: &[u8]) -> Bytes {
    hash.and_then(|hash| hash.get(name)).map(|field| field.value.clone()).unwrap_or_default()
}

/// All fields, in the order in which they were added.
fn entries<'a>(context: &'a Context<'_>, key: &[u8]) -> Result<impl Iterator<Item = Entry<'a>>, ErrorText> {
    let hash = context.keys.hash(context.slot, key)?;
    context.budget.visit(hash.map_or(0, Map::len))?;
    Ok(in_order(context, hash.into_iter().flat_map(Map::iter).map(entry).collect()))
}

fn in_order<'a>(context: &Context<'_>, mut entries: Vec<Entry<'a>>) -> std::vec::IntoIter<Entry<'a>> {
    context.budget.spend(entries.len());
    // A hash that two leaders have exported can have equal ranks, which all replicas must order alike.
    entries.sort_by_key(|(rank, ..)| *rank);
    entries.into_iter()
}

fn name_and_value((_, name, value): Entry<'_>) -> [&[u8]; 2] {
    [name, value]
}

fn charge_key(context: &mut Context<'_>, key: &[u8], fields: usize) -> Result<(), ErrorText> {
    let bytes = key.len().saturating_mul(fields);
    if bytes > KEY_BYTES_MAX {
        return Err(
            "ERR the key's length times the number of fields exceeds 64 MiB: change fewer fields at a time".into()
        );
    }
    context.keys.written_bytes = context.keys.written_bytes.wrapping_add(bytes);
    Ok(())
}

pub(super) fn get(context: &mut Context<'_>, words: Words<'_>) -> Outcome {
    Ok(field(context.keys.hash(context.slot, words[1])?, words[2]))
}

pub(super) fn get_many(context: &mut Context<'_>, words: Words<'_>) -> Outcome {
    let hash = context.keys.hash(context.slot, words[1])?;
    list(words[2..].iter().map(|name| field(hash, name)))
}

pub(super) fn get_all(context: &mut Context<'_>, words: Words<'_>) -> Outcome {
    pairs(entries(context, words[1])?.flat_map(name_and_value))
}

pub(super) fn names(context: &mut Context<'_>, words: Words<'_>) -> Outcome {
    value_list(entries(context, words[1])?.map(|(_, name, _)| name))
}

pub(super) fn values(context: &mut Context<'_>, words: Words<'_>) -> Outcome {
    value_list(entries(context, words[1])?.map(|(.., value)| value))
}

pub(super) fn count(context: &mut Context<'_>, words: Words<'_>) -> Outcome {
    Ok(integer(context.keys.hash(context.slot, words[1])?.map_or(0, Map::len)))
}

pub(super) fn exists(context: &mut Context<'_>, words: Words<'_>) -> Outcome {
    Ok(integer(!get(context, words)?.is_empty()))
}

pub(super) fn length(context: &mut Context<'_>, words: Words<'_>) -> Outcome {
    Ok(integer(value(&get(context, words)?).len()))
}

pub(super) fn set(context: &mut Context<'_>, words: Words<'_>) -> Outcome {
    if !words.len().is_multiple_of(2) {
        return Err(wrong_arity(&String::from_utf8_lossy(words[0]).to_lowercase()));
    }
    charge_key(context, words[1], words[2..].len() / 2)?;
    let set = |pair: Words<'_>| context.keys.set_field(context.slot, words[1], pair[0], pair[1]).map(i64::from);
    words[2..].chunks(2).map(set).sum::<Result<i64, _>>().map(integer)
}

pub(super) fn set_many(context: &mut Context<'_>, words: Words<'_>) -> Outcome {
    set(context, words).map(|_| done())
}

pub(super) fn set_new(context: &mut Context<'_>, words: Words<'_>) -> Outcome {
    if get(context, words)?.is_empty() { set(context, words) } else { Ok(integer(0)) }
}

pub(super) fn delete(context: &mut Context<'_>, words: Words<'_>) -> Outcome {
    charge_key(context, words[1], words[2..].len())?;
    let remove = |name: &&[u8]| context.keys.remove_field(context.slot, words[1], name).map(i64::from);
    words[2..].iter().map(remove).sum::<Result<i64, _>>().map(integer)
}

pub(super) fn add(context: &mut Context<'_>, words: Words<'_>) -> Outcome {
    let (amount, old) = (parse_integer(words[3])?, get(context, words)?);
    let old = if old.is_empty() { Ok(0) } else { parse_integer(value(&old)) };
    let sum = old.map_err(|_| "ERR hash value is not an integer")?.checked_add(amount).ok_or(OVERFLOW)?;
    context.keys.set_field(context.slot, words[1], words[2], sum.to_string().as_bytes())?;
    Ok(integer(sum))
}

pub(super) fn add_float(context: &mut Context<'_>, words: Words<'_>) -> Outcome {
    let amount = Float::parse(words[3])?;
    if amount.binary.is_infinite() {
        return Err("ERR value is NaN or Infinity".into());
    }
    let old = get(context, words)?;
    let old = if old.is_empty() { Ok(Float::ZERO) } else { Float::parse(value(&old)) };
    let sum = old.map_err(|_| "ERR hash value is not a float")?.sum(amount)?;
    context.keys.set_field(context.slot, words[1], words[2], sum.as_bytes())?;
    Ok(encode_stored(&[sum.as_bytes()]))
}

pub(super) fn scan(context: &mut Context<'_>, words: Words<'_>) -> Outcome {
    let cursor = u32::try_from(parse_cursor(words[2])?).unwrap_or(u32::MAX);
    let (mut found, mut next) = (Vec::new(), None);
    if let Some(hash) = context.keys.hash(context.slot, words[1])? {
        let mut step = Step::parse(&words[3..], false)?;
        if hash.len() <= SMALL_FIELDS_MAX {
            step.count = SMALL_FIELDS_MAX;
        }
        let mut visited = 0;
        next = hash.scan(cursor, |name, field| {
            visited += 1;
            found.extend(step.pattern.matches(name).then_some(entry((name, field))));
            step.visit(name.len() + field.value.len())
        });
        context.budget.spend_compared(step.pattern.work);
        context.budget.visit(visited)?;
        step.pattern.check()?;
    }
    list([
        encode_stored(&[next.unwrap_or(0).to_string().as_bytes()]),
        value_list(in_order(context, found).flat_map(name_and_value))?,
    ])
}
