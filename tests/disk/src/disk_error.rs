//! Runs three nodes and makes the disk of one node fail.
//!
//! That node's log must latch the failure and acknowledge nothing more. The other two nodes must take over its groups and keep
//! acknowledging writes.

use crate::Failure;
use crate::load::Load;
use raftyard::GroupId;
use raftyard_testkit::Rng;
use std::fs::File;
use std::path::Path;
use std::time::Duration;

/// Number of writes that every group must acknowledge before the disk fails.
const BEFORE: u64 = 20;
/// Number of writes that every replicated group must acknowledge after the disk fails.
const AFTER: u64 = 20;
/// Maximum random delay between the initial writes and the disk failure.
const FAILS_AFTER_MS_MAX: u64 = 1500;
/// Timeout for the steps of the setup.
const SETUP_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum time until a log write hits the error.
const LATCHES_WITHIN: Duration = Duration::from_secs(20);
/// Maximum time until the other nodes serve all replicated groups.
const MOVES_WITHIN: Duration = Duration::from_secs(5);
/// How long the load continues after the failover.
const LOAD_AFTER_FAILOVER: Duration = Duration::from_secs(1);

pub(crate) fn run(load: &Load, trigger: &Path, seed: u64) -> Result<String, Failure> {
    let (shared, single): (Vec<GroupId>, Vec<GroupId>) =
        load.nodes.groups().iter().partition(|group| load.nodes.hosts_of(**group) > 1);
    if load.wait_for_more(&load.nodes.groups(), BEFORE, SETUP_TIMEOUT).is_none() {
        return Err(format!("setup failed: too few writes before the disk failure; others: {}", load.error_summary()));
    }
    // The random delay lets the failure hit any offset in a segment, and any step of preparing the next segment.
    std::thread::sleep(Duration::from_millis(Rng::new(seed).below(FAILS_AFTER_MS_MAX)));
    let led = led_by_first(load, &shared);
    if led == 0 {
        return Err("setup failed: the first node leads no group".to_owned());
    }
    File::create(trigger).map_err(|error| format!("setup failed: {}: {error}", trigger.display()))?;
    let latched = load
        .wait_for(LATCHES_WITHIN, Load::log_failed)
        .ok_or_else(|| format!("the log did not fail after the disk failure; others: {}", load.error_summary()))?;
    let moved = load.wait_for_more(&shared, AFTER, MOVES_WITHIN).ok_or_else(|| {
        format!("the other nodes do not serve every group after {} s; {}", MOVES_WITHIN.as_secs(), load.error_summary())
    })?;
    let single_before = single.iter().map(|group| load.acknowledged_in(*group)).sum::<u64>();
    std::thread::sleep(LOAD_AFTER_FAILOVER);
    let single_after = single.iter().map(|group| load.acknowledged_in(*group)).sum::<u64>();
    if load.acknowledged_after() > 0 || single_after > single_before {
        let after = load.acknowledged_after().max(single_after - single_before);
        return Err(format!("{after} values were acknowledged by a node whose log had failed"));
    }
    if led_by_first(load, &shared) > 0 {
        return Err("the node whose log failed still leads".to_owned());
    }
    Ok(format!(
        "led_before={led} latched_ms={} moved_ms={} acknowledged={} others: {}",
        latched.as_millis(),
        moved.as_millis(),
        load.acknowledged(),
        load.error_summary()
    ))
}

/// Counts the groups that the first node reports that it leads.
fn led_by_first(load: &Load, groups: &[GroupId]) -> usize {
    let leads = |group: &&GroupId| {
        let status = load.nodes.group(0, **group).status().wait();
        status.is_ok_and(|status| status.role == raftyard::status::RoleName::Leader)
    };
    groups.iter().filter(leads).count()
}
