//! Decides whether a node that has a topology must not serve, because another node contradicts its data directory or
//! could do so. Pure.
//!
//! A node that is the only member needs no votes, so Raft does not stop it if its directory is an old copy, or if it
//! has bootstrapped a second cluster after losing its disk. Such a node therefore first asks its *witnesses*, which are
//! the other nodes in its settings. A cluster grows only if its first node has a witness.
//!
//! A [`Contradiction`] outlasts the contact with the node that caused it, and the data directory stores it. A node that
//! goes silent has not withdrawn anything, and may hold the only copy of acknowledged writes.

use super::cluster_state::ClusterState;
use super::data_dir::CONTRADICTION_FILE;
use super::protocol::{Identity, Report};
use super::topology::{Id, NodeState, Topology};
use crate::nodes::Nodes;
use raftyard_beacon::Address;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// Another node's evidence that this node's data directory is outdated, or belongs to a second cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Contradiction {
    reason: String,
    /// The cluster whose data is contradicted. The operator may put another cluster's files into the directory.
    uid: u64,
    /// The epoch that is outdated, or `None` if no epoch of the cluster may serve.
    epoch: Option<u64>,
}

/// Another node in the settings of a node that is the only member.
#[derive(Clone, Debug)]
pub(super) enum Witness {
    /// An address in `join`.
    Seed(Address),
    /// A node in `peers` or in the beacon's member list, with its address if that is known.
    Listed(Id, Option<Address>),
}

impl Witness {
    pub(super) fn address(&self) -> Option<&Address> {
        match self {
            Witness::Seed(address) => Some(address),
            Witness::Listed(_, address) => address.as_ref(),
        }
    }
}

/// Returns the witnesses that must still confirm the data directory. Nodes that the cluster has removed are exempt.
pub(super) fn witnesses(cluster_state: &ClusterState, nodes: &Nodes) -> Vec<Witness> {
    let is_alone = |topology: &&Arc<Topology>| topology.nodes.len() == 1 && !cluster_state.is_confirmed;
    let Some(topology) = cluster_state.own.topology.as_ref().filter(is_alone) else { return Vec::new() };

    let is_other = |seed: &&Address| {
        **seed != nodes.ports.clients && !cluster_state.removed_addresses.iter().any(|ports| ports.clients == **seed)
    };
    let seeds = nodes.seeds.iter().filter(is_other).cloned().map(Witness::Seed);

    let unknown =
        nodes.initial_members.iter().copied().filter(|id| !topology.has_used(*id) && Some(*id) != nodes.asked);
    let address_of = |id| nodes.listed(id).or_else(|| nodes.discovered(id)).map(|ports| ports.clients);
    seeds.chain(unknown.map(|id| Witness::Listed(id, address_of(id)))).collect()
}

/// Returns the reason why a node must not serve even though it has a topology.
pub(super) fn reason_not_to_serve(cluster_state: &ClusterState, witnesses: &[Witness]) -> Option<String> {
    let own = cluster_state.own.topology.as_ref()?;
    let Some(Contradiction { reason, .. }) = current(cluster_state) else {
        return witnesses.iter().find_map(|witness| objection(cluster_state, own, witness));
    };

    Some(format!(
        "{reason}. If the other nodes' data is permanently lost or no longer needed, stop them and this node, and \
         delete {CONTRADICTION_FILE} in data_dir"
    ))
}

/// Returns the contradiction in the latest reports and calls, or else an earlier contradiction that still applies.
pub(super) fn current(cluster_state: &ClusterState) -> Option<Contradiction> {
    let earlier = cluster_state.contradiction.as_ref();
    let Some(own) = &cluster_state.own.topology else { return earlier.cloned() };

    let of_epoch = |reason| Contradiction { reason, uid: own.uid, epoch: Some(own.epoch) };
    let of_cluster = |reason| Contradiction { reason, uid: own.uid, epoch: None };
    let applies =
        |earlier: &&Contradiction| earlier.uid == own.uid && earlier.epoch.is_none_or(|epoch| own.epoch <= epoch);

    // The report that follows a call gives a more precise reason, which a further call must not replace.
    outdated_copy(cluster_state)
        .map(of_epoch)
        .or_else(|| claim_of_other_cluster(cluster_state, own).map(of_cluster))
        .or_else(|| earlier.filter(applies).cloned())
        .or_else(|| call_of_later_member(cluster_state, own).map(of_epoch))
}

fn outdated_copy(cluster_state: &ClusterState) -> Option<String> {
    cluster_state.is_outdated.then(|| {
        format!(
            "data_dir is an outdated copy and cannot be repaired from the other nodes. Restore the up-to-date data \
             directory. Alternatively, start this node with --join and an empty data directory, then run `raftyard \
             cluster replace {}`",
            cluster_state.own.node
        )
    })
}

/// A cluster that was bootstrapped from empty directories can learn only later that an existing cluster has its nodes.
fn claim_of_other_cluster(cluster_state: &ClusterState, own: &Topology) -> Option<String> {
    let has_asked_no_peer = own.was_always_single_node() || own.epoch == 0;
    let has_all_nodes = |other: &Topology| {
        own.nodes.values().all(|node| node.address.as_ref().is_some_and(|address| other.id_at(address).is_some()))
    };
    let supersedes =
        |other: &Topology| cluster_state.has_started_empty && other.epoch > own.epoch && has_all_nodes(other);

    let claims = cluster_state.responses.values().flatten().filter_map(|report| {
        let other = report.topology.as_ref().filter(|other| !other.is_related(own))?;
        let id = other.id_at(&cluster_state.own.identity.address).filter(|_| has_asked_no_peer || supersedes(other))?;
        Some((report.identity.address.clients.to_string(), id))
    });
    let (member, id) = claims.min()?;
    Some(format!(
        "the cluster at {member} lists this node's address as its node {id}, but this node's data_dir or cluster.json \
         is not the one that node {id} used. Restore the original data directory. Alternatively, start this node with \
         --join {member} and an empty data directory, then run `raftyard cluster replace {id}`"
    ))
}

/// Only the single member can add a node, so a caller of the same cluster that it does not know has a later epoch.
fn call_of_later_member(cluster_state: &ClusterState, own: &Topology) -> Option<String> {
    let (id, ports) = cluster_state.unknown_member.as_ref()?;
    (own.nodes.len() == 1 && !own.has_used(*id)).then(|| {
        format!(
            "node {id} at {} belongs to this cluster, but data_dir does not know that node and may be an outdated \
             copy; make sure that this node can reach that address",
            ports.clients
        )
    })
}

/// Returns why a witness has not confirmed the data directory.
fn objection(cluster_state: &ClusterState, own: &Topology, witness: &Witness) -> Option<String> {
    let problem = match witness.address().and_then(|address| cluster_state.responses.get(address)) {
        None => "no reply yet".to_owned(),
        Some(Err(failure)) => failure.to_string(),
        Some(Ok(Report { topology: None, .. })) => return None,
        Some(Ok(Report { topology: Some(other), .. })) if !other.is_related(own) => {
            "it belongs to another cluster, which this node can join only with an empty data_dir".to_owned()
        }
        Some(Ok(report)) if report.epoch() > own.epoch => "it has a newer topology".to_owned(),
        Some(Ok(_)) => return None,
    };

    let id = cluster_state.own.node;
    let (name, remedy) = match witness {
        Witness::Seed(address) => (address.to_string(), format!("remove it from `join` and set node = {id}")),
        Witness::Listed(id, Some(address)) => (format!("node {id} at {address}"), "remove it from `peers`".to_owned()),
        Witness::Listed(id, None) => (format!("node {id}"), "remove it from the beacon's `cluster`".to_owned()),
    };
    Some(format!(
        "data_dir names this node as the only member, but it could be an old copy, so the node waits for {name} \
         ({problem}). Start that node. If it is permanently gone or not meant for this cluster, {remedy}"
    ))
}

/// Rejects a new member while any running node would serve alone after losing its data directory, or from an old copy.
///
/// That includes the new node. It also includes a node that is being removed or replaced, because the operator can
/// cancel its removal.
pub(super) fn check_growth(
    cluster_state: &ClusterState,
    topology: &Topology,
    joining: &Identity,
) -> Result<(), String> {
    let staying = topology.nodes.iter().filter(|(_, node)| node.state != NodeState::Leaving);
    let addresses = staying.filter_map(|(id, _)| cluster_state.addresses.get(id)).chain([&joining.address]);
    let addresses: Vec<String> = addresses.map(|ports| ports.clients.to_string()).collect();

    let has_witness = |identity: &Identity| {
        let own = identity.address.clients.to_string();
        identity.join.iter().any(|seed| *seed != own && addresses.contains(seed))
    };
    let needs_witness = |identity: &Identity| match identity.founding.nodes.len() {
        // With `join` and without `peers`, a node never bootstraps, but it serves from its old copies.
        0 => topology.was_always_single_node(),
        listed => listed == 1,
    };

    let mut reports = topology.nodes.keys().filter_map(|id| cluster_state.report(*id));
    let unwitnessed = reports.find(|report| needs_witness(&report.identity) && !has_witness(&report.identity));
    if let Some(Report { node, .. }) = unwitnessed {
        return Err(format!(
            "node {node} would serve alone from an empty data directory or an old copy, because its settings name no \
             other member: restart node {node} with --join {} (the setting `join`) and its current --data-dir, keep \
             both, and repeat the command",
            joining.address.clients
        ));
    }

    if joining.founding.nodes.len() == 1 && !has_witness(joining) {
        return Err(format!(
            "the node at {} would create a new cluster from an empty data directory, because its `peers` lists only \
             itself: restart it without `peers`, or with --join {}, and repeat the command",
            joining.address.clients, cluster_state.own.identity.address.clients
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::super::data_dir::Record;
    use super::super::protocol::Failure;
    use super::*;
    use crate::slots::Slots;
    use std::time::Instant;

    fn topology(uid: u64, epoch: u64, ids: &[Id]) -> Arc<Topology> {
        let nodes = ids.iter().map(|id| (*id, Identity::of_test(*id).record())).collect();
        Arc::new(Topology { epoch, ..Topology::bootstrap(uid, nodes, Slots::new(1), None) })
    }

    fn node(id: Id, topology: Option<Arc<Topology>>) -> ClusterState {
        let members = topology.iter().flat_map(|topology| topology.nodes.keys());
        let addresses = members.map(|id| (*id, Identity::of_test(*id).address)).collect();
        let record = Record { node: id, topology, ..Record::default() };

        let mut cluster_state = ClusterState::new(Identity::of_test(id), &record, Instant::now());
        cluster_state.addresses = addresses;
        cluster_state
    }

    fn receive_report(cluster_state: &mut ClusterState, from: &ClusterState) {
        cluster_state.handle_report(from.own.identity.address.clients.clone(), Ok(from.own.clone()));
    }

    #[test]
    fn the_only_member_serves_once_its_witness_has_replied_without_a_contradiction() {
        let address = Identity::of_test(2).address.clients;
        let (mut first, witnesses) = (node(1, Some(topology(7, 1, &[1]))), [Witness::Seed(address.clone())]);
        let waits_for = |first: &ClusterState, words: &str| {
            reason_not_to_serve(first, &witnesses).is_some_and(|why| why.contains("a:2") && why.contains(words))
        };
        assert!(waits_for(&first, "remove it from `join`"));

        first.handle_report(address, Err(Failure::Unreachable("refused".to_owned())));
        assert!(waits_for(&first, "refused"));

        receive_report(&mut first, &node(2, Some(topology(8, 1, &[2]))));
        assert!(waits_for(&first, "another cluster"));

        receive_report(&mut first, &node(2, None));
        assert_eq!(reason_not_to_serve(&first, &witnesses), None);
    }

    #[test]
    fn the_only_member_stops_at_the_first_call_of_a_member_that_it_does_not_know() {
        let (mut first, second) = (node(1, Some(topology(7, 1, &[1]))), node(2, Some(topology(7, 2, &[1, 2]))));
        first.handle_sender(second.sender().expect("a member"), Instant::now());
        assert!(reason_not_to_serve(&first, &[]).is_some_and(|why| why.contains("node 2 at a:2")));

        // The node had only crashed before it saved the epoch.
        receive_report(&mut first, &second);
        assert_eq!(reason_not_to_serve(&first, &[]), None);
    }

    #[test]
    fn a_second_cluster_of_emptied_nodes_stops_but_a_restored_or_overlapping_cluster_does_not() {
        let stops = |has_started_empty, earlier_members: &[Id]| {
            let (mut emptied, added) =
                (node(1, Some(topology(8, 1, &[1, 2, 3]))), node(4, Some(topology(7, 2, earlier_members))));
            emptied.has_started_empty = has_started_empty;
            emptied.handle_sender(added.sender().expect("a member"), Instant::now());
            if emptied.announced.contains_key(&4) {
                receive_report(&mut emptied, &added);
            }
            reason_not_to_serve(&emptied, &[]).is_some()
        };

        assert!(stops(true, &[1, 2, 3, 4]));
        assert!(!stops(false, &[1, 2, 3, 4]) && !stops(true, &[1, 4]));
    }

    #[test]
    fn a_second_cluster_stays_stopped_when_the_node_that_contradicted_it_goes_silent() {
        for members in [&[1][..], &[1, 2, 3]] {
            let mut emptied = node(1, Some(topology(8, 1, members)));
            emptied.has_started_empty = true;
            let added = node(4, Some(topology(7, 2, &[1, 2, 3, 4])));

            receive_report(&mut emptied, &added);
            emptied.handle_report(added.own.identity.address.clients, Err(Failure::Unreachable(String::new())));
            assert!(reason_not_to_serve(&emptied, &[]).is_some_and(|why| why.contains("the cluster at a:4")));

            emptied.set_topology(topology(8, 2, members));
            assert!(reason_not_to_serve(&emptied, &[]).is_some(), "a later epoch is still the second cluster");
        }
    }

    #[test]
    fn a_stored_contradiction_applies_until_the_right_files_are_restored() {
        let (mut old_copy, second) = (node(1, Some(topology(7, 1, &[1]))), node(2, Some(topology(7, 2, &[1, 2]))));
        old_copy.handle_sender(second.sender().expect("a member"), Instant::now());

        let stops_after_restart = |restored| {
            let mut restarted = node(1, Some(restored));
            restarted.contradiction = current(&old_copy);
            reason_not_to_serve(&restarted, &[]).is_some()
        };
        assert!(stops_after_restart(topology(7, 1, &[1])));
        assert!(!stops_after_restart(topology(7, 2, &[1, 2])));
        assert!(!stops_after_restart(topology(8, 1, &[1])));
    }

    #[test]
    fn a_copy_does_not_take_the_address_of_a_member_that_replies() {
        let shared = topology(7, 1, &[1, 2]);
        let (mut first, original, mut copy) =
            (node(1, Some(shared.clone())), node(2, Some(shared.clone())), node(2, Some(shared)));
        copy.own.identity.address = "copy:2".parse().expect("an address");
        let is_accepted = |first: &mut ClusterState| {
            first.handle_sender(copy.sender().expect("a member"), Instant::now());
            first.announced.contains_key(&2)
        };
        assert!(!is_accepted(&mut first), "the original has not been asked yet");

        receive_report(&mut first, &original);
        assert!(!is_accepted(&mut first));

        first.handle_report(original.own.identity.address.clients, Err(Failure::Unreachable(String::new())));
        assert!(is_accepted(&mut first), "the node has moved");
    }

    #[test]
    fn a_cluster_grows_only_if_its_first_node_would_ask_another_member_before_it_serves() {
        let check = |initial_members: &[Id], join: &[&str]| {
            let single = topology(7, 1, &[1]);
            let mut first = node(1, Some(single.clone()));
            first.own.identity.founding.nodes = initial_members.iter().copied().collect();
            first.own.identity.join = join.iter().map(ToString::to_string).collect();
            check_growth(&first, &single, &Identity::of_test(2))
        };

        for initial_members in [&[][..], &[1]] {
            for join in [&[][..], &["a:1"], &["elsewhere:1"]] {
                let rejection = check(initial_members, join).expect_err("no witness");
                assert!(rejection.contains("restart node 1 with --join a:2"), "{rejection}");
            }
        }
        assert_eq!([check(&[1], &["a:2"]), check(&[], &["a:2"]), check(&[1, 2], &[])], [Ok(()), Ok(()), Ok(())]);
    }

    #[test]
    fn a_node_that_is_being_removed_needs_a_witness_too() {
        let mut leaving = Topology::clone(&topology(7, 2, &[1, 2]));
        leaving.remove(1, Some(1)).expect("node 2 stays");

        let mut first = node(1, Some(Arc::new(leaving.clone())));
        first.own.identity.founding.nodes = [1].into();
        assert!(check_growth(&first, &leaving, &Identity::of_test(3)).is_err());

        first.own.identity.join = vec!["a:2".to_owned()];
        assert_eq!(check_growth(&first, &leaving, &Identity::of_test(3)), Ok(()));
    }

    #[test]
    fn a_new_node_that_lists_only_itself_needs_a_witness() {
        let members = topology(7, 1, &[1, 2]);
        let check = |join: &str| {
            let mut joining = Identity { join: vec![join.to_owned()], ..Identity::of_test(3) };
            joining.founding.nodes = [3].into();
            check_growth(&node(1, Some(members.clone())), &members, &joining)
        };

        assert!(check("elsewhere:1").is_err_and(|why| why.contains("--join a:1")));
        assert_eq!(check("a:2"), Ok(()));
    }
}
