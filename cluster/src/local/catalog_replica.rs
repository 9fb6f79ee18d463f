//! This node's replica of the catalog. Its commands are applied in memory, so they never wait for the store.
//!
//! The controller writes the changes afterwards, together with their position. The log is compacted only up to a
//! position that was written before an fsync, so a restart replays all other commands.

use super::aux_state::Changes;
use super::positions::encode_position;
use super::records::Key;
use super::{no_record, unknown_command};
use crate::catalog::{CATALOG, Catalog, Command};
use crate::codec::{encode, is_stray};
use crate::error::Rejection;
use crate::lock::lock;
use crate::partition::Members;
use raftyard_node::GroupId;
use raftyard_node::entries::LogPosition;
use raftyard_node::store::GroupBatch;
use std::collections::BTreeSet;
use std::io;
use std::sync::{Mutex, MutexGuard};

pub(super) struct CatalogReplica {
    state: Mutex<Option<Catalog>>,
    /// It is locked after the state.
    backlog: Mutex<Backlog>,
    /// A message means that commands were applied.
    applied: (flume::Sender<()>, flume::Receiver<()>),
}

/// The difference between the store and the state in memory.
#[derive(Default)]
struct Backlog {
    /// The position of the last successful write. It is `None` while the state is absent or is being replaced.
    stored: Option<LogPosition>,
    /// The entries that have changed since the last write began.
    changed: BTreeSet<GroupId>,
    /// The entries of a write that is in flight or has failed.
    unconfirmed: BTreeSet<GroupId>,
    /// It stays set if a command panics.
    is_applying: bool,
}

impl Backlog {
    fn of_loaded(catalog: Option<&Catalog>) -> Backlog {
        Backlog { stored: catalog.map(|catalog| catalog.position), ..Backlog::default() }
    }

    /// Whether `catalog` results from applying further commands to the stored state.
    fn is_behind(&self, catalog: &Catalog) -> bool {
        !self.is_applying && self.stored.is_some_and(|stored| stored != catalog.position)
    }
}

impl CatalogReplica {
    pub(super) fn new(loaded: Option<Catalog>) -> CatalogReplica {
        let backlog = Backlog::of_loaded(loaded.as_ref());
        CatalogReplica { state: loaded.into(), backlog: backlog.into(), applied: flume::bounded(1) }
    }

    pub(super) fn state(&self) -> MutexGuard<'_, Option<Catalog>> {
        lock(&self.state)
    }

    pub(super) fn stored_position(&self) -> Option<LogPosition> {
        lock(&self.backlog).stored
    }

    pub(super) fn has_unstored(&self) -> bool {
        self.state().as_ref().is_some_and(|catalog| lock(&self.backlog).is_behind(catalog))
    }

    /// Whether a command may have been applied in part.
    pub(super) fn has_panicked(&self) -> bool {
        lock(&self.backlog).is_applying
    }

    pub(super) async fn applied(&self) {
        self.applied.1.recv_async().await.unwrap_or_default();
    }

    pub(super) fn apply(&self, part: &mut GroupBatch<'_>, members: Option<Members>) -> io::Result<()> {
        let mut state = self.state();
        let catalog = state.as_mut().ok_or_else(|| no_record(CATALOG))?;

        let mut backlog = lock(&self.backlog);
        backlog.is_applying = true;
        let result = apply_entries(catalog, part, members, &mut backlog.changed);
        backlog.is_applying = false;

        // If the channel is full, the changes are about to be stored.
        let _ = self.applied.0.try_send(());
        result
    }

    /// Adopts the stored state, unless the replica has applied further commands and may still be running.
    pub(super) fn reload(&self, loaded: Option<Catalog>) {
        let mut state = self.state();
        let mut backlog = lock(&self.backlog);

        if !state.as_ref().is_some_and(|catalog| backlog.is_behind(catalog)) {
            *backlog = Backlog::of_loaded(loaded.as_ref());
            *state = loaded;
        }
    }

    /// Adds the records that the store lacks, and returns their position if there are any.
    pub(super) fn begin_write(&self, records: &mut Changes) -> Option<LogPosition> {
        let state = self.state();
        let backlog = &mut *lock(&self.backlog);
        let catalog = state.as_ref().filter(|catalog| backlog.is_behind(catalog))?;

        backlog.unconfirmed.append(&mut backlog.changed);
        Some(store(catalog, backlog.unconfirmed.iter().copied(), records))
    }

    /// Replaces the state, adds the records for that, and returns the new position.
    pub(super) fn replace(&self, new: Option<Catalog>, records: &mut Changes) -> Option<LogPosition> {
        let mut state = self.state();
        let Backlog { changed, unconfirmed, .. } = std::mem::take(&mut *lock(&self.backlog));

        let old = state.iter().flat_map(listed_groups).chain(changed).chain(unconfirmed);
        records.extend(old.map(|group| (Key::CatalogEntry(group), None)));
        records.extend([(Key::CatalogHead, None), (Key::Position(CATALOG), None)]);
        // Even the deletion of a record of format 2 must not reach a store that an earlier release may open.
        records.extend(state.as_ref().and_then(Catalog::identity).map(|_| (Key::Manifest, None)));

        *state = new;
        state.as_ref().map(|new| store(new, listed_groups(new), records))
    }

    pub(super) fn confirm_write(&self, position: LogPosition) {
        let mut backlog = lock(&self.backlog);
        backlog.stored = Some(position);
        backlog.unconfirmed.clear();
    }
}

fn apply_entries(
    catalog: &mut Catalog,
    part: &mut GroupBatch<'_>,
    members: Option<Members>,
    changed: &mut BTreeSet<GroupId>,
) -> io::Result<()> {
    for command in part.commands() {
        let position = LogPosition { index: command.index, term: command.term };
        let result = match Command::decode(command.data) {
            Ok((signature, _)) if signature != catalog.identity() => Err(Rejection::OtherCluster),
            Ok((_, command)) => catalog.apply(command, changed),
            Err(error) if is_stray(command.data) => Err(Rejection::Invalid(error.to_string())),
            Err(_) => return Err(unknown_command(CATALOG, position)),
        };
        catalog.position = position;
        part.respond(encode(&result));
    }

    members.into_iter().for_each(|members| catalog.set_members(members));
    catalog.position = part.position();
    Ok(())
}

fn listed_groups(catalog: &Catalog) -> impl Iterator<Item = GroupId> {
    catalog.entries.values().map(|entry| entry.descriptor.group)
}

/// Adds the records of the head, of the position and of the `changed` entries. Returns that position.
fn store(catalog: &Catalog, changed: impl Iterator<Item = GroupId>, records: &mut Changes) -> LogPosition {
    records.insert(Key::Position(CATALOG), Some(encode_position(catalog.position)));
    records.insert(Key::CatalogHead, Some(encode(&catalog.head)));
    records.extend(catalog.manifest.as_ref().map(|manifest| (Key::Manifest, Some(encode(manifest)))));
    records.extend(changed.map(|group| (Key::CatalogEntry(group), catalog.entries.get(group).map(encode))));
    catalog.position
}
