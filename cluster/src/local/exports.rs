//! The snapshots that backups are reading from this node.

use crate::lock::lock;
use bytes::Bytes;
use raftyard_node::machine::SnapshotSource;
use std::collections::BTreeMap;
use std::io;
use std::sync::Mutex;

/// Maximum number of open snapshots. Another one replaces the snapshot that was opened first.
const EXPORTS_MAX: usize = 16;

#[derive(Default)]
pub(crate) struct Exports(Mutex<State>);

#[derive(Default)]
struct State {
    open: BTreeMap<u64, Export>,
    last_id: u64,
}

struct Export {
    source: Box<dyn SnapshotSource + Send>,
    /// What is left of a chunk that was larger than requested.
    rest: Bytes,
    next_number: u64,
    is_recently_used: bool,
}

impl Exports {
    /// Sets the first id. It must be random, so that a reader does not continue with a snapshot of this node's next process.
    pub(crate) fn start_ids_after(&self, nonce: u64) {
        lock(&self.0).last_id = nonce >> 1;
    }

    pub(super) fn open(&self, mut source: Box<dyn SnapshotSource + Send>) -> u64 {
        // The reader has none of the files.
        source.on_accepted(&[]);
        let state = &mut *lock(&self.0);
        state.last_id += 1;
        state.open.insert(state.last_id, Export { source, rest: Bytes::new(), next_number: 0, is_recently_used: true });
        if state.open.len() > EXPORTS_MAX {
            state.open.pop_first();
        }
        state.last_id
    }

    /// Returns the next chunk, or `None` after the last one. This blocks.
    pub(crate) fn read(&self, id: u64, number: u64, bytes_max: usize) -> io::Result<Option<Bytes>> {
        let taken = lock(&self.0).open.remove(&id).filter(|export| export.next_number == number);
        let mut export = taken.ok_or_else(|| io::Error::other("the node no longer has the snapshot"))?;
        if export.rest.is_empty() {
            let Some(chunk) = export.source.next(bytes_max)? else { return Ok(None) };
            export.rest = chunk;
        }
        let chunk = export.rest.split_to(export.rest.len().min(bytes_max));
        lock(&self.0).open.insert(id, Export { next_number: number + 1, is_recently_used: true, ..export });
        Ok(Some(chunk))
    }

    pub(crate) fn is_empty(&self) -> bool {
        lock(&self.0).open.is_empty()
    }

    /// Closes the snapshots that were not read since the last call. This may block.
    pub(crate) fn close_abandoned(&self) {
        let abandoned = |_: &u64, export: &mut Export| !std::mem::take(&mut export.is_recently_used);
        let closed: Vec<_> = lock(&self.0).open.extract_if(.., abandoned).collect();
        drop(closed);
    }
}
