//! Estimates how long commands take, so that a core can spread expensive work over several turns. No command's result
//! depends on these estimates.

use super::calls::table::{self, Action};
use super::command::{Command, Operation};
use super::keys::{Keys, Value, bucket_of};
use super::size::ENTRY_BYTES;
use std::time::Duration;

/// The time that a script or a scan may take.
const SCRIPT: Duration = Duration::from_millis(10);
/// The minimum for a command that copies values. An earlier command of the same batch may have enlarged them.
const COPY: Duration = Duration::from_micros(300);
/// The time to sort a field and to copy it into a reply.
const FIELD_READ_NANOS: usize = 200;
/// A query that visits more keys or fields than this does not run on a core.
const QUERY_ENTRIES_MAX: usize = 8192;
/// The number of bytes that are copied into newly allocated memory in a nanosecond.
const BYTES_PER_NANO: usize = 1;
/// Work on stored data that takes less than this is free, like the fixed work of every command.
const NEGLIGIBLE: Duration = Duration::from_micros(20);

/// The cost of an encoded command as far as it is known without the data.
pub(super) fn fixed(bytes: &[u8]) -> Duration {
    if is(bytes, Operation::Set) || is(bytes, Operation::Get) {
        return Duration::ZERO;
    }
    Command::decode(bytes).map_or(Duration::ZERO, fixed_part)
}

/// The cost of an encoded command, including the stored data that it touches.
pub(super) fn total(keys: &Keys, bytes: &[u8]) -> Duration {
    if is(bytes, Operation::Get) || is(bytes, Operation::Set) || is(bytes, Operation::SetMany) {
        return Duration::ZERO;
    }
    let Some(command) = Command::decode(bytes) else { return Duration::ZERO };
    let data = Duration::from_nanos(data_nanos(keys, command) as u64);
    fixed_part(command) + if data < NEGLIGIBLE { Duration::ZERO } else { data }
}

/// Whether a query must run in the [background](super::background).
pub(super) fn is_long_query(keys: &Keys, mut query: Command<'_>) -> bool {
    let slot = query.slot;
    let listed_fields = |mut call: Command<'_>| {
        table::find(call.next()?).filter(|spec| matches!(spec.name, "hgetall" | "hkeys" | "hvals"))?;
        let Value::Hash(fields) = keys.peek(slot, call.next()?)? else { return None };
        Some(fields.len())
    };
    let entries = match query.operation {
        Operation::Export => keys.size() / ENTRY_BYTES,
        Operation::Fitting => query.expect_number() as usize / ENTRY_BYTES,
        Operation::SlotKeys => keys.buckets[bucket_of(slot)].len(),
        _ if !keys.has_large_hashes() => 0,
        operation if operation.is_call() => listed_fields(query).unwrap_or(0),
        operation if operation.is_transaction() => query.calls().filter_map(listed_fields).sum(),
        _ => 0,
    };
    entries > QUERY_ENTRIES_MAX
}

fn is(bytes: &[u8], operation: Operation) -> bool {
    bytes.first() == Some(&(operation as u8))
}

pub(super) fn fixed_part(mut command: Command<'_>) -> Duration {
    match command.operation {
        Operation::Append | Operation::GetMany => COPY,
        Operation::Scan | Operation::SlotKeys | Operation::Give | Operation::Import | Operation::Export => SCRIPT,
        Operation::Freeze | Operation::ImportPiece | Operation::ExportPiece | Operation::Fitting => SCRIPT,
        operation if operation.is_call() => match table::find(command.expect()) {
            Some(spec) if matches!(spec.action, Action::Eval { .. }) || spec.name == "hscan" => SCRIPT,
            Some(spec) if spec.gathers || matches!(spec.name, "append" | "setrange" | "copy") => COPY,
            _ => Duration::ZERO,
        },
        operation if operation.is_transaction() => command.calls().map(fixed_part).sum(),
        _ => Duration::ZERO,
    }
}

fn data_nanos(keys: &Keys, mut command: Command<'_>) -> usize {
    use Operation::{Append, GetMany};
    let slot = command.slot;
    let value = |key| keys.peek(slot, key);
    match command.operation {
        Append => value(command.expect()).map_or(0, copying),
        GetMany => command.filter_map(value).map(copying).sum(),
        operation if operation.is_call() => call_nanos(keys, slot, command),
        operation if operation.is_transaction() => command.calls().map(|call| call_nanos(keys, slot, call)).sum(),
        _ => 0,
    }
}

fn call_nanos(keys: &Keys, slot: u16, call: Command<'_>) -> usize {
    let words: Vec<_> = call.collect();
    let Some(spec) = table::find(words[0]) else { return 0 };
    let values = spec.keys_in(&words).filter_map(|key| keys.peek(slot, key));
    match spec.name {
        "hgetall" | "hkeys" | "hvals" => values.map(listing).sum(),
        "hget" | "hmget" => values.map(|value| field_lookup_nanos(value, &words[2..])).sum(),
        "setrange" => values.map(copying).sum::<usize>().max(super::resources::range_end(&words) / BYTES_PER_NANO),
        // A transaction copies the values that its commands return.
        "append" | "getrange" | "mget" | "get" | "getex" | "getdel" | "getset" => values.map(copying).sum(),
        // A script may list each hash that it names.
        _ if matches!(spec.action, Action::Eval { .. }) => values.map(listing).sum(),
        _ => 0,
    }
}

fn copying(value: &Value) -> usize {
    match value {
        Value::String(string) => string.len() / BYTES_PER_NANO,
        Value::Hash(_) => 0,
    }
}

fn listing(value: &Value) -> usize {
    match value {
        Value::String(_) => 0,
        Value::Hash(fields) => fields.len() * FIELD_READ_NANOS + fields.bytes() / BYTES_PER_NANO,
    }
}

fn field_lookup_nanos(value: &Value, names: &[&[u8]]) -> usize {
    let Value::Hash(fields) = value else { return 0 };
    names.iter().filter_map(|name| fields.get(name)).map(|field| field.value.len() / BYTES_PER_NANO).sum()
}
