//! Values for the tests of the controller's decisions.

use crate::catalog::{Head, Manifest, Versions, bootstrap};
use crate::config::{ClusterConfig, NodeSpec};
use crate::identity::ClusterId;
use raftyard_node::NodeId;

pub(super) fn specs(nodes: &[u16]) -> Vec<NodeSpec> {
    nodes.iter().map(|&id| NodeSpec::new(NodeId(id.into()), ([127, 0, 0, 1], id).into())).collect()
}

pub(super) fn ids(nodes: &[u16]) -> Vec<NodeId> {
    nodes.iter().map(|&id| NodeId(id.into())).collect()
}

pub(super) fn config(initial_nodes: &[u16]) -> ClusterConfig {
    ClusterConfig::new(specs(initial_nodes))
}

pub(super) fn head(initial_nodes: &[u16]) -> Head {
    bootstrap(&config(initial_nodes)).head
}

pub(super) fn versions(format: u32) -> Versions {
    Versions { format, application: 0 }
}

pub(super) fn manifest(identity: u64, format: u32) -> Manifest {
    Manifest::new(ClusterId::new(identity).unwrap(), versions(format), config(&[]).shared())
}
