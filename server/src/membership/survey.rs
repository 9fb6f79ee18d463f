//! Collects the current problems of all nodes for `raftyard cluster status`.
//!
//! The problems are not part of the periodic reports, because a script that has just caused or fixed a problem must
//! not get an earlier sample.

use super::ServerMembership;
use super::client::Client;
use super::protocol::{Failure, Request};
use super::topology::Id;
use crate::problem::Problem;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;
use tokio::time::timeout;

/// Maximum number of queries that wait for the monitor.
pub(crate) const QUERIES_MAX: usize = 64;
/// The timeout for a node's problems. Its monitor waits up to a second for the cores.
const ANSWER_MAX: Duration = Duration::from_secs(5);

/// The problems of each member that sends reports.
pub(crate) type Survey = BTreeMap<Id, Vec<Problem>>;
/// A request to this node's monitor.
pub(crate) type ProblemQuery = oneshot::Sender<Vec<Problem>>;

impl ServerMembership {
    /// Returns the queries that the monitor must answer.
    pub(crate) fn problem_queries(&self) -> mpsc::Receiver<ProblemQuery> {
        let (sender, receiver) = mpsc::channel(QUERIES_MAX);
        self.monitor.set(sender).expect("a node has one monitor");
        receiver
    }

    pub(super) async fn own_problems(&self) -> Result<Vec<Problem>, Failure> {
        let (query, problems) = oneshot::channel();
        let ask = async {
            self.monitor.get()?.send(query).await.ok()?;
            problems.await.ok()
        };
        timeout(ANSWER_MAX, ask).await.ok().flatten().ok_or_else(|| Failure::later("its monitor is not responding"))
    }

    /// Asks all members concurrently. The cluster status already names the members that send no reports.
    pub(super) async fn survey(&self) -> Survey {
        let (own, mut asked) = (self.own().0, JoinSet::new());
        let mut peers = self.cluster_state().addresses.clone();
        peers.retain(|id, _| *id != own && self.cluster_state().report(*id).is_some());
        for (id, ports) in peers {
            let mut client = Client::new(ports.clients.clone(), self.access_to_peer(&ports.clients));
            asked.spawn(async move { (id, client.ask(&Request::Problems, ANSWER_MAX).await) });
        }
        let answers = [(own, self.own_problems().await)].into_iter().chain(asked.join_all().await);
        answers.map(|(id, answer)| (id, answer.unwrap_or_else(|failure| unreachable(id, &failure)))).collect()
    }
}

fn unreachable(id: Id, failure: &Failure) -> Vec<Problem> {
    vec![Problem::new("peer_down", Some(id), format!("cannot query the node's problems: {failure}"))]
}
