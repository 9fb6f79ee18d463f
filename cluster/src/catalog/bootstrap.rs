//! The initial state of a cluster. Every initial node computes it separately, so the computation must never change.

use super::{CATALOG, Catalog, Entry, Head, NodeRecord};
use crate::codec::encode;
use crate::config::{ClusterConfig, NodeSpec};
use crate::partition::{INITIAL_POSITION, Members};
use crate::range::{Descriptor, KeyRange};
use bytes::Bytes;
use raftyard_node::{Configuration, GroupId, Member, ReplicaId};
use std::collections::{BTreeMap, BTreeSet};

/// Places the groups round-robin. The placement review improves on this once the cluster runs.
pub(crate) fn bootstrap(config: &ClusterConfig) -> Catalog {
    let ring = alternate_zones(&config.initial_nodes);
    // Replica ids are part of a group's identity. Nodes whose settings differ therefore reject each other, instead of applying one
    // log to different initial states.
    let settings = encode(&(&ring, &config.initial_splits, config.replicas, config.partitions.sessions_max));
    let first_replica = u64::from(crc32c::crc32c(&settings) % 1_000_000) * 100 + 1;
    let members = |first: usize, replicas: usize| {
        let nodes = ring.iter().cycle().skip(first % ring.len()).take(replicas.min(ring.len()));
        let voters: Vec<Member> = nodes
            .zip(first_replica..)
            .map(|(node, replica)| Member { replica: ReplicaId(replica), node: node.id })
            .collect();
        let leader = voters[0].node;
        Members::initial(Configuration::new(voters).expect("the settings are valid").preferring(leader))
    };
    let (splits, group) = (&config.initial_splits, |index: usize| GroupId(CATALOG.0 + 1 + index as u64));
    let entries = std::iter::once(&Bytes::new())
        .chain(splits)
        .enumerate()
        .map(|(index, start)| {
            let range = KeyRange { start: start.clone(), end: splits.get(index).cloned() };
            let next = range.end.is_some().then(|| group(index + 1));
            let descriptor = Descriptor { group: group(index), range, generation: 1, next };
            Entry { version: index as u64 + 1, ..Entry::new(descriptor, members(index, config.replicas)) }
        })
        .collect::<Vec<_>>();
    let members = members(0, Head::catalog_replicas(config.replicas));
    let head = Head {
        version: entries.len() as u64,
        unreviewed: Some(0),
        next_group: group(entries.len()).0,
        replicas: config.replicas,
        nodes: ring.iter().map(|spec| (spec.id, NodeRecord::new((*spec).clone()))).collect(),
        removed: BTreeSet::new(),
        wanted: members.configuration.members().iter().map(|member| member.node).collect(),
        members,
    };
    Catalog::new(INITIAL_POSITION, head, entries)
}

impl Head {
    /// The catalog has at least three replicas, even if the partitions have fewer.
    pub(crate) fn catalog_replicas(replicas: usize) -> usize {
        replicas.max(3)
    }
}

/// Orders the nodes so that neighbours are in different zones where possible, whatever order the settings list them in.
fn alternate_zones(nodes: &[NodeSpec]) -> Vec<&NodeSpec> {
    let mut ring: Vec<&NodeSpec> = nodes.iter().collect();
    ring.sort_by_key(|node| node.id);
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    let mut ranked: Vec<_> = ring
        .into_iter()
        .map(|node| (*counts.entry(&node.zone).and_modify(|count| *count += 1).or_default(), node))
        .collect();
    ranked.sort_by_key(|(rank, node)| (*rank, &node.zone));
    ranked.into_iter().map(|(_, node)| node).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use raftyard_node::NodeId;

    #[test]
    fn only_nodes_with_the_same_settings_start_with_the_same_members() {
        let node = |id: u16| NodeSpec::new(NodeId(id.into()), ([127, 0, 0, 1], id).into());
        let members = |config: &ClusterConfig| bootstrap(config).entries.get(GroupId(2)).unwrap().members.clone();
        let config = ClusterConfig::new([1, 2, 3].map(node));
        assert_eq!(members(&config), members(&ClusterConfig::new([3, 1, 2].map(node))));
        assert_ne!(members(&config), members(&ClusterConfig { initial_splits: vec!["m".into()], ..config.clone() }));
    }
}
