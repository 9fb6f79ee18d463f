//! Progress guarantees: cases in which a group could stall needlessly or continue without its data. Each rule that
//! prevents such a case has a test here, and a planted bug that the test finds.

use crate::harness::{
    SNAPSHOT_BYTES, ScriptedLeader, SimCluster, SingleCore, change_members, config, fail_replica, frames,
    group_on_core, groups_on_core, make_follower_lag, member, three_replicas, three_replicas_in, three_replicas_on,
    with_lagging_follower, write_commands,
};
use raftyard_raft::{
    Base, Configuration, ConfigurationError, GroupId, LogIndex, LogPosition, Member, MemberChange, NodeId, ReplicaId,
    Term,
};
use raftyard_runtime::CoreConfig;
use raftyard_runtime::core::core_of;
use raftyard_runtime::core::port::{CoreId, Input, LinkId};
use raftyard_runtime::group::GroupConfig;
use raftyard_runtime::mail::{ChangeError, Mail, NotChanged, Only};
use raftyard_runtime::wire::{FrameKind, Purpose, SnapshotBegin, SnapshotChunk, SnapshotEnd, TransferId};
use raftyard_storage::io::{Directory, WalId};
use raftyard_storage::sim::SimDisk;
use std::sync::Arc;
use std::time::Duration;

/// Two of three nodes are up and connected, and one of them needs a snapshot that takes ten election timeouts. If the
/// leader stepped down because it commits nothing, the transfer would have to start again.
#[test]
pub(crate) fn a_leader_does_not_step_down_while_its_majority_waits_for_a_snapshot() {
    let (mut cluster, group, [_, absent, third]) = with_lagging_follower(2_000);
    cluster.start(absent);
    cluster.advance(Duration::from_millis(40));
    cluster.kill(third);
    let (start, leader) = (cluster.now, cluster.leader(group));
    while write_commands(&mut cluster, group, 10) == 0 {
        assert!(
            cluster.now.since(start) < Duration::from_secs(6),
            "nothing is committed, in term {:?}",
            cluster.leader(group)
        );
    }
    assert_eq!(cluster.leader(group), leader, "the leader has not changed");
}

/// During a snapshot transfer, the group writes ten times as many entries as its log retains.
#[test]
pub(crate) fn a_log_retains_the_entries_after_a_snapshot_in_transfer() {
    let (mut cluster, group, [leader, absent, _]) = with_lagging_follower(1_000);
    // The log is compacted immediately if the state machine is durable.
    cluster.echo.settings().durable = true;
    cluster.start(absent);
    assert!(write_commands(&mut cluster, group, 2_500) > 2_490);
    let (leader_last, follower_last) = (cluster.last_index(leader, group), cluster.last_index(absent, group));
    assert!(follower_last + 20 > leader_last, "it has {follower_last} of {leader_last} entries");
    let sent = cluster.cores[&(leader, core_of(group, 2))].counters().snapshots_sent;
    assert_eq!(sent, 1, "one was enough");
    cluster.advance(Duration::from_secs(11));
    write_commands(&mut cluster, group, 10);
    let base = cluster.raft(leader, group).expect("the node is the leader").base().position.index.0;
    assert!(
        base + 300 > leader_last,
        "the log is compacted once no peer needs it: it starts at {base} of {leader_last}"
    );
}

/// A follower waits for a snapshot while the leader pauses to move to another core, whose log then fails. The move
/// starts `turns` turns before the failure. Returns whether the move was aborted during the pause.
fn abort_a_move(turns: usize) -> bool {
    let (mut cluster, group, [leader, absent, _]) = with_lagging_follower(0);
    let (home, other) = ((leader, CoreId(0)), (leader, CoreId(1)));
    let needs_snapshot = |cluster: &SimCluster| {
        let raft = cluster.raft(leader, group).expect("the replica is running");
        raft.peers().any(|peer| peer.member.node == absent && peer.needs_snapshot)
    };
    while !needs_snapshot(&cluster) {
        write_commands(&mut cluster, group, 1);
    }
    let (reply, moved) = oneshot::channel();
    cluster.input(home, Input::Mail(Mail::MoveGroup { group, to: CoreId(1), reply }));
    for _ in 0..turns {
        cluster.turn(home);
        cluster.turn(other);
    }
    // Stall the disk, so that the last write stays in flight.
    cluster.stalled_disk = Some(home);
    let _written = cluster.propose(leader, group);
    cluster.turn(home);
    let is_paused = cluster.raft(leader, group).is_none();
    cluster.fail_disk(other);
    cluster.create_group(group_on_core(1));
    cluster.advance(Duration::from_millis(5));
    cluster.resume_disk();
    cluster.advance(Duration::from_millis(100));
    let is_aborted = matches!(moved.try_recv(), Ok(Err(_))) && cluster.raft(leader, group).is_some();
    if !is_paused || !is_aborted {
        return false;
    }
    cluster.start(absent);
    cluster.advance(Duration::from_secs(3));
    assert_eq!(
        cluster.last_index(absent, group),
        cluster.last_index(leader, group),
        "the follower received no snapshot"
    );
    true
}

#[test]
pub(crate) fn a_follower_gets_its_snapshot_after_the_leaders_move_is_aborted() {
    let aborted_runs = (0..12).filter(|turns| abort_a_move(*turns)).count();
    assert!(aborted_runs > 0, "no move was aborted while its group was paused");
}

/// A restarted node receives from its leader before it can send replies.
#[test]
pub(crate) fn snapshot_progress_is_reported_again_when_the_leader_becomes_reachable() {
    // The first cores of two nodes connect before the other cores do.
    for core in [0, 1] {
        let (mut cluster, group, [leader, absent, _]) = make_follower_lag(three_replicas_on(core), 0);
        // The snapshot is larger than the window of unacknowledged data.
        cluster.echo.settings().snapshot_bytes = 100_000;
        cluster.network.blocked_dial = Some((absent, leader));
        cluster.start(absent);
        cluster.advance(Duration::from_millis(500));
        cluster.network.blocked_dial = None;
        cluster.advance(Duration::from_secs(2));
        assert_eq!(
            cluster.last_index(absent, group),
            cluster.last_index(leader, group),
            "its leader does not know, core {core}"
        );
    }
}

/// A core sends the snapshots of two groups one at a time. The final report on the first snapshot is lost, and the
/// second snapshot waits for that report.
#[test]
pub(crate) fn snapshot_completion_is_reported_again_when_the_leader_becomes_reachable() {
    let configure = |config: &mut CoreConfig| (config.retain_entries, config.snapshots_max) = (100, 1);
    let mut cluster = SimCluster::with_config(3, configure);
    cluster.echo.settings().snapshot_bytes = SNAPSHOT_BYTES;
    // The first cores of two nodes connect before the other cores do.
    let groups = [1, 2].map(|nth| groups_on_core(1, 3)[nth]);
    groups.into_iter().for_each(|group| cluster.create_group(group));
    cluster.advance(Duration::from_millis(500));
    let (leader, absent) = (NodeId(1), NodeId(2));
    for group in groups {
        let (first, _) = cluster.leader(group).expect("the group has a leader");
        cluster.transfer(first, group, leader);
    }
    cluster.advance(Duration::from_millis(200));
    cluster.kill(absent);
    for group in groups {
        assert!(write_commands(&mut cluster, group, 400) > 390);
    }
    cluster.network.blocked_dial = Some((absent, leader));
    cluster.start(absent);
    cluster.advance(Duration::from_millis(500));
    cluster.network.blocked_dial = None;
    cluster.advance(Duration::from_secs(2));
    for group in groups {
        assert_eq!(cluster.leader(group).map(|(node, _)| node), Some(leader));
        assert_eq!(cluster.last_index(absent, group), cluster.last_index(leader, group), "group {group} waits");
    }
}

/// The state machine returns no snapshot when a peer needs one, and again when its log has grown too long.
#[test]
pub(crate) fn a_state_machine_that_returned_no_snapshot_is_asked_again() {
    let (mut cluster, group, [leader, absent, _]) = with_lagging_follower(0);
    cluster.echo.settings().snapshots_to_reject = 1;
    cluster.start(absent);
    cluster.advance(Duration::from_secs(2));
    assert_eq!(cluster.echo.settings().snapshots_to_reject, 0);
    assert_eq!(cluster.last_index(absent, group), cluster.last_index(leader, group), "it got none later");
    cluster.echo.settings().snapshots_to_reject = 3;
    write_commands(&mut cluster, group, 1_500);
    let (base, leader_last) = (
        cluster.raft(leader, group).expect("the node is the leader").base().position.index.0,
        cluster.last_index(leader, group),
    );
    assert!(base + 700 > leader_last, "the log is never compacted: it starts at {base} of {leader_last}");
}

/// A replica rejects every snapshot, so the leader backs off between its attempts.
#[test]
pub(crate) fn a_leader_backs_off_when_a_peer_rejects_snapshots() {
    let (mut cluster, group, [leader, other, _]) = three_replicas();
    fail_replica(&mut cluster, other, group);
    assert!(write_commands(&mut cluster, group, 400) > 390);
    cluster.advance(Duration::from_secs(1));
    let failed = |cluster: &SimCluster| cluster.cores[&(leader, core_of(group, 2))].counters().snapshots_failed;
    let before = failed(&cluster);
    cluster.advance(Duration::from_secs(10));
    let attempts = failed(&cluster) - before;
    assert!((1..8).contains(&attempts), "{attempts} attempts in ten seconds in which nothing was written");
}

/// A change would replace the only other voter with a new replica on the same node. The joint configuration needs both
/// replicas, but a node can host only one replica per group.
#[test]
pub(crate) fn a_change_that_needs_two_replicas_on_one_node_is_rejected() {
    let mut cluster = SimCluster::new(2);
    let group = group_on_core(0);
    cluster.create_group(group);
    cluster.advance(Duration::from_millis(500));
    let (leader, _) = cluster.leader(group).expect("the group has a leader");
    let other = 3 - leader.0;
    let changes = vec![
        MemberChange::Remove(ReplicaId(other)),
        MemberChange::AddVoter(Member { replica: ReplicaId(3), node: NodeId(other) }),
    ];
    let rejected = change_members(&mut cluster, leader, group, changes);
    let reason = NotChanged::Configuration(ConfigurationError::NodeTwice(NodeId(other)));
    assert_eq!(rejected, Err(ChangeError::NotChanged(reason)));
    assert!(write_commands(&mut cluster, group, 10) > 0, "the group keeps serving");
}

/// Ten groups have lost their majority while they hold the maximum amount of uncommitted data. In total, that exceeds
/// the core's log memory.
#[test]
pub(crate) fn groups_without_a_majority_do_not_exhaust_the_log_memory() {
    let mut cluster = SimCluster::with_config(3, |config| config.log_bytes_max = 100_000);
    let groups = groups_on_core(0, 11);
    let (healthy, others) = groups.split_first().expect("many");
    for &group in &groups {
        let nodes = if group == *healthy { 1..=3 } else { 1..=2 };
        let configuration = Configuration::new(nodes.clone().map(member).collect()).expect("distinct nodes");
        for node in nodes.map(NodeId) {
            let preferred_leader = Some(NodeId(1));
            let config = GroupConfig { group, configuration: configuration.clone(), preferred_leader };
            cluster.input((node, CoreId(0)), Input::Mail(Mail::CreateGroup { config, reply: oneshot::channel().0 }));
        }
    }
    cluster.advance(Duration::from_millis(500));
    assert!(groups.iter().all(|group| cluster.leader(*group).is_some_and(|(node, _)| node == NodeId(1))));
    let propose = |cluster: &mut SimCluster, group: GroupId| {
        let (reply, response) = oneshot::channel();
        let mail = Mail::Propose { group, data: vec![7; 4_000].into(), reply };
        cluster.input((NodeId(1), CoreId(0)), Input::Mail(mail));
        response
    };
    cluster.kill(NodeId(2));
    for _ in 0..5 {
        others.iter().for_each(|&group| drop(propose(&mut cluster, group)));
        cluster.advance(Duration::from_millis(1));
    }
    cluster.advance(Duration::from_secs(1));
    let written = propose(&mut cluster, *healthy);
    cluster.advance(Duration::from_millis(50));
    let written = written.try_recv().expect("the request has completed");
    assert!(written.is_ok(), "two of its three replicas live: {written:?}");
    // The groups keep the proposals on disk, and commit them once they have a majority again.
    cluster.start(NodeId(2));
    cluster.advance(Duration::from_secs(2));
    for &group in others {
        let raft = cluster.raft(NodeId(2), group).expect("the replica is running");
        assert!(raft.commit() == raft.last().index && raft.applied() == raft.commit(), "{raft:?}");
        assert!(raft.last().index >= LogIndex(3), "the proposals were lost");
    }
}

/// Sends the start of a snapshot from node 2, which leads in the given term.
fn send_begin(sim: &mut SingleCore, link: LinkId, transfer: TransferId, at: (u64, u64), members: &[u64]) {
    let configuration = Configuration::new(members.iter().copied().map(member).collect()).expect("distinct nodes");
    let position = LogPosition { index: LogIndex(at.0), term: Term(at.1) };
    let base = Base { position, configuration: Arc::new(configuration), configuration_index: LogIndex(60) };
    let (group, from, to) = (GroupId(1), ReplicaId(2), ReplicaId(1));
    let begin = SnapshotBegin { transfer, group, from, to, term: Term(at.1), base };
    sim.receive(link, &frames::encode(FrameKind::SnapshotBegin, &[], |body| begin.write(body)));
}

fn send_chunk(sim: &mut SingleCore, link: LinkId, transfer: TransferId, offset: u64, data: &[u8]) {
    let chunk = SnapshotChunk { transfer, offset };
    sim.receive(link, &frames::encode(FrameKind::SnapshotChunk, data, |body| chunk.write(body)));
}

fn send_end(sim: &mut SingleCore, link: LinkId, transfer: TransferId, snapshot: &[u8]) {
    let end = SnapshotEnd { transfer, bytes: snapshot.len() as u64, checksum: crc32c::crc32c(snapshot) };
    sim.receive(link, &frames::encode(FrameKind::SnapshotEnd, &[], |body| end.write(body)));
}

/// The leader of term 4 does not know that it was deposed, and starts to send a snapshot while the leader of term 5 is
/// sending one.
#[test]
pub(crate) fn a_deposed_leader_does_not_abort_the_current_leaders_snapshot() {
    let mut sim = SingleCore::new(config());
    sim.create_group_with(1, &[1, 2]).expect("a new group");
    let link = sim.connect_peer(Purpose::Snapshots);
    let (transfer, stale) = (TransferId(11), TransferId(12));
    for (index, knows_term) in [(90, false), (120, true)] {
        send_begin(&mut sim, link, transfer, (index, 5), &[1, 2]);
        send_chunk(&mut sim, link, transfer, 0, b"one\n");
        send_begin(&mut sim, link, stale, (index - 10, 4), &[1, 2]);
        send_chunk(&mut sim, link, transfer, 4, b"two");
        send_end(&mut sim, link, transfer, b"one\ntwo");
        let applied = sim.status(1).expect("the group exists").applied_index;
        assert_eq!(applied, LogIndex(index), "the replica is in term 5: {knows_term}");
    }
}

/// The power fails after a state machine has installed a snapshot, but before the log records that. The snapshot
/// contains new members, and the state machine reports only its position.
#[test]
pub(crate) fn a_replica_uses_the_membership_of_its_snapshot_after_a_crash() {
    let mut sim = SingleCore::new(config());
    sim.machines.enable_storage();
    sim.machines.omit_membership();
    sim.create_group_with(1, &[1, 2]).expect("a new group");
    sim.settle();
    let link = sim.connect_peer(Purpose::Snapshots);
    let transfer = TransferId(11);
    send_begin(&mut sim, link, transfer, (70, 5), &[1, 2, 3, 4]);
    send_chunk(&mut sim, link, transfer, 0, b"one");
    sim.hold_disk = true;
    send_end(&mut sim, link, transfer, b"one");
    while sim.applied(1).is_empty() {
        assert!(sim.complete_io(), "the disk has nothing more to do");
        sim.turn();
    }
    sim.restart();
    sim.hold_disk = false;
    for _ in 0..2 {
        let status = sim.status(1).expect("the group exists");
        assert_eq!(status.applied_index, LogIndex(70));
        let members = status.configuration.members();
        assert_eq!((members.len(), status.configuration_index), (4, LogIndex(60)), "{members:?}");
        sim.restart();
    }
}

/// A state machine stores the position of its last command and the latest membership. That membership comes from a
/// change after the last command.
#[test]
fn a_node_starts_when_its_last_entry_is_a_membership_change() {
    let mut sim = SingleCore::new(config());
    sim.machines.enable_storage();
    sim.create_group_with(1, &[1, 2]).expect("a new group");
    sim.settle();
    let leader = ScriptedLeader::connect(&mut sim);
    leader.send_snapshot(&mut sim);
    sim.machines.set_configuration_index(GroupId(1), LogIndex(71));
    sim.restart();
    assert_eq!(sim.status(1).expect("the group exists").applied_index, LogIndex(70));
}

/// A group is removed, and its state machine panics when it is dropped.
#[test]
pub(crate) fn a_panic_while_dropping_a_state_machine_does_not_stop_the_core() {
    let mut sim = SingleCore::new(config());
    sim.create_group(1, 1).expect("a new group");
    sim.machines.panic_on_next_drop();
    let removed = sim.force_remove(1);
    sim.settle();
    assert_eq!(removed.try_recv().expect("the request has completed"), Ok(()));
    sim.create_group(2, 1).expect("in its place");
    // The first state machine was destroyed. The second is only dropped, together with its core.
    sim.machines.panic_on_next_drop();
    sim.restart();
    assert_eq!(sim.core().replicas().count(), 1);
}

/// A group moves to a core whose disk hangs `turns` turns after the move starts. Returns whether the group was paused
/// at that time.
fn move_to_a_disk_that_hangs(turns: usize) -> bool {
    let mut cluster = SimCluster::new(1);
    let (group, home, other) = (group_on_core(0), (NodeId(1), CoreId(0)), (NodeId(1), CoreId(1)));
    cluster.create_group(group);
    cluster.advance(Duration::from_millis(300));
    let (reply, moved) = oneshot::channel();
    cluster.input(home, Input::Mail(Mail::MoveGroup { group, to: other.1, reply }));
    for _ in 0..turns {
        cluster.turn(home);
        cluster.turn(other);
    }
    cluster.stalled_disk = Some(other);
    let mut waiting = Vec::new();
    for _ in 0..20 {
        waiting.push(cluster.propose(NodeId(1), group));
        cluster.advance(Duration::from_millis(1));
    }
    let is_paused = cluster.raft(NodeId(1), group).is_none();
    let (reply, unhealthy) = oneshot::channel();
    cluster.input(home, Input::Mail(Mail::StatusQuery { only: Only::Unhealthy, reply }));
    cluster.advance(Duration::from_millis(1));
    assert_eq!(unhealthy.try_recv(), Ok(Ok(Vec::new())), "nothing is wrong with a group that moves");
    cluster.advance(Duration::from_millis(1_100));
    let pending = waiting.iter().filter(|response| response.try_recv() == Err(oneshot::TryRecvError::Empty)).count();
    assert_eq!(pending, 0, "of {} proposals have no reply, {turns} turns after the move started", waiting.len());
    cluster.resume_disk();
    cluster.advance(Duration::from_millis(50));
    assert_eq!(moved.try_recv(), Ok(Ok(())), "it gets there as soon as it can");
    assert!(write_commands(&mut cluster, group, 5) > 0, "the group resumes serving");
    is_paused
}

/// A request to a moving group gets a reply within the proposal timeout.
#[test]
pub(crate) fn requests_to_a_moving_group_time_out() {
    let paused_runs = (0..12).filter(|turns| move_to_a_disk_that_hangs(*turns)).count();
    assert!(paused_runs > 0, "the disk never hung while the group was paused");
}

/// The group has had replicas 1 to 3. This node's replica was lost, and replica 4 was created to replace it. The disk
/// then also loses replica 4, before the group has learned of it.
#[test]
pub(crate) fn a_lost_replacement_is_replaced_under_a_new_id() {
    let mut sim = SingleCore::new(config());
    let content = |disk: &SimDisk| {
        let files = disk.paths(Directory::Wal(WalId(0))).into_iter();
        files.map(|file| (file, disk.content(file).unwrap_or_default().to_vec())).collect::<Vec<_>>()
    };
    // The next segment must be prepared first, or its header would be lost too.
    sim.settle();
    let before = content(sim.disk());
    sim.join_group(1, 4).expect("a new replica");
    let after = content(sim.disk());
    sim.create_group(2, 1).expect("another group");
    sim.advance(Duration::from_millis(500));
    for (file, after) in after {
        let before = before.iter().find(|(known, _)| *known == file).map_or(&[][..], |(_, before)| before);
        let written = |at: &usize| before.get(*at).copied().unwrap_or_default() != after[*at];
        let lost: Vec<usize> = (0..after.len()).filter(written).collect();
        if !lost.is_empty() {
            sim.disk().damage(file, |bytes| lost.iter().for_each(|&at| bytes[at] = 0));
        }
    }
    sim.restart();
    assert_eq!(
        sim.status(1).expect("the group exists").replica,
        ReplicaId(4),
        "the log still has a record of the replica"
    );
    let link = sim.connect_peer(Purpose::Messages);
    sim.advance(Duration::from_millis(300));
    sim.reply_to_replacement_requests(link, 3);
    assert_eq!(sim.status(1).expect("the group exists").replica, ReplicaId(5));
}

/// A state machine locks its files for as long as it is open.
#[test]
pub(crate) fn a_state_machine_is_closed_before_its_replacement_opens() {
    let mut sim = SingleCore::new(config());
    sim.machines.lock_files();
    let link = sim.connect_peer(Purpose::Messages);
    sim.join_group(1, 3).expect("a new replica");
    sim.reply_to_replacement_requests(link, 5);
    assert_eq!(sim.status(1).expect("the group exists").replica, ReplicaId(6));
    let removed = sim.force_remove(1);
    sim.settle();
    assert_eq!(removed.try_recv().expect("the request has completed"), Ok(()));
    sim.join_group(1, 7).expect("it comes back, with the same files");
}

/// The preferred leader's node is healthy, but its replica has failed.
#[test]
pub(crate) fn leadership_is_not_transferred_to_a_failed_replica() {
    let cluster =
        SimCluster::with_config(3, |config| (config.retain_entries, config.leader_handovers_per_second) = (100, 100));
    let (mut cluster, group, [first, next, _]) = three_replicas_in(cluster, 0);
    cluster.transfer(first, group, next);
    cluster.advance(Duration::from_millis(100));
    assert_eq!(cluster.leader(group).map(|(node, _)| node), Some(next));
    fail_replica(&mut cluster, first, group);
    // A group that is never idle is transferred after thirty election timeouts.
    cluster.advance(Duration::from_secs(10));
    let failed = cluster.cores[&(next, core_of(group, 2))].counters().handovers_failed;
    assert_eq!((failed, cluster.leader(group).map(|(node, _)| node)), (0, Some(next)));
}

/// A member is removed while its node is down, so no leader contacts it again. It must learn of its removal within
/// `deadline`.
fn assert_learns_of_missed_removal(demoted: &[NodeId], deadline: Duration) {
    let (mut cluster, group, [leader, absent, _]) = three_replicas();
    for node in demoted {
        change_members(&mut cluster, leader, group, vec![MemberChange::Demote(ReplicaId(node.0))]).expect("all live");
    }
    cluster.kill(absent);
    let removal = vec![MemberChange::Remove(ReplicaId(absent.0))];
    change_members(&mut cluster, leader, group, removal).expect("two of three nodes are up");
    cluster.start(absent);
    cluster.advance(deadline);
    let (reply, removed) = oneshot::channel();
    cluster.input((absent, core_of(group, 2)), Input::Mail(Mail::RemoveGroup { group, anyway: false, reply }));
    cluster.advance(Duration::from_millis(10));
    assert_eq!(removed.try_recv().expect("the request has completed"), Ok(()));
}

#[test]
pub(crate) fn a_replica_that_missed_its_removal_can_be_removed() {
    assert_learns_of_missed_removal(&[], Duration::from_secs(1));
}

/// A learner never campaigns, so it has no other reason to contact the members.
#[test]
pub(crate) fn a_learner_that_missed_its_removal_can_be_removed() {
    let (_, _, [_, absent, other]) = three_replicas();
    // After a restart, only a later change proves that the learner's own demotion is committed. Without that proof, it
    // would campaign.
    assert_learns_of_missed_removal(&[absent, other], Duration::from_secs(5));
}
