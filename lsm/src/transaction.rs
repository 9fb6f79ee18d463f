//! The access that a command or a query has to the keys of its partition.

use crate::buffer::entry_bytes;
use crate::changes::Changes;
use crate::command_log::CommandLog;
use crate::error::{duplicate, store_panic};
use crate::keys::{self, KEY_BYTES_MAX, Span};
use crate::moment::{Moment, Pair};
use lsm_tree::Slice;
use raftyard_cluster::{Direction, KeyRange, StoreErrorKind};
use raftyard_node::Bytes;
use std::ops::Deref;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::OnceLock;
use std::{fmt, io};

/// Maximum length of a value.
pub const VALUE_BYTES_MAX: usize = 256 << 20;
/// A range of up to this size is deleted key by key, so that small deletions do not divide the pieces of a tree.
const SMALL_RANGE_BYTES: u64 = 32 << 10;
const BEYOND_PARTITION: &str = "the request reaches beyond its partition; keep keys that belong together in one unit \
    with with_unit_length, or stay within the request's range";
const PARTITION_FULL: &str = "the partition is full, and accepts only deletions; delete data, enlarge the volumes, or \
    add nodes";

/// A consistent view of one partition.
///
/// After an error of any method, the request fails even if your function ignores that error. A result is therefore
/// never based on only a part of the data.
pub struct View<'a> {
    moment: &'a Moment,
    changes: &'a mut Changes,
    range: &'a KeyRange,
    rules: Rules,
    /// The first failure of the storage.
    failure: OnceLock<io::Error>,
    /// The first invalid call of the application's function.
    mistake: OnceLock<io::Error>,
}

/// The kind of request, which decides what an invalid call does.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Rules {
    Query,
    Command,
    /// A command that is not [checked](raftyard_cluster::Request::is_checked). Its ranges are cut off at the ends of
    /// the partition, and its function may ignore an invalid call.
    Unchecked,
}

impl<'a> View<'a> {
    /// Returns the value of a key.
    ///
    /// # Errors
    /// Fails if the key is outside the request's range, or if the storage has failed.
    pub fn get(&self, key: impl AsRef<[u8]>) -> io::Result<Option<Bytes>> {
        self.check_key(key.as_ref())?;
        let key = keys::data_key(key.as_ref());

        self.guard(|| self.changes.get(self.moment, &key)).inspect_err(|error| self.note_failure(error))
    }

    /// Returns the keys and values in `range`.
    ///
    /// # Errors
    /// The last item is an error if the storage fails, or if the scan needs keys outside the request's range. A scan
    /// that you drop before it reaches the partition's boundary succeeds.
    pub fn scan<'b>(
        &'b self,
        range: &KeyRange,
        direction: Direction,
    ) -> impl Iterator<Item = io::Result<(Bytes, Bytes)>> + use<'a, 'b> {
        let (is_left_out, is_right_out) = self.excess(range);
        let starts_outside = if direction == Direction::Forward { is_left_out } else { is_right_out };

        let span = self.range.intersection(range).filter(|_| !starts_outside).as_ref().map(keys::data_span);
        let mut pairs = self.guard(|| span.map(|span| self.changes.scan(self.moment, span, direction)));
        let mut ends_outside = is_left_out || is_right_out;

        std::iter::from_fn(move || {
            if let Some(pairs) = pairs.as_mut().filter(|_| self.failure.get().is_none())
                && let Some(pair) = self.guard(|| pairs.next())
            {
                return Some(pair.inspect_err(|error| self.note_failure(error)));
            }

            std::mem::take(&mut ends_outside).then(|| Err(self.reject(BEYOND_PARTITION)))
        })
    }

    pub(crate) fn new(moment: &'a Moment, changes: &'a mut Changes, range: &'a KeyRange, rules: Rules) -> View<'a> {
        View { moment, changes, range, rules, failure: OnceLock::new(), mistake: OnceLock::new() }
    }

    /// Returns the result of the application's function, unless one of its calls has failed. The outer error is a
    /// failure of the storage.
    #[inline]
    pub(crate) fn finish(self, result: io::Result<Bytes>) -> io::Result<io::Result<Bytes>> {
        match self.failure.into_inner() {
            Some(failure) => Err(failure),
            None => Ok(self.mistake.into_inner().map_or(result, Err)),
        }
    }

    /// Returns whether `range` has keys before the partition, and whether it has keys after the partition.
    fn excess(&self, range: &KeyRange) -> (bool, bool) {
        let is_empty = range.end.as_ref().is_some_and(|end| *end <= range.start);
        if is_empty || self.rules == Rules::Unchecked {
            return (false, false);
        }

        let ends_after = |own: &Bytes| range.end.as_ref().is_none_or(|end| end > own);
        (range.start < self.range.start, self.range.end.as_ref().is_some_and(ends_after))
    }

    #[cold]
    fn note_failure(&self, error: &io::Error) {
        self.failure.get_or_init(|| duplicate(error));
    }

    #[inline]
    fn guard<T>(&self, read: impl FnOnce() -> T) -> T {
        guard(&self.failure, read)
    }

    #[inline]
    fn check_key(&self, key: &[u8]) -> io::Result<()> {
        match self.rules {
            _ if self.range.contains(key) => Ok(()),
            // The function may have stored this text.
            Rules::Unchecked => {
                Err(self.reject("a key is outside the request's partition; check it with range.contains first"))
            }
            Rules::Query | Rules::Command => Err(self.reject(BEYOND_PARTITION)),
        }
    }

    /// Returns the error for an invalid call, and makes the request fail.
    #[cold]
    fn reject(&self, message: &str) -> io::Error {
        let kind = if self.rules == Rules::Command { StoreErrorKind::BadCommand } else { StoreErrorKind::BadQuery };
        if self.rules != Rules::Unchecked {
            self.mistake.get_or_init(|| kind.error(message));
        }

        kind.error(message)
    }
}

/// Runs code of the engine. Its panic unwinds through the application's function, but is not the fault of that
/// function.
#[inline]
fn guard<T>(failure: &OnceLock<io::Error>, run: impl FnOnce() -> T) -> T {
    catch_unwind(AssertUnwindSafe(run)).unwrap_or_else(|panic| {
        failure.get_or_init(|| store_panic(&*panic));
        resume_unwind(panic)
    })
}

impl fmt::Debug for View<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("View").field("range", self.range).finish_non_exhaustive()
    }
}

/// The atomic writes of a command. It also has the methods of a [`View`], which see those writes and the writes of all
/// earlier commands.
pub struct Transaction<'a> {
    pub(crate) view: View<'a>,
    pub(crate) log: &'a mut CommandLog,
    pub(crate) is_full: bool,
}

impl Transaction<'_> {
    /// Sets the value of a key.
    ///
    /// # Errors
    /// Fails if the key is outside the request's range, or if a length exceeds [`KEY_BYTES_MAX`] or
    /// [`VALUE_BYTES_MAX`]. Also fails if the partition [is full](raftyard_cluster::Request::is_full).
    pub fn put(&mut self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> io::Result<()> {
        let key = key.as_ref();
        let value = value.as_ref();
        if key.len() > KEY_BYTES_MAX || value.len() > VALUE_BYTES_MAX {
            let message = format!("a key can have at most {KEY_BYTES_MAX} bytes, and a value {VALUE_BYTES_MAX} bytes");
            return Err(self.view.reject(&message));
        }

        if self.is_full {
            self.view.check_key(key)?;
            return Err(duplicate(
                self.view.mistake.get_or_init(|| StoreErrorKind::PartitionFull.error(PARTITION_FULL)),
            ));
        }

        self.write(key, Some(value))
    }

    /// Deletes a key, if it exists.
    ///
    /// # Errors
    /// Fails if the key is outside the request's range.
    pub fn delete(&mut self, key: impl AsRef<[u8]>) -> io::Result<()> {
        self.write(key.as_ref(), None)
    }

    /// Deletes the keys in `range`. The time and the memory are bounded, however many keys there are.
    ///
    /// If `range` exceeds the request's range, the command fails when your function returns.
    pub fn delete_range(&mut self, range: &KeyRange) {
        if self.view.excess(range) != (false, false) {
            self.view.reject(BEYOND_PARTITION);
        } else if let Some(range) = self.view.range.intersection(range) {
            self.log.hash_deletion(&range);
            guard(&self.view.failure, || clear(self.view.moment, self.view.changes, self.log, keys::data_span(&range)));
        }
    }

    #[inline]
    fn write(&mut self, key: &[u8], value: Option<&[u8]>) -> io::Result<()> {
        self.view.check_key(key)?;

        self.log.hash_write(key, value);
        self.log.write(self.view.changes, key, value);
        Ok(())
    }
}

impl<'a> Deref for Transaction<'a> {
    type Target = View<'a>;

    fn deref(&self) -> &View<'a> {
        &self.view
    }
}

impl fmt::Debug for Transaction<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Transaction").field(&self.view).finish()
    }
}

/// Adds the deletion of a span to `changes`. This also works if the span is corrupt.
fn clear(moment: &Moment, changes: &mut Changes, log: &mut CommandLog, span: Span) {
    if span.is_empty() {
        return;
    }

    changes.writes.withdraw(&span);
    match keys_if_few(moment, &span) {
        Some(keys) => keys.iter().for_each(|key| log.write(changes, keys::without_tag(key), None)),
        None => changes.cleared.push(span),
    }
}

/// Returns the committed keys of a span, if the span is small and readable.
fn keys_if_few(moment: &Moment, span: &Span) -> Option<Vec<Slice>> {
    let mut bytes = 0;

    let small_key = |pair: io::Result<Pair>| {
        let (key, value) = pair.ok()?;
        bytes += entry_bytes(&key, Some(&value));
        // Without a copy, the key would keep its whole block in memory.
        (bytes <= SMALL_RANGE_BYTES).then(|| Slice::new(&key))
    };
    moment.pairs(span).map(small_key).collect()
}
