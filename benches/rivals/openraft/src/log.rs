//! One log file for all groups of a node. All pending records are written together, with a single fsync.
//!
//! This log does less than a real log, which favours openraft. It has no checksums, compaction or recovery, and it reads from
//! memory.

use crate::Types;
use openraft::alias::{EntryOf, LogIdOf, VoteOf};
use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};
use openraft::type_config::TypeConfigExt;
use std::fs::File;
use std::io::{self, Seek, Write};
use std::ops::{Bound, RangeBounds};
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, mpsc};

/// Number of pages written in advance, so that an fsync has no metadata to write. The file grows beyond them if necessary.
const ZEROED_PAGES: usize = 16_384;

type Pending = (usize, Record, IOFlushed<Types>);

#[derive(serde::Serialize)]
enum Record {
    Vote(VoteOf<Types>),
    Entries(Vec<EntryOf<Types>>),
    TruncateAfter(Option<LogIdOf<Types>>),
}

/// The queue of the thread that owns a node's file. The closed loop bounds its length.
#[derive(Clone)]
pub(crate) struct Writer(mpsc::Sender<Pending>);

impl Writer {
    pub(crate) fn start(dir: &Path) -> io::Result<Writer> {
        std::fs::create_dir(dir)?;
        let mut file = File::create_new(dir.join("log"))?;
        for _ in 0..ZEROED_PAGES {
            file.write_all(&[0; 4096])?;
        }
        file.sync_all()?;
        file.rewind()?;
        File::open(dir)?.sync_all()?;
        let (sender, queue) = mpsc::channel();
        let runtime = tokio::runtime::Handle::current();
        std::thread::spawn(move || write_batches(file, &queue, &runtime).expect("a run needs a working disk"));
        Ok(Writer(sender))
    }

    pub(crate) fn log(&self, group: usize) -> Log {
        Log { group, writer: self.clone(), memory: Arc::default() }
    }
}

fn write_batches(mut file: File, queue: &mpsc::Receiver<Pending>, runtime: &tokio::runtime::Handle) -> io::Result<()> {
    let mut bytes = Vec::new();
    while let Ok(first) = queue.recv() {
        let mut callbacks = Vec::new();
        bytes.clear();
        for (group, record, callback) in std::iter::once(first).chain(queue.try_iter()) {
            postcard::to_io(&(group, record), &mut bytes).map_err(io::Error::other)?;
            callbacks.push(callback);
        }
        file.write_all(&bytes)?;
        // openraft counts a replica towards the majority when its callback runs, so the fsync must come first.
        file.sync_data()?;
        // Use one cross-thread wake-up per batch instead of one per group.
        runtime.spawn(async { callbacks.into_iter().for_each(|callback| callback.io_completed(Ok(()))) });
    }
    Ok(())
}

/// One replica's log.
#[derive(Clone)]
pub(crate) struct Log {
    group: usize,
    writer: Writer,
    memory: Arc<Mutex<Memory>>,
}

#[derive(Default)]
struct Memory {
    vote: Option<VoteOf<Types>>,
    /// Invariant: an entry's position is its index.
    entries: Vec<EntryOf<Types>>,
}

impl Log {
    fn memory(&self) -> MutexGuard<'_, Memory> {
        self.memory.lock().expect("a panic aborts the process")
    }

    fn submit(&self, record: Record, callback: IOFlushed<Types>) -> io::Result<()> {
        self.writer.0.send((self.group, record, callback)).map_err(|_| io::ErrorKind::BrokenPipe.into())
    }

    async fn write(&self, record: Record) -> io::Result<()> {
        let (sender, synced) = Types::oneshot();
        self.submit(record, IOFlushed::signal(sender))?;
        synced.await.map_err(io::Error::other)?
    }
}

impl RaftLogReader<Types> for Log {
    async fn try_get_log_entries<R: RangeBounds<u64> + Send>(&mut self, range: R) -> io::Result<Vec<EntryOf<Types>>> {
        let first = match range.start_bound() {
            Bound::Included(&index) => index as usize,
            Bound::Excluded(&index) => index as usize + 1,
            Bound::Unbounded => 0,
        };
        let memory = self.memory();
        Ok(memory.entries.iter().skip(first).take_while(|entry| range.contains(&entry.log_id.index)).cloned().collect())
    }

    async fn read_vote(&mut self) -> io::Result<Option<VoteOf<Types>>> {
        Ok(self.memory().vote)
    }
}

impl RaftLogStorage<Types> for Log {
    type LogReader = Log;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        Ok(LogState { last_purged_log_id: None, last_log_id: self.memory().entries.last().map(|entry| entry.log_id) })
    }

    async fn get_log_reader(&mut self) -> Log {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &VoteOf<Types>) -> io::Result<()> {
        self.memory().vote = Some(*vote);
        self.write(Record::Vote(*vote)).await
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = EntryOf<Types>> + Send,
    {
        let entries: Vec<_> = entries.into_iter().collect();
        self.memory().entries.extend_from_slice(&entries);
        self.submit(Record::Entries(entries), callback)
    }

    async fn truncate_after(&mut self, last: Option<LogIdOf<Types>>) -> io::Result<()> {
        self.memory().entries.truncate(last.map_or(0, |last| last.index as usize + 1));
        self.write(Record::TruncateAfter(last)).await
    }

    async fn purge(&mut self, _: LogIdOf<Types>) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }
}
