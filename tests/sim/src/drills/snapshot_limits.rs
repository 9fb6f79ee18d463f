//! `limit_snapshots`, at the sender and at the receiver.

use super::drill::PATIENCE;
use super::{Drill, NODES, Scenario, ensure, others};
use crate::node::{DRIFT_MAX_PPM, Shape};
use crate::rng::Rng;
use raftyard_raft::{GroupId, Instant};
use raftyard_runtime::core::port::Input;
use raftyard_runtime::mail::Mail;

/// A node returns and needs snapshots of two groups. The transfers must complete, and must not exceed the limit together.
pub(super) const RATE: Scenario = Scenario { name: "snapshot rate limit", prepare, run: rate };

const GROUPS: [GroupId; 2] = [GroupId(1), GroupId(2)];
const SNAPSHOT_BYTES: usize = 128 << 10;
/// The documented burst for limits below 640 KiB/s, and an allowance for keep-alive bytes.
const BURST_BYTES: u64 = (64 << 10) + 64;

fn prepare(shape: &mut Shape, _: &mut Rng) {
    // The limit applies to each core.
    shape.options.cores = 1;
    shape.retained = Some((1 << 20, 1));
    shape.machines.durable = true;
    shape.machines.piece_bytes = 4 << 10;
    shape.machines.ballast_bytes = SNAPSHOT_BYTES;
}

fn rate(drill: &mut Drill) -> Result<(), String> {
    let receiver = drill.rng.below(3) as usize;
    let senders = others(receiver);
    for group in GROUPS {
        drill.create(group, &NODES)?;
        drill.write(group, 1)?;
    }
    drill.kill(receiver);
    for group in GROUPS {
        let last = drill.world.replicas(group).map(|(_, raft)| raft.last().index).max().unwrap_or_default();
        drill.retry("the logs are compacted", PATIENCE, |drill| {
            drill.write(group, 2)?;
            Ok(drill.world.replicas(group).all(|(_, raft)| raft.base().position.index > last).then_some(()))
        })?;
    }

    let (bytes_per_second, limits_senders) = (100_000 + drill.rng.below(300_000), drill.rng.chance(50));
    drill.revive(receiver)?;
    for &node in if limits_senders { &senders[..] } else { std::slice::from_ref(&receiver) } {
        drill.world.input(node, 0, Input::Mail(Mail::LimitSnapshots { bytes_per_second }));
    }
    let (start, sent_before) = (drill.world.now, senders.map(|node| drill.world.nodes[node].snapshot_bytes_sent));
    let installed_before = drill.world.nodes[receiver].counted.snapshots_installed;
    drill.retry("both snapshots are installed", PATIENCE, |drill| {
        let allowed = allowance(start, drill.world.now, bytes_per_second);
        let installed = drill.world.nodes[receiver].counted.snapshots_installed - installed_before;
        let sent = [0, 1].map(|n| drill.world.nodes[senders[n]].snapshot_bytes_sent - sent_before[n]);
        let used = if limits_senders { sent[0].max(sent[1]) } else { installed * SNAPSHOT_BYTES as u64 };
        ensure(used <= allowed, || {
            format!("{used} bytes of snapshots were transferred, but the limit allows {allowed}")
        })?;
        Ok((installed >= GROUPS.len() as u64).then_some(()))
    })?;
    // The receiver has one slot. No snapshot may be taken while it is busy, but a change of leader may waste one.
    let taken: usize = senders.iter().map(|node| drill.world.nodes[*node].machines.look().snapshots_taken).sum();
    ensure(taken <= 3 * GROUPS.len(), || format!("{taken} snapshots were taken to install {}", GROUPS.len()))?;
    drill.world.hits.hit(if limits_senders { "send limit held" } else { "receive limit held" });
    GROUPS.into_iter().try_for_each(|group| drill.check_converged(group, &NODES))
}

/// The bytes that a core may transfer between two points in time, if its clock runs as fast as it may.
fn allowance(start: Instant, now: Instant, bytes_per_second: u64) -> u64 {
    let seconds = now.since(start).as_secs_f64() * (1.0 + f64::from(DRIFT_MAX_PPM) / 1e6) + 0.01;
    (seconds * bytes_per_second as f64) as u64 + BURST_BYTES
}
