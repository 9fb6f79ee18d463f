//! The database that all partitions on a node share.
//!
//! Raftyard's log already stores every command durably, so the partitions write without fsync. A background thread
//! fsyncs the database periodically, which makes the writes of all partitions durable at once.

use raftyard::entries::LogPosition;
use raftyard::machine::Base;
use redb::{Database, Durability, WriteTransaction};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

/// Time between two background fsyncs.
const SYNC_INTERVAL: Duration = Duration::from_millis(500);

/// A redb database that a background thread fsyncs.
pub struct Store {
    pub(crate) database: Database,
    /// The directory that contains the database. Incoming snapshots are staged there.
    pub(crate) directory: PathBuf,
    syncs_started: AtomicU64,
    syncs_completed: AtomicU64,
    written: AtomicBool,
}

impl Store {
    /// Opens or creates the database. The `tables` callback creates any missing tables.
    pub(crate) fn open(
        path: &Path,
        tables: impl FnOnce(&WriteTransaction) -> Result<(), redb::Error>,
    ) -> Result<Arc<Store>, redb::Error> {
        let database = Database::create(path)?;
        let write = database.begin_write()?;
        tables(&write)?;
        write.commit()?;
        let mut directory = std::path::absolute(path)?;
        directory.pop();
        let store = Arc::new(Store {
            database,
            directory,
            syncs_started: 0.into(),
            syncs_completed: 0.into(),
            written: false.into(),
        });
        let weak = Arc::downgrade(&store);
        std::thread::spawn(move || {
            while let Some(store) = weak.upgrade() {
                store.sync().expect("failed to fsync the database");
                drop(store);
                std::thread::sleep(SYNC_INTERVAL);
            }
        });
        Ok(store)
    }

    /// Makes all earlier writes durable.
    pub fn sync(&self) -> Result<(), redb::Error> {
        self.syncs_started.fetch_add(1, Ordering::SeqCst);
        // In redb, a durable commit also makes all earlier commits durable.
        self.database.begin_write()?.commit()?;
        self.syncs_completed.fetch_add(1, Ordering::SeqCst);
        Ok(())
    }

    /// Returns whether the database has been written to since it was opened. If not, all of its data is on disk.
    pub(crate) fn was_written(&self) -> bool {
        self.written.load(Ordering::SeqCst)
    }

    pub(crate) fn write(
        &self,
        write: impl FnOnce(&WriteTransaction) -> Result<(), redb::Error>,
    ) -> Result<(), redb::Error> {
        self.written.store(true, Ordering::SeqCst);
        let mut transaction = self.database.begin_write()?;
        transaction.set_durability(Durability::None)?;
        write(&transaction)?;
        Ok(transaction.commit()?)
    }
}

/// Tracks the position up to which a partition has been fsynced.
pub(crate) struct Synced {
    /// The newest position that is known to be fsynced.
    durable: LogPosition,
    /// An older write that is waiting for an fsync. Under continuous writes, `latest` is replaced before any fsync covers
    /// it, so this write is what lets `durable` advance.
    older: PendingWrite,
    /// The most recent write.
    latest: PendingWrite,
}

/// A write is durable as soon as an fsync that started after it has completed.
#[derive(Clone, Copy)]
struct PendingWrite {
    position: LogPosition,
    /// The number of fsyncs that had started when the write was committed.
    syncs_started: u64,
}

impl Synced {
    /// `applied` must already be fsynced.
    pub(crate) fn new(applied: LogPosition) -> Synced {
        let write = PendingWrite { position: applied, syncs_started: 0 };
        Synced { durable: applied, older: write, latest: write }
    }

    /// Records that the partition has committed, without fsync, all commands up to `applied`.
    pub(crate) fn record_write(&mut self, store: &Store, applied: LogPosition) {
        self.durable = self.position(store);
        self.latest = PendingWrite { position: applied, syncs_started: store.syncs_started.load(Ordering::SeqCst) };
        if self.older.position.index <= self.durable.index || self.older.syncs_started == self.latest.syncs_started {
            self.older = self.latest;
        }
    }

    /// The value for `Engine::durable`. This engine does not store the membership.
    pub(crate) fn base(&self, store: &Store) -> Base {
        Base::at(self.position(store))
    }

    fn position(&self, store: &Store) -> LogPosition {
        let completed = store.syncs_completed.load(Ordering::SeqCst);
        let synced = [self.latest, self.older].into_iter().find(|write| completed > write.syncs_started);
        synced.map_or(self.durable, |write| write.position)
    }
}
