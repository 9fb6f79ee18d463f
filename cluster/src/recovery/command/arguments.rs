//! The arguments of the recovery command, and their help.

use clap::{Args, Parser, Subcommand, value_parser};
use raftyard_node::settings::HostPort;
use std::path::PathBuf;

/// Rebuild a cluster from the stores of its stopped nodes. This can lose acknowledged writes
#[derive(Parser)]
#[command(
    name = "recover",
    after_help = "If the catalog still has its majority, leave the nodes running, and use `raftyard partitions ADDRESS \
                  recover` instead.\nSee docs/runbooks/recovery.md."
)]
pub(super) struct Arguments {
    #[command(subcommand)]
    pub(super) step: Step,
    /// Print the result as JSON
    #[arg(long, global = true)]
    pub(super) json: bool,
}

#[derive(Subcommand)]
pub(super) enum Step {
    /// Step 1, on each survivor: describe its partitions in a file. No data is changed
    Inspect(Inspect),
    /// Step 2, on one host: choose a copy of every key, and list what may be lost. No data is changed
    Plan(Plan),
    /// Step 3, on each survivor: rewrite its store, and set its log aside. Repeat it after an interruption
    Apply(Apply),
}

#[derive(Args)]
pub(super) struct Inspect {
    /// The node's id in the new cluster. The old cluster must never have used it
    #[arg(long, value_name = "ID", value_parser = value_parser!(u64).range(1..))]
    pub(super) new_id: u64,
    /// The address at which the other nodes will reach this node [default: its old address]
    #[arg(long, value_name = "HOST:PORT")]
    pub(super) address: Option<HostPort>,
    /// The node's zone [default: its old zone]
    #[arg(long)]
    pub(super) zone: Option<String>,
    /// Use only the store, because the log is gone. The store may lack its latest writes
    #[arg(long)]
    pub(super) without_log: bool,
    /// The file to create
    #[arg(long, value_name = "FILE")]
    pub(super) out: PathBuf,
}

#[derive(Args)]
pub(super) struct Plan {
    /// The files that inspect has created, one for each survivor
    #[arg(required = true, value_name = "FILE")]
    pub(super) files: Vec<PathBuf>,
    /// The number of replicas of each partition [default: the last number that a survivor has stored]
    #[arg(long, value_name = "COUNT")]
    pub(super) replicas: Option<usize>,
    /// The file to create. Without it, this is a dry run
    #[arg(long, value_name = "PLAN")]
    pub(super) out: Option<PathBuf>,
}

#[derive(Args)]
pub(super) struct Apply {
    /// The file that plan has created
    pub(super) plan: PathBuf,
    /// Confirm the change. Without it, the command only shows the plan
    #[arg(long, short)]
    pub(super) yes: bool,
}
