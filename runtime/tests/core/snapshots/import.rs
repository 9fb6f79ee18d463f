//! Imports of a group's initial state, including attempts that are abandoned and retried.

use crate::harness::{SingleCore, config, frames};
use asyncband::oneshot;
use bytes::Bytes;
use raftyard_raft::{
    Base, Body, Configuration, Entry, EntryKind, GroupId, LogIndex, LogPosition, Member, Message, NodeId, ReplicaId,
    Term,
};
use raftyard_runtime::core::port::Input;
use raftyard_runtime::request::{ControlError, ImportStep, Request};
use raftyard_runtime::wire::Purpose;
use std::sync::Arc;

const GROUP: u64 = 1;

type PendingStep = oneshot::Receiver<Result<bool, ControlError>>;

fn begin_step() -> ImportStep {
    begin_step_on(1)
}

/// The first step of an import into a group whose only member is on `node`.
pub(super) fn begin_step_on(node: u64) -> ImportStep {
    let members = vec![Member { replica: ReplicaId(1), node: NodeId(node) }];
    let configuration = Arc::new(Configuration::new(members).expect("one member"));
    let position = LogPosition { index: LogIndex(5), term: Term(2) };
    ImportStep::Begin(Base { position, configuration, configuration_index: LogIndex(5) })
}

fn chunk_step(data: &'static str) -> ImportStep {
    ImportStep::Piece(Bytes::from_static(data.as_bytes()))
}

/// Sends the next step of the attempt `number`.
fn import(sim: &mut SingleCore, number: u64, step: ImportStep) -> PendingStep {
    let (reply, response) = oneshot::channel();
    sim.input(Input::Mail(Request::Import { group: GroupId(GROUP), number, step, reply }));
    sim.settle();
    response
}

fn with_empty_replica() -> SingleCore {
    let mut sim = SingleCore::new(config());
    sim.join_group(GROUP, 1).expect("a new replica");
    sim
}

/// A caller that abandons a slow import leaves behind a thread that continues it. That thread and the next attempt both
/// send chunks, and the state must not mix them.
#[test]
fn an_import_uses_the_chunks_of_only_one_attempt() {
    let mut sim = with_empty_replica();
    assert_eq!(import(&mut sim, 1, begin_step()).try_recv(), Ok(Ok(false)));
    assert_eq!(import(&mut sim, 1, chunk_step("first\n")).try_recv(), Ok(Ok(false)));
    assert_eq!(import(&mut sim, 2, begin_step()).try_recv(), Ok(Ok(false)));
    let late = import(&mut sim, 1, chunk_step("late\n"));
    assert_eq!(
        import(&mut sim, 2, chunk_step("second")).try_recv(),
        Ok(Ok(false)),
        "the late chunk does not block the new attempt"
    );
    assert_eq!(late.try_recv(), Ok(Err(ControlError::SnapshotInterrupted)));
    assert_eq!(import(&mut sim, 1, ImportStep::End).try_recv(), Ok(Err(ControlError::SnapshotInterrupted)));
    assert_eq!(import(&mut sim, 2, ImportStep::End).try_recv(), Ok(Ok(true)));
    assert_eq!(sim.applied(GROUP), ["second"]);
}

/// The file may come from a node with a larger entry limit, or from a state machine that produces large chunks.
#[test]
fn an_imported_chunk_may_exceed_the_entry_size_limit() {
    let mut sim = with_empty_replica();
    let large = vec![b'x'; 10 * config().entry_bytes_max];
    assert_eq!(import(&mut sim, 1, begin_step()).try_recv(), Ok(Ok(false)));
    assert_eq!(import(&mut sim, 1, ImportStep::Piece(large.clone().into())).try_recv(), Ok(Ok(false)));
    assert_eq!(import(&mut sim, 1, ImportStep::End).try_recv(), Ok(Ok(true)));
    assert_eq!(sim.applied(GROUP), [large]);
}

/// The first attempt has sent all data when its caller abandons it. The second attempt finds the import complete, but
/// must not report success before the state is durable. Otherwise a power failure could leave the group without its
/// state on any node.
#[test]
fn an_import_succeeds_only_after_its_state_is_durable() {
    let mut sim = with_empty_replica();
    assert_eq!(import(&mut sim, 1, begin_step()).try_recv(), Ok(Ok(false)));
    assert_eq!(import(&mut sim, 1, chunk_step("all")).try_recv(), Ok(Ok(false)));
    sim.hold_disk = true;
    let first = import(&mut sim, 1, ImportStep::End);
    assert!(first.try_recv().is_err(), "the disk is stalled");
    let second = import(&mut sim, 2, begin_step());
    assert_eq!(second.try_recv(), Err(oneshot::TryRecvError::Empty), "the disk is still stalled");
    sim.hold_disk = false;
    sim.settle();
    assert_eq!(second.try_recv(), Ok(Ok(true)));
}

/// An engine is slow to install the imported state. The other members have finished first, and their leader offers a
/// snapshot at that moment.
#[test]
fn a_leaders_snapshot_does_not_fail_an_import_that_is_being_installed() {
    let mut sim = SingleCore::with_engines(config());
    sim.join_group(GROUP, 1).expect("a new replica");
    let link = sim.connect_peer(Purpose::Snapshots);
    assert_eq!(import(&mut sim, 1, begin_step()).try_recv(), Ok(Ok(false)));
    assert_eq!(import(&mut sim, 1, chunk_step("all")).try_recv(), Ok(Ok(false)));
    sim.hold_jobs = true;
    let finished = import(&mut sim, 1, ImportStep::End);
    sim.receive(link, &frames::snapshot_begin(ReplicaId(1)));
    sim.hold_jobs = false;
    sim.settle();
    assert_eq!(finished.try_recv(), Ok(Ok(true)));
    assert_eq!(sim.applied(GROUP), ["all"]);
}

#[test]
fn a_rejected_import_does_not_abort_a_leaders_snapshot() {
    let mut sim = SingleCore::new(config());
    sim.create_group_with(GROUP, &[1, 2]).expect("a new group");
    let link = sim.connect_peer(Purpose::Snapshots);
    sim.receive(link, &frames::snapshot_begin(ReplicaId(1)));
    sim.receive(link, &frames::snapshot_chunk(0, b"sent"));
    assert_eq!(import(&mut sim, 1, begin_step()).try_recv(), Ok(Err(ControlError::HasState)));
    sim.receive(link, &frames::snapshot_end(4, crc32c::crc32c(b"sent")));
    assert_eq!(sim.applied(GROUP), ["sent"]);
}

/// The other members were mistakenly created empty, and their leader's first entry arrives during the import.
#[test]
fn an_import_fails_if_its_state_was_not_installed() {
    let mut sim = with_empty_replica();
    let link = sim.connect_peer(Purpose::Messages);
    assert_eq!(import(&mut sim, 1, begin_step()).try_recv(), Ok(Ok(false)));
    assert_eq!(import(&mut sim, 1, chunk_step("all")).try_recv(), Ok(Ok(false)));
    let entries = [Entry { term: Term(1), index: LogIndex(1), kind: EntryKind::Empty, data: Bytes::new() }];
    let body = Body::Append { previous: LogPosition::default(), commit: LogIndex(0), entries: (&entries, &[]) };
    let append = Message { group: GroupId(GROUP), from: ReplicaId(2), to: ReplicaId(1), term: Term(1), body };
    sim.receive(link, &frames::message(&append));
    let finished = import(&mut sim, 1, ImportStep::End);
    sim.settle();
    assert!(sim.applied(GROUP).is_empty());
    assert_eq!(finished.try_recv(), Ok(Err(ControlError::SnapshotRejected)));
}
