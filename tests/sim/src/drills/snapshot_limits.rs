//! The limits on snapshot transfers: their rate, the log that they hold, and the berths that they occupy.

use super::drill::{TIMEOUT, member};
use super::{Drill, GROUP, NODES, SPARE, Scenario, ensure, others};
use crate::shape::{DRIFT_MAX_PPM, Shape};
use raftyard_raft::{GroupId, Instant, MemberChange};
use raftyard_runtime::core::port::Input;
use raftyard_runtime::request::Request;
use raftyard_testkit::Rng;

/// A node returns and needs snapshots of two groups. The transfers must complete, and must not exceed the limit together.
pub(super) const RATE: Scenario = Scenario { name: "snapshot rate limit", prepare, run: rate };

/// A snapshot is sent very slowly while the group takes many writes. The leader's log must stay within its documented bound.
pub(super) const HELD_LOG: Scenario = Scenario { name: "log held for a snapshot", prepare: prepare_log, run: held_log };

/// The engine of a receiver hangs. The leader has only one berth, and must still send a snapshot to another replica.
pub(super) const HUNG_RECEIVER: Scenario =
    Scenario { name: "hung receiver of a snapshot", prepare: prepare_receivers, run: hung_receiver };

const RETAIN_BYTES: u64 = 16 << 10;
/// The documented minimum of the additional log that a transfer may hold.
const HELD_BYTES_MAX: u64 = 1 << 20;
const GROUPS: [GroupId; 2] = [GroupId(1), GroupId(2)];
const SNAPSHOT_BYTES: usize = 128 << 10;
/// The documented burst for limits below 640 KiB/s, and an allowance for keep-alive bytes.
const BURST_BYTES: u64 = (64 << 10) + 64;

fn prepare(shape: &mut Shape, _: &mut Rng) {
    // The limit applies to each core.
    shape.options.cores = 1;
    shape.retained = Some((1 << 20, 1));
    shape.machines.durable = true;
    shape.machines.chunk_bytes = 4 << 10;
    shape.machines.padding_bytes = SNAPSHOT_BYTES;
}

fn rate(drill: &mut Drill) -> Result<(), String> {
    let receiver = drill.rng.index(3);
    let senders = others(receiver);
    for group in GROUPS {
        drill.create(group, &NODES)?;
        drill.write(group, 1)?;
    }
    drill.kill(receiver);
    GROUPS.into_iter().try_for_each(|group| compact_past_the_end(drill, group))?;

    let (bytes_per_second, limits_senders) = (100_000 + drill.rng.below(300_000), drill.rng.chance(50));
    drill.revive(receiver)?;
    for &node in if limits_senders { &senders[..] } else { std::slice::from_ref(&receiver) } {
        limit(drill, node, bytes_per_second);
    }
    let (start, sent_before) = (drill.world.now, senders.map(|node| drill.world.nodes[node].snapshot_bytes_sent));
    let installed_before = drill.world.nodes[receiver].counted.snapshots_installed;
    drill.retry("both snapshots are installed", TIMEOUT, |drill| {
        let allowed = allowance(start, drill.world.now, bytes_per_second);
        let installed = drill.world.nodes[receiver].counted.snapshots_installed - installed_before;
        let sent = [0, 1].map(|n| drill.world.nodes[senders[n]].snapshot_bytes_sent - sent_before[n]);
        let used = if limits_senders { sent[0].max(sent[1]) } else { installed * SNAPSHOT_BYTES as u64 };
        ensure(used <= allowed, || {
            format!("{used} bytes of snapshots were transferred, but the limit allows {allowed}")
        })?;
        Ok((installed >= GROUPS.len() as u64).then_some(()))
    })?;
    // The receiver has one berth. No snapshot may be taken while it is busy, but a change of leader may waste one.
    let taken: usize = senders.iter().map(|node| drill.world.nodes[*node].machines.lock().snapshots_taken).sum();
    ensure(taken <= 3 * GROUPS.len(), || format!("{taken} snapshots were taken to install {}", GROUPS.len()))?;
    drill.world.coverage.record(if limits_senders { "send limit held" } else { "receive limit held" });
    GROUPS.into_iter().try_for_each(|group| drill.check_converged(group, &NODES))
}

fn prepare_log(shape: &mut Shape, rng: &mut Rng) {
    prepare(shape, rng);
    shape.retained = Some((RETAIN_BYTES, 4));
}

fn held_log(drill: &mut Drill) -> Result<(), String> {
    const PADDING: u64 = 4_000;
    // A state machine syncs only every third entry, and an engine reports that late.
    const SLACK_ENTRIES: u64 = 24;
    let receiver = drill.rng.index(3);
    drill.create(GROUP, &NODES)?;
    drill.kill(receiver);
    compact_past_the_end(drill, GROUP)?;
    drill.revive(receiver)?;
    limit(drill, receiver, 1_000);
    drill
        .wait_until("the transfer starts", |drill| drill.world.nodes.iter().any(|node| node.snapshot_bytes_sent > 0))?;

    let entries_max = (2 * RETAIN_BYTES + HELD_BYTES_MAX) / PADDING + SLACK_ENTRIES;
    for _ in 0..entries_max + SLACK_ENTRIES {
        let leader = drill.leader(GROUP)?;
        let proposal = drill.propose(leader, GROUP, PADDING as usize);
        drill.outcome(&proposal)?;
        let entries = drill.replica(leader, GROUP).map_or(0, |raft| raft.applied().0 - raft.base().position.index.0);
        ensure(entries <= entries_max, || format!("a slow snapshot holds {entries} entries of {PADDING} bytes"))?;
    }
    drill.world.coverage.record("held log stayed bounded");
    limit(drill, receiver, 100 << 20);
    drill.check_converged(GROUP, &NODES)
}

fn prepare_receivers(shape: &mut Shape, rng: &mut Rng) {
    prepare(shape, rng);
    shape.spares = 1;
    shape.machines.engines = true;
    shape.machines.padding_bytes = [0, 3 * SNAPSHOT_BYTES][usize::from(rng.chance(30))];
}

fn hung_receiver(drill: &mut Drill) -> Result<(), String> {
    let receiver = drill.rng.index(3);
    drill.create(GROUP, &NODES)?;
    drill.kill(receiver);
    compact_past_the_end(drill, GROUP)?;
    drill.revive(receiver)?;
    drill.world.stall_engines(receiver);
    let pause = drill.rng.micros(0, 600_000);
    drill.advance(pause)?;

    let learner = member(SPARE, 4);
    drill.join(GROUP, learner)?;
    drill.change(GROUP, MemberChange::AddLearner(learner), |members| members.is_learner(learner.replica))?;
    let [one, other] = others(receiver);
    drill.check_converged(GROUP, &[one, other, SPARE])?;
    drill.world.coverage.record("hung receiver bypassed");
    drill.world.resume_engines(receiver);
    drill.check_converged(GROUP, &[0, 1, 2, SPARE])
}

/// Writes until the logs of the running replicas start after their present end, so that an absent replica needs a snapshot.
fn compact_past_the_end(drill: &mut Drill, group: GroupId) -> Result<(), String> {
    let last = drill.world.replicas(group).map(|(_, raft)| raft.last().index).max().unwrap_or_default();
    drill.retry("the logs are compacted", TIMEOUT, |drill| {
        drill.write(group, 2)?;
        Ok(drill.world.replicas(group).all(|(_, raft)| raft.base().position.index > last).then_some(()))
    })
}

fn limit(drill: &mut Drill, node: usize, bytes_per_second: u64) {
    drill.world.input(node, 0, Input::Mail(Request::LimitSnapshots { bytes_per_second }));
}

/// The bytes that a core may transfer between two points in time, if its clock runs as fast as it may.
fn allowance(start: Instant, now: Instant, bytes_per_second: u64) -> u64 {
    let seconds = now.since(start).as_secs_f64() * (1.0 + f64::from(DRIFT_MAX_PPM) / 1e6) + 0.01;
    (seconds * bytes_per_second as f64) as u64 + BURST_BYTES
}
