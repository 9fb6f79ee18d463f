//! Imports of a group's initial state, including attempts that are abandoned and retried.

use crate::rig::{Rig, config};
use crate::snapshots::{self, introduced};
use bytes::Bytes;
use raftyard_raft::{
    Base, Body, Configuration, Entry, EntryKind, GroupId, LogIndex, LogPosition, Member, Message, NodeId, ReplicaId,
    Term,
};
use raftyard_runtime::core::port::Input;
use raftyard_runtime::mail::{ImportStep, Mail, SnapshotError};
use raftyard_runtime::wire::{BatchWriter, Purpose};
use std::sync::Arc;

const GROUP: u64 = 1;

type Answer = oneshot::Receiver<Result<bool, SnapshotError>>;

/// The first step of an import.
fn begin() -> ImportStep {
    let members = vec![Member { replica: ReplicaId(1), node: NodeId(1) }];
    let configuration = Arc::new(Configuration::new(members).expect("one member"));
    let position = LogPosition { index: LogIndex(5), term: Term(2) };
    ImportStep::Begin(Base { position, configuration, configuration_index: LogIndex(5) })
}

fn piece(data: &'static str) -> ImportStep {
    ImportStep::Piece(Bytes::from_static(data.as_bytes()))
}

/// Sends the next step of the attempt `number`.
fn import(rig: &mut Rig, number: u64, step: ImportStep) -> Answer {
    let (reply, answer) = oneshot::channel();
    rig.input(Input::Mail(Mail::Import { group: GroupId(GROUP), number, step, reply }));
    rig.settle();
    answer
}

fn rig() -> Rig {
    let mut rig = Rig::new(config());
    rig.join_group(GROUP, 1).expect("a new replica");
    rig
}

/// A caller that abandons a slow import leaves behind a thread that continues it. That thread and the next attempt both
/// send chunks, and the state must not mix them.
#[test]
fn an_import_uses_the_chunks_of_only_one_attempt() {
    let mut rig = rig();
    assert_eq!(import(&mut rig, 1, begin()).try_recv(), Ok(Ok(false)));
    assert_eq!(import(&mut rig, 1, piece("first\n")).try_recv(), Ok(Ok(false)));
    assert_eq!(import(&mut rig, 2, begin()).try_recv(), Ok(Ok(false)));
    let late = import(&mut rig, 1, piece("late\n"));
    assert_eq!(
        import(&mut rig, 2, piece("second")).try_recv(),
        Ok(Ok(false)),
        "the late chunk does not block the new attempt"
    );
    assert_eq!(late.try_recv(), Ok(Err(SnapshotError::Interrupted)));
    assert_eq!(import(&mut rig, 1, ImportStep::End).try_recv(), Ok(Err(SnapshotError::Interrupted)));
    assert_eq!(import(&mut rig, 2, ImportStep::End).try_recv(), Ok(Ok(true)));
    assert_eq!(rig.applied(GROUP), ["second"]);
}

/// The file may come from a node with a larger entry limit, or from a state machine that produces large chunks.
#[test]
fn an_imported_chunk_may_exceed_the_entry_size_limit() {
    let mut rig = rig();
    let large = vec![b'x'; 10 * config().entry_bytes_max];
    assert_eq!(import(&mut rig, 1, begin()).try_recv(), Ok(Ok(false)));
    assert_eq!(import(&mut rig, 1, ImportStep::Piece(large.clone().into())).try_recv(), Ok(Ok(false)));
    assert_eq!(import(&mut rig, 1, ImportStep::End).try_recv(), Ok(Ok(true)));
    assert_eq!(rig.applied(GROUP), [large]);
}

/// The first attempt has sent all data when its caller abandons it. The second attempt finds the import complete, but
/// must not report success before the state is durable. Otherwise a power failure could leave the group without its
/// state on any node.
#[test]
fn an_import_succeeds_only_after_its_state_is_durable() {
    let mut rig = rig();
    assert_eq!(import(&mut rig, 1, begin()).try_recv(), Ok(Ok(false)));
    assert_eq!(import(&mut rig, 1, piece("all")).try_recv(), Ok(Ok(false)));
    rig.hold_disk = true;
    let first = import(&mut rig, 1, ImportStep::End);
    assert!(first.try_recv().is_err(), "the disk is stalled");
    let second = import(&mut rig, 2, begin());
    assert_eq!(second.try_recv(), Err(oneshot::TryRecvError::Empty), "the disk is still stalled");
    rig.hold_disk = false;
    rig.settle();
    assert_eq!(second.try_recv(), Ok(Ok(true)));
}

/// An engine is slow to install the imported state. The other members have finished first, and their leader offers a
/// snapshot at that moment.
#[test]
fn a_leaders_snapshot_does_not_fail_an_import_that_is_being_installed() {
    let mut rig = Rig::with_engines(config());
    rig.join_group(GROUP, 1).expect("a new replica");
    let link = introduced(&mut rig, Purpose::Snapshots);
    assert_eq!(import(&mut rig, 1, begin()).try_recv(), Ok(Ok(false)));
    assert_eq!(import(&mut rig, 1, piece("all")).try_recv(), Ok(Ok(false)));
    rig.hold_jobs = true;
    let ended = import(&mut rig, 1, ImportStep::End);
    rig.bytes(link, &snapshots::begin(ReplicaId(1)));
    rig.hold_jobs = false;
    rig.settle();
    assert_eq!(ended.try_recv(), Ok(Ok(true)));
    assert_eq!(rig.applied(GROUP), ["all"]);
}

#[test]
fn a_rejected_import_does_not_abort_a_leaders_snapshot() {
    let mut rig = Rig::new(config());
    rig.create_group_with(GROUP, &[1, 2]).expect("a new group");
    let link = introduced(&mut rig, Purpose::Snapshots);
    rig.bytes(link, &snapshots::begin(ReplicaId(1)));
    rig.bytes(link, &snapshots::piece(0, b"sent"));
    assert_eq!(import(&mut rig, 1, begin()).try_recv(), Ok(Err(SnapshotError::HasState)));
    rig.bytes(link, &snapshots::end(4, crc32c::crc32c(b"sent")));
    assert_eq!(rig.applied(GROUP), ["sent"]);
}

/// The other members were mistakenly created empty, and their leader's first entry arrives during the import.
#[test]
fn an_import_fails_if_its_state_was_not_installed() {
    let mut rig = rig();
    let link = introduced(&mut rig, Purpose::Messages);
    assert_eq!(import(&mut rig, 1, begin()).try_recv(), Ok(Ok(false)));
    assert_eq!(import(&mut rig, 1, piece("all")).try_recv(), Ok(Ok(false)));
    let entries = [Entry { term: Term(1), index: LogIndex(1), kind: EntryKind::Empty, data: Bytes::new() }];
    let body = Body::Append { previous: LogPosition::default(), commit: LogIndex(0), entries: (&entries, &[]) };
    let (mut writer, mut bytes) = (BatchWriter::default(), Vec::new());
    writer.push(
        &mut bytes,
        &Message { group: GroupId(GROUP), from: ReplicaId(2), to: ReplicaId(1), term: Term(1), body },
    );
    writer.finish(&mut bytes);
    rig.bytes(link, &bytes);
    let ended = import(&mut rig, 1, ImportStep::End);
    rig.settle();
    assert!(rig.applied(GROUP).is_empty());
    assert_eq!(ended.try_recv(), Ok(Err(SnapshotError::Refused)));
}
