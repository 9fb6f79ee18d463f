//! Asks the other nodes for their reports.

use super::client::Client;
use super::cluster_state::ClusterState;
use super::contradiction::{self, Witness};
use super::protocol::{Failure, Report, Request, Sender};
use super::{ServerMembership, TICK, previous_release};
use raftyard_beacon::Address;
use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::task::JoinHandle;
use tokio::time::sleep;

/// The timeout for a report request.
const REPORT_MAX: Duration = Duration::from_secs(2);
const ANNOUNCE_MAX: Duration = Duration::from_secs(1);
/// Each node in the cluster adds this much to the interval between report requests.
const PAUSE_PER_NODE: Duration = Duration::from_millis(10);

impl ServerMembership {
    /// Runs one polling task for each peer address, until the process exits.
    pub(crate) async fn gossip(self: Arc<Self>) {
        let mut tasks: HashMap<Address, JoinHandle<()>> = HashMap::new();
        loop {
            let wanted = self.addresses_to_ask();
            for (address, task) in tasks.extract_if(|address, _| !wanted.contains(address)) {
                task.abort();
                self.cluster_state().responses.remove(&address);
                self.cluster_state().asked_at.remove(&address);
            }
            for address in wanted {
                tasks.entry(address.clone()).or_insert_with(|| tokio::spawn(Arc::clone(&self).poll_peer(address)));
            }
            sleep(TICK).await;
        }
    }

    fn addresses_to_ask(&self) -> HashSet<Address> {
        let cluster_state = self.cluster_state();
        let non_members = cluster_state.announced.iter().filter(|(id, _)| !cluster_state.addresses.contains_key(id));
        let known = cluster_state.addresses.iter().chain(non_members).map(|(_, ports)| &ports.clients);
        let seeds = self.nodes.seeds.iter().filter(|_| cluster_state.own.topology.is_none());
        let witnesses = contradiction::witnesses(&cluster_state, &self.nodes);

        let all = known.chain(seeds).chain(witnesses.iter().filter_map(Witness::address));
        all.filter(|address| **address != cluster_state.own.identity.address.clients).cloned().collect()
    }

    async fn poll_peer(self: Arc<Self>, address: Address) {
        let (mut client, mut last) = (Client::new(address.clone(), self.access_to_peer(&address)), None);
        loop {
            client.set_access(self.access_to_peer(&address));
            let asked_at = Instant::now();
            let answer = self.report_of(&mut client, last.take()).await;
            last = answer.as_ref().ok().cloned();
            self.cluster_state().handle_report(address.clone(), answer);
            self.cluster_state().asked_at.insert(address.clone(), asked_at);
            // This node must accept connections from a new member before it reports the epoch that adds the member.
            if self.topology().is_some_and(|topology| topology.epoch != self.view().epoch) {
                self.publish();
            }
            let nodes = self.cluster_state().addresses.len();
            sleep(TICK + PAUSE_PER_NODE * nodes as u32).await;
        }
    }

    /// Blocks until the other members and the witnesses have been called once, so that they know that this node is
    /// starting before it reads its logs. An unreachable node delays the start by `ANNOUNCE_MAX` at most.
    pub(super) fn announce(&self) {
        let started_at = Instant::now();
        let is_pending = |cluster_state: &ClusterState| {
            let witnesses = contradiction::witnesses(cluster_state, &self.nodes);
            let mut addresses = witnesses.iter().filter_map(Witness::address);
            let lacks_member = cluster_state.addresses.keys().any(|id| cluster_state.answer(*id).is_none());

            cluster_state.own.topology.is_some()
                && (lacks_member || addresses.any(|address| !cluster_state.responses.contains_key(address)))
        };
        while is_pending(&self.cluster_state()) && started_at.elapsed() < ANNOUNCE_MAX {
            std::thread::sleep(PAUSE_PER_NODE);
        }
    }

    /// Waits until every report is newer than this call. A state that one node has shown to an operator is then also
    /// shown by all other nodes.
    pub(super) async fn wait_for_reports(&self) {
        let started_at = Instant::now();
        let has_older = || {
            let cluster_state = self.cluster_state();
            cluster_state
                .responses
                .iter()
                .any(|(address, answer)| answer.is_ok() && cluster_state.asked_at.get(address) < Some(&started_at))
        };
        while has_older() && started_at.elapsed() < 2 * REPORT_MAX {
            sleep(PAUSE_PER_NODE).await;
        }
    }

    /// Asks for a report. What is the same as in the `last` one is not sent again.
    pub(super) async fn report_of(&self, client: &mut Client, last: Option<Report>) -> Result<Report, Failure> {
        let from = self.cluster_state().sender();
        let known = last.as_ref().map(|last| last.serial);
        let report: Report = client.ask(&Request::Report { from, known }, REPORT_MAX).await?;
        let (theirs, ours) = (report.identity.cluster_id, self.cluster_state().own.identity.cluster_id);
        match last.filter(|last| last.serial == report.serial) {
            _ if previous_release::is_older(&report.identity.version) => Err(Failure::Older),
            _ if theirs != ours => Err(Failure::Refused(format!("the node's cluster_id is {theirs}, not {ours}"))),
            Some(Report { topology, leads, .. }) => Ok(Report { topology, leads, ..report }),
            None => Ok(report),
        }
    }

    /// This node's report.
    pub(super) fn own_report(&self, from: Option<Sender>, known: Option<u64>) -> Report {
        let mut cluster_state = self.cluster_state();
        if let Some(sender) = from {
            cluster_state.handle_sender(sender, Instant::now());
        }
        cluster_state.own.boundary = self.boundary.encode();
        cluster_state.own.pieces = self.boundary.pieces();
        cluster_state.own.memory = Some(Arc::new(self.memory.report()));
        match cluster_state.own.clone() {
            report if Some(report.serial) == known => Report { topology: None, leads: Arc::default(), ..report },
            report => report,
        }
    }
}
