//! Decides which node gets the next poll, and which replies this node accepts. This module performs no I/O.

use crate::catalog::Head;
use crate::controller::view::View;
use crate::identity::ClusterId;
use raftyard_node::NodeId;
use std::time::Duration;

/// Stays with the catalog's leader while it replies, and otherwise tries all nodes in turn.
#[derive(Default)]
pub(super) struct LeaderSearch {
    leader: Option<NodeId>,
    /// The leader that has not replied to the last poll. A second timeout would make this node look silent.
    silent: Option<NodeId>,
    turn: usize,
}

/// How a poll has ended.
#[derive(Clone, Copy, Debug)]
pub(super) enum Outcome {
    /// This leader has sent all of its changes.
    Complete(NodeId),
    /// This leader has more changes.
    Partial(NodeId),
    /// The reply has come from another cluster's catalog.
    Foreign,
    NotLeader(Option<NodeId>),
    NoReply,
}

impl LeaderSearch {
    /// Chooses among the catalog's members first, and then among the other `known` nodes.
    pub(super) fn next_target(&self, head: Option<&Head>, known: Vec<NodeId>) -> NodeId {
        self.leader.unwrap_or_else(|| {
            let members = head.map(|head| head.members.nodes()).unwrap_or_default();
            let others = known.into_iter().filter(|node| !members.contains(node));

            let nodes: Vec<NodeId> = members.iter().copied().chain(others).collect();
            let is_skipped = self.silent == Some(nodes[self.turn % nodes.len()]);
            nodes[(self.turn + usize::from(is_skipped)) % nodes.len()]
        })
    }

    /// Returns the pause before the next poll, or `None` if that poll is due now.
    pub(super) fn handle_outcome(&mut self, outcome: Outcome, interval: Duration) -> Option<Duration> {
        self.silent = self.leader.filter(|_| matches!(outcome, Outcome::NoReply));

        match outcome {
            Outcome::Complete(leader) | Outcome::Partial(leader) => {
                // The next search starts with a member, because any other node would only name the same leader.
                self.turn = 0;
                self.leader = Some(leader);
            }
            Outcome::NotLeader(hint) => self.move_on(hint),
            Outcome::Foreign | Outcome::NoReply => self.move_on(None),
        }

        match outcome {
            Outcome::Partial(_) => None,
            Outcome::NotLeader(_) => Some(interval / 4),
            Outcome::NoReply => Some(interval / 2),
            Outcome::Complete(_) | Outcome::Foreign => Some(interval),
        }
    }

    const fn move_on(&mut self, hint: Option<NodeId>) {
        self.leader = hint;
        self.turn += 1;
    }
}

/// What this node knows about its own cluster.
pub(super) struct OwnCluster<'a> {
    pub(super) node: NodeId,
    pub(super) identity: Option<ClusterId>,
    pub(super) initial_nodes: &'a [NodeId],
    pub(super) view: &'a View,
}

/// What the reply to a poll shows about its sender.
pub(super) struct Sender<'a> {
    pub(super) node: NodeId,
    pub(super) is_confirmed: bool,
    pub(super) head: Option<&'a Head>,
    /// The identity in the manifest, which is sent together with the head.
    pub(super) identity: Option<ClusterId>,
}

impl OwnCluster<'_> {
    /// Whether a reply comes from another cluster. That cluster has other groups with the same ids, so its catalog
    /// could make this node delete its data, and this node's reports could make its nodes delete theirs.
    pub(super) fn is_foreign(&self, sender: &Sender<'_>) -> bool {
        match sender.head {
            Some(_) if self.identity.is_some() => sender.identity != self.identity,
            Some(head) if self.view.head.is_none() && !self.can_be_first(head) => true,
            None if !sender.is_confirmed => true,
            head => !self.view.can_follow(sender.node, head),
        }
    }

    /// Whether a catalog can be the first one that this node accepts. One node in the settings may have a foreign
    /// store, so the catalog must know this node, or most of the other nodes in the settings.
    fn can_be_first(&self, head: &Head) -> bool {
        let others = self.initial_nodes.iter().copied().filter(|node| *node != self.node);
        let (known, unknown): (Vec<NodeId>, Vec<NodeId>) = others.partition(|node| head.knows(*node));

        head.knows(self.node) || unknown.is_empty() || known.len() > unknown.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::controller::fixtures::{head, ids};

    #[test]
    fn the_search_tries_the_members_first_and_stays_with_the_leader() {
        let head = head(&[2, 3, 4]);
        let mut search = LeaderSearch::default();
        let polls = [
            (2, Outcome::NoReply, Some(2)),
            (3, Outcome::NotLeader(None), Some(1)),
            (4, Outcome::Foreign, Some(4)),
            (1, Outcome::NotLeader(Some(NodeId(9))), Some(1)),
            (9, Outcome::Partial(NodeId(9)), None),
            (9, Outcome::Complete(NodeId(9)), Some(4)),
            (9, Outcome::NoReply, Some(2)),
            (3, Outcome::NoReply, Some(2)),
            (4, Outcome::Complete(NodeId(4)), Some(4)),
            (4, Outcome::NoReply, Some(2)),
            (3, Outcome::Complete(NodeId(3)), Some(4)),
            (3, Outcome::NoReply, Some(2)),
            (4, Outcome::NoReply, Some(2)),
        ];

        for (target, outcome, pause) in polls {
            assert_eq!(search.next_target(Some(&head), ids(&[1, 2, 3, 4])), NodeId(target), "{outcome:?}");
            assert_eq!(search.handle_outcome(outcome, Duration::from_secs(4)), pause.map(Duration::from_secs));
        }
    }

    #[test]
    fn a_new_node_accepts_only_the_catalog_that_its_settings_name() {
        let cases = [
            ("same identity", [7, 7], Some(head(&[9])), false),
            ("other identity", [7, 8], Some(head(&[1, 2, 3, 4])), true),
            ("no identity", [7, 0], Some(head(&[1, 2, 3, 4])), true),
            ("knows this node", [0, 7], Some(head(&[1, 4])), false),
            ("knows most initial nodes", [0, 0], Some(head(&[1, 2])), false),
            ("knows one initial node", [0, 0], Some(head(&[1])), true),
            ("no head from an unconfirmed node", [0, 0], None, true),
        ];

        for (name, identities, head, is_foreign) in cases {
            let [ours, theirs] = identities.map(ClusterId::new);
            let own =
                OwnCluster { node: NodeId(4), identity: ours, initial_nodes: &ids(&[1, 2, 3]), view: &View::default() };
            let sender = Sender { node: NodeId(1), is_confirmed: false, head: head.as_ref(), identity: theirs };

            assert_eq!(own.is_foreign(&sender), is_foreign, "{name}");
        }
    }
}
