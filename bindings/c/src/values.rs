//! The plain values that cross the boundary, and the memory behind those that the library lends.

use crate::error::{Error, Result};
use raftyard_cluster::KeyRange;
use raftyard_node::entries::{LogIndex, LogPosition, Term};
use raftyard_node::{Bytes, NodeId};
use std::any::Any;
use std::ffi::{CStr, CString, OsStr, c_char};
use std::mem::MaybeUninit;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;
use std::ptr;
use std::time::{Duration, SystemTime};

/// Maximum size of any byte string or array that you pass. Options such as `entry_bytes_max` set lower limits.
pub const RAFTYARD_BYTES_MAX: usize = 1 << 30;

/// Borrowed bytes. You may pass a null `data` if `size` is 0. The library never does.
#[derive(Clone, Copy, Debug)]
#[repr(C)]
pub struct Slice {
    data: *const u8,
    size: usize,
}

/// A borrowed string that ends with a null character. It is UTF-8, unless it is a path. The library never passes a null
/// string.
#[derive(Clone, Copy, Debug)]
#[repr(transparent)]
pub struct Text(*const c_char);

/// The position of a log entry. Empty storage has index 0 and term 0.
#[derive(Clone, Copy, Debug, Default)]
#[repr(C)]
pub struct Position {
    index: u64,
    /// Storage that keeps only the index may report term 0, and the library then looks the term up. Never guess a term.
    term: u64,
}

/// The keys from `start` up to, but excluding, `end`. Keys are compared as by `memcmp`.
#[derive(Clone, Copy, Debug, Default)]
#[repr(C)]
pub struct Range {
    start: Slice,
    end: Slice,
    /// False for the last range, which has all keys from `start` onwards. `end` must then be empty.
    has_end: bool,
}

impl Slice {
    /// The result must not outlive `bytes`.
    pub(crate) fn lend(bytes: &[u8]) -> Slice {
        // An empty Rust slice may have the address 1, which Go's runtime treats as corruption.
        if bytes.is_empty() { Slice::default() } else { Slice { data: bytes.as_ptr(), size: bytes.len() } }
    }

    pub(crate) fn read(&self, name: &str) -> Result<&[u8]> {
        // SAFETY: the caller of the entry point keeps the bytes valid until it returns.
        unsafe { array(name, self.data, self.size) }
    }

    pub(crate) fn copy(&self, name: &str) -> Result<Bytes> {
        self.read(name).map(Bytes::copy_from_slice)
    }
}

impl Default for Slice {
    fn default() -> Slice {
        Slice { data: c"".as_ptr().cast(), size: 0 }
    }
}

impl Text {
    pub(crate) fn read(&self, name: &str) -> Result<&str> {
        str::from_utf8(self.bytes(name)?).map_err(|_| Error::argument(format!("{name} must be valid UTF-8")))
    }

    /// Reads a null string as an empty string.
    pub(crate) fn read_optional(&self, name: &str) -> Result<&str> {
        if self.0.is_null() { Ok("") } else { self.read(name) }
    }

    pub(crate) fn read_lossy(&self) -> String {
        String::from_utf8_lossy(self.bytes("message").unwrap_or(b"no message")).into_owned()
    }

    pub(crate) fn path(&self, name: &str) -> Result<PathBuf> {
        match self.bytes(name)? {
            [] => Err(Error::argument(format!("{name} must not be empty"))),
            path => Ok(OsStr::from_bytes(path).into()),
        }
    }

    pub(crate) fn os_str(&self, name: &str) -> Result<&OsStr> {
        self.bytes(name).map(OsStr::from_bytes)
    }

    fn bytes(&self, name: &str) -> Result<&[u8]> {
        // SAFETY: the caller of the entry point passes a terminated string, and keeps it valid until the entry point
        // returns.
        crate::error::required(name, (!self.0.is_null()).then(|| unsafe { CStr::from_ptr(self.0) }.to_bytes()))
    }
}

impl Default for Text {
    fn default() -> Text {
        Text(c"".as_ptr())
    }
}

impl Range {
    pub(crate) fn lend(range: &KeyRange) -> Range {
        let end = range.end.as_deref().map(Slice::lend);
        Range { start: Slice::lend(&range.start), end: end.unwrap_or_default(), has_end: end.is_some() }
    }

    pub(crate) fn copy(&self) -> Result<KeyRange> {
        // Either field can be the mistake, and a wrong guess would delete or return other keys than the caller wants.
        if !self.has_end && self.end.size > 0 {
            return Err(Error::argument("range.end is not empty, but has_end is false; set has_end, or clear the end"));
        }

        let start = self.start.copy("range.start")?;
        let end = self.has_end.then(|| self.end.copy("range.end")).transpose()?;

        Ok(KeyRange { start, end })
    }
}

impl From<LogPosition> for Position {
    fn from(position: LogPosition) -> Position {
        Position { index: position.index.0, term: position.term.0 }
    }
}

impl From<Position> for LogPosition {
    fn from(position: Position) -> LogPosition {
        LogPosition { index: LogIndex(position.index), term: Term(position.term) }
    }
}

/// Owns the memory to which a lent struct points.
#[derive(Default)]
pub(crate) struct Arena(Vec<Box<dyn Any>>);

impl Arena {
    pub(crate) fn array<T: 'static>(&mut self, items: Vec<T>) -> (*const T, usize) {
        let lent = (first_of(&items), items.len());
        self.0.push(Box::new(items));
        lent
    }

    pub(crate) fn one<T: 'static>(&mut self, item: T) -> *const T {
        self.array(vec![item]).0
    }

    /// Returns an array of pointers, through which C reaches structs whose size it must not rely on.
    pub(crate) fn list<S, T: 'static>(
        &mut self,
        sources: impl IntoIterator<Item = S>,
        mut convert: impl FnMut(S, &mut Arena) -> T,
    ) -> (*const *const T, usize) {
        let items = sources.into_iter().map(|source| convert(source, self)).collect();
        let (first, count) = self.array(items);
        self.array((0..count).map(|index| first.wrapping_add(index)).collect())
    }

    pub(crate) fn bytes(&mut self, bytes: &Bytes) -> Slice {
        self.0.push(Box::new(bytes.clone()));
        Slice::lend(bytes)
    }

    pub(crate) fn range(&mut self, range: &KeyRange) -> Range {
        self.0.push(Box::new(range.clone()));
        Range::lend(range)
    }

    pub(crate) fn text(&mut self, text: impl AsRef<[u8]>) -> Text {
        Text(self.array(c_string(text).into_bytes_with_nul()).0.cast())
    }

    pub(crate) fn nodes(&mut self, nodes: &[NodeId]) -> (*const u64, usize) {
        self.array(nodes.iter().map(|node| node.0).collect())
    }
}

/// Reads an array that the caller has passed.
///
/// # Safety
/// Unless `items` is null or `count` is rejected, `items` must point to `count` values that outlive the result.
pub(crate) unsafe fn array<'a, T>(name: &str, items: *const T, count: usize) -> Result<&'a [T]> {
    let max = RAFTYARD_BYTES_MAX / size_of::<T>();
    if count == 0 {
        Ok(&[])
    } else if items.is_null() {
        Err(Error::argument(format!("{name} is null, but its length is {count}")))
    } else if count > max {
        Err(Error::argument(format!("the length of {name} is {count}, but at most {max} is allowed")))
    } else {
        // SAFETY: the caller guarantees this.
        Ok(unsafe { std::slice::from_raw_parts(items, count) })
    }
}

/// Stores a new handle in an output argument, or null if `create` fails.
pub(crate) fn give<T>(
    name: &str,
    output: Option<&mut MaybeUninit<*mut T>>,
    create: impl FnOnce() -> Result<T>,
) -> Result<()> {
    let output = crate::error::required(name, output)?.write(ptr::null_mut());
    *output = Box::into_raw(Box::new(create()?));
    Ok(())
}

/// The body of a function that frees a handle.
pub(crate) fn free<T>(handle: T) {
    crate::error::guard(|| {
        drop(handle);
        Ok(())
    });
}

pub(crate) fn first_of<T>(items: &[T]) -> *const T {
    if items.is_empty() { ptr::null() } else { items.as_ptr() }
}

pub(crate) fn c_string(text: impl AsRef<[u8]>) -> CString {
    CString::new(text.as_ref().iter().map(|byte| if *byte == 0 { b'?' } else { *byte }).collect::<Vec<_>>())
        .unwrap_or_default()
}

pub(crate) fn id_or_zero(node: Option<NodeId>) -> u64 {
    node.map_or(0, |node| node.0)
}

pub(crate) fn node_or_none(id: u64) -> Option<NodeId> {
    (id != 0).then_some(NodeId(id))
}

pub(crate) fn microseconds(duration: Option<Duration>) -> u64 {
    duration.unwrap_or_default().as_micros().try_into().unwrap_or(u64::MAX)
}

pub(crate) fn unix_microseconds(time: SystemTime) -> u64 {
    microseconds(time.duration_since(SystemTime::UNIX_EPOCH).ok())
}
