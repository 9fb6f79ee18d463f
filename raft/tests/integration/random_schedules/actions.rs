//! The actions of a random schedule, one per step.

use super::disk_faults;
use super::events::Event;
use super::lease_race::race_lease;
use super::schedule::{REPLICAS, Schedule};
use crate::harness::cluster::{Start, member};
use crate::harness::packet::Packet;
use bytes::Bytes;
use raftyard_raft::{CompactError, Configuration, LogIndex, Member, MemberChange, Raft, ReplicaId, Role};
use std::fmt::Write as _;

/// Performs one random action. The replica is usually polled afterwards, but sometimes its turn continues with further actions.
pub(crate) fn act(s: &mut Schedule) {
    let touched = match s.rng.index(424) {
        0..176 => deliver(s),
        176..262 => act_on_replica(s, Schedule::persisted),
        262..292 => propose(s),
        292..312 => beat(s),
        312..319 => act_on_replica(s, |s, id| {
            // Let its deadline expire.
            if let Some(deadline) = s.raft(id).and_then(Raft::deadline) {
                s.wait_until(id, deadline);
            }
            s.deadline(id);
        }),
        319..324 => act_on_replica(s, campaign),
        324..327 => act_on_replica(s, link),
        327..335 => return crash_or_restart(s),
        335..347 => return change(s),
        347..352 => return join(s),
        352..358 => transfer(s),
        358..372 => read(s),
        372..378 => act_on_replica(s, compact),
        378..382 => report_snapshot(s),
        382..384 => return pause(s),
        384..386 => return part(s),
        386 => act_on_replica(s, |s, id| {
            let priority = s.rng.index(3) as u8;
            s.promises.prefer(id, priority);
            s.touch(id, |cluster| cluster.raft(id).expect("it is up").set_priority(priority));
        }),
        387..398 => return flush(s, 3),
        398 => return race_lease(s),
        399 => return stall(s),
        400..408 => act_on_replica(s, disk_faults::evict),
        408..421 => disk_faults::fetch(s),
        _ => return disk_faults::lose_data(s),
    };
    if let Some(id) = touched
        && s.rng.index(4) > 0
    {
        s.turn(id);
    }
}

fn act_on_replica(s: &mut Schedule, act: impl FnOnce(&mut Schedule, usize)) -> Option<usize> {
    let id = s.pick_running()?;
    act(s, id);
    Some(id)
}

fn deliver(s: &mut Schedule) -> Option<usize> {
    let packet = s.take()?;
    s.deliver(packet)
}

fn propose(s: &mut Schedule) -> Option<usize> {
    let id = s.leader()?;
    let mut data = String::new();
    let _ = write!(data, "{}", s.step);
    data.push_str(&"x".repeat(s.rng.index(100)));
    let transfers = s.raft(id).is_some_and(|raft| raft.transferee().is_some());
    let proposed = s.touch(id, |cluster| cluster.propose(id, &data));
    assert!(!transfers || proposed.is_err(), "{id} takes proposals while it gives its leadership away");
    Some(id)
}

pub(crate) fn beat(s: &mut Schedule) -> Option<usize> {
    let id = s.leader()?;
    let now = s.cluster.time(id);
    s.touch(id, |cluster| cluster.raft(id).expect("it leads").send_heartbeats(now));
    Some(id)
}

pub(crate) fn campaign(s: &mut Schedule, id: usize) {
    let (now, stops) = (s.cluster.time(id), s.rng.one_in(4));
    let campaigns = s.touch(id, |cluster| {
        let raft = cluster.raft(id).expect("it is up");
        if stops {
            // It steps down, and perhaps asks another to take over: the network may lose that.
            let asked = raft.resign(now).map(|outgoing| Packet::new(outgoing.message, outgoing.node));
            asked.into_iter().for_each(|packet| cluster.send(packet));
            return false;
        }
        raft.campaign(now).is_ok()
    });
    s.totals.add(Event::Campaigned, usize::from(campaigns));
}

fn link(s: &mut Schedule, id: usize) {
    let (peer, stands) = (ReplicaId(1 + s.rng.index(REPLICAS) as u64), s.rng.one_in(2));
    s.touch(id, |cluster| {
        let raft = cluster.raft(id).expect("it is up");
        if stands { raft.handle_reachable(peer) } else { raft.handle_unreachable(peer) }
    });
}

fn crash_or_restart(s: &mut Schedule) {
    let down: Vec<usize> =
        s.cluster.ids().filter(|id| s.cluster.replica(*id).exists && s.raft(*id).is_none()).collect();
    if !down.is_empty() && s.rng.one_in(2) {
        let id = down[s.rng.index(down.len())];
        return restart(s, id, LogIndex(0));
    }
    if s.rng.index(12) < s.fault_level
        && let Some(id) = s.pick_running()
    {
        let applied = crash(s, id);
        if s.rng.one_in(3) {
            restart(s, id, applied);
        }
    }
}

/// Crashes a replica, and returns its applied index.
pub(crate) fn crash(s: &mut Schedule, id: usize) -> LogIndex {
    let applied = s.raft(id).expect("it is up").applied();
    let writes = s.cluster.writes(id);
    let kept = s.rng.index(writes + 1);
    if s.cluster.crash(id, kept) {
        // The sender of the lost snapshot must be notified. It is unknown here, so notify every replica.
        let others: Vec<usize> = s.cluster.ids().filter(|other| s.raft(*other).is_some()).collect();
        s.failed.extend(others.into_iter().map(|other| (other, id)));
    }
    s.reads.forget(id);
    s.totals.add(Event::Crashed, 1);
    s.totals.add(Event::WriteLost, writes - kept);
    applied
}

/// Restarts a replica. Its state machine resumes at a random index between its durable index and `applied`.
pub(crate) fn restart(s: &mut Schedule, id: usize, applied: LogIndex) {
    let disk = &s.cluster.replica(id).disk;
    let (base, last, most) = (disk.machine.position.index, disk.last(), applied);
    let kept = LogIndex(base.0 + s.rng.index(most.0.saturating_sub(base.0) as usize + 1) as u64);
    s.totals.add(Event::AppliedKept, usize::from(kept > base));
    s.totals.add(Event::MachineAhead, usize::from(kept > last));
    let paged = if s.rng.one_in(2) { LogIndex(s.rng.index(last.0 as usize + 1) as u64) } else { LogIndex(0) };
    s.totals.add(Event::RestartedPaged, usize::from(paged > base));
    let promises = s.settings.leases && s.cluster.replica(id).keeps_promises;
    s.totals.add(if promises { Event::RestartedWithPromise } else { Event::ForgotPromise }, 1);
    s.notified &= !(1 << id);
    s.promises.started(id);
    let with_machine = s.rng.one_in(2);
    s.cluster.start(id, Start { applied: kept, paged, with_machine });
}

/// Asks the leader for one or more membership changes in one step.
fn change(s: &mut Schedule) {
    let Some(id) = s.leader() else { return };
    s.turn(id);
    let Some(raft) = s.raft(id) else { return };
    let (configuration, before, term) = (raft.configuration().clone(), raft.configuration_index(), raft.term());
    let settled = before <= raft.commit() && !configuration.is_joint();
    let allowed = settled && raft.entry_term(raft.commit()) == Some(term);
    let changes = changes(s, &configuration);
    if settled && configuration.changed(&changes).is_ok_and(|next| !disk_faults::survives_change(s, &next)) {
        return;
    }
    let changed = s.touch(id, |cluster| {
        let raft = cluster.raft(id).expect("it leads");
        raft.change_membership(&changes, Bytes::from_static(b"why"))
    });
    s.totals.add(if changed.is_ok() { Event::Changed } else { Event::ChangeRejected }, 1);
    if changed.is_err() {
        return;
    }
    assert!(allowed, "{id} changes the members before the change of {before} is committed, or too early in its term");
    let joint = s.raft(id).is_some_and(|raft| raft.configuration().is_joint());
    s.totals.add(Event::ChangedJointly, usize::from(joint));
    for change in &changes {
        count_change(s, change);
    }
    if s.rng.index(4) > 0 {
        s.turn(id);
    }
}

/// Returns random changes, which may be invalid. New replicas may skip ids, but never reuse one.
fn changes(s: &mut Schedule, configuration: &Configuration) -> Vec<MemberChange> {
    let mut next = configuration.highest_replica().0 as usize + s.rng.index(4) / 3;
    let count = [1, 1, 1, 2, 2, 3, 4][s.rng.index(7)];
    let learners: Vec<Member> = configuration.learners().collect();
    let members = configuration.members();
    let change = |_| {
        next += 1;
        let old = members[s.rng.index(members.len())].replica;
        match s.rng.index(10) {
            0..3 if next <= REPLICAS => MemberChange::AddVoter(member(next)),
            3 if next <= REPLICAS => MemberChange::AddLearner(member(next)),
            4 if next <= REPLICAS => MemberChange::AddVoterWhenCaughtUp(member(next)),
            5 if !learners.is_empty() => MemberChange::Promote(learners[s.rng.index(learners.len())].replica),
            5 | 6 => MemberChange::Demote(old),
            9 => MemberChange::PreferLeader(old),
            _ => MemberChange::Remove(old),
        }
    };
    (0..count).map(change).collect()
}

fn count_change(s: &mut Schedule, change: &MemberChange) {
    let event = match change {
        MemberChange::AddVoter(_) => Event::VoterAdded,
        MemberChange::AddVoterWhenCaughtUp(_) => Event::VoterAddedLater,
        MemberChange::AddLearner(_) => Event::LearnerAdded,
        MemberChange::Promote(_) => Event::Promoted,
        MemberChange::Demote(_) => Event::Demoted,
        MemberChange::Remove(replica) if !s.cluster.replica(replica.0 as usize).exists => Event::RemovedBeforeCreated,
        MemberChange::Remove(_) => Event::Removed,
        MemberChange::PreferLeader(_) => Event::LeaderPreferred,
    };
    s.totals.add(event, 1);
}

/// Creates a replica. It may already be a member, become one later, or never become one.
fn join(s: &mut Schedule) {
    let missing: Vec<usize> = s.cluster.ids().filter(|id| !s.cluster.replica(*id).exists).collect();
    let wanted = |id: &&usize| {
        s.cluster
            .ids()
            .filter_map(|m| s.raft(m))
            .any(|raft| raft.configuration().member_index(ReplicaId(**id as u64)).is_some())
    };
    let id = match missing.iter().find(wanted) {
        Some(id) => *id,
        None if missing.is_empty() || s.rng.index(6) > 0 => return,
        None => missing[s.rng.index(missing.len())],
    };
    s.totals.add(Event::Joined, 1);
    s.cluster.join(id);
}

pub(crate) fn transfer(s: &mut Schedule) -> Option<usize> {
    let id = s.leader()?;
    let (now, raft) = (s.cluster.time(id), s.raft(id)?);
    let members = raft.configuration().members().to_vec();
    let to = members[s.rng.index(members.len())].replica;
    let begun = s.touch(id, |cluster| cluster.raft(id).expect("it leads").transfer_leadership(now, to));
    s.totals.add(Event::TransferStarted, usize::from(begun.is_ok()));
    Some(id)
}

fn read(s: &mut Schedule) -> Option<usize> {
    let id = if s.rng.one_in(2) { s.leader()? } else { s.pick_running()? };
    s.reads.begin(&mut s.cluster, id);
    Some(id)
}

fn compact(s: &mut Schedule, id: usize) {
    let raft = s.raft(id).expect("it is up");
    let (base, applied) = (raft.base().position.index, raft.applied());
    let index = LogIndex(base.0 + s.rng.index((applied.0 - base.0) as usize + 1) as u64);
    match s.cluster.compact(id, index) {
        Ok(()) => s.totals.add(Event::Compacted, usize::from(index > base)),
        Err(error) => {
            assert_eq!(error, CompactError::MembersUnknown { index });
            s.totals.add(Event::CompactedTooEarly, 1);
        }
    }
}

/// Reports a failed snapshot to its sender. Occasionally the report is false.
fn report_snapshot(s: &mut Schedule) -> Option<usize> {
    let (from, to) = match s.failed.len() {
        0 if s.rng.one_in(4) => (s.leader()?, 1 + s.rng.index(REPLICAS)),
        0 => return None,
        count => {
            let place = s.rng.index(count);
            s.failed.remove(place)
        }
    };
    s.raft(from)?;
    s.totals.add(Event::SnapshotFailed, 1);
    s.touch(from, |cluster| cluster.raft(from).expect("it is up").handle_snapshot_failed(ReplicaId(to as u64)));
    Some(from)
}

fn pause(s: &mut Schedule) {
    if s.rng.index(12) >= s.fault_level {
        return;
    }
    let id = if s.rng.one_in(2) { s.leader() } else { s.pick_running() };
    if let Some(id) = id {
        s.paused[id] = s.step + 1 + s.rng.index(80) as u32;
        s.totals.add(Event::Paused, 1);
    }
}

fn part(s: &mut Schedule) {
    if s.rng.index(12) < s.fault_level {
        let side = s.rng.next_u64() as u32;
        s.side = (side, s.step + 1 + s.rng.index(80) as u32);
        s.totals.add(Event::Partitioned, 1);
    }
}

/// Delivers all unblocked messages and completes all writes and fetches, `rounds` times, without advancing the time.
pub(crate) fn flush(s: &mut Schedule, rounds: usize) {
    for _ in 0..rounds {
        for _ in 0..s.cluster.network.len() {
            let Some(packet) = s.take() else { break };
            if let Some(to) = s.deliver(packet) {
                s.turn(to);
            }
        }
        for id in s.cluster.ids() {
            while s.is_awake(id) && s.cluster.writes(id) > 0 {
                s.persisted(id);
            }
            while s.is_awake(id) && !s.cluster.replica(id).fetches.is_empty() {
                s.touch(id, |cluster| cluster.fetched(id, 0, usize::MAX));
                s.turn(id);
            }
            s.turn_if_up(id);
        }
    }
}

/// Drops a leader's appends, but not its heartbeats, for long enough that it steps down.
fn stall(s: &mut Schedule) {
    let Some(id) = s.leader().filter(|_| s.rng.one_in(3)) else { return };
    s.mute = Some(id);
    let pause = s.settings.election_timeout_min.as_nanos() as usize / 4;
    for _ in 0..60 {
        if s.raft(id).is_none_or(|raft| raft.role() != Role::Leader) || !s.is_awake(id) {
            break;
        }
        let _ = s.touch(id, |cluster| cluster.propose(id, "stalled"));
        beat(s);
        s.turn(id);
        flush(s, 2);
        s.pass(pause);
        s.check();
    }
    s.mute = None;
}
