//! `raftyard cluster`: asks for a change, and watches until the cluster has made it.

use super::target::{Target, TargetArgs};
use super::{OperatorError, recover, status, verify};
use crate::cli::progress::Progress;
use crate::cli::stdout::say;
use crate::serve::membership::protocol::{Change, Request};
use crate::serve::membership::topology::{Id, NodeState};
use crate::serve::nodes::client_address;
use clap::builder::RangedU64ValueParser;
use raftyard::Configuration;
use raftyard::beacon::Address;
use std::time::{Duration, Instant};

const WATCH_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug, clap::Args)]
#[command(
    after_help = "Exit codes: 0 done or healthy, 1 refused or not reached, 2 a wrong flag, 3 not whole or not done yet."
)]
pub(crate) struct ClusterArgs {
    #[command(subcommand)]
    action: Action,
    #[command(flatten)]
    target: TargetArgs,
    /// Stops watching a change when no group has arrived for so many seconds. The cluster goes on with it.
    #[arg(long, global = true, value_name = "SECONDS", default_value_t = 300)]
    timeout: u64,
}

#[derive(Debug, clap::Subcommand)]
enum Action {
    /// Shows the nodes, and what is wrong or under way.
    Status {
        /// For programs.
        #[arg(long)]
        json: bool,
    },
    /// Compares the data of all replicas of every group, and lists the replicas that differ.
    #[command(
        after_help = "Exit codes: 0 all replicas are equal, 1 the cluster cannot be reached, 3 some replicas were not verified, 4 replicas differ."
    )]
    Verify,
    /// Takes in an empty node that was started with --join, and gives it its share of the groups.
    Add {
        /// Its address for clients.
        #[arg(value_name = "HOST:PORT", value_parser = client_address)]
        address: Address,
    },
    /// Moves a node's groups to the others, and then removes it for good.
    Remove {
        /// Its id.
        node: Id,
        /// Copies of each group from now on.
        #[arg(long, value_parser = copies())]
        replicas: Option<usize>,
    },
    /// Gives a node's place to an empty one, under a new id.
    Replace {
        /// The old node's id.
        node: Id,
        /// The new node's address for clients [default: the old one's].
        #[arg(long, value_name = "HOST:PORT", value_parser = client_address)]
        with: Option<Address>,
    },
    /// Takes a node's leaderships away, and its copies as far as other nodes can hold them.
    Drain {
        /// Its id.
        node: Id,
        /// Gives it its share back.
        #[arg(long)]
        undo: bool,
    },
    /// Spreads the groups anew, for example after a node's zone has changed.
    Rebalance {
        /// Copies of each group from now on.
        #[arg(long, value_parser = copies())]
        replicas: Option<usize>,
    },
    /// Goes on without the nodes that are down, where they were a majority. May lose writes; says which, and asks.
    Recover {
        /// Doesn't ask.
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
    let mut change = |change| target.ask(&Request::Change(change));
    let epoch = match args.action {
        Action::Status { json } => return status::show(&before, json),
        Action::Verify => return verify::run(target, &before),
        Action::Add { ref address } => change(Change::Add { address: address.to_string() })?,
        Action::Remove { node, replicas } => change(Change::Remove { node, replicas })?,
        Action::Replace { node, ref with } => {
            change(Change::Replace { node, address: with.as_ref().map(Address::to_string) })?
        }
        Action::Drain { node, undo } => change(Change::Drain { node, undo })?,
        Action::Rebalance { replicas } => change(Change::Rebalance { replicas })?,
        Action::Recover { yes } => recover::run(target, &before, yes)?,
    };
    watch(target, epoch, Duration::from_secs(args.timeout))
}

/// Waits until all groups are where an epoch, or a later one, wants them.
fn watch(target: &mut Target, epoch: u64, timeout: Duration) -> Result<(), OperatorError> {
    let (mut progress, mut most, mut fewest, mut advanced) = (Progress::new(), 0, usize::MAX, Instant::now());
    loop {
        let (status, now) = (target.status()?, Instant::now());
        let left = status.moving + status.without_leader;
        let is_leaving = status.nodes.iter().any(|node| node.state == NodeState::Leaving);
        if status.epoch >= epoch && status.has_spread() && left == 0 && !is_leaving {
            progress.clear();
            return Ok(say(&status::table(&status))?);
        }
        if left > most {
            (most, fewest) = (left, left);
            progress.phase("moving groups", most as u64);
        }
        if left < fewest {
            (fewest, advanced) = (left, now);
        }
        let troubles = status::troubles(&status).join("; ");
        if now.duration_since(advanced) >= timeout {
            progress.clear();
            return Err(OperatorError::Unsettled(format!("accepted, and not done yet; {troubles}")));
        }
        progress.draw(now, (most - left) as u64, troubles);
        std::thread::sleep(WATCH_INTERVAL);
    }
}
