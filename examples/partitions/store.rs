//! The database of a node, which its partitions share. Raftyard's log holds every command durably, so partitions write without a
//! sync, and one sync now and then serves them all.

use raftyard::{Base, Configuration, LogPosition};
use redb::{Database, Durability, WriteTransaction};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

/// Time between two syncs.
const SYNC_INTERVAL: Duration = Duration::from_millis(500);

pub(crate) struct Store {
    pub(crate) database: Database,
    syncs_begun: AtomicU64,
    syncs_ended: AtomicU64,
    written: AtomicBool,
}

impl Store {
    /// `tables` creates those that are not there yet.
    pub(crate) fn open(
        path: &Path,
        tables: impl FnOnce(&WriteTransaction) -> Result<(), redb::Error>,
    ) -> Result<Arc<Store>, redb::Error> {
        let database = Database::create(path)?;
        let write = database.begin_write()?;
        tables(&write)?;
        write.commit()?;
        let store = Arc::new(Store { database, syncs_begun: 0.into(), syncs_ended: 0.into(), written: false.into() });
        let weak = Arc::downgrade(&store);
        std::thread::spawn(move || {
            while let Some(store) = weak.upgrade() {
                store.sync().expect("the database can be written");
                drop(store);
                std::thread::sleep(SYNC_INTERVAL);
            }
        });
        Ok(store)
    }

    pub(crate) fn sync(&self) -> Result<(), redb::Error> {
        self.syncs_begun.fetch_add(1, Ordering::SeqCst);
        // A durable commit takes along all that were made before it.
        self.database.begin_write()?.commit()?;
        self.syncs_ended.fetch_add(1, Ordering::SeqCst);
        Ok(())
    }

    /// Whether anything was written since it was opened. Until then the disk has all of it.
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

/// Up to where a partition is on the disk, as it learns from the syncs.
pub(crate) struct Synced {
    /// What the disk has for sure.
    durable: LogPosition,
    /// What it has, too, when more syncs than these have ended.
    next: (u64, LogPosition),
    /// The same for the last write. Of a partition that is written all the time that is never synced yet.
    last: (u64, LogPosition),
}

impl Synced {
    pub(crate) fn new(applied: LogPosition) -> Synced {
        Synced { durable: applied, next: (0, applied), last: (0, applied) }
    }

    /// The partition has written what it has applied.
    pub(crate) fn note(&mut self, store: &Store, applied: LogPosition) {
        self.durable = self.position(store);
        self.last = (store.syncs_begun.load(Ordering::SeqCst), applied);
        if self.next.1.index <= self.durable.index || self.next.0 == self.last.0 {
            self.next = self.last;
        }
    }

    /// What an engine says that it holds durably.
    pub(crate) fn base(&self, store: &Store) -> Base {
        Base { position: self.position(store), ..Base::initial(Arc::new(Configuration::joining())) }
    }

    fn position(&self, store: &Store) -> LogPosition {
        let ended = store.syncs_ended.load(Ordering::SeqCst);
        [self.last, self.next].into_iter().find(|(syncs, _)| ended > *syncs).map_or(self.durable, |(_, at)| at)
    }
}
