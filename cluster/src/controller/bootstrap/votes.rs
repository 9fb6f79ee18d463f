//! Decides when enough initial nodes agree to a bootstrap. This module performs no I/O.

use crate::catalog::BootstrapPlan;
use crate::controller::messages::{Intent, Introduction};
use crate::identity::ClusterId;
use raftyard_node::NodeId;
use std::time::Duration;

/// A grace period has at least this many rounds, so that a stall cannot use it up while no node is asked.
const GRACE_ROUNDS_MIN: u32 = 4;

/// An initial node's reaction to a proposed plan.
#[derive(Clone)]
pub(super) enum Vote {
    Agrees,
    /// The node runs an earlier release, which has bootstrapped without asking and has no leader yet.
    Presumed,
    /// The node does not help, for this reason.
    Abstains(String),
    /// The node may belong to an existing cluster.
    Vetoes(String),
}

/// Counts the votes of successive rounds.
pub(super) struct Tally {
    /// How long a majority waits, so that the remaining nodes can show that a cluster exists.
    grace_period: Duration,
    /// The time of the previous round, if it had a majority.
    majority_at: Option<Duration>,
    /// The part of the grace period that has passed.
    waited: Duration,
}

impl Vote {
    /// Interprets a node's reply to the greeting of the node `own`, which has this plan and identity.
    pub(super) fn of_reply(
        node: NodeId,
        reply: &Introduction,
        own: NodeId,
        plan: &BootstrapPlan,
        identity: Option<ClusterId>,
    ) -> Vote {
        match &reply.plan {
            _ if reply.head.is_some() => Vote::of_member(node),
            _ if reply.identity != identity => {
                Vote::Vetoes(format!("the log directories of nodes {own} and {node} do not come from the same cluster"))
            }
            Some(theirs) if reply.intent == Intent::Bootstrap => {
                plan.difference(own, theirs, node).map_or(Vote::Agrees, Vote::Abstains)
            }
            _ => Vote::Abstains(format!("node {node} is not configured to create a cluster")),
        }
    }

    pub(super) fn of_member(node: NodeId) -> Vote {
        Vote::Vetoes(format!("node {node} already belongs to a cluster"))
    }
}

impl Tally {
    pub(super) const fn new(grace_period: Duration) -> Tally {
        Tally { grace_period, majority_at: None, waited: Duration::ZERO }
    }

    /// Takes one vote from each other initial node. Succeeds if all of them agree, or if a majority has agreed for the
    /// grace period without a veto. Otherwise, it returns the most important obstacle.
    pub(super) fn count(&mut self, votes: Vec<Vote>, now: Duration) -> Result<(), String> {
        let nodes = votes.len() + 1;
        let is_unanimous = votes.iter().all(|vote| matches!(vote, Vote::Agrees));

        let mut agreeing = 1;
        let mut abstentions = Vec::new();
        let mut vetoes = Vec::new();
        for vote in votes {
            match vote {
                Vote::Agrees | Vote::Presumed => agreeing += 1,
                Vote::Abstains(reason) => abstentions.push(reason),
                Vote::Vetoes(reason) => vetoes.push(reason),
            }
        }

        let has_majority = agreeing > nodes / 2 && vetoes.is_empty();
        self.waited = match self.majority_at.filter(|_| has_majority) {
            Some(previous) => self.waited + (now - previous).min(self.grace_period / GRACE_ROUNDS_MIN),
            None => Duration::ZERO,
        };
        self.majority_at = has_majority.then_some(now);

        if is_unanimous || has_majority && self.waited >= self.grace_period {
            return Ok(());
        }

        let obstacle = vetoes.into_iter().min().or(abstentions.into_iter().min());
        Err(obstacle.unwrap_or_else(|| "it waits for the other nodes".to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use super::Vote::{Agrees, Presumed};
    use super::*;

    const GRACE: Duration = Duration::from_secs(2);

    #[test]
    fn all_nodes_bootstrap_at_once_and_a_majority_after_the_grace_period() {
        let down = || Vote::Abstains("down".to_owned());
        let veto = || Vote::Vetoes("member".to_owned());
        let cases = [
            ("unanimous", vec![Agrees, Agrees], [None, None]),
            ("majority", vec![Agrees, down()], [Some("down"), None]),
            ("older release", vec![Agrees, Presumed], [Some("it waits for the other nodes"), None]),
            ("half", vec![Agrees, down(), down()], [Some("down"), Some("down")]),
            ("veto", vec![Agrees, Agrees, down(), veto()], [Some("member"), Some("member")]),
        ];

        for (name, votes, obstacles) in cases {
            let mut tally = Tally::new(GRACE);
            for round in 0..=8 {
                let obstacle = obstacles[usize::from(round == 8)];
                assert_eq!(tally.count(votes.clone(), GRACE / 8 * round).err().as_deref(), obstacle, "{name}");
            }
        }
    }

    #[test]
    fn a_lost_majority_restarts_the_grace_period_and_stalls_do_not_use_it_up() {
        let mut tally = Tally::new(GRACE);

        for round in 0..=8 {
            let vote = if round == 3 { Vote::of_member(NodeId(2)) } else { Presumed };
            assert_eq!(tally.count(vec![vote], GRACE * round).is_ok(), round == 8, "round {round}");
        }
    }
}
