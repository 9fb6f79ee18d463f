//! Startup errors of a node, both as library errors and as the output of a node process.

mod filesystems;
mod open_errors;
mod process_output;

use raftyard::errors::OpenError;
use raftyard::settings::NodeConfig;
use raftyard::{Commands, GroupId, Node, NodeBuilder, NodeId, Responses, StateMachine};
use raftyard_testkit::cluster::guard_spawn;
use std::path::Path;

struct Nothing;

impl StateMachine for Nothing {
    fn apply(&mut self, commands: Commands<'_>, responses: &mut Responses) {
        commands.for_each(|_| responses.push(Vec::new().into()));
    }
}

fn open(config: NodeConfig) -> Result<Node, OpenError> {
    guard_spawn(|| ());
    NodeBuilder::from_settings(config.with_segment_bytes(256 << 10), Default::default()).open(|_: GroupId| Nothing)
}

fn config(dir: &Path) -> NodeConfig {
    NodeConfig { node: NodeId(1), data_dir: dir.to_owned(), pin: false, ..NodeConfig::default() }
}

fn dev_shm_is_tmpfs() -> bool {
    std::fs::read_to_string("/proc/mounts").is_ok_and(|mounts| mounts.contains(" /dev/shm tmpfs "))
}
