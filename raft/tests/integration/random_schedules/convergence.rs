//! Checks that a group converges once the faults stop: it has one leader, and all members, including learners, have the same log.
//! Removed replicas may keep running, but must not disrupt the group.

use super::schedule::Schedule;
use super::settle;
use crate::harness::cluster::Cluster;
use crate::harness::packet::members;
use raftyard_raft::{DiskLoss, LogIndex, Raft, ReplicaId, Role};

/// Maximum number of rounds until a group converges. Each round lasts a quarter of an election timeout.
const ROUNDS_MAX: u32 = 160;
/// Number of further rounds during which the leader must not change.
const ROUNDS_AFTER: u32 = 10;

/// Runs the group until it converges, and returns the number of rounds.
pub(crate) fn converge(s: &mut Schedule, seed: u64) -> u32 {
    (s.side, s.mute, s.step) = ((0, 0), None, u32::MAX);
    for id in s.cluster.ids() {
        if s.cluster.replica(id).exists && s.raft(id).is_none() {
            s.cluster.restart(id, LogIndex(0));
        }
    }
    let (mut agreed, mut before) = (None, None);
    for round in 0..ROUNDS_MAX {
        stop_faults(s);
        // A leader that was paused for a long time may still step down, even though all members agree with it.
        let leader = agreed_leader(&s.cluster);
        if leader.is_some() && leader == before {
            agreed = leader.map(|leader| (round, leader));
            break;
        }
        before = leader;
        pass(s);
    }
    let Some((rounds, leader)) = agreed else {
        panic!(
            "schedule {seed}: after {ROUNDS_MAX} rounds in peace the group does not agree:\n{}",
            describe(&s.cluster)
        );
    };
    for _ in 0..ROUNDS_AFTER {
        pass(s);
        stop_faults(s);
    }
    assert_eq!(agreed_leader(&s.cluster), Some(leader), "schedule {seed}: the leader changed without a fault");
    let members = s.raft(leader.0).map(|raft| raft.configuration().clone()).expect("it leads");
    for member in members.members() {
        let id = member.replica.0 as usize;
        assert!(!s.reads.waits(id), "schedule {seed}: a read at {id} never completes: {:?}", s.reads);
    }
    rounds
}

/// Creates the missing members and delivers all messages.
fn stop_faults(s: &mut Schedule) {
    let members: Vec<usize> = s
        .cluster
        .ids()
        .filter_map(|id| s.raft(id))
        .flat_map(|raft| raft.configuration().members())
        .map(|m| m.replica.0 as usize)
        .collect();
    for id in members {
        if !s.cluster.replica(id).exists {
            s.cluster.join(id);
        }
    }
    for (from, to) in std::mem::take(&mut s.failed) {
        if let Some(raft) = s.cluster.raft(from) {
            raft.handle_snapshot_failed(ReplicaId(to as u64));
        }
    }
    settle(&mut s.cluster);
    s.report_failed_snapshots();
    s.check_reads();
    s.print_trace();
}

/// Advances the time, handles expired deadlines, and sends heartbeats.
fn pass(s: &mut Schedule) {
    s.cluster.now.0 += s.settings.election_timeout_min.as_nanos() as u64 / 4;
    for id in s.cluster.ids() {
        let now = s.cluster.time(id);
        if let Some(raft) = s.cluster.raft(id) {
            raft.handle_deadline(now);
            raft.send_heartbeats(now);
            s.cluster.turn(id);
        }
    }
    s.print_trace();
}

/// The leader, if all members agree with it on everything.
fn agreed_leader(cluster: &Cluster) -> Option<(usize, raftyard_raft::Term)> {
    let id = cluster.leader()?;
    let state = |raft: &Raft| {
        (raft.term(), raft.leader(), raft.last(), raft.commit(), raft.applied(), raft.configuration_index())
    };
    let leader = cluster.replica(id).raft.as_ref()?;
    let configuration = leader.configuration();
    let settled = leader.last().index == leader.commit() && leader.commit() == leader.applied();
    let done = settled && leader.transferee().is_none();
    let all = configuration.members().iter().all(|member| {
        let raft = cluster.replica(member.replica.0 as usize).raft.as_ref();
        // Ignore a replica with amnesia. A replica with a bounded loss must have been repaired.
        if raft.is_some_and(|raft| raft.limit() == DiskLoss::Amnesia) {
            return true;
        }
        raft.is_some_and(|raft| {
            raft.limit() == DiskLoss::None
                && state(raft) == state(leader)
                && (raft.role() == Role::Leader) == (raft.replica() == leader.replica())
        })
    });
    // A learner with amnesia never catches up, so it is never promoted.
    let lost = |id: ReplicaId| cluster.replica(id.0 as usize).disk.limit == DiskLoss::Amnesia;
    let done = done && configuration.promoting().all(|member| lost(member.replica));
    (all && done && !configuration.is_joint() && configuration.is_voter(leader.replica())).then(|| (id, leader.term()))
}

/// Describes each replica on one line.
fn describe(cluster: &Cluster) -> String {
    let line = |raft: &Raft| {
        format!(
            "{} {:?} in term {} of {:?}, base {:?} last {:?} commit {} applied {}, members {} since {}, deadline {:?}, {:?}",
            raft.replica(),
            raft.role(),
            raft.term(),
            raft.leader().map(|leader| leader.replica),
            raft.base().position,
            raft.last(),
            raft.commit(),
            raft.applied(),
            members(raft.configuration()),
            raft.configuration_index(),
            raft.deadline(),
            raft.limit(),
        )
    };
    cluster.ids().filter_map(|id| cluster.replica(id).raft.as_ref()).map(line).collect::<Vec<_>>().join("\n")
}
