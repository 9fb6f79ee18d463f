//! The part of the catalog that has the cluster's identity, its versions and its shared settings.
//!
//! A new cluster has a manifest in its first catalog. In the cluster of an earlier release or of a recovery, the
//! catalog's leader proposes the manifest, and no node serves a request before that.

use super::{Claim, Entry, Head, Restore};
use crate::catalog::controls::{Boundaries, Controls, RUNS_MAX};
use crate::error::Rejection;
use crate::identity::ClusterId;
use crate::range::map::RangeMap;
use crate::settings::{SettingsChange, SharedSettings};
use raftyard_node::{Configuration, GroupId, NodeId, ReplicaId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The newest format of commands and records that this release supports.
pub(crate) const FORMAT: u32 = 4;
/// The oldest format in which this release serves requests. It is the newest format of release 0.1.5.
pub(crate) const FORMAT_MIN: u32 = 3;
/// The format that has added the manifest.
pub(crate) const MANIFEST_FORMAT: u32 = 2;
/// The format that has added the amendments `RaiseAt` and `Withdraw`.
const WITHDRAWAL_FORMAT: u32 = 3;
/// The format that has added the commands that can fail alone, and whose effects the replicas compare.
const CHECKED_FORMAT: u32 = 4;
/// Maximum number of differing replicas that the catalog lists.
const DIFFERING_MAX: usize = 256;

/// What a node supports, or what a cluster requires.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Versions {
    pub(crate) format: u32,
    pub(crate) application: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Manifest {
    pub(crate) identity: ClusterId,
    /// Every node supports these versions. They never decrease.
    pub(crate) versions: Versions,
    pub(crate) settings: SharedSettings,
    /// The last values on which the local settings of all nodes agreed. They show whether the operator has changed those since.
    pub(crate) configured: SharedSettings,
    pub(crate) restore: Restore,
    /// The replicas whose data has differed in a comparison before format 3. Since then, each replica stores its own mark.
    pub(crate) differing: BTreeSet<(GroupId, ReplicaId)>,
    pub(crate) controls: Controls,
}

/// A change to the manifest.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Amendment {
    /// These nodes support the versions. It has no effect if the cluster has other nodes too, or has format 3.
    Raise(Versions, BTreeSet<NodeId>),
    /// The operator has changed settings.
    Set(SettingsChange),
    /// All nodes have been restarted with new settings.
    Configure(SettingsChange),
    BeginRestore(Claim),
    EndRestore(Claim),
    /// The result of a comparison: the replicas that have reported a checksum, each with whether it differs.
    Compared(GroupId, Vec<(ReplicaId, bool)>),
    PauseBalancing(bool),
    Maintenance(NodeId, bool),
    /// Whether automatic merges keep these boundaries.
    Keep(Boundaries, bool),
    /// Replaces `Raise` in format 3. It has no effect unless the catalog still has this version.
    RaiseAt(Versions, u64),
    /// A node withdraws its promise. No earlier poll and no `RaiseAt` in flight can then raise the versions.
    Withdraw,
    /// Every range has begun its import. This and all later variants need format 3.
    LoadRestore(Claim),
    BeginCancelling(Claim),
    EndCancelling(Claim),
    /// Ends a restore that has found a client's data, and has installed nothing. It needs format 4.
    WithdrawRestore(Claim),
}

impl Versions {
    /// Whether this release serves requests in a cluster with these versions.
    pub(crate) const fn is_served(self) -> bool {
        self.format >= FORMAT_MIN
    }

    pub(crate) const fn covers(self, other: Versions) -> bool {
        self.format >= other.format && self.application >= other.application
    }

    pub(crate) fn lowest(self, other: Versions) -> Versions {
        Versions { format: self.format.min(other.format), application: self.application.min(other.application) }
    }

    pub(crate) fn highest(self, other: Versions) -> Versions {
        Versions { format: self.format.max(other.format), application: self.application.max(other.application) }
    }
}

impl Manifest {
    pub(crate) fn new(identity: ClusterId, versions: Versions, settings: SharedSettings) -> Manifest {
        Manifest {
            identity,
            versions,
            settings,
            configured: settings,
            restore: Restore::Never,
            differing: BTreeSet::new(),
            controls: Controls::default(),
        }
    }

    pub(crate) const fn is_restoring(&self) -> bool {
        matches!(self.restore, Restore::InProgress(_) | Restore::Loading(_) | Restore::Cancelling(_))
    }

    /// Balancing would be wasted while a restore has not announced all of its sizes, or deletes its data.
    pub(crate) const fn is_balancing_paused(&self) -> bool {
        let are_sizes_changing = matches!(self.restore, Restore::InProgress(_) | Restore::Cancelling(_));
        self.controls.is_balancing_paused || are_sizes_changing
    }

    /// Whether the cluster has a format in which this release serves requests.
    pub(crate) const fn is_established(&self) -> bool {
        self.versions.is_served()
    }

    /// Whether all nodes know the command `Apply`, and everything else that version 0.2.0 has added.
    pub(crate) const fn has_checked_commands(&self) -> bool {
        self.versions.format >= CHECKED_FORMAT
    }

    /// Whether a promise can be withdrawn. The effect of logged commands depends on this, so it must never change.
    pub(crate) const fn has_withdrawals(&self) -> bool {
        self.versions.format >= WITHDRAWAL_FORMAT
    }

    pub(super) fn amend(
        &mut self,
        amendment: Amendment,
        head: &Head,
        entries: &RangeMap<Entry>,
    ) -> Result<(), Rejection> {
        match amendment {
            Amendment::Raise(versions, nodes) if head.has_only(&nodes) && !self.has_withdrawals() => {
                self.versions = self.versions.highest(versions);
            }
            Amendment::RaiseAt(versions, version) if version == head.version => {
                self.versions = self.versions.highest(versions);
            }
            Amendment::Raise(..) | Amendment::RaiseAt(..) | Amendment::Withdraw => {}
            Amendment::Set(change) => self.change_settings(&change).map_err(Rejection::Invalid)?,
            Amendment::Configure(change) => {
                // A repeated command must not undo a later `Set`.
                let change = self.configured.change_to(self.configured.changed(&change));
                self.configured = self.configured.changed(&change);
                // If the values conflict with an earlier `Set`, the status shows that the nodes' settings differ.
                let _ = self.change_settings(&change);
            }
            Amendment::BeginRestore(claim) => self.restore.begin(claim)?,
            Amendment::LoadRestore(claim) => self.restore.advance(claim, Restore::Loading(claim)),
            Amendment::EndRestore(claim) => self.restore.advance(claim, Restore::Done(claim.backup)),
            Amendment::WithdrawRestore(claim) => self.restore.advance(claim, Restore::Cancelled(claim.round)),
            Amendment::BeginCancelling(claim) => self.restore.begin_cancelling(claim),
            Amendment::EndCancelling(claim) => self.restore.end_cancelling(claim),
            Amendment::Compared(group, replicas) => self.note_comparison(group, replicas, entries),
            Amendment::PauseBalancing(is_paused) => self.controls.is_balancing_paused = is_paused,
            Amendment::Maintenance(node, _) if !head.nodes.contains_key(&node) => {
                return Err(Rejection::UnknownNode(node));
            }
            Amendment::Maintenance(node, true) => _ = self.controls.maintenance.insert(node),
            Amendment::Maintenance(node, false) => _ = self.controls.maintenance.remove(&node),
            Amendment::Keep(boundaries, keeps) => self.keep(&boundaries, keeps)?,
        }
        Ok(())
    }

    /// The nodes whose replica of a group is known to differ.
    pub(crate) fn differing_nodes(&self, group: GroupId, members: &Configuration) -> Vec<NodeId> {
        let marked = self.differing.range((group, ReplicaId(0))..=(group, ReplicaId(u64::MAX)));
        marked.filter_map(|(_, replica)| members.node_of(*replica)).collect()
    }

    /// Marks the replicas of a partition that has taken over keys from `previous`, if the replicas of `previous` on their nodes differ.
    pub(super) fn inherit_differences(&mut self, previous: &Entry, group: GroupId, members: &Configuration) {
        let nodes = self.differing_nodes(previous.descriptor.group, &previous.members.configuration);
        let heirs = nodes.into_iter().filter_map(|node| Some((group, members.member_on(node)?.replica)));
        self.differing.extend(heirs.take(DIFFERING_MAX.saturating_sub(self.differing.len())));
    }

    fn keep(&mut self, boundaries: &Boundaries, keeps: bool) -> Result<(), Rejection> {
        let kept = if keeps { self.controls.kept.with(boundaries) } else { self.controls.kept.without(boundaries) };
        if kept.runs() > RUNS_MAX {
            return Err(Rejection::Invalid(format!(
                "the kept boundaries can form at most {RUNS_MAX} runs of consecutive group ids; keep fewer boundaries, or set \
                 merge_bytes to zero"
            )));
        }
        self.controls.kept = kept;
        Ok(())
    }

    fn change_settings(&mut self, change: &SettingsChange) -> Result<(), String> {
        let changed = self.settings.changed(change);
        changed.validate().map(|()| self.settings = changed)
    }

    fn note_comparison(&mut self, group: GroupId, replicas: Vec<(ReplicaId, bool)>, entries: &RangeMap<Entry>) {
        // The catalog may not have learned yet that a replica was added.
        self.differing.retain(|(group, replica)| {
            entries
                .get(*group)
                .map(|entry| &entry.members.configuration)
                .is_some_and(|members| members.node_of(*replica).is_some() || *replica > members.highest_replica())
        });
        for (replica, differs) in replicas {
            if !differs {
                self.differing.remove(&(group, replica));
            } else if self.differing.len() < DIFFERING_MAX {
                self.differing.insert((group, replica));
            }
        }
    }
}
