//! The access that a command or a query has to the keys of its partition.

use crate::changes::Changes;
use crate::engine::Engine;
use crate::error::duplicate;
use crate::estimate;
use crate::keys::{self, KEY_BYTES_MAX, Span};
use crate::moment::{Moment, Pair};
use lsm_tree::Slice;
use raftyard_cluster::{Direction, KeyRange, StoreErrorKind};
use raftyard_node::Bytes;
use std::ops::Deref;
use std::sync::{Arc, OnceLock};
use std::{fmt, io};

/// Maximum length of a value.
pub const VALUE_BYTES_MAX: usize = 256 << 20;
/// A range of up to this size is deleted key by key, so that small deletions do not enlarge the layout.
const SMALL_RANGE_BYTES: u64 = 128 << 10;

/// A consistent view of one partition.
///
/// If the storage fails, the request fails even if your function ignores the error, because the function has then
/// seen other data than on the other replicas.
pub struct View<'a> {
    moment: Arc<Moment>,
    changes: &'a mut Changes,
    range: &'a KeyRange,
    failure: OnceLock<io::Error>,
}

impl<'a> View<'a> {
    /// Returns the value of a key.
    ///
    /// # Errors
    /// Fails if the key is outside the request's range, or if the storage has failed.
    pub fn get(&self, key: impl AsRef<[u8]>) -> io::Result<Option<Bytes>> {
        let key = self.checked_key(key.as_ref())?;
        let value = self.watch(self.changes.get(&self.moment, &key))?;

        Ok(value.as_deref().map(Bytes::copy_from_slice))
    }

    /// Returns the keys and values that are both in `range` and in the request's range.
    ///
    /// # Errors
    /// If the storage fails, the last item is an error.
    pub fn scan<'b>(
        &'b self,
        range: &KeyRange,
        direction: Direction,
    ) -> impl Iterator<Item = io::Result<(Bytes, Bytes)>> + use<'a, 'b> {
        let span = self.range.intersection(range).as_ref().map(keys::data_span);
        let pairs = span.map(|span| self.changes.scan(&self.moment, span, direction)).into_iter().flatten();

        pairs.take_while(|_| self.failure.get().is_none()).map(|pair| self.watch(pair).map(copy_pair))
    }

    pub(crate) fn new(engine: &Engine, changes: &'a mut Changes, range: &'a KeyRange) -> View<'a> {
        View { moment: engine.moment(), changes, range, failure: OnceLock::new() }
    }

    /// Returns the result of the application's function, unless the storage has failed.
    pub(crate) fn finish(self, result: io::Result<Bytes>) -> io::Result<Bytes> {
        self.failure.into_inner().map_or(result, Err)
    }

    fn watch<T>(&self, result: io::Result<T>) -> io::Result<T> {
        result.inspect_err(|error| drop(self.failure.set(duplicate(error))))
    }

    fn checked_key(&self, key: &[u8]) -> io::Result<Slice> {
        if !self.range.contains(key) {
            let message = "a key is outside the request's partition; check it with range.contains first";
            return Err(StoreErrorKind::BadQuery.error(message));
        }

        Ok(keys::data_key(key))
    }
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
    pub(crate) engine: &'a Engine,
}

impl Transaction<'_> {
    /// Sets the value of a key.
    ///
    /// # Errors
    /// Fails if the key is outside the request's range, or if a length exceeds [`KEY_BYTES_MAX`] or
    /// [`VALUE_BYTES_MAX`].
    pub fn put(&mut self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> io::Result<()> {
        let key = key.as_ref();
        let value = value.as_ref();
        if key.len() > KEY_BYTES_MAX || value.len() > VALUE_BYTES_MAX {
            let message = format!("a key can have at most {KEY_BYTES_MAX} bytes, and a value {VALUE_BYTES_MAX} bytes");
            return Err(StoreErrorKind::BadQuery.error(message));
        }

        self.write(key, Some(Slice::new(value)))
    }

    /// Deletes a key, if it exists.
    ///
    /// # Errors
    /// Fails if the key is outside the request's range.
    pub fn delete(&mut self, key: impl AsRef<[u8]>) -> io::Result<()> {
        self.write(key.as_ref(), None)
    }

    /// Deletes the keys that are both in `range` and in the request's range. The time and the memory are bounded,
    /// however many keys there are.
    pub fn delete_range(&mut self, range: &KeyRange) {
        if let Some(range) = self.view.range.intersection(range) {
            clear(self.engine, self.view.changes, &range);
        }
    }

    fn write(&mut self, key: &[u8], value: Option<Slice>) -> io::Result<()> {
        let key = self.view.checked_key(key)?;

        self.view.changes.writes.insert(key, value);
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

pub(crate) fn copy_pair((key, value): Pair) -> (Bytes, Bytes) {
    (Bytes::copy_from_slice(keys::without_tag(&key)), Bytes::copy_from_slice(&value))
}

/// Adds the deletion of a range to `changes`. This also works if the range is corrupt.
pub(crate) fn clear(engine: &Engine, changes: &mut Changes, range: &KeyRange) {
    let span = keys::data_span(range);
    if span.is_empty() {
        return;
    }

    changes.writes.extract_if(span.clone(), |_, _| true).for_each(drop);
    match keys_if_few(engine, &span) {
        Some(keys) => changes.writes.extend(keys.into_iter().map(|key| (key, None))),
        None => changes.replaced.push((span, None)),
    }
}

/// Returns the committed keys of a span, if the span is small and readable.
fn keys_if_few(engine: &Engine, span: &Span) -> Option<Vec<Slice>> {
    if estimate::scanned_bytes(engine, span, SMALL_RANGE_BYTES).ok()? > SMALL_RANGE_BYTES {
        return None;
    }

    engine.moment().pairs(span).map(|pair| pair.ok().map(|(key, _)| key)).collect()
}
