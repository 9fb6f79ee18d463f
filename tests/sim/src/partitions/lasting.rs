//! Gives a settled cluster a fault that does not end, and checks that the cluster serves and repairs itself meanwhile.

use super::KEYS;
use super::store::Defect;
use super::workload::Task;
use crate::network::half_dead::LargePackets;
use crate::world::World;
use raftyard_cluster::{ClusterStatus, NodeState, NodeStatus, PartitionProblem};
use raftyard_raft::NodeId;
use raftyard_testkit::Rng;
use std::time::Duration;

/// These choices have their own random stream.
const LASTING_STREAM: u64 = 7;
/// The share of the schedules that have a lasting fault.
const LASTING_PERCENT: u64 = 25;
/// The time limit for the cluster to serve and to repair itself. A copy that fails without evidence takes 24 s.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(90);
/// How long all nodes must stay alive while a fault leaves a path. A node still counts as alive just after its last
/// poll, and a stalled connection is replaced only after 5 s.
const ALIVE_FOR: Duration = Duration::from_secs(7);

/// What is wrong with the *victim*. Some faults involve a second node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    FailedStore,
    HungStore,
    SlowStore,
    /// The victim is isolated, and the second node rejects all snapshots.
    FullStore,
    /// The victim sends, but receives nothing.
    Deaf,
    /// The victim receives, but sends nothing.
    Mute,
    /// The other nodes cannot connect to the victim.
    WrongAddress,
    /// The victim and the second node cannot reach each other. In a cluster of five, the victim is cut from a third node too.
    CutLink,
    /// The link between the victim and the second node drops all large packets.
    LargePacketsDropped,
    /// All open connections of the victim drop everything, but new connections work.
    SilentConnections,
}

const FAULTS: [(Fault, &str); 10] = [
    (Fault::FailedStore, "store stayed failed"),
    (Fault::HungStore, "store stayed hung"),
    (Fault::SlowStore, "store stayed slow"),
    (Fault::FullStore, "store stayed full"),
    (Fault::Deaf, "one-way partition lasted"),
    (Fault::Mute, "one-way partition lasted"),
    (Fault::WrongAddress, "address stayed wrong"),
    (Fault::CutLink, "partial partition lasted"),
    (Fault::LargePacketsDropped, "link kept dropping large packets"),
    (Fault::SilentConnections, "connections stayed silent"),
];

impl Fault {
    /// Whether every node can still reach every other node, at least through a peer or a new connection.
    const fn leaves_a_path(self) -> bool {
        matches!(self, Fault::CutLink | Fault::LargePacketsDropped | Fault::SilentConnections)
    }
}

impl World {
    /// Returns whether this schedule has had a lasting fault. The cluster must then settle again.
    pub(super) fn check_lasting_fault(&mut self, seed: u64, status: &ClusterStatus) -> Result<bool, String> {
        let mut rng = Rng::stream(seed, LASTING_STREAM);
        if !rng.chance(LASTING_PERCENT) {
            return Ok(false);
        }
        let mut others: Vec<usize> = status.nodes.iter().map(|node| node.spec.id.0 as usize - 1).collect();
        let ((fault, class), victim) = (FAULTS[rng.index(FAULTS.len())], others.remove(rng.index(others.len())));
        let second = others[rng.index(others.len())];

        // The removal of a node may still be in flight.
        let leaving = self.partitions.shared.borrow().leaving;
        if fault == Fault::CutLink && status.nodes.iter().all(|node| Some(node.spec.id) != leaving) {
            self.check_detours(victim, &others)?;
        }

        self.coverage.record(class);
        self.log(|_| format!("the lasting fault {fault:?} starts on node {} (and {})", victim + 1, second + 1));
        self.start_lasting_fault(fault, victim, second, &others);

        let receivers = others.len() - usize::from(fault == Fault::FullStore);
        let must_replace = fault != Fault::SlowStore && receivers >= status.replicas;
        let end = self.now.after(REPAIR_TIMEOUT);
        let clients =
            others.iter().copied().chain((fault == Fault::SlowStore || fault.leaves_a_path()).then_some(victim));
        for (node, key) in clients.flat_map(|node| (1..=KEYS).map(move |key| (node, key))) {
            while self.run_task(node, async move |mut task: Task| task.request(key, true).await)? != Some(true) {
                if self.now >= end {
                    return Err(format!("node {} cannot write key {key} during the fault {fault:?}", node + 1));
                }
                self.run(self.now.after(Duration::from_millis(20)))?;
            }
        }
        let is_up = |node: &&NodeStatus| !node.is_down && node.spec.id != self.nodes[victim].id;
        let bystanders: Vec<NodeId> = status.nodes.iter().filter(is_up).map(|node| node.spec.id).collect();
        let mut last = Err(String::new());
        let mut failed_at = self.now;
        while last.is_err() && self.now < end {
            let status = self.run_task(second, async |task: Task| task.cluster.status().await.ok())?.flatten();
            let status = status.ok_or("the catalog has not responded".to_owned());
            if matches!(fault, Fault::FailedStore | Fault::HungStore) {
                status.iter().try_for_each(|status| check_are_up(fault, &bystanders, status))?;
            }
            last = status.and_then(|status| check_reaction(fault, self.nodes[victim].id, must_replace, &status));
            if last.is_err() {
                failed_at = self.now;
            } else if fault.leaves_a_path() && self.now.since(failed_at) < ALIVE_FOR {
                last = Err(format!("the nodes do not stay alive for {ALIVE_FOR:?}"));
            }
            // A store is slow or hung only while it is used.
            let key = 1 + rng.below(KEYS.into()) as u8;
            self.run_task(second, async move |mut task: Task| task.request(key, true).await)?;
            self.run(self.now.after(Duration::from_millis(200)))?;
        }
        last.map_err(|reason| format!("no repair of the fault {fault:?} within {REPAIR_TIMEOUT:?}: {reason}"))?;
        if must_replace {
            self.coverage.record("copies restored during a lasting fault");
        }
        self.end_lasting_fault();
        Ok(true)
    }

    fn start_lasting_fault(&mut self, fault: Fault, victim: usize, second: usize, others: &[usize]) {
        // The addition of a node may still be in flight.
        let peers = (0..self.nodes.len()).filter(|peer| *peer != victim);
        let inbound = || peers.clone().map(|peer| (peer, victim));
        let outbound = || peers.clone().map(|peer| (victim, peer));
        match fault {
            Fault::FailedStore => self.nodes[victim].machines.lock().store.set_defect(Some(Defect::RejectsWrites)),
            Fault::HungStore => self.nodes[victim].jobs.threads.write_time = Some(REPAIR_TIMEOUT * 2),
            Fault::SlowStore => self.nodes[victim].jobs.threads.write_time = Some(Duration::from_millis(150)),
            Fault::FullStore => {
                self.nodes[second].machines.lock().store.set_defect(Some(Defect::RejectsSnapshots));
                self.net.blocked.extend(inbound().chain(outbound()));
            }
            Fault::Deaf => self.net.blocked.extend(inbound()),
            Fault::Mute => self.net.blocked.extend(outbound()),
            Fault::WrongAddress => {
                self.net.misaddressed = Some(victim);
                self.net.of_node(victim).into_iter().for_each(|connection| self.reset(connection));
            }
            Fault::CutLink => {
                let third = others.iter().copied().find(|other| *other != second && others.len() >= 4);
                self.net
                    .blocked
                    .extend(third.into_iter().chain([second]).flat_map(|end| [(victim, end), (end, victim)]));
            }
            Fault::LargePacketsDropped => {
                let link = [(victim, second), (second, victim)];
                self.net.large_packets.extend(link.map(|direction| (direction, LargePackets::Dropped)));
            }
            Fault::SilentConnections => {
                self.net.of_node(victim).into_iter().for_each(|connection| self.net.silence(connection));
            }
        }
    }

    fn end_lasting_fault(&mut self) {
        self.log(|_| "the lasting fault ends".to_owned());
        self.net.misaddressed = None;
        self.unblock();
        for node in 0..self.nodes.len() {
            self.nodes[node].machines.lock().store.set_defect(None);
            self.end_slow_writes(node);
        }
    }
}

/// A broken store must not get any other node marked as down.
fn check_are_up(fault: Fault, bystanders: &[NodeId], status: &ClusterStatus) -> Result<(), String> {
    match status.nodes.iter().find(|node| node.is_down && bystanders.contains(&node.spec.id)) {
        Some(node) => Err(format!("node {} is marked as down during the fault {fault:?}: {status:?}", node.spec.id)),
        None => Ok(()),
    }
}

/// Checks that the cluster has done what it can about a fault, and that its status shows the fault.
fn check_reaction(fault: Fault, victim: NodeId, must_replace: bool, status: &ClusterStatus) -> Result<(), String> {
    let hosted = || status.partitions.iter().filter(|own| own.members.voters().any(|voter| voter.node == victim));
    let can_lead =
        |id: NodeId| id != victim && status.nodes.iter().any(|own| own.spec.id == id && own.state == NodeState::Active);
    // A missing copy outranks these problems. The storm's snapshots may have left a partition unchecked.
    let is_complete =
        |problem| matches!(problem, None | Some(PartitionProblem::TooLarge | PartitionProblem::Unchecked));
    let has_all_copies = status.partitions.iter().all(|own| is_complete(own.problem));
    let Some(node) = status.nodes.iter().find(|node| node.spec.id == victim) else {
        // The node's removal was in flight when the fault started.
        return (has_all_copies && hosted().count() == 0).then_some(()).ok_or_else(|| format!("{status:?}"));
    };
    let has_reacted = match fault {
        _ if fault.leaves_a_path() => {
            status.nodes.iter().all(|node| node.is_alive && !node.is_down) && (!must_replace || has_all_copies)
        }
        Fault::SlowStore => {
            !node.is_down
                && hosted()
                    .all(|own| own.leader != Some(victim) || !own.members.voters().any(|voter| can_lead(voter.node)))
        }
        _ if must_replace => hosted().count() == 0 && has_all_copies,
        _ => hosted().count() == 0 || node.is_down && !status.is_settled,
    };
    has_reacted.then_some(()).ok_or_else(|| format!("{status:?}"))
}
