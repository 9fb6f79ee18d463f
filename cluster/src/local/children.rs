//! Decides when a lagging replica may delete keys that have gone to the children of later splits.
//!
//! This node may have acknowledged a split that it has not applied, and may have the only copy of the child's keys that is left. The
//! keys therefore stay until each of their partitions that has a member here is seen to have a leader. A node without a catalog
//! does not learn of those partitions, and does not wait.
//!
//! A leader may be quarantined, and this node sees no leader of a partition that has moved away. A snapshot therefore
//! also waits until a running node has confirmed a sound copy of each partition.

use super::Local;
use crate::partition::Phase;
use crate::range::Descriptor;
use raftyard_node::GroupId;

impl Local {
    /// Whether an obsolete replica may be removed. If it lags behind a merge, its log may also have writes to the source's keys.
    pub(crate) fn may_remove(&self, group: GroupId) -> bool {
        let source = self.table().source_of(group).cloned();
        let absorbed = source.filter(|source| self.is_absorbed(source, group));
        self.may_drop_children(group) && absorbed.is_none_or(|source| self.may_drop_absorbed(source.group, group))
    }

    /// Whether the replica of `group` may delete the keys that its partition no longer has.
    pub(super) fn may_drop_children(&self, group: GroupId) -> bool {
        self.guarded(group).is_none_or(|own| self.owners_have_leaders(&own, group))
    }

    /// Whether the keys of a source that `target` has absorbed on other nodes may be deleted. The routes list the source as the owner
    /// of its keys until they have a newer owner of its first key.
    pub(super) fn may_drop_absorbed(&self, source: GroupId, target: GroupId) -> bool {
        let Some(source) = self.guarded(source) else { return true };
        let is_merged_away = self.routes().is_merged_away(&source);
        is_merged_away && self.owners_have_leaders(&source, target)
    }

    /// Whether other replicas have sound copies of the keys that a snapshot would drop from the replica of `group`.
    pub(super) fn has_other_copies(&self, group: GroupId, snapshot: &Descriptor) -> bool {
        self.guarded(group).is_none() || self.activities().require_other_copies(group, snapshot.generation)
    }

    /// Whether the routes show that a merge has committed. A later split may have returned the target to its old range, but then it
    /// has another neighbour.
    fn is_absorbed(&self, source: &Descriptor, target: GroupId) -> bool {
        let routes = self.routes();
        let has_other_neighbour = |target: &Descriptor| {
            target.range.end.as_ref() == Some(&source.range.start) && target.next != Some(source.group)
        };
        routes.is_merged_away(source) || routes.descriptor(target).is_some_and(has_other_neighbour)
    }

    /// The descriptor of a local partition, if it owns keys that this module protects.
    fn guarded(&self, group: GroupId) -> Option<Descriptor> {
        let hosted = self.hosted(group).filter(|hosted| self.has_catalog && hosted.record.phase != Phase::Merged)?;
        Some(hosted.record.descriptor.clone())
    }

    /// Whether the current owners of a local partition's keys have leaders, as far as they have members here. `lagging` is exempt,
    /// because the leader never contacts an obsolete replica again.
    fn owners_have_leaders(&self, stored: &Descriptor, lagging: GroupId) -> bool {
        let mut next = Some(stored.range.start.clone());
        while let Some(key) = next.filter(|key| stored.range.contains(key)) {
            let routes = self.routes();
            let Some((owner, destination)) = routes.descriptor_of(&key).cloned().zip(routes.locate_key(&key)) else {
                return false;
            };
            drop(routes);

            let is_awaited = owner.group != lagging && destination.nodes.contains(&self.own);
            if is_awaited && !self.activities().get(owner.group).has_leader {
                return false;
            }
            next = owner.range.end;
        }
        true
    }
}
