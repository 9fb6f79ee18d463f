//! A core's part in [`create_or_join`](crate::founding::create_or_join).

use super::Lifecycle;
use crate::core::context::{Context, Phase};
use crate::core::group::ReplicaTable;
use crate::core::ids::Row;
use crate::founding::{KnownMembers, Presence, WantedGroup};
use crate::identity::GroupIdentity;
use raftyard_raft::{Configuration, GroupId, LogIndex, LogPosition, Member, ReplicaId};
use raftyard_storage::wal::Wal;
use rustc_hash::FxHashMap;
use std::sync::{Arc, Weak};

#[derive(Debug, Default)]
pub(super) struct Joins {
    /// The arguments of the calls that have left a replica with a provisional id. At most one entry per row.
    completed: FxHashMap<Row, (GroupId, WantedGroup)>,
    /// The calls that are about to join a removed group again. A reference expires when its call ends.
    announced: Vec<(GroupId, Weak<WantedGroup>)>,
}

impl Joins {
    fn announce(&mut self, group: GroupId, call: &Arc<WantedGroup>) {
        self.announced.retain(|(_, call)| call.strong_count() > 0);
        self.announced.push((group, Arc::downgrade(call)));
    }

    fn is_announced(&self, group: GroupId) -> bool {
        self.announced.iter().any(|(joined, call)| *joined == group && call.strong_count() > 0)
    }

    fn get(&self, row: Row, group: GroupId) -> Option<&WantedGroup> {
        let (joined, wanted) = self.completed.get(&row)?;
        (*joined == group).then_some(wanted)
    }
}

impl Lifecycle {
    /// Handles a [`Request::Presence`](crate::request::Request::Presence).
    pub(in crate::core) fn handle_presence(
        &mut self,
        replicas: &mut ReplicaTable,
        wal: &Wal,
        group: GroupId,
        wanted: Option<Arc<WantedGroup>>,
    ) -> Presence {
        if let Some(&row) = replicas.index.get(&group) {
            let replica = &mut replicas[row];
            if wanted.is_some() {
                replica.mark_id_as_provisional();
            }

            if replica.has_provisional_id() && replica.runs() {
                // A node that has never had the group is no evidence of its deletion.
                if let Some(wanted) = wanted.filter(|wanted| wanted.follows_removal) {
                    self.joins.completed.insert(row, (group, WantedGroup::clone(&wanted)));
                }
                if self.joins.get(row, group).is_some() {
                    return Presence::Unused(replica.raft.replica());
                }
            }

            let (raft, leads) = (&replica.raft, replica.leads());
            return hosted(raft.configuration(), raft.configuration_index(), replica.identity(), leads);
        }

        if let Some(call) = wanted.as_ref().filter(|wanted| wanted.is_rejoining) {
            self.joins.announce(group, call);
        } else if self.joins.is_announced(group) {
            return Presence::Changing;
        }

        match wal.describe(group) {
            _ if self.replacing.contains(&group) => Presence::Changing,
            Some(new) if self.creating.contains(&group) && wanted.is_none() => {
                hosted(&new.configuration, new.configuration_index, GroupIdentity::from_bits(new.identity), false)
            }
            Some(_) => Presence::Changing,
            None if self.may_have_lost_replicas => Presence::Forgotten,
            None => wal.removed_replica(group).map_or(Presence::Never, Presence::Removed),
        }
    }

    /// Whether a replica with a provisional id may be created again under `id`, by which a member has addressed it. The log
    /// proves that this node has never used that id, because it is higher than the id of the node's current replica.
    #[cold]
    pub(in crate::core) fn may_take_id(
        &self,
        cx: &Context,
        replicas: &ReplicaTable,
        wal: &Wal,
        row: Row,
        id: ReplicaId,
    ) -> bool {
        let replica = &replicas[row];
        let has_space = self.creations.len() < cx.config.creations_max && !wal.is_full();
        let can_create = has_space && cx.phase == Phase::Running && !self.may_have_lost_replicas;
        can_create
            && replica.runs()
            && !replica.is_departing()
            && replica.has_provisional_id()
            && id > replica.raft.replica()
    }

    /// The members with which a replica starts when it [takes the id](Lifecycle::may_take_id) of `own`. No entry
    /// contains a group's first configuration, so an initial member must be created with that configuration.
    #[cold]
    pub(in crate::core) fn members_for_id(
        &self,
        row: Row,
        group: GroupId,
        own: Member,
        identity: GroupIdentity,
    ) -> Configuration {
        let wanted = self.joins.get(row, group);
        wanted.and_then(|wanted| wanted.initial_members(own, identity)).unwrap_or_else(Configuration::joining)
    }
}

fn hosted(configuration: &Arc<Configuration>, index: LogIndex, identity: GroupIdentity, leads: bool) -> Presence {
    let are_founders =
        index == LogIndex(0) && identity == GroupIdentity::imported(configuration, LogPosition::default(), 0);
    Presence::Hosted(KnownMembers { configuration: Arc::clone(configuration), index, are_founders, leads })
}
