//! The liveness check. In many schedules, one node stays unavailable after the storm. Every group whose other members are a
//! majority must soon commit without it.

use crate::machine::command;
use crate::world::World;
use raftyard_raft::{GroupId, Role};
use raftyard_runtime::mail::{Applied, Mail, ProposeError};
use std::collections::BTreeMap;
use std::time::Duration;

/// How long after the last fault a group may take to commit something.
const PROGRESS: Duration = Duration::from_secs(10);
/// This check uses operation numbers and a key that no client uses.
const FIRST_OPERATION: u64 = 1 << 41;
const KEY: u64 = 99;

type Answers = Vec<oneshot::Receiver<Result<Applied, ProposeError>>>;

impl World {
    /// Kills or isolates a random node that no group needs for its majority. Then writes to all groups until each has committed a
    /// write.
    pub(crate) fn go_on_without_one(&mut self) -> Result<(), String> {
        let healthy = self.nodes.len() > 1 && self.nodes.iter().all(|node| !node.lost && !node.rotten);
        if !healthy || !self.rng.chance(60) {
            return Ok(());
        }
        // Give the replicas time to learn of the last membership change, and failed groups time to restart.
        self.run(self.now.after(Duration::from_millis(700)))?;
        let spared: Vec<usize> = (0..self.nodes.len()).filter(|&node| self.can_lose(node)).collect();
        let Some(away) = self.rng.pick(&spared) else { return Ok(()) };
        let dies = self.rng.chance(50);
        self.tell(|_| format!("node {} {}", away + 1, if dies { "dies" } else { "is cut off" }));
        if dies {
            self.crash(away, false);
            // Cancel the automatic restart, which belongs to the previous incarnation.
            self.nodes[away].life += 1;
        } else {
            let others = (0..self.nodes.len()).filter(|&other| other != away);
            self.net.blocked.extend(others.flat_map(|other| [(away, other), (other, away)]));
        }
        self.write_to_all(away)?;
        self.hits.hit("minority away, and groups went on");
        self.tell(|_| format!("node {} is back", away + 1));
        self.unblock();
        if dies { self.start(away) } else { Ok(()) }
    }

    pub(crate) fn write_to_all(&mut self, away: usize) -> Result<(), String> {
        let end = self.now.after(PROGRESS);
        let mut waiting: BTreeMap<GroupId, Answers> =
            self.operator.groups().into_iter().map(|group| (group, Answers::new())).collect();
        let mut operation = FIRST_OPERATION + self.now.0;
        while let Some((group, _)) = waiting.first_key_value() {
            if self.now >= end {
                return Err(format!(
                    "group {group}: all but node {} hear each other, and nothing was committed for {PROGRESS:?}",
                    away + 1
                ));
            }
            for (&group, answers) in &mut waiting {
                let leads = self.replicas(group).filter(|(node, raft)| *node != away && raft.role() == Role::Leader);
                let Some((leader, _)) = leads.max_by_key(|(_, raft)| raft.term()) else { continue };
                let (reply, receiver) = oneshot::channel();
                operation += 1;
                self.mail(leader, Mail::Propose { group, data: command(operation, KEY, 0), reply });
                answers.push(receiver);
            }
            self.run(self.now.after(Duration::from_millis(100)))?;
            waiting.retain(|_, answers| !answers.iter().any(|answer| matches!(answer.try_recv(), Ok(Ok(_)))));
        }
        Ok(())
    }
}
