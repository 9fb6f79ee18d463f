//! The effect of each [`Operation`] on the keys. Logs are replayed, so the effect of a command that may be in a log
//! must never change.

use super::calls::{self, Context, table};
use super::command::{Command, KEEP, Operation, Rules};
use super::keys::{Keys, NEVER};
use super::number::{OVERFLOW, parse_integer};
use super::script::Budget;
use super::{glob, scan};
use crate::reply::answer::{ErrorText, Outcome, TOO_MUCH, done, integer, list, missing_list, refused, value};
use bytes::Bytes;

/// Maximum size of a value that is built from parts. A value that arrives in one request is limited by the request
/// size.
pub(super) const VALUE_BYTES_MAX: usize = 8 << 20;
/// Maximum total size of the strings that a transaction writes. Even a short `APPEND` rewrites the whole string.
pub(super) const TRANSACTION_WRITTEN_BYTES_MAX: usize = 256 << 20;
/// Maximum number of watched keys that a flush examines.
const FLUSHED_WATCHES_MAX: usize = 10_000;
const TRANSACTION_TOO_LARGE: &str = "EXECABORT Transaction discarded because it reads more than 16 MiB or 500000 \
                                     fields, writes more than 256 MiB or matches patterns for too long";

/// Runs a command. `unique` differs for all commands that a key ever sees.
pub(super) fn run(keys: &mut Keys, mut command: Command<'_>, unique: u64) -> Outcome {
    let slot = command.slot;
    Ok(match command.operation {
        Operation::Set | Operation::SetNew | Operation::SetOld | Operation::Exchange => set(keys, command)?,
        Operation::SetMany => {
            set_all(keys, command);
            done()
        }
        Operation::SetManyNew => {
            let new = command.step_by(2).all(|key| keys.get(slot, key).is_none());
            if new {
                set_all(keys, command);
            }
            integer(new)
        }
        Operation::Delete => integer(command.filter(|key| keys.remove(slot, key)).count()),
        Operation::Take => {
            let key = command.expect();
            let old = keys.string(slot, key)?;
            keys.remove(slot, key);
            old
        }
        Operation::Add => add(keys, command)?,
        Operation::Append => append(keys, command)?,
        Operation::Expire => integer(keys.expire(slot, command.expect(), command.expect_number())),
        Operation::Call => call(keys, command, &Budget::new(Rules::Unmetered))?,
        Operation::MeteredCall => call(keys, command, &Budget::new(Rules::Metered))?,
        Operation::Transaction => transaction(keys, command, &Budget::new(Rules::Unmetered))?,
        Operation::MeteredTransaction => transaction(keys, command, &Budget::new(Rules::Metered))?,
        Operation::ExtendedCall => call(keys, command, &Budget::new(Rules::Extended))?,
        Operation::ExtendedTransaction => transaction(keys, command, &Budget::new(Rules::Extended))?,
        Operation::RestrictedCall => call(keys, command, &Budget::new(Rules::Restricted))?,
        Operation::RestrictedTransaction => transaction(keys, command, &Budget::new(Rules::Restricted))?,
        Operation::Watch => list(command.map(|key| keys.watch(slot, key, unique)))?,
        Operation::Flush | Operation::BoundedFlush => {
            keys.flush(if command.operation == Operation::Flush { usize::MAX } else { FLUSHED_WATCHES_MAX });
            done()
        }
        Operation::Get => keys.string(slot, command.expect())?,
        Operation::GetMany => list(command.map(|key| keys.string(slot, key).unwrap_or_default()))?,
        // A key that is named twice counts twice.
        Operation::Exists => integer(command.filter(|key| keys.get(slot, key).is_some()).count()),
        Operation::Length => integer(value(&keys.string(slot, command.expect())?).len()),
        Operation::Remaining => {
            let (key, unit) = (command.expect(), command.expect_number());
            expiry(keys, slot, key, -(keys.now as i64), unit)
        }
        Operation::Count => integer(keys.count().0),
        Operation::SlotSizes => keys.slot_sizes.answer(),
        Operation::Sizes => {
            list(command.map(|key| integer(keys.get(slot, key).map_or(0, |stored| stored.value.size()))))?
        }
        Operation::Scan => scan::keys(keys, command.expect_number(), &command.collect::<Vec<_>>())?,
        Operation::SlotKeys => scan::slot(keys, slot, command.next_number())?,
        Operation::Give
        | Operation::Import
        | Operation::Export
        | Operation::Freeze
        | Operation::ImportPiece
        | Operation::ExportPiece
        | Operation::Fitting => unreachable!("the ownership handles these"),
    })
}

/// Returns a key's expiry time plus `shift` milliseconds, rounded to `unit`. Returns -1 if the key has no TTL, and -2
/// if it is missing.
pub(super) fn expiry(keys: &Keys, slot: u16, key: &[u8], shift: i64, unit: u64) -> Bytes {
    match keys.get(slot, key).map(|stored| stored.expires) {
        None => integer(-2),
        Some(NEVER) => integer(-1),
        Some(expires) => integer(expires.saturating_add_signed(shift).saturating_add(unit / 2) / unit),
    }
}

/// The optional last argument is the expiry time. Without it, the key never expires.
fn set(keys: &mut Keys, mut command: Command<'_>) -> Outcome {
    let (slot, key, new) = (command.slot, command.expect(), command.expect());
    let answer = match command.operation {
        Operation::SetNew if keys.get(slot, key).is_some() => return Ok(Bytes::new()),
        Operation::SetOld if keys.get(slot, key).is_none() => return Ok(Bytes::new()),
        Operation::Exchange => keys.string(slot, key)?,
        _ => done(),
    };
    match command.next_number() {
        Some(KEEP) => keys.update(slot, key, &[new]),
        expires => keys.set(slot, key, &[new], expires.unwrap_or(NEVER)),
    }
    Ok(answer)
}

fn set_all(keys: &mut Keys, mut pairs: Command<'_>) {
    while let Some(key) = pairs.next() {
        keys.set(pairs.slot, key, &[pairs.expect()], NEVER);
    }
}

fn add(keys: &mut Keys, mut command: Command<'_>) -> Outcome {
    let (slot, key, by) = (command.slot, command.expect(), command.expect_number() as i64);
    let old = keys.string(slot, key)?;
    let old = if old.is_empty() { 0 } else { parse_integer(value(&old))? };
    let sum = old.checked_add(by).ok_or(OVERFLOW)?;
    keys.update(slot, key, &[sum.to_string().as_bytes()]);
    Ok(integer(sum))
}

fn append(keys: &mut Keys, mut command: Command<'_>) -> Outcome {
    let (slot, key, more) = (command.slot, command.expect(), command.expect());
    let old = keys.string(slot, key)?;
    let length = checked_length(value(&old).len() + more.len())?;
    keys.update(slot, key, &[value(&old), more]);
    Ok(integer(length))
}

pub(super) fn checked_length(bytes: usize) -> Result<usize, ErrorText> {
    if bytes > VALUE_BYTES_MAX {
        return Err(format!("ERR string exceeds maximum allowed size ({VALUE_BYTES_MAX} bytes)").into());
    }
    Ok(bytes)
}

fn call(keys: &mut Keys, command: Command<'_>, budget: &Budget) -> Outcome {
    let words: Vec<_> = command.collect();
    let spec = table::find(words[0]).expect("the log holds a command of a later version: upgrade this node");
    calls::run(&mut Context { keys, slot: command.slot, budget }, spec, &words)
}

fn transaction(keys: &mut Keys, mut command: Command<'_>, budget: &Budget) -> Outcome {
    let slot = command.slot;
    for _ in 0..command.expect_number() {
        if keys.token(command.expect()).map(|token| value(token)) != Some(command.expect()) {
            return Ok(missing_list());
        }
    }
    let before = keys.written_bytes;
    keys.atomically(|keys| {
        let mut fits = true;
        let answers = list(command.map_while(|part| {
            let mut part = Command::decode(part).expect("the front writes whole commands");
            part.slot = slot;
            let outcome = call(keys, part, budget);
            fits = keys.written_bytes.wrapping_sub(before) <= TRANSACTION_WRITTEN_BYTES_MAX
                && budget.compared() <= glob::WORK_MAX
                && !outcome.as_ref().is_err_and(|refusal| refusal == TOO_MUCH);
            fits.then(|| outcome.unwrap_or_else(refused))
        }));
        answers.ok().filter(|_| fits).ok_or(TRANSACTION_TOO_LARGE.into())
    })
}
