//! The encoding of a key-value group's log entries and queries. Each is one operation on keys of one slot.
//!
//! | bytes | |
//! |---|---|
//! | 1 | the [`Operation`] |
//! | 2 | the slot |
//! | 8 | the time at which it was proposed |
//! | 4 + length, each | the arguments, each preceded by its length |
//!
//! Numbers are little-endian, and times as in [`Time`].
//!
//! These bytes are stored in logs, so an operation's number must never be reused.

use super::keys::{NEVER, Time};
use bytes::{Buf, BufMut, Bytes};

/// A special expiry time that keeps the key's current expiry time.
pub(crate) const KEEP: Time = 0;
/// The slot value of a command without keys.
pub(crate) const NO_SLOT: u16 = u16::MAX;

/// What to do. The arguments are in parentheses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Operation {
    /// (key, value), or (key, value, when it expires)
    Set = 1,
    /// As `Set`, if the key is missing
    SetNew = 2,
    /// As `Set`, if the key exists
    SetOld = 3,
    /// As `Set`, and returns the old value
    Exchange = 4,
    /// (key, value, key, value..)
    SetMany = 5,
    /// (key, value, key, value..), if all keys are missing
    SetManyNew = 6,
    /// (key..)
    Delete = 7,
    /// (key), returns the deleted value
    Take = 8,
    /// (key, the 8 bytes of an i64, little-endian)
    Add = 9,
    /// (key, value)
    Append = 10,
    /// (key, when it expires)
    Expire = 11,
    /// (name, argument..): a verbatim client command
    Call = 12,
    /// (how many keys are watched, key, token, key, token.., an encoded `Call`..)
    Transaction = 13,
    /// (key..), returns their tokens
    Watch = 14,
    /// ()
    Flush = 15,
    /// As `Call`, and a script is charged for all work that Lua does for it
    MeteredCall = 16,
    /// As `Transaction`, likewise
    MeteredTransaction = 17,
    /// As `MeteredCall`, and `RENAME`, `RENAMENX` and `COPY` exist
    ExtendedCall = 18,
    /// As `MeteredTransaction`, likewise
    ExtendedTransaction = 19,
    /// As `ExtendedCall`, and commands that can add data fail, because the leader had no free memory
    RestrictedCall = 20,
    /// As `ExtendedTransaction`, likewise
    RestrictedTransaction = 21,
    /// (the first slot to keep, the first slot to serve): see [`ownership`](super::ownership)
    Give = 22,
    /// (the fields of a [`Chunk`](super::ownership::Chunk))
    Import = 23,
    /// (the arguments of `Give`, an id, how much to delete): as `Give`, with bounded work
    Freeze = 24,
    /// As `Import`, and the chunks form a [`Piece`](super::piece::Piece)
    ImportPiece = 25,
    /// As `Flush`, and ends all watches if there are many
    BoundedFlush = 26,
    /// (key)
    Get = 64,
    /// (key..)
    GetMany = 65,
    /// (key..)
    Exists = 66,
    /// (key)
    Length = 67,
    /// (key, the result's unit in milliseconds)
    Remaining = 68,
    /// (), only as a query
    Count = 69,
    /// (cursor, option of `SCAN`..), only as a query
    Scan = 70,
    /// () or (how many to list), only as a query
    SlotKeys = 71,
    /// (key..), returns the memory that each key uses, only as a query
    Sizes = 72,
    /// (), returns the keys of the frozen slots, only as a query
    Export = 73,
    /// (cursor, size), returns a piece of the frozen slots, only as a query
    ExportPiece = 74,
    /// (size, the end of the slots), returns the end of the slots that fit into that size, only as a query
    Fitting = 75,
    /// (), returns the [size of each slot](super::slot_sizes), only as a query
    SlotSizes = 76,
}

impl Operation {
    const ALL: [Operation; 39] = [
        Operation::Set,
        Operation::SetNew,
        Operation::SetOld,
        Operation::Exchange,
        Operation::SetMany,
        Operation::SetManyNew,
        Operation::Delete,
        Operation::Take,
        Operation::Add,
        Operation::Append,
        Operation::Expire,
        Operation::Get,
        Operation::GetMany,
        Operation::Exists,
        Operation::Length,
        Operation::Remaining,
        Operation::Call,
        Operation::Transaction,
        Operation::Watch,
        Operation::Flush,
        Operation::MeteredCall,
        Operation::MeteredTransaction,
        Operation::ExtendedCall,
        Operation::ExtendedTransaction,
        Operation::RestrictedCall,
        Operation::RestrictedTransaction,
        Operation::Sizes,
        Operation::SlotSizes,
        Operation::Count,
        Operation::Scan,
        Operation::SlotKeys,
        Operation::Give,
        Operation::Import,
        Operation::Export,
        Operation::Freeze,
        Operation::ImportPiece,
        Operation::BoundedFlush,
        Operation::ExportPiece,
        Operation::Fitting,
    ];

    /// The operation for each value of a command's first byte.
    const BY_NUMBER: [Option<Operation>; 256] = {
        let (mut table, mut index) = ([None; 256], 0);
        while index < Operation::ALL.len() {
            table[Operation::ALL[index] as usize] = Some(Operation::ALL[index]);
            index += 1;
        }
        table
    };

    /// Whether nodes of every version can apply it.
    pub(crate) fn is_known_to_all(self) -> bool {
        matches!(self as u8, 1..=11 | 64..=68)
    }

    /// The operation for a verbatim client command.
    pub(crate) fn call(rules: Rules) -> Operation {
        match rules {
            Rules::Unmetered => Operation::Call,
            Rules::Metered => Operation::MeteredCall,
            Rules::Extended => Operation::ExtendedCall,
            Rules::Restricted => Operation::RestrictedCall,
        }
    }

    pub(crate) fn transaction(rules: Rules) -> Operation {
        match rules {
            Rules::Unmetered => Operation::Transaction,
            Rules::Metered => Operation::MeteredTransaction,
            Rules::Extended => Operation::ExtendedTransaction,
            Rules::Restricted => Operation::RestrictedTransaction,
        }
    }

    pub(super) fn is_call(self) -> bool {
        use Operation::{Call, ExtendedCall, MeteredCall, RestrictedCall};
        matches!(self, Call | MeteredCall | ExtendedCall | RestrictedCall)
    }

    pub(crate) fn is_transaction(self) -> bool {
        use Operation::{ExtendedTransaction, MeteredTransaction, RestrictedTransaction, Transaction};
        matches!(self, Transaction | MeteredTransaction | ExtendedTransaction | RestrictedTransaction)
    }
}

/// The rules under which a call or a transaction runs, in the order in which releases added them. The operation records
/// the rules, so that an entry has the same effect in every release that can apply it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Rules {
    #[default]
    Unmetered,
    /// Scripts pay for all work that Lua does for them.
    Metered,
    /// Scripts can call `RENAME`, `RENAMENX` and `COPY`.
    Extended,
    /// Scripts cannot call commands that add data.
    Restricted,
}

const HEADER_BYTES: usize = 11;
const NUMBER_BYTES: usize = 8;
const LENGTH_BYTES: usize = 4;

/// Encodes a command.
pub(crate) fn encode<'a>(
    operation: Operation,
    slot: u16,
    now: Time,
    arguments: impl Iterator<Item = &'a [u8]> + Clone,
) -> Bytes {
    Draft::new(operation, slot, arguments, None).stamp(now, 0)
}

/// A command that only advances the time. As a query, it does nothing.
pub(crate) fn tick(now: Time) -> Bytes {
    encode(Operation::Exists, 0, now, std::iter::empty())
}

/// A last argument of eight bytes.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Tail {
    Number(u64),
    /// The time this many milliseconds after the command's timestamp.
    After(i64),
    /// The time at which the wall clock reaches this many milliseconds since 1970.
    At(i64),
}

impl Tail {
    /// `lag` is how far the group's time is behind the wall clock.
    pub(super) fn resolve(self, now: Time, lag: i64) -> u64 {
        let time = match self {
            Tail::Number(number) => return number,
            Tail::After(duration) => i128::from(now) + i128::from(duration),
            Tail::At(date) => i128::from(date) - i128::from(lag),
        };
        time.clamp(i128::from(KEEP + 1), i128::from(NEVER - 1)) as Time
    }
}

/// An encoded command whose times are not filled in yet, so that time spent in a queue does not shorten a key's TTL.
#[derive(Clone, Debug)]
pub(crate) struct Draft {
    pub(crate) operation: Operation,
    pub(crate) slot: u16,
    bytes: Vec<u8>,
    tail: Option<Tail>,
}

impl Draft {
    pub(crate) fn new<'a>(
        operation: Operation,
        slot: u16,
        arguments: impl Iterator<Item = &'a [u8]> + Clone,
        tail: Option<Tail>,
    ) -> Draft {
        let length = arguments.clone().map(|argument| LENGTH_BYTES + argument.len()).sum::<usize>();
        let mut bytes = Vec::with_capacity(HEADER_BYTES + length + tail.map_or(0, |_| LENGTH_BYTES + NUMBER_BYTES));
        bytes.put_u8(operation as u8);
        bytes.put_u16_le(slot);
        bytes.put_u64_le(0);
        for argument in arguments {
            bytes.put_u32_le(u32::try_from(argument.len()).expect("a request is smaller"));
            bytes.put_slice(argument);
        }
        Draft { operation, slot, bytes, tail }
    }

    /// Whether this is a `SET` without any option.
    pub(crate) fn is_plain_set(&self) -> bool {
        self.operation == Operation::Set && self.tail.is_none()
    }

    /// Returns a command with the same effect as these [plain `SET`s](Draft::is_plain_set), which must have one slot.
    pub(crate) fn set_many(sets: &[Draft]) -> Draft {
        Draft::new(Operation::SetMany, sets[0].slot, sets.iter().flat_map(Draft::command), None)
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes.capacity()
    }

    /// The command without its times and its tail.
    pub(super) fn command(&self) -> Command<'_> {
        Command { operation: self.operation, slot: self.slot, now: 0, rest: &self.bytes[HEADER_BYTES..] }
    }

    /// Changes a call or a transaction so that its scripts cannot add data.
    pub(crate) fn restrict(&mut self) {
        let operation = if self.operation.is_call() { Operation::call } else { Operation::transaction };
        self.operation = operation(Rules::Restricted);
        self.bytes[0] = self.operation as u8;
    }

    /// Fills in the times. `lag` is how far the group's time is behind the wall clock.
    pub(crate) fn stamp(mut self, now: Time, lag: i64) -> Bytes {
        self.bytes[HEADER_BYTES - NUMBER_BYTES..HEADER_BYTES].copy_from_slice(&now.to_le_bytes());
        if let Some(tail) = self.tail {
            self.bytes.put_u32_le(NUMBER_BYTES as u32);
            self.bytes.put_u64_le(tail.resolve(now, lag));
        }
        self.bytes.into()
    }
}

/// A view of an encoded command.
#[derive(Clone, Copy, Debug)]
pub(super) struct Command<'a> {
    pub(super) operation: Operation,
    pub(super) slot: u16,
    pub(super) now: Time,
    rest: &'a [u8],
}

impl<'a> Command<'a> {
    /// Returns `None` if the bytes are not a command that this version knows.
    pub(super) fn decode(bytes: &'a [u8]) -> Option<Command<'a>> {
        let (header, rest) = bytes.split_first_chunk::<HEADER_BYTES>()?;
        let mut header = &header[..];
        let operation = Operation::BY_NUMBER[usize::from(header.get_u8())]?;
        let command = Command { operation, slot: header.get_u16_le(), now: header.get_u64_le(), rest };
        let mut arguments = command;
        while arguments.next().is_some() {}
        arguments.rest.is_empty().then_some(command)
    }

    /// The calls of a transaction.
    pub(super) fn calls(mut self) -> impl Iterator<Item = Command<'a>> {
        let watched = self.expect_number() as usize;
        self.skip(2 * watched).map(|call| Command::decode(call).expect("the front writes whole commands"))
    }

    /// Returns the next argument, which the operation requires.
    pub(super) fn expect(&mut self) -> &'a [u8] {
        self.next().expect("the front writes all arguments of a command")
    }

    /// A number, if there is another argument.
    pub(super) fn next_number(&mut self) -> Option<u64> {
        Some(u64::from_le_bytes(self.next()?.try_into().expect("the front writes numbers with eight bytes")))
    }

    /// As [`expect`](Command::expect), but decodes the argument as a number.
    pub(super) fn expect_number(&mut self) -> u64 {
        self.next_number().expect("the front writes all arguments of a command")
    }
}

/// The arguments.
impl<'a> Iterator for Command<'a> {
    type Item = &'a [u8];

    fn next(&mut self) -> Option<&'a [u8]> {
        let (length, rest) = self.rest.split_first_chunk::<LENGTH_BYTES>()?;
        let (argument, rest) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
        self.rest = rest;
        Some(argument)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_round_trip_and_invalid_bytes_are_rejected() {
        for operation in Operation::ALL {
            let bytes = encode(operation, 16383, 5, [&b"key"[..], b"", b"value"].into_iter());
            let read = Command::decode(&bytes).expect("written here");
            assert_eq!((read.operation, read.slot, read.now), (operation, 16383, 5));
            assert_eq!(read.collect::<Vec<_>>(), [&b"key"[..], b"", b"value"]);
            for cut in [0, 2, 12, bytes.len() - 1] {
                assert!(Command::decode(&bytes[..cut]).is_none(), "cut at {cut}");
            }
        }
        assert!(Command::decode(&[63; HEADER_BYTES]).is_none(), "of a later version");
    }

    /// These bytes are stored in existing logs.
    #[test]
    fn the_command_encoding_is_stable() {
        let bytes = encode(Operation::Set, 0x0102, 0x03, [&b"k"[..], b"vw"].into_iter());
        assert_eq!(bytes[..], *b"\x01\x02\x01\x03\0\0\0\0\0\0\0\x01\0\0\0k\x02\0\0\0vw");
    }
}
