//! Bounds the memory and the time that a command needs, from its bytes alone. The leader uses these bounds before it
//! proposes the command. Applying a command never depends on them.

use super::calls::Words;
use super::calls::table::{self, Action};
use super::command::{Command, Draft, Operation};
use super::cost;
use super::number::parse_integer;
use super::operations::{TRANSACTION_WRITTEN_BYTES_MAX, VALUE_BYTES_MAX};
use super::script;
use super::size::{ENTRY_BYTES, EXPIRY_BYTES, HASH_BYTES};
use std::time::Duration;

/// The length of the longest result of an integer increment and of a floating-point increment.
const INTEGER_BYTES_MAX: usize = 20;
const FLOAT_BYTES_MAX: usize = 512;
/// The length of the token of a watched key.
const TOKEN_BYTES: usize = 8;

/// What a command needs.
#[derive(Clone, Debug, Default)]
pub(crate) struct ResourceEstimate {
    /// The maximum growth from commands that add data, other than scripts and the values that `COPY` copies.
    pub(crate) data_bytes: usize,
    /// The maximum growth from watching and renaming keys, which clients also do in order to delete data.
    pub(crate) bookkeeping_bytes: usize,
    /// The maximum growth from scripts. Most scripts need only a tiny part of it.
    pub(crate) script_bytes: usize,
    pub(crate) time: Duration,
    /// The part of `data_bytes` by which values grow.
    value_bytes: usize,
    /// The number of `COPY` commands, and the keys that are copied or renamed.
    copies: usize,
    sources: Vec<Box<[u8]>>,
}

impl ResourceEstimate {
    /// Setting a TTL counts as free, so that clients can always expire keys. It adds at most one index entry per key.
    pub(crate) fn of(draft: &Draft) -> ResourceEstimate {
        use Operation::{Add, Append, Exchange, Set, SetMany, SetManyNew, SetNew, SetOld, Watch};
        let mut command = draft.command();
        let mut estimate = ResourceEstimate { time: cost::fixed_part(command), ..ResourceEstimate::default() };
        match command.operation {
            Set | SetNew | SetOld | Exchange | Append => {
                estimate.data_bytes = string(command.expect(), command.expect().len())
            }
            Add => estimate.data_bytes = string(command.expect(), INTEGER_BYTES_MAX),
            SetMany | SetManyNew => {
                while let Some(key) = command.next() {
                    estimate.data_bytes += string(key, command.expect().len());
                }
            }
            Watch => estimate.bookkeeping_bytes = command.map(|key| string(key, TOKEN_BYTES)).sum(),
            operation if operation.is_call() => estimate.add_call(command),
            operation if operation.is_transaction() => command.calls().for_each(|call| estimate.add_call(call)),
            _ => {}
        }
        estimate
    }

    /// The keys whose values `COPY` may copy. If there are any, the caller must look up their sizes and pass the largest
    /// size to [`add_copies`](ResourceEstimate::add_copies).
    pub(crate) fn copied_keys(&self) -> &[Box<[u8]>] {
        if self.copies > 0 { &self.sources } else { &[] }
    }

    pub(crate) fn add_copies(&mut self, largest_source_bytes: usize) {
        // In a transaction, earlier commands and scripts can enlarge a source.
        let each = largest_source_bytes + self.value_bytes + self.script_bytes;
        let copies = std::mem::take(&mut self.copies);
        self.data_bytes += (copies * each).min(each.max(TRANSACTION_WRITTEN_BYTES_MAX + copies * HASH_BYTES));
    }

    fn add_call(&mut self, call: Command<'_>) {
        let words: Vec<_> = call.collect();
        let spec = table::find(words[0]).expect("the front has found the command");
        if matches!(spec.action, Action::Eval { .. }) && spec.writes {
            // All scripts of a transaction share one budget.
            self.script_bytes = script::WRITTEN_BYTES_MAX;
        } else if spec.is_rename() {
            self.sources.push(words[1].into());
            self.bookkeeping_bytes += 2 * words[2].len().saturating_sub(words[1].len());
        } else if spec.name == "copy" {
            self.sources.push(words[1].into());
            self.copies += 1;
            self.data_bytes += string(words[2], 0);
        } else if spec.grows {
            let arguments = words[2..].iter().map(|word| word.len()).sum::<usize>();
            let expansion = match spec.name {
                "setrange" => range_end(&words),
                "incrbyfloat" => FLOAT_BYTES_MAX,
                "hset" | "hmset" | "hsetnx" | "hincrby" => HASH_BYTES + INTEGER_BYTES_MAX,
                "hincrbyfloat" => HASH_BYTES + FLOAT_BYTES_MAX,
                _ => INTEGER_BYTES_MAX,
            };
            let value_bytes = arguments + (words.len() - 1) / 2 * (ENTRY_BYTES + 1) + expansion;
            self.value_bytes += value_bytes;
            self.data_bytes += string(words[1], value_bytes);
        }
    }
}

/// The size of a string with a TTL.
fn string(key: &[u8], value_bytes: usize) -> usize {
    ENTRY_BYTES + EXPIRY_BYTES + 2 * key.len() + 1 + value_bytes
}

/// The length to which a `SETRANGE` extends its string, or zero if the command is invalid.
pub(super) fn range_end(words: Words<'_>) -> usize {
    let offset = parse_integer(words[2]).ok().and_then(|offset| usize::try_from(offset).ok());
    offset.map(|offset| offset + words[3].len()).filter(|end| *end <= VALUE_BYTES_MAX).unwrap_or(0)
}
