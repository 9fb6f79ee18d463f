//! Records acknowledged writes on a healthy disk. Each write is appended as one line before it is counted.
//!
//! The host keeps running when the disk under test fails, so a line is safe as soon as the kernel has accepted it.

use raftyard::GroupId;
use raftyard::entries::LogIndex;
use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::path::Path;
use std::sync::Mutex;

/// One acknowledged value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Entry {
    /// The group that acknowledged the value.
    pub(crate) group: GroupId,
    /// The number from which the value is derived.
    pub(crate) number: u64,
    /// The log index that the response reported.
    pub(crate) index: LogIndex,
}

/// A ledger that is open for appending.
pub(crate) struct Ledger(Mutex<File>);

impl Ledger {
    /// Opens the ledger at `path`, and creates it if necessary.
    pub(crate) fn open(path: &Path) -> io::Result<Ledger> {
        let file = OpenOptions::new().append(true).create(true).open(path)?;
        Ok(Ledger(Mutex::new(file)))
    }

    /// Appends an entry as a single line.
    pub(crate) fn append(&self, entry: Entry) -> io::Result<()> {
        let line = format!("{} {} {}\n", entry.group, entry.number, entry.index);
        self.0.lock().expect("the lock is not poisoned").write_all(line.as_bytes())
    }
}

/// Reads all entries. A missing ledger is empty. An unterminated last line comes from a killed writer and is ignored.
pub(crate) fn read(path: &Path) -> io::Result<Vec<Entry>> {
    let text = match std::fs::read_to_string(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
        result => result?,
    };
    let whole = text.rfind('\n').map_or("", |end| &text[..end]);
    whole.lines().map(|line| parse(line).ok_or_else(|| io::Error::other(format!("not a ledger: {line}")))).collect()
}

fn parse(line: &str) -> Option<Entry> {
    let mut numbers = line.split(' ').map(|word| word.parse::<u64>().ok());
    let mut next = || numbers.next().flatten();
    Some(Entry { group: GroupId(next()?), number: next()?, index: LogIndex(next()?) })
}
