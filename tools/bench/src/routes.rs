//! Chooses the node for each request. The indexes of nodes and groups are zero-based.

use super::options::{BenchArgs, PathArg, ReadModeArg};
use raftyard_node::GroupId;
use serde::{Deserialize, Serialize};

/// The client asks for a partition's leader after one request in this many.
const REQUESTS_PER_LOOKUP: u32 = 64;

/// The client's knowledge of the groups.
pub(super) struct Routes {
    groups: Vec<Route>,
    path: PathArg,
    nodes: u16,
    reads_on_followers: bool,
    requests: u32,
}

/// The id of a group, and the node of its leader.
#[derive(Serialize, Deserialize)]
pub(super) struct Route {
    pub(super) group: u64,
    pub(super) leader: u16,
}

impl Routes {
    pub(super) fn new(args: &BenchArgs, groups: Vec<Route>) -> Routes {
        let reads_on_followers = args.read_mode == ReadModeArg::Follower;
        Routes { groups, path: args.path, nodes: args.nodes, reads_on_followers, requests: 0 }
    }

    pub(super) fn nodes(&self) -> u16 {
        self.nodes
    }

    pub(super) fn leaders(&self) -> Vec<u16> {
        self.groups.iter().map(|route| route.leader).collect()
    }

    pub(super) fn group_id(&self, group: u32) -> GroupId {
        GroupId(self.groups[group as usize].group)
    }

    /// Returns the node for a request. The client learns the `presumed` leader from rejections. A `Cluster` forwards a
    /// request instead of rejecting it, so its leaders are looked up.
    pub(super) fn node_for(&self, key: u32, presumed: u16, is_read: bool) -> u16 {
        let leader = match self.path {
            PathArg::Forwarded => return 0,
            PathArg::Cluster => self.groups[self.group_of(key) as usize].leader,
            PathArg::Machine | PathArg::Engine | PathArg::Store => presumed,
        };

        if is_read && self.reads_on_followers { (leader + 1) % self.nodes } else { leader }
    }

    /// Counts a request, and returns its partition if that partition's leader should be looked up.
    pub(super) fn poll_lookup(&mut self, key: u32) -> Option<u32> {
        self.requests = self.requests.wrapping_add(1);
        let is_due = self.path == PathArg::Cluster && self.requests.is_multiple_of(REQUESTS_PER_LOOKUP);
        is_due.then(|| self.group_of(key))
    }

    pub(super) fn set_leader(&mut self, partition: u32, leader: u16) {
        if let Some(route) = self.groups.get_mut(partition as usize).filter(|_| leader < self.nodes) {
            route.leader = leader;
        }
    }

    fn group_of(&self, key: u32) -> u32 {
        key % self.groups.len() as u32
    }
}
