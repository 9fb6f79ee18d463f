//! The liveness check. In many schedules, one node stays unavailable after the storm. Every group whose other members are a
//! majority must soon commit without it.

use crate::machine::command;
use crate::world::World;
use asyncband::oneshot;
use raftyard_raft::{GroupId, Role};
use raftyard_runtime::request::{Applied, ProposeError, Request};
use std::collections::BTreeMap;
use std::time::Duration;

/// How long after the last fault a group may take to commit something.
const PROGRESS: Duration = Duration::from_secs(10);
/// This check uses operation numbers and a key that no client uses.
const FIRST_OPERATION: u64 = 1 << 41;
const KEY: u64 = 99;

type Responses = Vec<oneshot::Receiver<Result<Applied, ProposeError>>>;

impl World {
    /// Kills or isolates a random node that no group needs for its majority. Then writes to all groups until each has committed a
    /// write.
    pub(crate) fn check_progress_without_one_node(&mut self) -> Result<(), String> {
        let healthy = self.nodes.len() > 1 && self.nodes.iter().all(|node| !node.lost && !node.corrupted);
        if !healthy || !self.rng.chance(60) {
            return Ok(());
        }
        // Give the replicas time to learn of the last membership change, and failed groups time to restart.
        self.run(self.now.after(Duration::from_millis(700)))?;
        let dispensable: Vec<usize> = (0..self.nodes.len()).filter(|&node| self.can_lose(node)).collect();
        let Some(absent) = self.rng.pick(&dispensable) else { return Ok(()) };
        let is_killed = self.rng.chance(50);
        self.log(|_| format!("node {} {}", absent + 1, if is_killed { "is killed" } else { "is cut off" }));
        if is_killed {
            self.crash(absent, false);
            // Cancel the automatic restart, which belongs to the previous incarnation.
            self.nodes[absent].incarnation += 1;

            // A node rejects the creation of a replica if it has never found one of the members.
            if self.has_uncreated_voter() {
                self.nodes[absent].set_discoverable(true);
            }
        } else {
            let others = (0..self.nodes.len()).filter(|&other| other != absent);
            self.net.blocked.extend(others.flat_map(|other| [(absent, other), (other, absent)]));
        }
        self.write_to_all(absent)?;
        self.coverage.record("progress without a minority");
        self.log(|_| format!("node {} is back", absent + 1));
        self.unblock();
        if is_killed { self.start(absent) } else { Ok(()) }
    }

    /// Whether a running node lacks its replica of a group that has never had an election.
    fn has_uncreated_voter(&self) -> bool {
        self.operator.groups().into_iter().any(|group| {
            let unstarted = self.replicas(group).filter(|(_, raft)| raft.term().0 == 0);
            let voters = unstarted.flat_map(|(_, raft)| raft.configuration().voters());
            let mut hosts = voters.filter_map(|voter| self.nodes[voter.node.0 as usize - 1].core.as_ref());

            hosts.any(|cores| cores.replica(group).is_none())
        })
    }

    pub(crate) fn write_to_all(&mut self, absent: usize) -> Result<(), String> {
        let end = self.now.after(PROGRESS);
        let mut waiting: BTreeMap<GroupId, Responses> =
            self.operator.groups().into_iter().map(|group| (group, Responses::new())).collect();
        let mut operation = FIRST_OPERATION + self.now.0;
        while let Some((group, _)) = waiting.first_key_value() {
            if self.now >= end {
                return Err(format!(
                    "group {group}: all but node {} are connected, but nothing was committed for {PROGRESS:?}",
                    absent + 1
                ));
            }
            for (&group, responses) in &mut waiting {
                let leads = self.replicas(group).filter(|(node, raft)| *node != absent && raft.role() == Role::Leader);
                let Some((leader, _)) = leads.max_by_key(|(_, raft)| raft.term()) else { continue };
                let (reply, receiver) = oneshot::channel();
                operation += 1;
                self.request(leader, Request::Propose { group, data: command(operation, KEY, 0), reply });
                responses.push(receiver);
            }
            self.run(self.now.after(Duration::from_millis(100)))?;
            waiting.retain(|_, responses| !responses.iter().any(|response| matches!(response.try_recv(), Ok(Ok(_)))));
        }
        Ok(())
    }
}
