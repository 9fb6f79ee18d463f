//! Reads the writes that a survivor's log has and its store lacks.
//!
//! Nobody knows whether the last entries of a stopped replica were committed. Applying a write that was never acknowledged is harmless,
//! because its caller was told that the outcome is unknown. A split or a merge that was never committed would break the order of the
//! generations, though, so a replay ends before such a command.

use super::RecoveryError;
use crate::codec::{decode, is_stray};
use crate::erased::OrderedMap;
use crate::local::Loaded;
use crate::partition::{Command, Members};
use crate::quarantine::Ruling;
use bytes::Bytes;
use raftyard_node::entries::{EntryContent, LogEntry};
use raftyard_node::errors::OpenError;
use raftyard_node::files::lock_data_dir;
use raftyard_node::label::Label;
use raftyard_node::offline::StoppedNode;
use raftyard_node::{GroupId, NodeId};
use raftyard_raft::{ConfigurationEntry, Entry, EntryKind, LogIndex, ReplicaId, Term};
use std::path::Path;

/// The entries after a partition's stored position.
#[derive(Debug, Default)]
pub(crate) struct Tail {
    pub(crate) replayable: Vec<Entry>,
    /// The number of commands after those entries.
    pub(crate) skipped: u64,
    /// The end of the log, if it is after the stored position.
    pub(super) last: Option<(Term, LogIndex)>,
    /// The last members that the entries list. They need not be committed.
    pub(super) members: Option<Members>,
    /// The log's replica, if the log still shows everything that this replica has acknowledged.
    pub(super) intact_replica: Option<ReplicaId>,
    /// The nodes whose replicas the entries quarantine, each with the index of the last such entry.
    pub(crate) quarantines: OrderedMap<NodeId, LogIndex>,
}

pub(super) type Tails = OrderedMap<GroupId, Tail>;

pub(super) fn read_tails(log_dir: &Path, loaded: &Loaded) -> Result<Tails, RecoveryError> {
    let failed = |problem: &dyn std::fmt::Display| RecoveryError::Log(format!("{}: {problem}", log_dir.display()));
    let stopped = StoppedNode::open(log_dir).map_err(|error| failed(&error))?;
    let stopped = stopped.ok_or_else(|| failed(&"no node has used this directory"))?;
    // A copy of the directory may be read-only, so any other failure to lock it is harmless.
    if matches!(lock_data_dir(log_dir), Err(OpenError::InUse { .. })) {
        return Err(failed(&"the directory is in use, so its node is running; stop the node first"));
    }
    let logged = Label::Directory(log_dir.to_owned()).read().map_err(|error| failed(&error))?.identity;
    let stored = loaded.metadata.identity().map(|identity| identity.get());
    if loaded.owner != Some(stopped.node()) || stored.is_some() && stored != logged {
        return Err(failed(&"the directory belongs to another node or cluster than the store"));
    }
    let positions = loaded.table.owners().map(|hosted| (hosted.record.group(), hosted.position())).collect();
    let entries = stopped.entries_after(&positions).map_err(|error| failed(&error))?;
    let mut tails: Tails = entries.into_iter().map(|(group, entries)| (group, Tail::new(entries))).collect();
    let replicas = stopped.replicas().map_err(|error| failed(&error))?;

    for replica in &replicas {
        let last = replica.last_intact;
        let Some(stored) = positions.get(&replica.group).filter(|stored| stored.index <= last.index) else { continue };

        // If the store is an old copy, the log may have been compacted beyond its position.
        let skipped = last.index.0 - stored.index.0;
        let unconnected = Tail { skipped, last: (skipped > 0).then_some((last.term, last.index)), ..Tail::default() };
        tails.entry(replica.group).or_insert(unconnected).intact_replica = Some(replica.replica);
    }

    // A group that was moving between cores is in two logs, and a loss in either log counts.
    for replica in replicas.iter().filter(|replica| replica.lost_up_to.is_some()) {
        tails.entry(replica.group).or_default().intact_replica = None;
    }
    Ok(tails)
}

impl Tail {
    /// A running replica reports its members itself, so only the commands matter here.
    pub(crate) fn of_running(entries: Vec<LogEntry>) -> Tail {
        let convert = |LogEntry { index, term, content }| match content {
            EntryContent::Command(data) => Entry { term, index, kind: EntryKind::Command, data },
            _ => Entry { term, index, kind: EntryKind::Empty, data: Bytes::new() },
        };
        Tail::new(entries.into_iter().map(convert).collect())
    }

    fn new(mut entries: Vec<Entry>) -> Tail {
        let is_command = |entry: &Entry| entry.kind == EntryKind::Command && !is_stray(&entry.data);
        let last = entries.last().map(|last| (last.term, last.index));
        let members = entries.iter().rfind(|entry| entry.kind == EntryKind::Configuration).and_then(|entry| {
            let configuration = ConfigurationEntry::decode(&entry.data).ok()?.configuration.into();
            Some(Members { configuration, index: entry.index })
        });

        let mut quarantines = OrderedMap::new();
        for entry in entries.iter().filter(|entry| is_command(entry) && !Command::is_write(&entry.data)) {
            let Ok(Command::Judge { rulings, .. }) = decode(&entry.data) else { continue };
            let against = rulings.iter().filter(|(_, ruling)| matches!(ruling, Ruling::Quarantine(_)));
            quarantines.extend(against.map(|(node, _)| (*node, entry.index)));
        }

        let end = entries.iter().position(|entry| is_command(entry) && !keeps_range(entry));
        let skipped = entries.split_off(end.unwrap_or(entries.len())).into_iter().filter(is_command).count();
        Tail { replayable: entries, skipped: skipped as u64, last, members, intact_replica: None, quarantines }
    }
}

fn keeps_range(entry: &Entry) -> bool {
    matches!(
        decode(&entry.data),
        Ok(Command::Apply { .. }
            | Command::Write { .. }
            | Command::WriteOnce { .. }
            | Command::WriteUnique { .. }
            | Command::DeleteRange { .. }
            | Command::Expire { .. }
            | Command::EndEpoch { .. }
            | Command::SetFull(_)
            | Command::Capture { .. }
            | Command::Judge { .. }
            | Command::BeginMerge { .. }
            | Command::AbortMerge(_)
            | Command::EndMerge(_)
            | Command::Relink { .. })
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::encode;
    use crate::quarantine::QuarantineReason;
    use crate::range::KeyRange;

    #[test]
    fn a_new_neighbour_does_not_end_the_replay() {
        let data = encode(&Command::Relink { generation: 1, next: GroupId(9) });
        let tail = Tail::new(vec![Entry { term: Term(1), index: LogIndex(7), kind: EntryKind::Command, data }]);

        assert_eq!((tail.replayable.len(), tail.skipped), (1, 0));
    }

    #[test]
    fn a_quarantine_that_the_store_has_not_applied_is_found() {
        let rulings = vec![(NodeId(1), Ruling::Trust), (NodeId(2), Ruling::Quarantine(QuarantineReason::Differs))];
        let data = encode(&Command::Judge { range: KeyRange::default(), rulings });
        let tail = Tail::new(vec![Entry { term: Term(1), index: LogIndex(7), kind: EntryKind::Command, data }]);

        assert_eq!(tail.quarantines, [(NodeId(2), LogIndex(7))].into());
    }

    #[test]
    fn a_replay_ends_before_a_split() {
        let write = Command::Write { key: "a".into(), data: "x".into(), session: None };
        let split = Command::Split { generation: 1, key: "m".into(), child: GroupId(3), leader: NodeId(1) };
        let entry = |(index, command)| Entry {
            term: Term(1),
            index: LogIndex(index),
            kind: EntryKind::Command,
            data: encode(command),
        };
        let tail = Tail::new((2..).zip([&write, &split, &write]).map(entry).collect());
        assert_eq!((tail.replayable.len(), tail.skipped, tail.last), (1, 2, Some((Term(1), LogIndex(4)))));
    }
}
