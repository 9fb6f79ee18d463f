//! Asks the nodes for the sizes of their groups and slots.

use super::Census;
use crate::machine::slot_sizes;
use crate::membership::ServerMembership;
use crate::membership::client::Client;
use crate::membership::protocol::{Failure, Request};
use crate::membership::topology::Topology;
use crate::memory::Sizes;
use raftyard_node::{GroupId, ReadMode};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};

/// How long a node waits for its groups. A group that takes longer is reported only with its total size.
const MEASURE_MAX: Duration = Duration::from_secs(3);
const REPLY_MAX: Duration = Duration::from_secs(6);
/// Maximum number of queries in flight.
const QUERIES_MAX: usize = 512;

impl ServerMembership {
    pub(in crate::membership) async fn census(&self, topology: &Topology) -> Result<Census, Failure> {
        let (own, view, mut requests) = (self.own(), self.view(), JoinSet::new());
        for (&id, node) in view.nodes.iter().filter(|(id, node)| **id != own && node.up) {
            let mut client = Client::new(node.ports.clients.clone(), self.access_to_peer(&node.ports.clients));
            requests.spawn(async move { Some((id.0, client.ask(&Request::Sizes, REPLY_MAX).await.ok()?)) });
        }
        let mut replies = BTreeMap::from([(own.0, self.sizes().await?)]);
        replies.extend(requests.join_all().await.into_iter().flatten());
        Ok(Census::new(&self.cluster_state(), topology, &replies))
    }

    pub(in crate::membership) async fn sizes(&self) -> Result<Sizes, Failure> {
        self.poll_groups().await;
        let (mut sizes, deadline) = (self.memory.sizes(self.own()), Instant::now() + MEASURE_MAX);
        for groups in self.led_groups().chunks(QUERIES_MAX) {
            let queries = self.running().map(|(node, _)| {
                Vec::from_iter(groups.iter().map(|group| node.group(*group).read(ReadMode::Index, slot_sizes::query())))
            })?;
            for (group, query) in groups.iter().zip(queries) {
                if let Ok(Ok(answer)) = timeout_at(deadline, query).await {
                    sizes.slot_bytes.extend(slot_sizes::decode(answer.response).map(|slots| (group.0, slots)));
                }
            }
        }
        Ok(sizes)
    }

    fn led_groups(&self) -> Vec<GroupId> {
        let cluster_state = self.cluster_state();
        let layout = cluster_state.layout().unwrap_or_default();
        cluster_state.own.leads.iter().map(|lead| layout.group(lead.group_index)).collect()
    }
}
