//! Progress guarantees: cases in which a group could stall needlessly or continue without its data. Each rule that
//! prevents such a case has a test here, and a planted bug that the test finds.

use crate::house::House;
use crate::nodes::group_of;
use crate::rig::{Rig, config};
use crate::snapshots::{Leader, frame, introduced};
use bytes::Bytes;
use raftyard_raft::{
    Base, Configuration, ConfigurationError, GroupId, LogIndex, LogPosition, Member, MemberChange, NodeId, Raft,
    ReplicaId, Term,
};
use raftyard_runtime::CoreConfig;
use raftyard_runtime::core::core_of;
use raftyard_runtime::core::port::{CoreId, Input, LinkId};
use raftyard_runtime::group::GroupConfig;
use raftyard_runtime::mail::{ChangeError, Changed, Mail, NotChanged, Only, ReadMode};
use raftyard_runtime::wire::{
    FrameKind, Purpose, ReplacementAnswer, SnapshotBegin, SnapshotChunk, SnapshotEnd, TransferId,
};
use raftyard_storage::io::{Directory, WalId};
use raftyard_storage::sim::FaultTarget;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

const TIMES: (Duration, Duration) = (Duration::from_millis(20), Duration::from_millis(100));
/// The size of each snapshot in the cluster, whose logs retain a hundred entries.
const SNAPSHOT_BYTES: usize = 4_000;

fn member(replica: u64, node: u64) -> Member {
    Member { replica: ReplicaId(replica), node: NodeId(node) }
}

fn raft(house: &House, node: NodeId, group: GroupId) -> Option<&Raft> {
    house.cores.iter().filter(|((of, _), _)| *of == node).find_map(|(_, (core, _))| core.replica(group))
}

fn last(house: &House, node: NodeId, group: GroupId) -> u64 {
    raft(house, node, group).map_or(0, |raft| raft.last().index.0)
}

/// Writes one command per millisecond to a group, and returns how many were applied.
pub(crate) fn write(house: &mut House, group: GroupId, count: usize) -> usize {
    let mut answers = Vec::new();
    for _ in 0..count {
        if let Some((leader, _)) = house.leader(group) {
            answers.push(house.propose(leader, group));
        }
        house.pass(Duration::from_millis(1));
    }
    answers.iter().filter(|answer| matches!(answer.try_recv(), Ok(Ok(_)))).count()
}

fn change(
    house: &mut House,
    leader: NodeId,
    group: GroupId,
    changes: Vec<MemberChange>,
) -> Result<Changed, ChangeError> {
    let (reply, changed) = oneshot::channel();
    let mail = Mail::ChangeMembership { group, changes, context: Bytes::new(), reply };
    house.input((leader, core_of(group, 2)), Input::Mail(mail));
    house.pass(Duration::from_millis(1_200));
    changed.try_recv().expect("answered")
}

/// Creates a group of three. The returned nodes are the leader and then the followers.
pub(crate) fn a_group(handovers_per_second: u32) -> (House, GroupId, [NodeId; 3]) {
    a_group_on(0, handovers_per_second)
}

fn a_group_on(core: u16, handovers_per_second: u32) -> (House, GroupId, [NodeId; 3]) {
    a_group_in(House::configured(3, handovers_per_second, TIMES, |config| config.retain_entries = 100), core)
}

pub(crate) fn a_group_in(mut house: House, core: u16) -> (House, GroupId, [NodeId; 3]) {
    house.pictures.bytes.store(SNAPSHOT_BYTES, Ordering::Relaxed);
    let group = group_of(core);
    house.create(group);
    house.pass(Duration::from_millis(500));
    let (leader, _) = house.leader(group).expect("somebody leads");
    let others: Vec<NodeId> = [1, 2, 3].map(NodeId).into_iter().filter(|node| *node != leader).collect();
    (house, group, [leader, others[0], others[1]])
}

/// Like `a_group`, but the second node is down and needs entries that the others have compacted. From now on, each
/// snapshot takes `snapshot_millis` milliseconds.
fn one_lags(snapshot_millis: usize) -> (House, GroupId, [NodeId; 3]) {
    lag(a_group(0), snapshot_millis)
}

pub(crate) fn lag(
    (mut house, group, nodes): (House, GroupId, [NodeId; 3]),
    snapshot_millis: usize,
) -> (House, GroupId, [NodeId; 3]) {
    house.kill(nodes[1]);
    assert!(write(&mut house, group, 400) > 390);
    house.pass(Duration::from_millis(100));
    assert!(raft(&house, nodes[0], group).expect("it is up").base().position.index > LogIndex(100));
    let pace = SNAPSHOT_BYTES.checked_div(snapshot_millis).unwrap_or_default();
    house.pictures.pace.store(pace, Ordering::Relaxed);
    (house, group, nodes)
}

/// Two of three nodes are up and connected, and one of them needs a snapshot that takes ten election timeouts. If the
/// leader stepped down because it commits nothing, the transfer would have to start again.
fn a_majority_waits_for_a_snapshot() {
    let (mut house, group, [_, away, third]) = one_lags(2_000);
    house.start(away);
    house.pass(Duration::from_millis(40));
    house.kill(third);
    let (began, leader) = (house.now, house.leader(group));
    while write(&mut house, group, 10) == 0 {
        assert!(
            house.now.since(began) < Duration::from_secs(6),
            "nothing is committed, in term {:?}",
            house.leader(group)
        );
    }
    assert_eq!(house.leader(group), leader, "the leader has not changed");
}

/// During a snapshot transfer, the group writes ten times as many entries as its log retains.
fn a_log_keeps_what_comes_behind_a_snapshot() {
    let (mut house, group, [leader, away, _]) = one_lags(1_000);
    // The log is compacted immediately if the state machine is durable.
    house.pictures.durable.store(true, Ordering::Relaxed);
    house.start(away);
    assert!(write(&mut house, group, 2_500) > 2_490);
    let (all, has) = (last(&house, leader, group), last(&house, away, group));
    assert!(has + 20 > all, "it has {has} of {all} entries");
    let sent = house.cores[&(leader, core_of(group, 2))].0.counters().snapshots_sent;
    assert_eq!(sent, 1, "one was enough");
    house.pass(Duration::from_secs(11));
    write(&mut house, group, 10);
    let base = raft(&house, leader, group).expect("it leads").base().position.index.0;
    assert!(base + 300 > all, "the log is compacted once no peer needs it: it starts at {base} of {all}");
}

/// A follower waits for a snapshot while the leader pauses to move to another core, whose log then fails. The move
/// starts `turns` turns before the failure. Returns whether the move was aborted during the pause.
fn give_up_a_move(turns: usize) -> bool {
    let (mut house, group, [leader, away, _]) = one_lags(0);
    let (home, other) = ((leader, CoreId(0)), (leader, CoreId(1)));
    let waits = |house: &House| {
        let raft = raft(house, leader, group).expect("it is up");
        raft.peers().any(|peer| peer.member.node == away && peer.needs_snapshot)
    };
    while !waits(&house) {
        write(&mut house, group, 1);
    }
    let (reply, moved) = oneshot::channel();
    house.input(home, Input::Mail(Mail::MoveGroup { group, to: CoreId(1), reply }));
    for _ in 0..turns {
        house.turn(home);
        house.turn(other);
    }
    // Stall the disk, so that the last write stays in flight.
    house.stalled = Some(home);
    let _written = house.propose(leader, group);
    house.turn(home);
    let stands_still = raft(&house, leader, group).is_none();
    house.cores.get_mut(&other).expect("it is up").1.inject_fault(FaultTarget::Any, 0, 5);
    house.create(group_of(1));
    house.pass(Duration::from_millis(5));
    house.go_on();
    house.pass(Duration::from_millis(100));
    let given_up = matches!(moved.try_recv(), Ok(Err(_))) && raft(&house, leader, group).is_some();
    if !stands_still || !given_up {
        return false;
    }
    house.start(away);
    house.pass(Duration::from_secs(3));
    assert_eq!(last(&house, away, group), last(&house, leader, group), "the follower received no snapshot");
    true
}

fn a_follower_waits_through_a_move_that_is_given_up() {
    let tried = (0..12).filter(|turns| give_up_a_move(*turns)).count();
    assert!(tried > 0, "no move was aborted while its group was paused");
}

/// A restarted node receives from its leader before it can send replies.
fn what_was_said_of_a_snapshot_is_said_again() {
    // The first cores of two nodes connect before the other cores do.
    for core in [0, 1] {
        let (mut house, group, [leader, away, _]) = lag(a_group_on(core, 0), 0);
        // The snapshot is larger than the window of unacknowledged data.
        house.pictures.bytes.store(100_000, Ordering::Relaxed);
        house.no_way = Some((away, leader));
        house.start(away);
        house.pass(Duration::from_millis(500));
        house.no_way = None;
        house.pass(Duration::from_secs(2));
        assert_eq!(last(&house, away, group), last(&house, leader, group), "its leader does not know, core {core}");
    }
}

/// A core sends the snapshots of two groups one at a time. The final report on the first snapshot is lost, and the
/// second snapshot waits for that report.
fn the_last_word_on_a_snapshot_is_said_again() {
    let configure = |config: &mut CoreConfig| (config.retain_entries, config.snapshots_max) = (100, 1);
    let mut house = House::configured(3, 0, TIMES, configure);
    house.pictures.bytes.store(SNAPSHOT_BYTES, Ordering::Relaxed);
    // The first cores of two nodes connect before the other cores do.
    let groups = [1, 2].map(|nth| (1..).map(GroupId).filter(|&g| core_of(g, 2) == CoreId(1)).nth(nth).expect("many"));
    groups.into_iter().for_each(|group| house.create(group));
    house.pass(Duration::from_millis(500));
    let (leader, away) = (NodeId(1), NodeId(2));
    for group in groups {
        let (first, _) = house.leader(group).expect("somebody leads");
        house.transfer(first, group, leader);
    }
    house.pass(Duration::from_millis(200));
    house.kill(away);
    for group in groups {
        assert!(write(&mut house, group, 400) > 390);
    }
    house.no_way = Some((away, leader));
    house.start(away);
    house.pass(Duration::from_millis(500));
    house.no_way = None;
    house.pass(Duration::from_secs(2));
    for group in groups {
        assert_eq!(house.leader(group).map(|(node, _)| node), Some(leader));
        assert_eq!(last(&house, away, group), last(&house, leader, group), "group {group} waits");
    }
}

/// The state machine returns no snapshot when a peer needs one, and again when its log has grown too long.
fn a_machine_is_asked_again_for_a_snapshot() {
    let (mut house, group, [leader, away, _]) = one_lags(0);
    house.pictures.refused.store(1, Ordering::Relaxed);
    house.start(away);
    house.pass(Duration::from_secs(2));
    assert_eq!(house.pictures.refused.load(Ordering::Relaxed), 0);
    assert_eq!(last(&house, away, group), last(&house, leader, group), "it got none later");
    house.pictures.refused.store(3, Ordering::Relaxed);
    write(&mut house, group, 1_500);
    let (base, all) =
        (raft(&house, leader, group).expect("it leads").base().position.index.0, last(&house, leader, group));
    assert!(base + 700 > all, "the log is never compacted: it starts at {base} of {all}");
}

/// A replica rejects every snapshot, so the leader backs off between its attempts.
fn a_peer_that_takes_no_snapshot_is_seldom_offered_one() {
    let (mut house, group, [leader, other, _]) = a_group(0);
    fail(&mut house, other, group);
    assert!(write(&mut house, group, 400) > 390);
    house.pass(Duration::from_secs(1));
    let failed = |house: &House| house.cores[&(leader, core_of(group, 2))].0.counters().snapshots_failed;
    let before = failed(&house);
    house.pass(Duration::from_secs(10));
    let attempts = failed(&house) - before;
    assert!((1..8).contains(&attempts), "{attempts} attempts in ten seconds in which nothing was written");
}

/// Makes the group's state machine panic on a node.
fn fail(house: &mut House, node: NodeId, group: GroupId) {
    house.fails[&node].store(true, Ordering::Relaxed);
    let (mode, query, reply) = (ReadMode::Follower, Bytes::new(), oneshot::channel().0);
    house.input((node, core_of(group, 2)), Input::Mail(Mail::Read { group, mode, query, reply }));
    house.pass(Duration::from_millis(100));
    assert!(raft(house, node, group).is_none(), "it failed there");
}

/// A change would replace the only other voter with a new replica on the same node. The joint configuration needs both
/// replicas, but a node can host only one replica per group.
fn a_change_that_needs_two_replicas_on_a_node_is_refused() {
    let mut house = House::new(2, 0);
    let group = group_of(0);
    house.create(group);
    house.pass(Duration::from_millis(500));
    let (leader, _) = house.leader(group).expect("somebody leads");
    let other = 3 - leader.0;
    let changes = vec![MemberChange::Remove(ReplicaId(other)), MemberChange::AddVoter(member(3, other))];
    let refused = change(&mut house, leader, group, changes);
    let why = NotChanged::Configuration(ConfigurationError::NodeTwice(NodeId(other)));
    assert_eq!(refused, Err(ChangeError::NotChanged(why)));
    assert!(write(&mut house, group, 10) > 0, "the group keeps serving");
}

/// Ten groups have lost their majority while they hold the maximum amount of uncommitted data. In total, that exceeds
/// the core's log memory.
fn groups_without_a_majority_leave_room_for_others() {
    let mut house = House::configured(3, 0, TIMES, |config| config.log_bytes_max = 100_000);
    let groups: Vec<GroupId> = (1..).map(GroupId).filter(|&group| core_of(group, 2) == CoreId(0)).take(11).collect();
    let (healthy, others) = groups.split_first().expect("many");
    for &group in &groups {
        let nodes = if group == *healthy { 1..=3 } else { 1..=2 };
        let configuration = Configuration::new(nodes.clone().map(|n| member(n, n)).collect()).expect("distinct nodes");
        for node in nodes.map(NodeId) {
            let preferred_leader = Some(NodeId(1));
            let config = GroupConfig { group, configuration: configuration.clone(), preferred_leader };
            house.input((node, CoreId(0)), Input::Mail(Mail::CreateGroup { config, reply: oneshot::channel().0 }));
        }
    }
    house.pass(Duration::from_millis(500));
    assert!(groups.iter().all(|group| house.leader(*group).is_some_and(|(node, _)| node == NodeId(1))));
    let propose = |house: &mut House, group: GroupId| {
        let (reply, answer) = oneshot::channel();
        let mail = Mail::Propose { group, data: vec![7; 4_000].into(), reply };
        house.input((NodeId(1), CoreId(0)), Input::Mail(mail));
        answer
    };
    house.kill(NodeId(2));
    for _ in 0..5 {
        others.iter().for_each(|&group| drop(propose(&mut house, group)));
        house.pass(Duration::from_millis(1));
    }
    house.pass(Duration::from_secs(1));
    let written = propose(&mut house, *healthy);
    house.pass(Duration::from_millis(50));
    let written = written.try_recv().expect("answered");
    assert!(written.is_ok(), "two of its three replicas live: {written:?}");
    // The groups keep the proposals on disk, and commit them once they have a majority again.
    house.start(NodeId(2));
    house.pass(Duration::from_secs(2));
    for &group in others {
        let raft = raft(&house, NodeId(2), group).expect("it is up");
        assert!(raft.commit() == raft.last().index && raft.applied() == raft.commit(), "{raft:?}");
        assert!(raft.last().index >= LogIndex(3), "the proposals were lost");
    }
}

/// Sends the start of a snapshot from node 2, which leads in the given term.
fn begin(rig: &mut Rig, link: LinkId, transfer: TransferId, at: (u64, u64), members: &[u64]) {
    let configuration = Configuration::new(members.iter().map(|&n| member(n, n)).collect()).expect("distinct nodes");
    let position = LogPosition { index: LogIndex(at.0), term: Term(at.1) };
    let base = Base { position, configuration: Arc::new(configuration), configuration_index: LogIndex(60) };
    let (group, from, to) = (GroupId(1), ReplicaId(2), ReplicaId(1));
    let begin = SnapshotBegin { transfer, group, from, to, term: Term(at.1), base };
    rig.bytes(link, &frame(FrameKind::SnapshotBegin, &[], |body| begin.write(body)));
}

fn piece(rig: &mut Rig, link: LinkId, transfer: TransferId, offset: u64, piece: &[u8]) {
    let chunk = SnapshotChunk { transfer, offset };
    rig.bytes(link, &frame(FrameKind::SnapshotChunk, piece, |body| chunk.write(body)));
}

fn end(rig: &mut Rig, link: LinkId, transfer: TransferId, whole: &[u8]) {
    let end = SnapshotEnd { transfer, bytes: whole.len() as u64, checksum: crc32c::crc32c(whole) };
    rig.bytes(link, &frame(FrameKind::SnapshotEnd, &[], |body| end.write(body)));
}

/// The leader of term 4 does not know that it was deposed, and starts to send a snapshot while the leader of term 5 is
/// sending one.
fn an_earlier_leader_ends_no_snapshot() {
    let mut rig = Rig::new(config());
    rig.create_group_with(1, &[1, 2]).expect("a new group");
    let link = introduced(&mut rig, Purpose::Snapshots);
    let (transfer, late) = (TransferId(11), TransferId(12));
    for (index, knows_term) in [(90, false), (120, true)] {
        begin(&mut rig, link, transfer, (index, 5), &[1, 2]);
        piece(&mut rig, link, transfer, 0, b"one\n");
        begin(&mut rig, link, late, (index - 10, 4), &[1, 2]);
        piece(&mut rig, link, transfer, 4, b"two");
        end(&mut rig, link, transfer, b"one\ntwo");
        let applied = rig.status(1).expect("there").applied_index;
        assert_eq!(applied, LogIndex(index), "the replica is in term 5: {knows_term}");
    }
}

/// The power fails after a state machine has installed a snapshot, but before the log records that. The snapshot
/// contains new members, and the state machine reports only its position.
fn a_replica_goes_by_the_members_of_its_snapshot() {
    let mut rig = Rig::new(config());
    rig.machines_on_disk();
    rig.machines_tell_no_members();
    rig.create_group_with(1, &[1, 2]).expect("a new group");
    rig.settle();
    let link = introduced(&mut rig, Purpose::Snapshots);
    let transfer = TransferId(11);
    begin(&mut rig, link, transfer, (70, 5), &[1, 2, 3, 4]);
    piece(&mut rig, link, transfer, 0, b"one");
    rig.hold_disk = true;
    end(&mut rig, link, transfer, b"one");
    while rig.applied(1).is_empty() {
        assert!(rig.finish_io(), "the disk has nothing more to do");
        rig.turn();
    }
    rig.restart();
    rig.hold_disk = false;
    for _ in 0..2 {
        let status = rig.status(1).expect("there");
        assert_eq!(status.applied_index, LogIndex(70));
        let members = status.configuration.members();
        assert_eq!((members.len(), status.configuration_index), (4, LogIndex(60)), "{members:?}");
        rig.restart();
    }
}

/// A state machine stores the position of its last command and the latest membership. That membership comes from a
/// change after the last command.
#[test]
fn a_node_starts_when_its_last_entry_is_a_membership_change() {
    let mut rig = Rig::new(config());
    rig.machines_on_disk();
    rig.create_group_with(1, &[1, 2]).expect("a new group");
    rig.settle();
    let leader = Leader::new(&mut rig);
    leader.send(&mut rig);
    rig.machine_knows_later_members(GroupId(1), LogIndex(71));
    rig.restart();
    assert_eq!(rig.status(1).expect("there").applied_index, LogIndex(70));
}

/// A group is removed, and its state machine panics when it is dropped.
fn a_machine_that_panics_at_its_end_stops_nobody() {
    let mut rig = Rig::new(config());
    rig.create_group(1, 1).expect("a new group");
    rig.a_machine_ends_badly();
    let removed = rig.remove_anyway(1);
    rig.settle();
    assert_eq!(removed.try_recv().expect("answered"), Ok(()));
    rig.create_group(2, 1).expect("in its place");
    // The first state machine was destroyed. The second is only dropped, together with its core.
    rig.a_machine_ends_badly();
    rig.restart();
    assert_eq!(rig.core().replicas().count(), 1);
}

/// A group moves to a core whose disk hangs `turns` turns after the move starts. Returns whether the group was paused
/// at that time.
fn move_to_a_disk_that_hangs(turns: usize) -> bool {
    let mut house = House::new(1, 0);
    let (group, home, other) = (group_of(0), (NodeId(1), CoreId(0)), (NodeId(1), CoreId(1)));
    house.create(group);
    house.pass(Duration::from_millis(300));
    let (reply, moved) = oneshot::channel();
    house.input(home, Input::Mail(Mail::MoveGroup { group, to: other.1, reply }));
    for _ in 0..turns {
        house.turn(home);
        house.turn(other);
    }
    house.stalled = Some(other);
    let mut waiting = Vec::new();
    for _ in 0..20 {
        waiting.push(house.propose(NodeId(1), group));
        house.pass(Duration::from_millis(1));
    }
    let stands_still = raft(&house, NodeId(1), group).is_none();
    let (reply, unhealthy) = oneshot::channel();
    house.input(home, Input::Mail(Mail::StatusQuery { only: Only::Unhealthy, reply }));
    house.pass(Duration::from_millis(1));
    assert_eq!(unhealthy.try_recv(), Ok(Ok(Vec::new())), "nothing is wrong with a group that moves");
    house.pass(Duration::from_millis(1_100));
    let silent = waiting.iter().filter(|answer| answer.try_recv() == Err(oneshot::TryRecvError::Empty)).count();
    assert_eq!(silent, 0, "of {} proposals have no reply, {turns} turns after the move started", waiting.len());
    house.go_on();
    house.pass(Duration::from_millis(50));
    assert_eq!(moved.try_recv(), Ok(Ok(())), "it gets there as soon as it can");
    assert!(write(&mut house, group, 5) > 0, "the group resumes serving");
    stands_still
}

/// A request to a moving group gets a reply within the proposal timeout.
fn whoever_waits_for_a_group_on_its_way_is_told() {
    let stood_still = (0..12).filter(|turns| move_to_a_disk_that_hangs(*turns)).count();
    assert!(stood_still > 0, "the disk never hung while the group was paused");
}

/// Replies to every replacement request that the core may have sent, with the highest replica id that the group has
/// had.
pub(crate) fn tell_highest(rig: &mut Rig, link: LinkId, highest: u64) {
    highest_said(highest).for_each(|answer| rig.bytes(link, &answer));
}

pub(crate) fn highest_said(highest: u64) -> impl Iterator<Item = Vec<u8>> {
    (0..8).map(move |token| {
        let answer = ReplacementAnswer { group: GroupId(1), token, highest: ReplicaId(highest) };
        frame(FrameKind::ReplacementAnswer, &[], |body| body.extend_from_slice(&answer.encode()))
    })
}

/// The group has had replicas 1 to 3. This node's replica was lost, and replica 4 was created to replace it. The disk
/// then also loses replica 4, before the group has learned of it.
fn a_replacement_that_is_lost_is_replaced() {
    let mut rig = Rig::new(config());
    let content = |rig: &Rig| {
        let files = rig.disk.paths(Directory::Wal(WalId(0))).into_iter();
        files.map(|file| (file, rig.disk.content(file).unwrap_or_default().to_vec())).collect::<Vec<_>>()
    };
    // The next segment must be prepared first, or its header would be lost too.
    rig.settle();
    let before = content(&rig);
    rig.join_group(1, 4).expect("a new replica");
    let after = content(&rig);
    rig.create_group(2, 1).expect("another group");
    rig.pass(Duration::from_millis(500));
    for (file, after) in after {
        let before = before.iter().find(|(known, _)| *known == file).map_or(&[][..], |(_, before)| before);
        let written = |at: &usize| before.get(*at).copied().unwrap_or_default() != after[*at];
        let lost: Vec<usize> = (0..after.len()).filter(written).collect();
        if !lost.is_empty() {
            rig.disk.damage(file, |bytes| lost.iter().for_each(|&at| bytes[at] = 0));
        }
    }
    rig.restart();
    assert_eq!(rig.status(1).expect("there").replica, ReplicaId(4), "the log still has a record of the replica");
    let link = introduced(&mut rig, Purpose::Messages);
    rig.pass(Duration::from_millis(300));
    tell_highest(&mut rig, link, 3);
    assert_eq!(rig.status(1).expect("there").replica, ReplicaId(5));
}

/// A state machine locks its files for as long as it is open.
fn a_replica_is_replaced_whose_machine_locks_its_files() {
    let mut rig = Rig::new(config());
    rig.machines_lock();
    let link = introduced(&mut rig, Purpose::Messages);
    rig.join_group(1, 3).expect("a new replica");
    tell_highest(&mut rig, link, 5);
    assert_eq!(rig.status(1).expect("there").replica, ReplicaId(6));
    let removed = rig.remove_anyway(1);
    rig.settle();
    assert_eq!(removed.try_recv().expect("answered"), Ok(()));
    rig.join_group(1, 7).expect("it comes back, with the same files");
}

/// The preferred leader's node is healthy, but its replica has failed.
fn a_group_is_not_handed_to_a_replica_that_failed() {
    let (mut house, group, [first, next, _]) = a_group(100);
    house.transfer(first, group, next);
    house.pass(Duration::from_millis(100));
    assert_eq!(house.leader(group).map(|(node, _)| node), Some(next));
    fail(&mut house, first, group);
    // A group that is never idle is transferred after thirty election timeouts.
    house.pass(Duration::from_secs(10));
    let failed = house.cores[&(next, core_of(group, 2))].0.counters().handovers_failed;
    assert_eq!((failed, house.leader(group).map(|(node, _)| node)), (0, Some(next)));
}

/// A member is removed while its node is down, so no leader contacts it again. It must learn of its removal within
/// `patience`.
fn missed_its_removal(demoted: &[NodeId], patience: Duration) {
    let (mut house, group, [leader, away, _]) = a_group(0);
    for node in demoted {
        change(&mut house, leader, group, vec![MemberChange::Demote(ReplicaId(node.0))]).expect("all live");
    }
    house.kill(away);
    let removal = vec![MemberChange::Remove(ReplicaId(away.0))];
    change(&mut house, leader, group, removal).expect("two of three nodes are up");
    house.start(away);
    house.pass(patience);
    let (reply, removed) = oneshot::channel();
    house.input((away, core_of(group, 2)), Input::Mail(Mail::RemoveGroup { group, anyway: false, reply }));
    house.pass(Duration::from_millis(10));
    assert_eq!(removed.try_recv().expect("answered"), Ok(()));
}

fn a_replica_that_missed_its_removal_can_be_removed() {
    missed_its_removal(&[], Duration::from_secs(1));
}

/// A learner never campaigns, so it has no other reason to contact the members.
fn a_learner_that_missed_its_removal_can_be_removed() {
    let (_, _, [_, away, other]) = a_group(0);
    // After a restart, only a later change proves that the learner's own demotion is committed. Without that proof, it
    // would campaign.
    missed_its_removal(&[away, other], Duration::from_secs(5));
}

macro_rules! tests {
    ($($check:ident finds $bug:ident,)+) => {
        /// Checks that a test fails when its rule is removed. `scripts/bugs.sh` runs this in a separate process.
        #[cfg(raftyard_planted)]
        #[test]
        fn planted_bugs_of_cores_are_found_where_groups_stand_still() {
            use raftyard_raft::planted::{Bug, plant};
            const BUGS: &[Bug] = &[
                Bug::MembersOfOldLog,
                Bug::PlaceNotFree,
                Bug::HelpNotAwaited,
                Bug::AnsweredOnce,
                Bug::CutUnderSnapshot,
                Bug::WaitForgotten,
                Bug::NoneForEver,
                Bug::LateSnapshotHeard,
                Bug::OfferedAtOnce,
                Bug::UncommittedStay,
                Bug::EndNotContained,
                Bug::MoveAwaited,
                Bug::SameReplacement,
                Bug::OpenedTwice,
                Bug::HandedToFailed,
                Bug::RemovedStays,
                Bug::LearnerNotTold,
            ];
            let checks: &[(Bug, fn())] = &[$((Bug::$bug, $check)),+];
            for bug in BUGS {
                let (_, check) = checks.iter().find(|(found, _)| found == bug).expect("each has a test");
                plant(Some(*bug));
                let found = std::panic::catch_unwind(check).is_err();
                plant(None);
                println!("{bug:?} {}", if found { "is found" } else { "is not found" });
                assert!(found, "{bug:?} is not found");
            }
        }

        mod each {
            $(#[test]
            fn $check() {
                super::$check();
            })+
        }
    };
}

tests! {
    a_replica_goes_by_the_members_of_its_snapshot finds MembersOfOldLog,
    a_change_that_needs_two_replicas_on_a_node_is_refused finds PlaceNotFree,
    a_majority_waits_for_a_snapshot finds HelpNotAwaited,
    a_log_keeps_what_comes_behind_a_snapshot finds CutUnderSnapshot,
    a_follower_waits_through_a_move_that_is_given_up finds WaitForgotten,
    a_machine_is_asked_again_for_a_snapshot finds NoneForEver,
    what_was_said_of_a_snapshot_is_said_again finds AnsweredOnce,
    the_last_word_on_a_snapshot_is_said_again finds AnsweredOnce,
    an_earlier_leader_ends_no_snapshot finds LateSnapshotHeard,
    a_peer_that_takes_no_snapshot_is_seldom_offered_one finds OfferedAtOnce,
    groups_without_a_majority_leave_room_for_others finds UncommittedStay,
    a_machine_that_panics_at_its_end_stops_nobody finds EndNotContained,
    whoever_waits_for_a_group_on_its_way_is_told finds MoveAwaited,
    a_replacement_that_is_lost_is_replaced finds SameReplacement,
    a_replica_is_replaced_whose_machine_locks_its_files finds OpenedTwice,
    a_group_is_not_handed_to_a_replica_that_failed finds HandedToFailed,
    a_replica_that_missed_its_removal_can_be_removed finds RemovedStays,
    a_learner_that_missed_its_removal_can_be_removed finds LearnerNotTold,
}
