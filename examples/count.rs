//! A single node with one Raft group. The group's state machine counts the commands that it applies.

use raftyard::errors::CreateGroupError;
use raftyard::{Commands, Configuration, GroupConfig, GroupId, Member};
use raftyard::{Node, NodeId, ReplicaId, Responses, StateMachine};
use std::process::ExitCode;
use std::time::Duration;

struct Count(u64);

impl StateMachine for Count {
    fn apply(&mut self, commands: Commands<'_>, responses: &mut Responses) {
        for _ in commands {
            self.0 += 1;
            responses.push(self.0.to_string().into());
        }
    }
}

fn main() -> ExitCode {
    run().inspect_err(|error| eprintln!("error: {error}")).map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS)
}

fn run() -> Result<(), Box<dyn std::error::Error>> {
    let node = Node::builder(NodeId(1), "data").open(|_group| Count(0))?;

    let configuration = Configuration::new(vec![Member { replica: ReplicaId(1), node: NodeId(1) }])?;
    let config = GroupConfig { group: GroupId(1), configuration, preferred_leader: None };
    match node.create_group(config).wait() {
        // On later runs, `open` has already recovered the group from the data directory.
        Ok(()) | Err(CreateGroupError::Exists(_)) => {}
        Err(error) => return Err(error.into()),
    }

    let group = node.group(GroupId(1));
    // Only the leader accepts proposals, and the group has to elect one after every start.
    group.wait_for_leader(Duration::from_secs(10))?;
    // `propose` returns a future. Await it on any executor, or block on it with `wait`.
    let applied = group.propose("one more").wait()?;
    println!("{} so far", String::from_utf8_lossy(&applied.response));
    node.shutdown()?;
    Ok(())
}
