//! `raftyard cluster`: requests a change, and waits until the cluster has completed it.

use super::health::{self, HealthArgs};
use super::recover::{self, Mode};
use super::target::{Target, TargetArgs};
use super::{OperatorError, memory, preview, status, upgrade, verify};
use crate::address::client_address;
use crate::membership::protocol::{Change, ClusterStatus, Request};
use crate::membership::topology::{Id, NodeState};
use crate::slots::SLOTS;
use clap::builder::RangedU64ValueParser;
use raftyard_beacon::Address;
use raftyard_node::Configuration;
use raftyard_terminal::progress::Progress;
use raftyard_terminal::stdout::print;
use raftyard_terminal::value::Unit;
use std::time::{Duration, Instant};

const WATCH_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug, clap::Args)]
#[command(
    after_help = "Exit codes: 0 done or healthy; 1 request rejected or no node reachable; 2 invalid arguments; 3 cluster \
         degraded or change still in progress."
)]
pub struct ClusterArgs {
    #[command(subcommand)]
    action: Action,
    #[command(flatten)]
    target: TargetArgs,
    #[command(flatten)]
    health: HealthArgs,
    /// Stop waiting when a change has made no progress for this many seconds. The change continues in the cluster.
    #[arg(long, global = true, value_name = "SECONDS", default_value_t = 300)]
    #[arg(value_parser = Unit::Seconds.flag(0..=u64::MAX))]
    timeout: u64,
    /// Check a change and show what it would do, without changing the cluster.
    #[arg(long, global = true)]
    dry_run: bool,
    /// Make a change even if a node would exceed its maxmemory. Writes then fail, and the kernel may kill the node.
    #[arg(long, global = true)]
    force: bool,
}

#[derive(Debug, clap::Subcommand)]
enum Action {
    /// Show the nodes, any problems, and any changes in progress.
    Status {
        /// Print JSON.
        #[arg(long)]
        json: bool,
    },
    /// Compare the data of all replicas of every group, and list the replicas that differ.
    #[command(
        after_help = "Exit codes: 0 all replicas are equal, 1 the cluster cannot be reached, 3 some replicas were not verified, 4 replicas differ."
    )]
    Verify,
    /// Add an empty node that was started with --join, and move its share of the groups to it.
    Add {
        /// The new node's client address.
        #[arg(value_name = "HOST:PORT", value_parser = client_address)]
        address: Address,
    },
    /// Move a node's groups to the other nodes, then remove the node permanently.
    Remove {
        /// The id of the node to remove.
        node: Id,
        /// The new number of replicas per group.
        #[arg(long, value_parser = copies())]
        replicas: Option<usize>,
        /// Cancel a removal or replacement that has not finished, and move a share of the groups back to the node.
        #[arg(long, alias = "undo")]
        cancel: bool,
    },
    /// Replace a node with an empty node, which gets a new id.
    Replace {
        /// The id of the node to replace.
        node: Id,
        /// The new node's client address [default: the old node's address].
        #[arg(long, value_name = "HOST:PORT", value_parser = client_address)]
        with: Option<Address>,
    },
    /// Transfer all of a node's leaderships to other nodes. Where possible, also move the node's replicas to other
    /// nodes.
    Drain {
        /// The id of the node to drain.
        node: Id,
        /// Undo the drain, so that the node gets its share of replicas and leaders again.
        #[arg(long)]
        undo: bool,
    },
    /// Redistribute the groups over the nodes, for example after a node's zone has changed.
    Rebalance {
        /// The new number of replicas per group.
        #[arg(long, value_parser = copies())]
        replicas: Option<usize>,
    },
    /// Change the number of groups while the cluster keeps serving. This copies all keys to new groups.
    Reshard {
        /// The new number of groups, from 1 to 16384.
        #[arg(long, value_parser = clap::value_parser!(u16).range(1..=i64::from(SLOTS)))]
        groups: u16,
    },
    /// Enable all features in a cluster of release 0.1.5. Later releases enable them automatically.
    #[command(alias = "finalize")]
    Finalise,
    /// Recover from a lost majority by removing the nodes that are down. This can lose acknowledged writes, so the
    /// command lists the affected slots and asks for confirmation.
    Recover {
        /// Do not ask for confirmation.
        #[arg(long)]
        yes: bool,
    },
}

fn copies() -> RangedU64ValueParser<usize> {
    RangedU64ValueParser::new().range(1..=Configuration::MEMBERS_MAX as u64)
}

pub(super) fn run(args: &ClusterArgs) -> Result<(), OperatorError> {
    let target = &mut Target::new(&args.target)?;
    let before = target.status()?;
    let timeout = Duration::from_secs(args.timeout);
    if let Action::Reshard { groups, .. } = args.action {
        health::check_reshard(target, &before, groups, &args.health)?;
    }
    let change = match args.action {
        Action::Status { json } => return status::show(&health::check(target, before, &args.health)?, json),
        Action::Verify => return verify::run(target, &before),
        Action::Finalise => return upgrade::finalise(target, args.dry_run),
        Action::Add { ref address } => Change::Add { address: address.to_string() },
        Action::Remove { node, replicas, cancel: false } => Change::Remove { node, replicas },
        Action::Remove { node, replicas, cancel: true } => Change::CancelRemoval { node, replicas },
        Action::Replace { node, ref with } => Change::Replace { node, address: with.as_ref().map(Address::to_string) },
        Action::Drain { node, undo } => Change::Drain { node, undo },
        Action::Rebalance { replicas } => Change::Rebalance { replicas },
        Action::Reshard { groups } => Change::Reshard { groups },
        Action::Recover { yes } => {
            let mode = match (args.dry_run, yes) {
                (true, _) => Mode::DryRun,
                (false, true) => Mode::Confirmed,
                (false, false) => Mode::Ask,
            };
            return match recover::run(target, mode, timeout)? {
                Some(epoch) => watch(target, epoch, timeout).map(drop),
                None => Ok(print(&preview::NOTHING_CHANGED)?),
            };
        }
    };
    if args.dry_run {
        let preview = target.ask(&Request::Preview(change))?;
        print(&preview::text(&preview))?;
        return memory::check_preview(&preview, args.force);
    }
    let epoch = memory::change(target, change, args.force)?;
    let after = watch(target, epoch, timeout)?;
    match args.action {
        Action::Reshard { groups } if groups != after.groups => Err(OperatorError::Refused(format!(
            "the cluster has {} groups instead of {groups}: another command has cancelled or followed this resharding",
            after.groups
        ))),
        _ => Ok(()),
    }
}

/// Waits until all groups are placed as `epoch` or a later epoch specifies. Prints and returns the final status.
fn watch(target: &mut Target, epoch: u64, timeout: Duration) -> Result<ClusterStatus, OperatorError> {
    let (mut progress, mut most, mut fewest, mut advanced) = (Progress::new(), 0, usize::MAX, Instant::now());
    let mut pieces = 0;
    loop {
        let (status, now) = (target.status()?, Instant::now());
        // A resharding has one more step after its last slot has moved.
        let slots_left = status.resharding.map_or(0, |resharding| usize::from(SLOTS - resharding.moved_slots) + 1);
        let left = status.moving + status.without_leader + slots_left;
        let is_leaving = status.nodes.iter().any(|node| node.state == NodeState::Leaving);
        if status.epoch >= epoch && status.has_spread() && left == 0 && !is_leaving {
            progress.clear();
            print(&status::table(&status))?;
            return Ok(status);
        }
        if left > most {
            (most, fewest) = (left, left);
            progress.phase(if slots_left > 0 { "moving slots" } else { "moving groups" }, most as u64);
        }
        if let Some(resharding) = status.resharding.filter(|resharding| resharding.pieces > pieces) {
            (pieces, advanced) = (resharding.pieces, now);
        }
        if left < fewest {
            (fewest, advanced) = (left, now);
        }
        let problems = Vec::from_iter(health::of_status(&status).into_iter().map(|found| found.message)).join("; ");
        if now.duration_since(advanced) >= timeout {
            progress.clear();
            return Err(OperatorError::Unsettled(format!(
                "the change was accepted but has not finished yet; {problems}"
            )));
        }
        progress.draw(now, (most - left) as u64, problems);
        std::thread::sleep(WATCH_INTERVAL);
    }
}
