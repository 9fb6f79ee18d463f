//! Implements `PartitionStore` with the application's functions.

use crate::background::{Background, RETRY_PAUSE};
use crate::changes::{Changes, copy_pair};
use crate::command_log::CommandLog;
use crate::config::LsmConfig;
use crate::engine::Engine;
use crate::error::{is_corrupt, is_local, is_no_space, is_shortage, panic_message, reword};
use crate::estimate;
use crate::keys::{self, KEY_BYTES_MAX};
use crate::moment::Moment;
use crate::transaction::{Rules, Transaction, View};
use crate::transfer::{Sink, Source};
use raftyard_cluster::{
    Direction, KeyRange, PairVisitor, PartitionEvent, PartitionSink, PartitionStore, RecordChange, Request, Size,
    Space, StoreErrorKind, WriteBatch, checksum_of,
};
use raftyard_node::Bytes;
use raftyard_node::machine::{Checksum, SnapshotSource};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::Arc;
use std::{fmt, io};

/// Maximum number of times that a command runs while the store cannot open a table for lack of descriptors.
const SHORTAGE_ATTEMPTS_MAX: usize = 60;

type Apply = dyn Fn(Request<'_>, &mut Transaction<'_>) -> io::Result<Bytes> + Send + Sync;
type Query = dyn Fn(Request<'_>, &View<'_>) -> io::Result<Bytes> + Send + Sync;
type IsShort = dyn Fn(&[u8], &[u8]) -> bool + Send + Sync;
type UnitLength = dyn Fn(&[u8]) -> Option<usize> + Send + Sync;

/// Holds all partitions of a node in one directory. Clones share the store, and dropping the last clone closes it.
#[derive(Clone)]
pub struct LsmStore {
    pub(crate) engine: Arc<Engine>,
    apply: Arc<Apply>,
    query: Arc<Query>,
    is_short: Arc<IsShort>,
    unit_length: Arc<UnitLength>,
    _background: Arc<Background>,
}

impl LsmStore {
    /// Opens or creates the store in `directory`, which must contain no other files. Only its owner can enter
    /// the directory afterwards.
    ///
    /// `apply` applies a command deterministically, and returns its response. An error or a panic undoes that
    /// command, and fails only its request. A failure of the storage, of the operating system or of an allocation stops
    /// the replica instead. A command whose key exceeds [`KEY_BYTES_MAX`] fails without reaching `apply`.
    ///
    /// `query` returns the response to a query. An error fails only that query.
    ///
    /// Both functions run on several threads at once, but the commands of one partition never overlap.
    ///
    /// # Errors
    /// Fails if the directory is in use, contains other files, is corrupt, or cannot be accessed.
    pub fn open(
        directory: impl AsRef<Path>,
        apply: impl Fn(Request<'_>, &mut Transaction<'_>) -> io::Result<Bytes> + Send + Sync + 'static,
        query: impl Fn(Request<'_>, &View<'_>) -> io::Result<Bytes> + Send + Sync + 'static,
    ) -> io::Result<LsmStore> {
        LsmStore::open_with(directory, &LsmConfig::default(), apply, query)
    }

    /// Opens or creates the store with other settings.
    ///
    /// # Errors
    /// The same as for [`open`](LsmStore::open).
    pub fn open_with(
        directory: impl AsRef<Path>,
        config: &LsmConfig,
        apply: impl Fn(Request<'_>, &mut Transaction<'_>) -> io::Result<Bytes> + Send + Sync + 'static,
        query: impl Fn(Request<'_>, &View<'_>) -> io::Result<Bytes> + Send + Sync + 'static,
    ) -> io::Result<LsmStore> {
        let directory = directory.as_ref();
        let explain = |error: io::Error| {
            let remedy = if is_corrupt(&error) { "; check the disk, and replace this node" } else { "" };
            reword(&error, format!("cannot open the store in {}: {error}{remedy}", directory.display()))
        };
        let engine = Arc::new(Engine::open(directory, config).map_err(explain)?);

        Ok(LsmStore {
            _background: Arc::new(Background::start(&engine, config.compaction_threads)?),
            engine,
            apply: Arc::new(apply),
            query: Arc::new(query),
            is_short: Arc::new(|_, _| false),
            unit_length: Arc::new(|_| None),
        })
    }

    /// Selects the [short queries](PartitionStore::is_short_query) by their keys and their data. They run on the
    /// caller's thread, which waits for the disk if their data is not cached.
    #[must_use]
    pub fn with_short_queries(self, is_short: impl Fn(&[u8], &[u8]) -> bool + Send + Sync + 'static) -> LsmStore {
        LsmStore { is_short: Arc::new(is_short), ..self }
    }

    /// Keeps the keys of each unit in one partition. [`PartitionStore::unit_length`] has the rules for the function.
    #[must_use]
    pub fn with_unit_length(self, unit_length: impl Fn(&[u8]) -> Option<usize> + Send + Sync + 'static) -> LsmStore {
        LsmStore { unit_length: Arc::new(unit_length), ..self }
    }
}

impl fmt::Debug for LsmStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LsmStore").finish_non_exhaustive()
    }
}

impl PartitionStore for LsmStore {
    fn records(&self) -> io::Result<Vec<(Bytes, Bytes)>> {
        let records = self.engine.forest.records().pairs(&keys::record_span());
        records.map(|pair| pair.map(|(key, value)| copy_pair(&key, &value))).collect()
    }

    fn begin(&self) -> io::Result<Box<dyn WriteBatch + '_>> {
        Ok(Box::new(Batch { store: self, changes: Changes::default(), log: CommandLog::default(), moment: None }))
    }

    fn accepts_concurrent_batches(&self) -> bool {
        true
    }

    fn has_cheap_snapshots(&self) -> bool {
        true
    }

    /// A failed sync is permanent. This therefore waits for descriptors and memory, and for disk space if another writer
    /// has taken the reserve. A failed fsync is not retried.
    fn sync(&self) -> io::Result<()> {
        loop {
            match self.engine.sync() {
                Err(error) if is_no_space(&error) || is_shortage(&error) => std::thread::sleep(RETRY_PAUSE),
                result => return result,
            }
        }
    }

    fn read(&self, query: Request<'_>) -> io::Result<Bytes> {
        let mut no_changes = Changes::default();
        let moment = self.engine.forest.partition(&keys::data_span(query.range));
        let view = View::new(&moment, &mut no_changes, query.range, Rules::Query);

        let result = (self.query)(query, &view);
        view.finish(result)?
    }

    fn is_short_query(&self, key: &[u8], query: &[u8]) -> bool {
        (self.is_short)(key, query)
    }

    fn scan_pairs(&self, range: &KeyRange, direction: Direction, visit: &mut PairVisitor<'_>) -> io::Result<()> {
        let span = keys::data_span(range);
        let mut pairs = self.engine.forest.moment(&span).scan(&[span], direction);

        while pairs.advance()? {
            let (key, value) = pairs.pair();
            if !visit(keys::without_tag(key), value) {
                break;
            }
        }

        Ok(())
    }

    fn snapshot(&self, range: &KeyRange) -> io::Result<Box<dyn SnapshotSource + Send>> {
        Ok(Box::new(Source::new(&self.engine, range)))
    }

    fn restore(&self, range: &KeyRange) -> io::Result<Box<dyn PartitionSink>> {
        Ok(Box::new(Sink::new(&self.engine, range)))
    }

    fn checksum(&self, range: &KeyRange) -> io::Result<Option<Checksum>> {
        Ok(Some(checksum_of(self.snapshot(range)?)))
    }

    fn measure(&self, range: &KeyRange) -> io::Result<Size> {
        let span = keys::data_span(range);
        estimate::measure(&self.engine.forest.moment(&span), &span)
    }

    fn has_data(&self, range: &KeyRange) -> io::Result<bool> {
        let span = keys::data_span(range);
        Ok(self.engine.forest.moment(&span).pairs(&span).next().transpose()?.is_some())
    }

    fn known_damage(&self, range: &KeyRange) -> Option<io::Error> {
        self.engine.known_damage(&keys::data_span(range))
    }

    /// A replica knows a leader only if a peer has accepted this node, or if the node needs no peer.
    fn on_event(&self, event: &PartitionEvent) {
        if matches!(event, PartitionEvent::LeaderChanged { leader: Some(_), .. }) {
            self.engine.allow_conversion();
        }
    }

    fn space(&self) -> io::Result<Option<Space>> {
        self.engine.space().map(Some)
    }

    fn unit_length(&self, key: &[u8]) -> Option<usize> {
        (self.unit_length)(key)
    }
}

struct Batch<'a> {
    store: &'a LsmStore,
    changes: Changes,
    log: CommandLog,
    /// The view of the last command. Only this batch can change the data of that partition.
    moment: Option<Moment>,
}

impl Batch<'_> {
    /// Runs the application's function. The outer error is a failure of the storage.
    #[inline]
    fn run(&mut self, command: Request<'_>, rules: Rules) -> io::Result<io::Result<Bytes>> {
        // A failure would stop the replica, and its restart would repeat the command too.
        for _ in 1..SHORTAGE_ATTEMPTS_MAX {
            match self.run_once(command, rules) {
                Err(error) if is_shortage(&error) => self.log.undo(&mut self.changes),
                result => return result,
            }
            std::thread::sleep(RETRY_PAUSE);
        }

        self.run_once(command, rules)
    }

    #[inline]
    fn run_once(&mut self, command: Request<'_>, rules: Rules) -> io::Result<io::Result<Bytes>> {
        let forest = &self.store.engine.forest;
        self.moment.take_if(|moment| !moment.is_reusable_for(command.range));
        let moment = self.moment.get_or_insert_with(|| forest.partition(&keys::data_span(command.range)));
        self.log.start(&self.changes);

        let view = View::new(moment, &mut self.changes, command.range, rules);
        let mut transaction = Transaction { view, log: &mut self.log, is_full: command.is_full };

        let result =
            catch_unwind(AssertUnwindSafe(|| (self.store.apply)(command, &mut transaction))).unwrap_or_else(|panic| {
                Err(io::Error::other(format!("the command has panicked: {}", panic_message(&*panic))))
            });
        transaction.view.finish(result)
    }
}

impl WriteBatch for Batch<'_> {
    fn apply(&mut self, command: Request<'_>) -> io::Result<Bytes> {
        let is_too_long = command.key.len() > KEY_BYTES_MAX;
        if !command.is_checked {
            return if is_too_long { Ok("the key is too long".into()) } else { self.run(command, Rules::Unchecked)? };
        }
        if is_too_long {
            return Err(StoreErrorKind::BadCommand.error(format_args!("a key can have at most {KEY_BYTES_MAX} bytes")));
        }

        match self.run(command, Rules::Command)? {
            Ok(response) => {
                command.report_writes(self.log.digest());
                Ok(response)
            }
            Err(error) if is_local(&error) => Err(error),
            Err(error) => {
                self.log.undo(&mut self.changes);

                let is_full = StoreErrorKind::of(&error) == Some(StoreErrorKind::PartitionFull);
                Err(if is_full { error } else { StoreErrorKind::BadCommand.error(error) })
            }
        }
    }

    fn clear(&mut self, range: &KeyRange) -> io::Result<()> {
        let span = keys::data_span(range);

        // The deletion of single keys would keep a corrupt table, and would need space on a full disk.
        if !span.is_empty() {
            self.changes.writes.withdraw(&span);
            self.changes.cleared.push(span);
        }
        Ok(())
    }

    fn written_bytes(&self) -> Option<usize> {
        Some(self.log.written_bytes as usize)
    }

    fn commit(mut self: Box<Self>, records: &[RecordChange]) -> io::Result<()> {
        // The commit would have to copy the nodes that a view shares.
        self.moment = None;

        self.changes.write_records(records);
        self.store.engine.commit(self.changes)
    }
}
