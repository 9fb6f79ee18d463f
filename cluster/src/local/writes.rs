//! Runs the transactions other than batches of commands, and chooses the [`Scope`] of each.

use super::gate::{Permit, Scope};
use super::monitor::Work;
use super::{Local, Transaction, apply};
use crate::catalog::CATALOG;
use raftyard_node::GroupId;
use raftyard_node::store::Store;
use raftyard_raft::Entry;
use std::io;

/// The number of entries that a recovery applies in one write.
pub(super) const REPLAY_BATCH: usize = 256;

impl Local {
    /// Runs `change` as one atomic write that excludes all others. A healthy node that serves must not do this.
    pub(crate) fn write<T>(&self, change: impl FnOnce(&mut Transaction<'_>) -> io::Result<T>) -> io::Result<T> {
        self.write_in(&|| Scope::Node, change)
    }

    /// Runs `change` as one atomic write to a group's records and keys. The node's own records belong to [`CATALOG`].
    pub(crate) fn write_group<T>(
        &self,
        group: GroupId,
        change: impl FnOnce(&mut Transaction<'_>) -> io::Result<T>,
    ) -> io::Result<T> {
        self.write_in(&|| Scope::of(&self.table(), vec![group], None), change)
    }

    /// Takes a view of a partition while no write can change it. `take` must change nothing.
    pub(super) fn view_group<T>(
        &self,
        group: GroupId,
        take: impl FnOnce(&mut Transaction<'_>) -> io::Result<T>,
    ) -> io::Result<T> {
        self.write_group(group, |transaction| {
            transaction.is_read_only = true;
            take(transaction)
        })
    }

    /// Runs a write that may delete a group.
    ///
    /// A full or corrupt store may accept only the batches that clear a range, and thus reject the separate write of
    /// shared records. The second attempt excludes all other writes, so that its only batch can include those records.
    pub(super) fn remove_group(
        &self,
        group: GroupId,
        remove: impl Fn(&mut Transaction<'_>) -> io::Result<()>,
    ) -> io::Result<()> {
        let _turn = self.wait_for_long_write();

        match self.write_group(group, &remove) {
            Err(_) if self.writer.accepts_concurrent_batches() => self.write(remove),
            result => result,
        }
    }

    /// If writes cannot overlap, installations and removals take turns, so that a batch waits for only one of them.
    pub(super) fn wait_for_long_write(&self) -> Option<Permit<'_>> {
        (!self.writer.accepts_concurrent_batches()).then(|| self.long_writes.enter(Scope::Node))
    }

    pub(super) fn write_in<T>(
        &self,
        scope: &dyn Fn() -> Scope,
        change: impl FnOnce(&mut Transaction<'_>) -> io::Result<T>,
    ) -> io::Result<T> {
        let write = || {
            let mut transaction = Transaction::begin(self, Work::Transaction, scope)?;
            let result = change(&mut transaction)?;
            transaction.end().map(|()| result)
        };
        write().inspect_err(|error| self.monitor.note_error(error))
    }

    /// Writes a record that the store already has, to find out whether the store accepts writes again.
    pub(crate) fn probe(&self) -> io::Result<()> {
        self.write_group(CATALOG, |transaction| {
            transaction.timer.set_size(0, 0);
            transaction.rewrite_owner();
            Ok(())
        })
    }

    /// Deletes obsolete journal records, which would otherwise stay until the next batch.
    pub(crate) fn trim_journal(&self) -> io::Result<()> {
        if !self.writer.aux_states().journal().has_obsolete() {
            return Ok(());
        }

        self.write_group(CATALOG, |transaction| {
            transaction.trim_journal();
            Ok(())
        })
    }

    /// Writes the changes of the catalog's replica to the store. This blocks.
    pub(crate) fn store_catalog(&self) -> io::Result<()> {
        if !self.catalog.has_unstored() {
            return Ok(());
        }

        self.write_group(CATALOG, |transaction| {
            transaction.store_catalog();
            Ok(())
        })
    }

    /// Makes a durable write before the node starts. The next transaction reads the records again, because it runs when
    /// the node has locked its directory. Until then, a node that is stopping in the background may still apply
    /// commands to the same store.
    pub(crate) fn prepare(&self, bootstrap: impl FnOnce(&mut Transaction<'_>)) -> io::Result<()> {
        self.write(|transaction| {
            bootstrap(transaction);
            Ok(())
        })?;
        self.writer.invalidate();
        self.sync()
    }

    /// Applies the writes among a stopped partition's entries, for a recovery.
    pub(crate) fn replay(&self, group: GroupId, entries: &[Entry]) -> io::Result<()> {
        entries.chunks(REPLAY_BATCH).try_for_each(|batch| {
            self.write(|transaction| {
                transaction.mark_replayed();
                apply::replay(transaction, group, batch)
            })
        })
    }

    /// Changes the node's own records or makes the first write to a store, and then fsyncs the store.
    pub(crate) fn write_durably(&self, change: impl FnOnce(&mut Transaction<'_>) -> io::Result<()>) -> io::Result<()> {
        self.write_group(CATALOG, change)?;
        self.sync()
    }

    /// Deletes the data of a group whose replica does not run, unless a merge may still need it.
    pub(crate) fn forget(&self, group: GroupId) -> io::Result<()> {
        self.remove_group(group, |transaction| {
            let is_pinned = self.table().is_pinned(group);
            if is_pinned { Ok(()) } else { transaction.delete(group) }
        })?;
        self.sync()
    }
}
