//! This node's best knowledge of where each key is served. It may be outdated, because a partition checks every request.

mod index;
mod shared;

pub(crate) use shared::{LockedRoutes, SharedRoutes};

use crate::partition::{Members, Record};
use crate::range::Descriptor;
use crate::range::map::{RangeMap, Versioned, head_of};
use index::RouteIndex;
use raftyard_node::entries::LogIndex;
use raftyard_node::{GroupId, NodeId};
use rustc_hash::FxHashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// One version of a partition. Only its leader changes in place, so that an election copies nothing.
#[derive(Debug)]
pub(crate) struct Route {
    pub(crate) descriptor: Descriptor,
    pub(crate) nodes: Arc<[NodeId]>,
    members_index: LogIndex,
    /// The [head](head_of) of the range's end.
    end_head: u128,
    last_leader: AtomicU64,
    has_leader: AtomicBool,
}

impl Route {
    fn new(descriptor: &Descriptor, members: &Members) -> Route {
        Route {
            descriptor: descriptor.clone(),
            nodes: members.possible_leaders().into_iter().collect(),
            members_index: members.index,
            end_head: descriptor.range.end.as_deref().map_or(u128::MAX, head_of),
            last_leader: AtomicU64::new(0),
            has_leader: AtomicBool::new(false),
        }
    }

    #[inline]
    pub(crate) fn leader(&self) -> Option<NodeId> {
        self.has_leader.load(Ordering::Acquire).then(|| NodeId(self.last_leader.load(Ordering::Relaxed)))
    }

    fn set_leader(&self, leader: Option<NodeId>) {
        if let Some(leader) = leader {
            self.last_leader.store(leader.0, Ordering::Relaxed);
        }
        self.has_leader.store(leader.is_some(), Ordering::Release);
    }

    fn start(&self) -> &[u8] {
        &self.descriptor.range.start
    }

    /// Whether the range ends after `key`, whose head is `head`.
    #[inline]
    fn ends_after(&self, key: &[u8], head: u128) -> bool {
        head < self.end_head || self.descriptor.range.end.as_deref().is_none_or(|end| key < end)
    }
}

impl Versioned for Arc<Route> {
    fn descriptor(&self) -> &Descriptor {
        &self.descriptor
    }

    fn version(&self) -> (u64, LogIndex) {
        (self.descriptor.generation, self.members_index)
    }
}

/// A group, and the nodes that may lead it.
#[derive(Clone, Debug)]
pub(crate) struct Destination {
    pub(crate) group: GroupId,
    pub(crate) leader: Option<NodeId>,
    pub(crate) nodes: Arc<[NodeId]>,
}

#[derive(Debug, Default)]
pub(crate) struct Routes {
    partitions: RangeMap<Arc<Route>>,
    /// This includes the groups that have no route, such as the catalog.
    leaders: FxHashMap<GroupId, NodeId>,
    index: RouteIndex,
}

impl Routes {
    pub(crate) fn learn_record(&mut self, record: &Record) {
        self.learn(&record.descriptor, &record.members);
    }

    pub(crate) fn learn(&mut self, descriptor: &Descriptor, members: &Members) {
        let version = (descriptor.generation, members.index);
        if self.partitions.get(descriptor.group).is_some_and(|known| known.version() >= version) {
            return;
        }

        let route = Arc::new(Route::new(descriptor, members));
        route.set_leader(self.leaders.get(&descriptor.group).copied());
        let Some(replaced) = self.partitions.insert(Arc::clone(&route)) else { return };

        for merged in replaced.iter().filter(|old| old.descriptor.group != descriptor.group) {
            self.leaders.remove(&merged.descriptor.group);
            self.index.set(merged.start(), None);
        }
        self.index.set(&descriptor.range.start, Some(route));
    }

    pub(crate) fn set_leader(&mut self, group: GroupId, leader: Option<NodeId>) {
        match leader {
            Some(leader) => self.leaders.insert(group, leader),
            None => self.leaders.remove(&group),
        };

        if let Some(route) = self.partitions.get(group) {
            route.set_leader(leader);
        }
    }

    /// Records the result of an attempt that started with the leader `hint`. A leader that was learned during the attempt stays, unless
    /// the attempt has found one too.
    pub(crate) fn correct_leader(&mut self, group: GroupId, hint: Option<NodeId>, found: Option<NodeId>) {
        if found.is_some() || self.leaders.get(&group).copied() == hint {
            self.set_leader(group, found);
        }
    }

    pub(crate) fn descriptor_of(&self, key: &[u8]) -> Option<&Descriptor> {
        self.partitions.floor(key).map(Versioned::descriptor).filter(|descriptor| descriptor.range.contains(key))
    }

    pub(crate) fn descriptor(&self, group: GroupId) -> Option<&Descriptor> {
        self.partitions.get(group).map(Versioned::descriptor)
    }

    pub(crate) fn is_merged_away(&self, descriptor: &Descriptor) -> bool {
        self.partitions.supersedes(descriptor)
    }

    /// If no known partition has the key, it is probably in an unknown child of the preceding partition, on the same nodes.
    pub(crate) fn locate_key(&self, key: &[u8]) -> Option<Destination> {
        let Route { descriptor, nodes, .. } = &**self.partitions.floor(key)?;
        let group = if descriptor.range.contains(key) { descriptor.group } else { descriptor.next? };
        Some(self.destination(group, Arc::clone(nodes)))
    }

    pub(crate) fn locate_group(&self, group: GroupId) -> Option<Destination> {
        // Without a catalog, a node may know a partition only as the neighbour of another.
        let neighbour = || self.partitions.values().find(|route| route.descriptor.next == Some(group));
        Some(self.destination(group, Arc::clone(&self.partitions.get(group).or_else(neighbour)?.nodes)))
    }

    pub(crate) fn leader_of(&self, group: GroupId) -> Option<NodeId> {
        self.leaders.get(&group).copied()
    }

    pub(crate) fn destination(&self, group: GroupId, nodes: Arc<[NodeId]>) -> Destination {
        Destination { group, leader: self.leader_of(group), nodes }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::range::KeyRange;
    use raftyard_node::{Configuration, Member, ReplicaId};
    use raftyard_testkit::Rng;

    #[test]
    fn requests_are_not_sent_to_learners() {
        let member = |id| Member { replica: ReplicaId(id), node: NodeId(id) };
        let configuration = Configuration::with_learners([1, 2, 3].map(member).into(), vec![member(4)]).unwrap();
        let descriptor = Descriptor { group: GroupId(2), range: KeyRange::default(), generation: 1, next: None };
        let mut routes = Routes::default();
        routes.learn(&descriptor, &Members::initial(configuration));
        assert_eq!(*routes.locate_key(b"a").unwrap().nodes, [1, 2, 3].map(NodeId));
    }

    #[test]
    fn a_failed_attempt_does_not_erase_a_leader_that_was_learned_meanwhile() {
        let (mut routes, group, [old, new]) = (Routes::default(), GroupId(1), [1, 2].map(|id| Some(NodeId(id))));
        routes.set_leader(group, new);
        routes.correct_leader(group, old, None);
        assert_eq!(routes.destination(group, [].into()).leader, new);
        routes.correct_leader(group, new, None);
        assert_eq!(routes.destination(group, [].into()).leader, None);
    }

    #[test]
    fn the_index_agrees_with_routes_that_change_overlap_and_have_gaps() {
        let voter = Member { replica: ReplicaId(1), node: NodeId(1) };
        let (members, mut found) = (Members::initial(Configuration::new(vec![voter]).unwrap()), 0);
        let random_key = |rng: &mut Rng| {
            let prefix = vec![1; [0, 13, 14, 15][rng.index(4)]];
            prefix.into_iter().chain((0..rng.below(3)).map(|_| rng.below(3) as u8)).collect::<bytes::Bytes>()
        };
        for seed in 0..100 {
            let (mut rng, mut routes) = (Rng::new(seed), Routes::default());
            let mut all = vec![Descriptor { group: GroupId(1), range: KeyRange::default(), generation: 1, next: None }];
            for child in 2..60 {
                let (index, key) = (rng.index(all.len()), random_key(&mut rng));
                match rng.below(3) {
                    0 if all[index].range.can_split_at(&key) => {
                        let (left, right) = all[index].split(&key, GroupId(child));
                        all.splice(index..=index, [left, right]);
                    }
                    1 => routes.set_leader(all[index].group, rng.below(4).checked_sub(1).map(NodeId)),
                    _ => routes.learn(&all[index], &members),
                }
                for key in (0..20).map(|_| random_key(&mut rng)) {
                    let indexed = routes.index.find(&key).map(|route| (&route.descriptor, route.leader()));
                    let expected = routes.descriptor_of(&key).map(|own| (own, routes.leaders.get(&own.group).copied()));
                    assert_eq!(indexed, expected, "seed {seed}");
                    found += usize::from(routes.index.find(&key).is_some());
                }
            }
        }
        assert!(found > 10_000, "the index has served only {found} lookups");
    }

    #[test]
    fn a_change_copies_few_routes_and_leaves_earlier_snapshots_intact() {
        const COUNT: u64 = 5000;

        let voter = Member { replica: ReplicaId(1), node: NodeId(1) };
        let members = Members::initial(Configuration::new(vec![voter]).unwrap());
        let key = |number: u64| u128::from(number).to_be_bytes().to_vec();
        let partition = |start, end, generation| {
            let range = KeyRange::new(key(start), key(end));
            Descriptor { group: GroupId(start), range, generation, next: Some(GroupId(end)) }
        };

        let shared = SharedRoutes::new(Routes::default());
        let mut routes = shared.locked();
        for number in (0..COUNT).map(|step| (step * 7 + 100) % COUNT) {
            routes.learn(&partition(number, number + 1, 1), &members);
        }

        let old = routes.index.clone();
        let references = |routes: &Routes| routes.partitions.values().map(Arc::strong_count).sum::<usize>();
        let before = references(&routes);
        routes.learn(&partition(10, 11, 2), &members);
        assert!(references(&routes) < before + 200);

        routes.learn(&partition(10, 4000, 3), &members);
        drop(routes);

        for number in 0..COUNT {
            let owner = if (10..4000).contains(&number) { 10 } else { number };
            assert_eq!(shared.with_route(&key(number), |route| route.descriptor.group), Some(GroupId(owner)));
            assert_eq!(old.find(&key(number)).unwrap().descriptor.group, GroupId(number));
        }
    }
}
