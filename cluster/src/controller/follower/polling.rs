//! Decides which node gets the next poll, and which replies this node accepts. This module performs no I/O.

use crate::catalog::Head;
use crate::controller::view::View;
use crate::identity::ClusterId;
use raftyard_node::NodeId;
use std::collections::BTreeSet;
use std::time::Duration;

/// The number of timeouts after which a search stops preferring the members. An election is over by then, so the
/// members that this node knows may have been replaced.
const TIMEOUTS_MAX: usize = 4;

/// Stays with the catalog's leader while it replies, and otherwise tries all nodes in turn.
#[derive(Default)]
pub(super) struct LeaderSearch {
    leader: Option<NodeId>,
    /// The node that has not replied to the last poll.
    silent: Option<NodeId>,
    /// The number of polls without a reply since a leader last replied.
    timeouts: usize,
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
    /// This node has not replied.
    NoReply(NodeId),
}

impl LeaderSearch {
    /// Chooses among the catalog's members first, and then among the other `known` nodes.
    pub(super) fn next_target(&self, head: Option<&Head>, known: Vec<NodeId>) -> NodeId {
        let members = head.map(|head| head.members.nodes()).unwrap_or_default();

        self.leader.or_else(|| self.member_after_timeout(&members)).unwrap_or_else(|| {
            let others = known.into_iter().filter(|node| !members.contains(node));
            let nodes: Vec<NodeId> = members.iter().copied().chain(others).collect();
            nodes[self.turn % nodes.len()]
        })
    }

    /// A second timeout in a row would make this node look silent to a new leader. Only a member is sure to know that
    /// leader, whereas any other node may still name the silent one.
    fn member_after_timeout(&self, members: &BTreeSet<NodeId>) -> Option<NodeId> {
        let silent = self.silent.filter(|_| self.timeouts <= TIMEOUTS_MAX)?;
        let mut successors = members.iter().copied().cycle().skip(self.timeouts).take(members.len());

        successors.find(|member| *member != silent)
    }

    /// Returns the pause before the next poll, or `None` if that poll is due now.
    pub(super) fn handle_outcome(&mut self, outcome: Outcome, interval: Duration) -> Option<Duration> {
        match outcome {
            Outcome::Complete(leader) | Outcome::Partial(leader) => {
                *self = LeaderSearch { leader: Some(leader), ..LeaderSearch::default() };
            }
            Outcome::NotLeader(hint) => self.move_on(hint),
            Outcome::Foreign => self.move_on(None),
            Outcome::NoReply(node) => {
                self.move_on(None);
                self.silent = Some(node);
                self.timeouts += 1;
            }
        }

        match outcome {
            Outcome::Partial(_) => None,
            Outcome::NotLeader(_) => Some(interval / 4),
            Outcome::NoReply(_) => Some(interval / 2),
            Outcome::Complete(_) | Outcome::Foreign => Some(interval),
        }
    }

    const fn move_on(&mut self, hint: Option<NodeId>) {
        // A poll that has followed a hint does not use up a turn, or the search could always skip the same nodes.
        if self.leader.is_none() {
            self.turn += 1;
        }

        self.leader = hint;
        self.silent = None;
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

    /// Whether the sender's catalog lacks changes that this node has seen. It would make this node delete replicas.
    pub(super) fn is_ahead_of(&self, sender: &Sender<'_>) -> bool {
        let heads = self.view.head.as_ref().zip(sender.head);
        self.identity.is_some() && heads.is_some_and(|(known, sent)| known.version > sent.version)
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
            (2, Outcome::NoReply(NodeId(2)), Some(2)),
            (3, Outcome::NotLeader(None), Some(1)),
            (4, Outcome::Foreign, Some(4)),
            (1, Outcome::NotLeader(Some(NodeId(9))), Some(1)),
            (9, Outcome::Partial(NodeId(9)), None),
            (9, Outcome::Complete(NodeId(9)), Some(4)),
            (9, Outcome::NoReply(NodeId(9)), Some(2)),
            (3, Outcome::NoReply(NodeId(3)), Some(2)),
            (4, Outcome::Complete(NodeId(4)), Some(4)),
            (4, Outcome::NoReply(NodeId(4)), Some(2)),
            (3, Outcome::Complete(NodeId(3)), Some(4)),
            (3, Outcome::NoReply(NodeId(3)), Some(2)),
            (4, Outcome::NoReply(NodeId(4)), Some(2)),
        ];

        for (target, outcome, pause) in polls {
            assert_eq!(search.next_target(Some(&head), ids(&[1, 2, 3, 4])), NodeId(target), "{outcome:?}");
            assert_eq!(search.handle_outcome(outcome, Duration::from_secs(4)), pause.map(Duration::from_secs));
        }
    }

    /// Returns the targets of the polls up to the first one that a leader serves.
    fn search_from(old_leader: NodeId, mut reply: impl FnMut(usize, NodeId) -> Outcome) -> Vec<NodeId> {
        let head = head(&[1, 2, 3]);
        let mut search = LeaderSearch { leader: Some(old_leader), ..LeaderSearch::default() };
        let mut targets = Vec::new();

        for poll in 0..40 {
            let target = search.next_target(Some(&head), ids(&[1, 2, 3, 4, 5, 6]));
            targets.push(target);

            match reply(poll, target) {
                Outcome::Complete(_) => return targets,
                outcome => search.handle_outcome(outcome, Duration::ZERO),
            };
        }
        panic!("the search does not end: {targets:?}");
    }

    #[test]
    fn a_dead_leader_costs_at_most_one_timeout_after_the_election() {
        for (dead, elected) in [(1, 2), (1, 3), (2, 1), (2, 3), (3, 1), (3, 2)].map(|(a, b)| (NodeId(a), NodeId(b))) {
            for (election, old_hint) in (1..8).flat_map(|poll| [(poll, None), (poll, Some(dead))]) {
                let targets = search_from(dead, |poll, target| match target {
                    _ if target == dead => Outcome::NoReply(dead),
                    NodeId(4..) => Outcome::NotLeader(Some(dead)),
                    _ if poll < election => Outcome::NotLeader(old_hint),
                    _ if target == elected => Outcome::Complete(elected),
                    _ => Outcome::NotLeader(Some(elected)),
                });

                let timeouts = targets[election - 1..].iter().filter(|target| **target == dead).count();
                assert!(timeouts <= 1, "the election precedes poll {election} of {targets:?}");
            }
        }
    }

    #[test]
    fn the_search_gets_past_nodes_that_always_name_a_dead_leader() {
        for elected in ids(&[4, 5, 6]) {
            let targets = search_from(NodeId(1), |_, target| match target {
                NodeId(1) => Outcome::NoReply(target),
                _ if target == elected => Outcome::Complete(elected),
                _ => Outcome::NotLeader(Some(NodeId(1))),
            });

            assert_eq!(targets.last(), Some(&elected));
        }
    }

    #[test]
    fn a_member_rejects_an_older_state_of_its_own_catalog() {
        let view = View { head: Some(Head { version: 5, ..head(&[1, 2]) }), ..View::default() };
        let identity = ClusterId::new(7);
        let own = OwnCluster { node: NodeId(2), identity, initial_nodes: &[], view: &view };

        for (version, is_ahead) in [(4, true), (5, false), (6, false)] {
            let head = Head { version, ..head(&[1, 2]) };
            let sender = Sender { node: NodeId(1), is_confirmed: true, head: Some(&head), identity };
            assert_eq!(own.is_ahead_of(&sender), is_ahead, "version {version}");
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
