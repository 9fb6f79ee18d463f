//! Moves groups to where the topology wants them, a step at a time.
//!
//! A leader adds a missing node as a learner, which votes once it has caught up, and only then removes a voter. The new node
//! sees itself in the leader's report and creates its replica; the old one sees that it is gone, and deletes its own. Nobody
//! waits for an answer or remembers a step: the next one follows from what the group is then. Each step is safe by itself, so
//! an outdated topology costs only work.

use super::Phase;
use super::knowledge::Knowledge;
use super::protocol::Lead;
use super::topology::{Id, Topology};
use raftyard::{GroupStatus, Member, MemberChange, Node, NodeId, ReplicaId};

/// Most groups for which a node fills new replicas at a time, and one more for each `GROUPS_PER_FILL` that it leads.
const FILLS_MAX: usize = 8;
const GROUPS_PER_FILL: usize = 32;

#[derive(Debug, PartialEq, Eq)]
enum Step {
    Add(Id),
    Change(MemberChange),
    Transfer(Id),
}

pub(super) fn run(knowledge: &Knowledge, node: &Node) {
    let Some(topology) = &knowledge.own.topology else { return };
    move_led_groups(knowledge, topology, node);
    for (_, lead) in knowledge.leads().into_iter().flatten().filter(|(_, lead)| lead.committed) {
        let (own, group) = (knowledge.own.node, topology.slots().group(lead.place));
        match (knowledge.local.get(&lead.place), lead.replica_on(own)) {
            (None, Some(replica)) => drop(node.join_group(group, ReplicaId(replica))),
            (Some(status), _) if is_removed(lead, own, status.replica.0, &topology.placement[lead.place]) => {
                drop(node.remove_group_anyway(group));
            }
            _ => {}
        }
    }
}

/// Whether committed members prove that a replica is none of them, and never will be. Members from before it was added
/// have a lower highest id, so an old report proves nothing wrong.
fn is_removed(lead: &Lead, node: Id, replica: u64, wanted: &[Id]) -> bool {
    match lead.replica_on(node) {
        Some(member) => member > replica,
        None => lead.highest >= replica && !wanted.contains(&node),
    }
}

fn move_led_groups(knowledge: &Knowledge, topology: &Topology, node: &Node) {
    let agrees = |id: &Id| {
        knowledge.report(*id).is_some_and(|report| report.phase == Phase::Serving && report.epoch() == topology.epoch)
    };
    let agreeing: Vec<Id> = topology.nodes.keys().copied().filter(agrees).collect();
    let leads = &knowledge.own.leads;
    let fills = |lead: &&Lead| lead.members.iter().any(|(id, _, votes)| !votes && agreeing.contains(id));
    let mut room = (FILLS_MAX + leads.len() / GROUPS_PER_FILL).saturating_sub(leads.iter().filter(fills).count());
    for lead in leads.iter().filter(|lead| lead.committed) {
        // A leader that has missed an epoch would undo the moves of the one before it.
        if lead.voters().filter(|id| agreeing.contains(id)).count() * 2 <= lead.voters().count() {
            continue;
        }
        let status = &knowledge.local[&lead.place];
        let may_share = !lead.has_one_voter() || knowledge.marks.is_recorded(topology, knowledge.own.node);
        let can_add = |id| may_share && room > 0 && agreeing.contains(&id);
        let change = match next_step(status, &topology.placement[lead.place], can_add) {
            None => continue,
            Some(Step::Transfer(to)) => {
                drop(node.group(status.group).transfer_leadership(NodeId(to)));
                continue;
            }
            Some(Step::Change(change)) => change,
            Some(Step::Add(id)) => {
                room -= 1;
                let replica = ReplicaId(lead.highest.saturating_add(1).max(topology.first_replica()));
                MemberChange::AddVoterWhenCaughtUp(Member { replica, node: NodeId(id) })
            }
        };
        tracing::debug!(group = %status.group, "{change:?}");
        drop(node.group(status.group).change_membership_if(status.configuration_index, vec![change], ""));
    }
}

/// What a leader does next to bring its group to the `wanted` nodes.
fn next_step(status: &GroupStatus, wanted: &[Id], can_add: impl Fn(Id) -> bool) -> Option<Step> {
    let configuration = &status.configuration;
    let is_wanted = |member: &Member| wanted.contains(&member.node.0);
    let is_well = |member: &Member| {
        status.peers.iter().find(|peer| peer.replica == member.replica).is_none_or(|peer| peer.is_healthy())
    };
    let is_useless = |learner: &Member| !is_wanted(learner) || !configuration.is_promoting(learner.replica);
    if let Some(learner) = configuration.learners().find(is_useless) {
        return Some(Step::Change(MemberChange::Remove(learner.replica)));
    }
    if let Some(id) = wanted.iter().copied().find(|id| configuration.member_on(NodeId(*id)).is_none() && can_add(*id)) {
        return Some(Step::Add(id));
    }
    let voter_on = |id: &Id| configuration.voters().find(|voter| voter.node.0 == *id);
    if let Some(first) = voter_on(&wanted[0]).filter(|first| status.preferred_leader != Some(first.node)) {
        return Some(Step::Change(MemberChange::PreferLeader(first.replica)));
    }
    let surplus = configuration.voters().filter(|voter| !is_wanted(voter));
    let surplus = surplus.min_by_key(|voter| (is_well(voter), voter.replica == status.replica))?;
    // A good copy is given up only if enough good ones are left, and these are a majority.
    let left = configuration.voters().filter(|voter| *voter != surplus && (is_well(voter) || !is_well(&surplus)));
    let majority = (configuration.voters().count() - 1) / 2 + 1;
    if left.count() < wanted.len().max(majority) {
        None
    } else if surplus.replica == status.replica {
        wanted.iter().filter_map(voter_on).find(is_well).map(|voter| Step::Transfer(voter.node.0))
    } else {
        Some(Step::Change(MemberChange::Remove(surplus.replica)))
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use raftyard::{Configuration, GroupId, LogIndex, PeerStatus, RoleName, Term};

    /// A group that node 1 leads.
    pub(in super::super) fn status(voters: &[Id], down: Id) -> GroupStatus {
        let members: Vec<_> = voters.iter().map(|id| Member { replica: ReplicaId(*id), node: NodeId(*id) }).collect();
        let index = LogIndex(1);
        let peer = |&Member { replica, node }: &Member| PeerStatus {
            replica,
            node,
            match_index: index,
            down_for: None,
            reachable: node.0 != down,
            pending: false,
        };
        GroupStatus {
            group: GroupId(1),
            replica: ReplicaId(1),
            role: RoleName::Leader,
            term: Term(1),
            leader: Some(NodeId(1)),
            preferred_leader: None,
            peers: members[1..].iter().map(peer).collect(),
            configuration: Configuration::new(members).expect("distinct").into(),
            configuration_index: index,
            last_index: index,
            durable_index: index,
            commit_index: index,
            applied_index: index,
            failure: None,
        }
    }

    /// The next step of node 1, whose preferred leader is as wanted.
    fn step(voters: &[Id], down: Id, wanted: &[Id]) -> Option<Step> {
        let status = GroupStatus { preferred_leader: Some(NodeId(wanted[0])), ..status(voters, down) };
        next_step(&status, wanted, |id| id != down)
    }

    #[test]
    fn a_copy_goes_only_when_its_successor_votes_and_all_others_are_well() {
        let remove = |id| Some(Step::Change(MemberChange::Remove(ReplicaId(id))));
        assert_eq!(step(&[1, 2, 3], 0, &[1, 2, 4]), Some(Step::Add(4)));
        assert_eq!(step(&[1, 2, 3], 4, &[1, 2, 4]), None);
        assert_eq!(step(&[1, 2, 3, 4], 0, &[1, 2, 4]), remove(3));
        assert_eq!(step(&[1, 2, 3, 4], 2, &[1, 2, 4]), None);
        assert_eq!(step(&[1, 2, 3, 4, 5], 3, &[1, 4, 5]), remove(3));
        assert_eq!(step(&[1, 2, 3, 4], 0, &[4, 2, 3]), Some(Step::Transfer(4)));
    }

    #[test]
    fn fewer_copies_never_cost_the_majority() {
        assert_eq!(step(&[1, 2, 3], 3, &[3]), None);
        assert_eq!(step(&[1, 2], 0, &[1]), Some(Step::Change(MemberChange::Remove(ReplicaId(2)))));
    }

    #[test]
    fn an_old_report_deletes_no_new_replica() {
        let lead = Lead { place: 0, term: 1, members: vec![(1, 1, true), (2, 5, false)], highest: 5, committed: true };
        assert!(is_removed(&lead, 3, 3, &[1, 2]) && is_removed(&lead, 2, 2, &[1, 2]));
        assert!(
            !is_removed(&lead, 3, 6, &[1, 2]) && !is_removed(&lead, 2, 6, &[1, 2]) && !is_removed(&lead, 2, 5, &[1])
        );
    }
}
