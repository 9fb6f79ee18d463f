//! The catalog: the replicated list of nodes and partitions. This module performs no I/O.
//!
//! A partition's log decides its range and its members, and the catalog only records what the partitions report. The catalog
//! decides where partitions should be, and which of them should be merged.

mod bootstrap;
pub(crate) mod controls;
mod manifest;
mod nodes;
mod restore;

#[cfg(any(test, feature = "simulation"))]
pub(crate) use bootstrap::bootstrap;
pub(crate) use bootstrap::{BootstrapPlan, DirectoryId, Genesis, Origin, alternate_zones, round_robin};
pub(crate) use manifest::{Amendment, FORMAT, FORMAT_MIN, MANIFEST_FORMAT, Manifest, Versions};
pub use nodes::NodeState;
pub(crate) use nodes::{NodeChange, NodeRecord};
pub(crate) use restore::{Claim, Restore};

use crate::codec::{decode, encode};
use crate::erased::{OrderBy, OrderedMap};
use crate::error::Rejection;
use crate::identity::ClusterId;
use crate::partition::Members;
use crate::range::Descriptor;
use crate::range::map::{RangeMap, Versioned};
use crate::steps::has_missed_cancellation;
use bytes::Bytes;
use raftyard_node::entries::{LogIndex, LogPosition};
use raftyard_node::{GroupId, NodeId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;

/// The group that replicates the catalog.
pub(crate) const CATALOG: GroupId = GroupId(1);

/// Everything in the catalog except its partitions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Head {
    /// Grows with each change to the head or to an entry.
    pub(crate) version: u64,
    /// The version at the last change of the nodes or of the layout by a restore, until the placement was reviewed.
    pub(crate) unreviewed: Option<u64>,
    /// The lowest group id that has not been allocated.
    pub(crate) next_group: u64,
    pub(crate) replicas: usize,
    pub(crate) nodes: OrderedMap<NodeId, NodeRecord>,
    /// The ids that are never used again. A node that a recovery has expelled may still be in `nodes` too.
    pub(crate) removed: BTreeSet<NodeId>,
    /// The members of the catalog's group.
    pub(crate) members: Members,
    /// The nodes that should host the catalog, its preferred leader first.
    pub(crate) wanted: Vec<NodeId>,
}

/// A partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Entry {
    pub(crate) descriptor: Descriptor,
    pub(crate) members: Members,
    /// The nodes that should host the partition, its preferred leader first.
    pub(crate) wanted: Vec<NodeId>,
    /// `None` until the current range has been measured.
    pub(crate) usage: Option<Usage>,
    /// The right neighbour, if this partition should absorb it. That neighbour is then the next entry, has the same `wanted`
    /// nodes, and absorbs nothing itself.
    pub(crate) absorbs: Option<GroupId>,
    /// The catalog's version at the last change. No two entries have the same version.
    pub(crate) version: u64,
}

/// The size and the load of a partition, as its leader has last reported them. Small changes are not reported. A change in
/// size just before a restart or an election may be reported only after the partition's next write.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Usage {
    /// The size that the store has measured.
    pub bytes: u64,
    /// The number of commands and queries per second.
    pub load: u64,
}

/// What a replica knows about its partition.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Report {
    pub(crate) descriptor: Descriptor,
    pub(crate) members: Members,
    pub(crate) usage: Option<Usage>,
}

/// Every command is harmless to repeat. A new effect needs a new variant, because a node can return to the previous
/// release just after the format has risen.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Command {
    Report(Vec<Report>),
    Assign(Vec<(GroupId, Vec<NodeId>)>),
    /// Reserves this many group ids, and returns the first.
    Allocate(u32),
    Merge(Descriptor, Descriptor),
    Node(NodeChange),
    /// The placement has been reviewed for the change at this version.
    Reviewed(u64),
    /// These nodes have promised to support the manifest. It has no effect if the cluster has other nodes too.
    Establish(Box<Manifest>, BTreeSet<NodeId>),
    /// Another encoded command, with the identity of its sender's cluster. A catalog with a manifest accepts no other
    /// commands.
    Signed(ClusterId, Bytes),
    Amend(Box<Amendment>),
    /// Withdraws the request that the first partition absorb the second one. An attempt that has started may still commit.
    CancelMerge(GroupId, GroupId),
    /// Changes a node's address. If the address is a DNS name, the command also has its current value.
    SetAddress(NodeId, SocketAddr, Option<String>),
    /// Updates the address of a node that still has this name.
    Resolved(NodeId, SocketAddr, String),
    /// Replaces `Report` in format 3. The child of a split also inherits its parent's move, and a move that has
    /// completed despite its cancellation stays in effect.
    ReportWithMoves(Vec<Report>),
}

#[derive(Clone, Debug)]
pub(crate) struct Catalog {
    pub(crate) position: LogPosition,
    pub(crate) head: Head,
    pub(crate) entries: RangeMap<Entry>,
    pub(crate) manifest: Option<Manifest>,
    /// A node that has read this version knows all partitions. It is not stored.
    pub(crate) last_listed: u64,
    /// No promise was withdrawn after this version. It is not stored.
    pub(crate) last_withdrawal: u64,
    by_version: OrderedMap<u64, GroupId>,
}

impl Versioned for Entry {
    fn descriptor(&self) -> &Descriptor {
        &self.descriptor
    }

    fn version(&self) -> (u64, LogIndex) {
        (self.descriptor.generation, self.members.index)
    }
}

impl Command {
    /// Returns the identity with which a command was signed, and the command itself.
    pub(crate) fn decode(bytes: &[u8]) -> io::Result<(Option<ClusterId>, Command)> {
        match decode(bytes)? {
            Command::Signed(identity, signed) => Ok((Some(identity), decode(&signed)?)),
            command => Ok((None, command)),
        }
    }

    pub(crate) fn encode(&self, identity: Option<ClusterId>) -> Bytes {
        identity.map_or_else(|| encode(self), |identity| encode(&Command::Signed(identity, encode(self))))
    }

    /// Returns the rejection that an operator's command would get from a catalog with these contents. Only this
    /// check rejects a merge because of zones, since all releases must apply the command alike.
    pub(crate) fn dry_run(
        &self,
        head: &Head,
        entries: &RangeMap<Entry>,
        manifest: Option<&Manifest>,
    ) -> Result<(), Rejection> {
        match (self, manifest) {
            (Command::Node(change), _) => head.clone().change_nodes(change.clone(), entries),
            (Command::Merge(left, right), _) => {
                let target = Catalog::check_merge(entries, left, right)?;
                let is_voluntary = !manifest.is_some_and(Manifest::is_restoring);

                match target.zip(entries.get(right.group)) {
                    Some((target, source)) if is_voluntary => Catalog::check_spread(head, &target, source),
                    _ => Ok(()),
                }
            }
            (Command::Amend(amendment), Some(manifest)) => {
                manifest.clone().amend(Amendment::clone(amendment), head, entries)
            }
            (Command::SetAddress(node, address, _), Some(_)) => head.clone().set_address(*node, *address),
            _ => Ok(()),
        }
    }
}

impl Report {
    /// Keeps the measurement of an older report that the catalog has not received, unless this report outdates it.
    pub(crate) fn inherit_usage(&mut self, older: &Report) {
        self.usage = self.usage.or(older.usage.filter(|_| older.descriptor == self.descriptor));
    }
}

impl Entry {
    /// The entry of a new partition, which should stay where it is.
    fn new(descriptor: Descriptor, members: Members) -> Entry {
        let wanted = current_nodes(&members);
        Entry { descriptor, members, wanted, usage: None, absorbs: None, version: 0 }
    }

    /// The child of a split continues its parent's move, or its leader would discard the learner's copy.
    fn inherit_move(&mut self, parent: &Entry) {
        let members = &self.members.configuration;
        let is_moving = members.learners().any(|learner| parent.wanted.contains(&learner.node))
            && parent.wanted.iter().all(|node| members.member_on(*node).is_some());

        if is_moving {
            self.wanted.clone_from(&parent.wanted);
        }
    }
}

/// The nodes of a group's voters, its preferred leader first.
fn current_nodes(members: &Members) -> Vec<NodeId> {
    let mut nodes: Vec<NodeId> = members.configuration.voters().map(|voter| voter.node).collect();
    nodes.order_by_key(|node| Some(*node) != members.configuration.preferred_leader());
    nodes
}

impl Catalog {
    pub(crate) fn new(position: LogPosition, head: Head, entries: Vec<Entry>) -> Catalog {
        let by_version = entries.iter().map(|entry| (entry.version, entry.descriptor.group)).collect();
        Catalog {
            position,
            last_listed: head.version,
            last_withdrawal: head.version,
            head,
            entries: RangeMap::restore(entries),
            manifest: None,
            by_version,
        }
    }

    pub(crate) fn with_manifest(self, manifest: Option<Manifest>) -> Catalog {
        Catalog { manifest, ..self }
    }

    pub(crate) fn identity(&self) -> Option<ClusterId> {
        self.manifest.as_ref().map(|manifest| manifest.identity)
    }

    /// Applies a command, and adds the groups whose entries have changed to `changed`. Returns the catalog's version, or the
    /// first id of an allocation.
    pub(crate) fn apply(&mut self, command: Command, changed: &mut BTreeSet<GroupId>) -> Result<u64, Rejection> {
        match command {
            Command::Report(reports) => reports.into_iter().for_each(|report| self.report(report, false, changed)),
            Command::ReportWithMoves(reports) => {
                reports.into_iter().for_each(|report| self.report(report, true, changed));
            }
            Command::Assign(assignments) => {
                assignments.into_iter().for_each(|(group, nodes)| self.assign(group, nodes, changed))
            }
            Command::Allocate(count) => {
                self.head.next_group += u64::from(count);
                return Ok(self.head.next_group - u64::from(count));
            }
            Command::Merge(left, right) => self.request_merge(&left, &right, changed)?,
            Command::Node(change) => {
                self.head.change_nodes(change, &self.entries)?;
                self.head.version += 1;
                self.head.unreviewed = Some(self.head.version);
                if let Some(Manifest { controls, .. }) = &mut self.manifest {
                    controls.maintenance.retain(|node| !self.head.removed.contains(node));
                    controls.names.retain(|node, _| !self.head.removed.contains(node));
                }
            }
            Command::Reviewed(version) => {
                self.head.unreviewed.take_if(|unreviewed| *unreviewed == version);
                self.head.version += 1;
            }
            Command::Establish(manifest, nodes) => {
                if self.manifest.is_none() && self.head.has_only(&nodes) {
                    self.manifest = Some(*manifest);
                    self.head.version += 1;
                }
            }
            Command::Amend(amendment) => {
                if matches!(*amendment, Amendment::Withdraw) {
                    self.last_withdrawal = self.head.version + 1;
                }

                let needs_review = matches!(*amendment, Amendment::LoadRestore(_));
                self.manifest.as_mut().ok_or(Rejection::UpgradeIncomplete)?.amend(
                    *amendment,
                    &self.head,
                    &self.entries,
                )?;
                // The placement depends on the settings.
                self.head.version += 1;
                if needs_review {
                    self.head.unreviewed = Some(self.head.version);
                }
            }
            Command::CancelMerge(target, source) => {
                if let Some(target) = self.entries.get(target).filter(|target| target.absorbs == Some(source)).cloned()
                {
                    self.put(Entry { absorbs: None, ..target }, changed);
                }
            }
            Command::SetAddress(node, address, name) => {
                let names = &mut self.manifest.as_mut().ok_or(Rejection::UpgradeIncomplete)?.controls.names;
                self.head.set_address(node, address)?;
                names.remove(&node);
                names.extend(name.map(|name| (node, name)));
                self.head.version += 1;
            }
            Command::Resolved(node, address, name) => {
                if self.manifest.as_ref().is_some_and(|manifest| manifest.controls.names.get(&node) == Some(&name)) {
                    self.head.set_address(node, address)?;
                    self.head.version += 1;
                }
            }
            Command::Signed(..) => return Err(Rejection::OtherCluster),
        }
        Ok(self.head.version)
    }

    pub(crate) fn set_members(&mut self, members: Members) {
        self.head.members = members;
        self.head.version += 1;
    }

    /// The entries that have changed after `version`, in the order of their versions.
    pub(crate) fn changed_after(&self, version: u64) -> impl Iterator<Item = &Entry> {
        self.by_version.range(version.saturating_add(1)..).filter_map(|(_, group)| self.entries.get(*group))
    }

    /// Returns about `bytes_max` of the entries that have changed after `version`, and the version up to which the list is
    /// complete. A deleted entry needs no record, because the entries that took its keys prove that it is gone.
    pub(crate) fn changes_after(&self, version: u64, bytes_max: usize) -> (Vec<Entry>, u64) {
        let (mut entries, mut bytes) = (Vec::<Entry>::new(), 0);
        for entry in self.changed_after(version) {
            bytes += encode(entry).len();
            if let Some(last) = entries.last().map(|last| last.version).filter(|_| bytes > bytes_max) {
                return (entries, last);
            }
            entries.push(entry.clone());
        }
        (entries, self.head.version)
    }

    /// Whether a partition is the target or the source of a requested merge.
    pub(crate) fn is_merging(entries: &RangeMap<Entry>, entry: &Entry) -> bool {
        entry.absorbs.is_some() || Catalog::target_of(entries, &entry.descriptor).is_some()
    }

    /// Returns the commands that cancel the requested merges with which a merge of these partitions would conflict.
    pub(crate) fn cancel_conflicts(entries: &RangeMap<Entry>, left: &Descriptor, right: &Descriptor) -> Vec<Command> {
        let targets = [Catalog::target_of(entries, left), entries.get(right.group)];
        let cancel = |target: &Entry| Some(Command::CancelMerge(target.descriptor.group, target.absorbs?));

        targets.into_iter().flatten().filter_map(cancel).collect()
    }

    fn target_of<'a>(entries: &'a RangeMap<Entry>, source: &Descriptor) -> Option<&'a Entry> {
        entries.before(&source.range.start).filter(|left| left.absorbs == Some(source.group))
    }

    /// Whether a report can describe one of this cluster's partitions. Any other report could make nodes delete their data.
    fn can_trace(&self, descriptor: &Descriptor, members: &Members) -> bool {
        let is_allocated = |group: &GroupId| (CATALOG.0 + 1..self.head.next_group).contains(&group.0);
        let known = self.entries.get(descriptor.group);
        // A program may add a learner on any node. The controller can remove it only if the catalog accepts the report.
        let mut voters = members.configuration.voters();
        descriptor.next.iter().chain([&descriptor.group]).all(is_allocated)
            && known.is_none_or(|known| known.descriptor.range.start == descriptor.range.start)
            && voters.all(|voter| self.head.knows(voter.node))
    }

    fn report(
        &mut self,
        Report { descriptor, members, usage }: Report,
        with_moves: bool,
        changed: &mut BTreeSet<GroupId>,
    ) {
        // Without a manifest, a replica of the catalog may run a release that accepts every report.
        if self.manifest.is_some() && !self.can_trace(&descriptor, &members) {
            return;
        }
        let Some(known) = self.entries.get(descriptor.group).cloned() else {
            // A child can be reported before its parent. It then separates that parent from the source of its requested merge.
            let (group, left) = (descriptor.group, self.entries.before(&descriptor.range.start).cloned());
            let mut child = Entry { usage, ..Entry::new(descriptor, members) };
            if with_moves && let Some(parent) = &left {
                child.inherit_move(parent);
            }

            self.put(child, changed);
            if let Some(left) = left.filter(|_| self.entries.get(group).is_some()) {
                self.inherit_differences(&left, group);
                self.put(Entry { absorbs: None, ..left }, changed);
            }
            return;
        };
        let mut entry = Entry { descriptor, members, usage: usage.or(known.usage), ..known.clone() };
        if entry.version() < known.version() {
            return;
        }

        if with_moves
            && has_missed_cancellation(&known.members.configuration, &entry.members.configuration, &known.wanted)
            && !Catalog::is_merging(&self.entries, &known)
        {
            entry.wanted = current_nodes(&entry.members);
        }

        if entry.descriptor.range != known.descriptor.range || entry.descriptor.next != known.descriptor.next {
            // A split or a merge ends the merges that were requested for the old range.
            (entry.usage, entry.absorbs) = (usage, None);
            if let Some(target) = Catalog::target_of(&self.entries, &known.descriptor).cloned() {
                self.put(Entry { absorbs: None, ..target }, changed);
            }
        }
        let (group, source) = (entry.descriptor.group, known.descriptor.next.and_then(|next| self.entries.get(next)));
        let absorbed = source.filter(|source| entry.descriptor.range.contains(&source.descriptor.range.start)).cloned();
        self.put(entry, changed);
        absorbed.into_iter().for_each(|source| self.inherit_differences(&source, group));
    }

    fn inherit_differences(&mut self, previous: &Entry, group: GroupId) {
        if let Some((manifest, heir)) = self.manifest.as_mut().zip(self.entries.get(group)) {
            manifest.inherit_differences(previous, group, &heir.members.configuration);
        }
    }

    fn assign(&mut self, group: GroupId, wanted: Vec<NodeId>, changed: &mut BTreeSet<GroupId>) {
        if wanted.is_empty() || !wanted.iter().all(|node| self.head.is_staying(*node)) {
            return;
        }
        if group == CATALOG {
            self.head.wanted = wanted;
            self.head.version += 1;
        } else if let Some(entry) = self.entries.get(group).cloned()
            && Catalog::target_of(&self.entries, &entry.descriptor).is_none()
        {
            self.put_with_source(Entry { wanted, ..entry }, changed);
        }
    }

    fn request_merge(
        &mut self,
        left: &Descriptor,
        right: &Descriptor,
        changed: &mut BTreeSet<GroupId>,
    ) -> Result<(), Rejection> {
        let Some(target) = Catalog::check_merge(&self.entries, left, right)? else { return Ok(()) };
        self.put_with_source(Entry { absorbs: Some(right.group), ..target }, changed);
        Ok(())
    }

    /// Returns the entry of the merge's target, or `None` if the merge has already been requested.
    fn check_merge(
        entries: &RangeMap<Entry>,
        left: &Descriptor,
        right: &Descriptor,
    ) -> Result<Option<Entry>, Rejection> {
        if entries.get(left.group).is_some_and(|target| target.absorbs == Some(right.group)) {
            return Ok(None);
        }

        let check = |descriptor: &Descriptor| match entries.get(descriptor.group) {
            Some(entry) if entry.descriptor != *descriptor => Err(Rejection::Stale(descriptor.group)),
            Some(entry) if Catalog::is_merging(entries, entry) => Err(Rejection::Conflict(descriptor.group)),
            Some(entry) => Ok(entry.clone()),
            None => Err(Rejection::Stale(descriptor.group)),
        };
        let target = check(left)?;
        check(right)?;

        if left.next != Some(right.group) {
            return Err(Rejection::NotAdjacent);
        }
        if entries.before(&right.range.start) != Some(&target) {
            // The catalog knows a child of the left partition, but not yet the split that has created it.
            return Err(Rejection::Stale(left.group));
        }
        Ok(Some(target))
    }

    /// Rejects a merge that would crowd a zone. A small source could move before the scheduler has cancelled the merge.
    fn check_spread(head: &Head, target: &Entry, source: &Entry) -> Result<(), Rejection> {
        let crowding = |nodes: &[NodeId]| -> usize {
            let mates =
                |node: &NodeId| nodes.iter().filter(|other| *other != node && head.share_zone(*node, **other)).count();
            nodes.iter().map(mates).sum()
        };

        // Additional replicas may have to share a zone.
        if target.wanted.len() > source.wanted.len() || crowding(&target.wanted) <= crowding(&source.wanted) {
            return Ok(());
        }

        Err(Rejection::Invalid(format!(
            "the merge would reduce the spread of partition {} over zones; wait until partition {} is spread as widely",
            source.descriptor.group, target.descriptor.group
        )))
    }

    /// Stores an entry, and moves the partition that it should absorb to the same nodes.
    fn put_with_source(&mut self, entry: Entry, changed: &mut BTreeSet<GroupId>) {
        if let Some(source) = entry.absorbs.and_then(|source| self.entries.get(source)).cloned() {
            self.put(Entry { wanted: entry.wanted.clone(), ..source }, changed);
        }
        self.put(entry, changed);
    }

    fn put(&mut self, entry: Entry, changed: &mut BTreeSet<GroupId>) {
        let (group, version) = (entry.descriptor.group, self.head.version + 1);
        if self.entries.get(group) == Some(&entry) {
            return;
        }
        let Some(replaced) = self.entries.insert(Entry { version, ..entry }) else { return };
        if replaced.iter().all(|old| old.descriptor.group != group) {
            self.last_listed = version;
        }
        for old in replaced {
            self.by_version.remove(&old.version);
            changed.insert(old.descriptor.group);
        }
        self.by_version.insert(version, group);
        self.head.version = version;
        changed.insert(group);
    }
}

#[cfg(test)]
mod tests;
