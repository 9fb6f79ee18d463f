//! Which core of a node hosts a group, and which node should lead it. The core follows from the group's id and the
//! node's [`CoreLayout`], so every node can compute it for every other.

use super::ids::CoreId;
use raftyard_raft::{Configuration, GroupId, NodeId};

/// The core that hosts `group` on a node with `cores` cores, unless the group was moved or the node has another
/// [`CoreLayout`].
///
/// # Panics
/// If `cores` is 0.
#[must_use]
pub fn core_of(group: GroupId, cores: u16) -> CoreId {
    CoreLayout::new(cores, None).core_of(group)
}

/// How a node assigns groups to its cores.
///
/// A hash divides the groups into *slices*, normally one per core. With another number of slices, each core takes an
/// equal, contiguous part of the sequence of slices. If nodes with `n` and `m` cores have the same number of slices,
/// fewer than `n + m` pairs of their cores share groups. Otherwise, up to `n * m` pairs do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CoreLayout {
    cores: u16,
    slices: u16,
}

impl CoreLayout {
    /// The layout of a node with `cores` cores that aligns its groups with nodes that have `placement_cores` cores.
    ///
    /// # Panics
    /// If either number is 0.
    #[must_use]
    #[inline]
    pub fn new(cores: u16, placement_cores: Option<u16>) -> CoreLayout {
        let slices = placement_cores.unwrap_or(cores);
        assert!(cores > 0 && slices > 0, "a node has a core");

        CoreLayout { cores, slices }
    }

    /// The core that hosts `group`, unless the group was moved.
    #[must_use]
    #[inline]
    pub fn core_of(self, group: GroupId) -> CoreId {
        if self.cores == 1 {
            return CoreId(0);
        }

        // Fibonacci hashing: consecutive ids spread evenly, and the high bits depend on the whole id.
        let hash = group.0.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32;
        let slice = hash as u32 % u32::from(self.slices);
        if self.slices == self.cores {
            return CoreId(slice as u16);
        }

        // Each slice has `cores` parts, and each core takes `slices` consecutive parts.
        let part_in_slice = (hash * u64::from(self.cores)) >> 32;
        let part = slice * u32::from(self.cores) + part_in_slice as u32;
        CoreId((part / u32::from(self.slices)) as u16)
    }

    pub(crate) const fn cores(self) -> u16 {
        self.cores
    }

    pub(super) const fn slices(self) -> u16 {
        self.slices
    }

    /// A core of `peer` that is likely to share groups with `core` of this node.
    pub(super) fn counterpart(self, core: CoreId, peer: CoreLayout) -> CoreId {
        if self.slices != peer.slices {
            return CoreId(core.0 % peer.cores);
        }

        CoreId((u32::from(core.0) * u32::from(peer.cores) / u32::from(self.cores)) as u16)
    }

    /// Whether the same number of slices would save many connections between this node and `peer`.
    pub(super) fn is_misaligned_with(self, peer: CoreLayout) -> bool {
        let is_nested = self.slices.is_multiple_of(peer.slices) || peer.slices.is_multiple_of(self.slices);
        !is_nested && self.cores.min(peer.cores) >= 4
    }
}

impl Default for CoreLayout {
    fn default() -> CoreLayout {
        CoreLayout::new(1, None)
    }
}

/// The nodes that should lead a group, most preferred first. The configuration's preferred leader comes first, if one is set. The
/// other voters follow in an order derived from the group's id, so all members compute the same order without communicating.
/// Leaders spread evenly over the nodes, even among the groups of a single core. If a node is down, its leaders spread evenly
/// over the other nodes.
pub fn preferred_leaders(group: GroupId, configuration: &Configuration) -> impl Iterator<Item = NodeId> {
    let mut nodes = [NodeId(0); Configuration::MEMBERS_MAX];
    let mut left = 0;
    for (element, voter) in nodes.iter_mut().zip(configuration.voters()) {
        *element = voter.node;
        left += 1;
    }
    // Sorted by node, so that replacing a lost replica on the same node does not change the order.
    nodes[..left].sort_unstable();
    let mut named = configuration.preferred_leader().and_then(|node| nodes[..left].binary_search(&node).ok());
    // Uses other bits of the id than `core_of`, so that leaders also spread evenly within a core.
    let mut mixed = ((group.0 ^ (group.0 >> 32)).wrapping_mul(0xd6e8_feb8_6659_fd93) >> 32) as usize;
    std::iter::from_fn(move || {
        let chosen = named.take().or_else(|| mixed.checked_rem(left))?;
        mixed /= left;
        let node = nodes[chosen];
        nodes.copy_within(chosen + 1..left, chosen);
        left -= 1;
        Some(node)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use raftyard_raft::{Member, MemberChange, ReplicaId};

    fn trio() -> Configuration {
        let voters = (1..=3).map(|n| Member { replica: ReplicaId(n), node: NodeId(n) }).collect();
        Configuration::new(voters).expect("distinct nodes")
    }

    #[test]
    fn leaders_spread_evenly_among_the_groups_of_each_core_also_without_one_node() {
        let configuration = trio();
        for cores in [1, 2, 3, 6] {
            for (gone, fair) in [(0, 6_000), (2, 9_000)] {
                let mut counts = vec![[0u32; 3]; usize::from(cores)];
                for group in (1..=18_000).map(GroupId) {
                    let leader =
                        preferred_leaders(group, &configuration).find(|node| node.0 != gone).expect("there are voters");
                    counts[usize::from(core_of(group, cores).0)][leader.0 as usize - 1] += 1;
                }
                let fair = fair / u32::from(cores);
                let even = |&count: &u32| count == 0 || (count > fair * 8 / 10 && count < fair * 12 / 10);
                assert!(counts.iter().flatten().all(even), "{cores} cores, without node {gone}: {counts:?}");
            }
        }
    }

    #[test]
    fn preferred_leader_comes_first_and_each_voter_appears_once() {
        let named = trio().preferring(NodeId(3));
        for group in (1..=100).map(GroupId) {
            let mut all: Vec<u64> = preferred_leaders(group, &named).map(|node| node.0).collect();
            assert_eq!(all[0], 3);
            all.sort_unstable();
            assert_eq!(all, [1, 2, 3]);
        }
        let demoted = named.changed(&[MemberChange::Demote(ReplicaId(3))]).expect("two keep their votes");
        assert!((1..=100).map(GroupId).all(|group| preferred_leaders(group, &demoted).all(|node| node != NodeId(3))));
        assert_eq!(preferred_leaders(GroupId(1), &Configuration::joining()).next(), None);
    }

    #[test]
    fn replacing_a_replica_on_the_same_node_keeps_the_order() {
        let again = Member { replica: ReplicaId(4), node: NodeId(1) };
        let renewed = [MemberChange::Remove(ReplicaId(1)), MemberChange::AddVoter(again)];
        let renewed = trio().changed(&renewed).expect("a replacement").left();
        for group in (1..=100).map(GroupId) {
            assert!(preferred_leaders(group, &trio()).eq(preferred_leaders(group, &renewed)));
        }
    }

    #[test]
    fn aligned_nodes_spread_groups_evenly_over_few_pairs_of_cores() {
        for (cores, peer_cores) in [(15, 16), (24, 16), (3, 32), (7, 1)] {
            let own = CoreLayout::new(cores, Some(peer_cores));
            let peer = CoreLayout::new(peer_cores, None);

            let mut counts = vec![0u32; usize::from(cores)];
            let mut pairs = std::collections::BTreeSet::new();
            for group in (1..=1_000 * u64::from(cores)).map(GroupId) {
                counts[usize::from(own.core_of(group).0)] += 1;
                pairs.insert((own.core_of(group), peer.core_of(group)));
            }

            assert!(counts.iter().all(|count| (900..1_100).contains(count)), "{own:?}: {counts:?}");
            assert!(pairs.len() < usize::from(cores + peer_cores), "{own:?}: {pairs:?}");
            assert!((0..cores).map(CoreId).all(|core| pairs.contains(&(core, own.counterpart(core, peer)))));
            assert_eq!(own.core_of(GroupId(0)), CoreId(0), "the application's calls go to the first core");
        }
    }

    #[test]
    fn groups_spread_evenly_over_the_cores() {
        for cores in 1..=16 {
            let mut counts = vec![0u32; usize::from(cores)];
            for group in 1..=10_000 {
                counts[usize::from(core_of(GroupId(group), cores).0)] += 1;
            }
            let fair = 10_000 / u32::from(cores);
            assert!(counts.iter().all(|&c| c > fair * 9 / 10 && c < fair * 11 / 10), "{cores} cores: {counts:?}");
        }
    }
}
