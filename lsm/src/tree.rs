//! Reads stored keys from a fixed set of memtables and tables, without waiting for a flush or a compaction.

use crate::error::classify;
use crate::files::Entry;
use crate::keys::Span;
use crate::levels::{Levels, overlapping, search};
use crate::memtables::Cursor;
use lsm_tree::merge::Merger;
use lsm_tree::mvcc_stream::MvccStream;
use lsm_tree::table::filter::standard_bloom;
use lsm_tree::{BoxedIterator, InternalValue, Memtable, SeqNo, Table};
use std::io;
use std::sync::Arc;

/// The tables have only one version of each key, so a reader's sequence number must be above all their entries.
pub(crate) struct Tree {
    /// The newest memtable comes first.
    pub(crate) memtables: Vec<Arc<Memtable>>,
    pub(crate) levels: Arc<Levels>,
}

impl Tree {
    pub(crate) fn new(active: &Arc<Memtable>, sealed: &[Arc<Memtable>], levels: Arc<Levels>) -> Arc<Tree> {
        // A memtable that has just been flushed must not count twice.
        let flushed = levels.highest_seqno();
        let unflushed = sealed.iter().filter(|memtable| memtable.get_highest_seqno() > flushed);

        Arc::new(Tree { memtables: unflushed.chain([active]).rev().cloned().collect(), levels })
    }

    pub(crate) fn highest_seqno(&self) -> Option<SeqNo> {
        self.memtables.iter().find_map(|memtable| memtable.get_highest_seqno()).max(self.levels.highest_seqno())
    }

    pub(crate) fn get(&self, key: &[u8], seqno: SeqNo) -> io::Result<Option<InternalValue>> {
        let latest = match self.memtables.iter().find_map(|memtable| memtable.get(key, seqno)) {
            Some(entry) => Some(entry),
            None => self.find_in_tables(key).transpose().map_err(classify)?,
        };

        Ok(latest.filter(|entry| !entry.is_tombstone()))
    }

    /// The result keeps only the memtables and the tables that it needs.
    pub(crate) fn range(
        &self,
        span: &Span,
        seqno: SeqNo,
    ) -> impl DoubleEndedIterator<Item = io::Result<InternalValue>> + Send + use<> {
        let runs = self.levels.runs().map(|run| overlapping(run, span)).filter(|run| !run.is_empty());
        let mut sources: Vec<_> = runs.map(|run| read_run(run.to_vec(), span.clone())).collect();

        for memtable in &self.memtables {
            let cursor = || Cursor { memtable: Arc::clone(memtable), rest: span.clone(), seqno };
            if cursor().next().is_some() {
                sources.push(Box::new(cursor().map(Ok)));
            }
        }

        let latest = MvccStream::new(Merger::new(sources)).map(|entry| entry.map_err(classify));
        latest.filter(|entry| !entry.as_ref().is_ok_and(InternalValue::is_tombstone))
    }

    fn find_in_tables(&self, key: &[u8]) -> Option<Entry> {
        let hash = standard_bloom::Builder::get_hash(key);
        self.levels.runs().find_map(|run| run[search(run, key).ok()?].get(key, SeqNo::MAX, hash).transpose())
    }
}

/// The inner closure owns the table, because the engine's iterator does not keep the file from being deleted.
fn read_run(run: Vec<Table>, span: Span) -> BoxedIterator<'static> {
    let read_table = move |table: Table| table.range(span.clone()).inspect(move |_| _ = table.id());
    Box::new(run.into_iter().flat_map(read_table))
}
