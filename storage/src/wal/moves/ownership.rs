//! Compares the logs of a node at startup, and determines which log owns each group.
//!
//! **A single record decides ownership**: a creation record or a moved-in record. Among the logs with such a record for
//! a group, the log with the highest replica id owns the group. For equal replica ids, the highest epoch (the number of
//! moves) wins. A removal invalidates all replicas with the same or a lower id. Data of the group in any other log is
//! an obsolete copy.
//!
//! If no log holds or has removed a group, but one log records that the group moved to another log, a disk has lost the
//! group.
//!
//! This module neither reads from disk nor changes a log. [`Wal::settle_moves`](crate::wal::Wal::settle_moves) applies
//! the outcome to each log.

use crate::format::{BatchSeq, StoreId};
use crate::incarnations::Incarnation;
use crate::io::WalId;
use crate::wal::index::{Away, Index, MovedGroup, Whereabouts};
use raftyard_raft::{GroupId, NodeId, ReplicaId};
use rustc_hash::FxHashMap;
use std::borrow::Cow;
use std::collections::BTreeMap;

/// One log's view of where the node's groups are located.
#[derive(Clone, Debug)]
pub struct Places {
    wal: WalId,
    /// Sorted by group. A group appears twice if it has both a removal and a move to another log.
    known: Vec<Known>,
    /// Whether the log lost batches without knowing which groups they touched. A copy may then look like a group that
    /// was created in this log.
    has_unexplained_loss: bool,
    /// The store ids of other nodes.
    peers: Vec<(NodeId, StoreId)>,
    /// The log's last durable batch.
    end: BatchSeq,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Known {
    group: GroupId,
    replica: ReplicaId,
    epoch: u32,
    at: At,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum At {
    Here,
    /// A copy in this log that has not moved in. Holds the source log if it is known.
    Arriving(Option<WalId>),
    Away(WalId),
    /// This replica was removed, and so were all replicas with lower ids.
    Removed,
}

/// A replica in a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Placement {
    pub(super) replica: ReplicaId,
    pub(super) epoch: u32,
    pub(super) wal: WalId,
}

/// The location of a group according to all logs of the node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    /// The given log owns the group.
    At(Placement),
    /// The given log owned the group but lost it.
    Lost(Placement),
    /// The group's replicas up to this id were removed.
    Removed(ReplicaId),
}

/// The result of comparing all logs of a node: the location of each moved group, and the groups that were removed.
#[derive(Clone, Debug, Default)]
pub struct Settled {
    groups: FxHashMap<GroupId, Outcome>,
    /// How many logs there are.
    pub(crate) logs: u16,
    /// The store ids of other nodes, and the latest start of each node that any core has seen. Cores exchange this
    /// information, but the node may have stopped before every log recorded it.
    peers: BTreeMap<NodeId, StoreId>,
    pub(crate) first_log_end: BatchSeq,
}

impl Places {
    /// Returns the view of the log `wal`, whose last durable batch is `end`.
    pub(crate) fn of(index: &Index, wal: WalId, has_unexplained_loss: bool, end: BatchSeq) -> Places {
        let replicas = index.groups().map(|tracked| {
            let at = tracked.arriving.map_or(At::Here, |from| At::Arriving(Some(from)));
            Known { group: tracked.group, replica: tracked.replica, epoch: tracked.epoch, at }
        });
        let away = index.away.iter().map(|(group, away)| {
            let Away { replica, epoch, to } = *away;
            Known { group: *group, replica, epoch, at: At::Away(to) }
        });
        let removed = index.removed.iter().filter(|(group, _)| index.row(**group).is_none());
        let removed =
            removed.map(|(group, replica)| Known { group: *group, replica: *replica, epoch: 0, at: At::Removed });
        let peers = index.peers.iter().map(|(node, store)| (*node, *store)).collect();
        Places { peers, has_unexplained_loss, end, ..Places::new(wal, replicas.chain(away).chain(removed).collect()) }
    }

    fn new(wal: WalId, mut known: Vec<Known>) -> Places {
        known.sort_unstable();
        Places { wal, known, has_unexplained_loss: false, peers: Vec::new(), end: BatchSeq(0) }
    }

    /// Treats all copies as moved in. Called when the manifest states that all copies are complete
    /// ([`redistribute`](crate::redistribute)).
    pub(crate) fn commit_copies(&mut self) {
        for known in self.known.iter_mut().filter(|known| matches!(known.at, At::Arriving(_))) {
            known.at = At::Here;
        }
    }

    /// Returns whether this log has evidence of the given placement of a group, or of a later placement. A copy that
    /// never moved in is not evidence.
    fn remembers(&self, group: GroupId, placement: &Placement) -> bool {
        let first = self.known.partition_point(|known| known.group < group);
        let mut known = self.known[first..].iter().take_while(|known| known.group == group);
        known.any(|known| match known.at {
            At::Removed => known.replica >= placement.replica,
            At::Arriving(_) => false,
            // Older builds wrote such a record for a group that this log had lost.
            At::Away(to) if to == self.wal => false,
            At::Here | At::Away(_) => (known.replica, known.epoch) >= (placement.replica, placement.epoch),
        })
    }

    /// Returns whether this log has evidence of a later placement or of a removal.
    fn knows_more(&self, group: GroupId, placement: &Placement) -> bool {
        let later = Placement { epoch: placement.epoch.saturating_add(1), ..*placement };
        self.remembers(group, &later)
    }
}

/// The information that the logs of a node have about one group.
#[derive(Debug, Default)]
struct Evidence {
    /// The best candidate for the owner so far, and whether that log is free of unexplained losses.
    holder: Option<(Placement, bool)>,
    removed: Option<ReplicaId>,
    /// The locations of the group according to logs that do not own it.
    moved_to: Vec<Placement>,
}

impl Evidence {
    /// Considers a log that holds the replica. The highest replica id wins, then the highest epoch. In a tie, a log
    /// without unexplained losses wins.
    fn hold(&mut self, placement: Placement, is_reliable: bool) {
        let rank = |(placement, is_reliable): (Placement, bool)| (placement.replica, placement.epoch, is_reliable);
        if self.holder.is_none_or(|held| rank(held) < rank((placement, is_reliable))) {
            self.holder = Some((placement, is_reliable));
        }
    }

    fn outcome(self, group: GroupId, logs: &[Places]) -> Option<Outcome> {
        let is_live = |placement: &Placement| self.removed.is_none_or(|removed| removed < placement.replica);
        if let Some(placement) = self.holder.map(|(placement, _)| placement).filter(is_live) {
            return Some(Outcome::At(placement));
        }
        let forgot = |placement: &Placement| match logs.iter().find(|log| log.wal == placement.wal) {
            Some(log) => !log.remembers(group, placement),
            // The group moved to a log that no longer exists. That log's groups were moved to the current logs, and one
            // of the current logs may have lost this group.
            None => {
                logs.iter().any(|log| log.has_unexplained_loss)
                    && !logs.iter().any(|log| log.knows_more(group, placement))
            }
        };
        let lost = self.moved_to.into_iter().filter(|placement| is_live(placement) && forgot(placement));
        let lost = lost.max_by_key(|placement| (placement.replica, placement.epoch, placement.wal));
        lost.map(Outcome::Lost).or(self.removed.map(Outcome::Removed))
    }
}

impl Settled {
    /// Compares the moves that each log of a node has recorded ([`Recovered::moves`](crate::wal::Recovered)). Unlike
    /// [`compare`](Settled::compare), it does not take removed groups into account.
    #[must_use]
    pub fn of(logs: &[(WalId, &[MovedGroup])]) -> Settled {
        let places = logs.iter().map(|(wal, moves)| {
            let known = moves.iter().map(|MovedGroup { group, replica, epoch, whereabouts }| {
                let at = match whereabouts {
                    Whereabouts::Here => At::Here,
                    Whereabouts::Arriving => At::Arriving(None),
                    Whereabouts::Away(to) => At::Away(*to),
                };
                Known { group: *group, replica: *replica, epoch: *epoch, at }
            });
            Places::new(*wal, known.collect())
        });
        Settled::compare(&places.collect::<Vec<_>>())
    }

    /// Compares the views of all logs of a node ([`Wal::places`](crate::wal::Wal::places)). The time taken grows with
    /// the number of groups.
    #[must_use]
    pub fn compare(logs: &[Places]) -> Settled {
        let all = || logs.iter().flat_map(|log| log.known.iter().map(move |known| (log, *known)));
        let never_moved = |known: &Known| known.at == At::Here && known.epoch == 0;
        let mut departures: Vec<(Known, WalId)> = Vec::new();
        let mut groups: FxHashMap<GroupId, Evidence> = FxHashMap::default();
        // After a loss, two logs can hold a group although neither has a record of the move. Each log's groups are
        // already sorted, which makes this sort fast.
        let mut here: Vec<GroupId> =
            all().filter(|(_, known)| never_moved(known)).map(|(_, known)| known.group).collect();
        here.sort();
        let twice = here.windows(2).filter(|pair| pair[0] == pair[1]);
        groups.extend(twice.map(|pair| (pair[0], Evidence::default())));
        for (log, known) in all().filter(|(_, known)| !never_moved(known)) {
            let Known { group, replica, epoch, at } = known;
            let evidence = groups.entry(group).or_default();
            match at {
                At::Removed => evidence.removed = evidence.removed.max(Some(replica)),
                At::Away(to) => {
                    evidence.moved_to.push(Placement { replica, epoch, wal: to });
                    departures.push((known, log.wal));
                }
                At::Here | At::Arriving(_) => {}
            }
        }
        departures.sort_unstable();
        // Most groups never moved and are in only one log. They have no entry in `groups` and are skipped.
        for (log, Known { group, replica, epoch, at }) in all() {
            let Some(evidence) = groups.get_mut(&group) else { continue };
            let (wal, is_reliable) = (log.wal, !log.has_unexplained_loss);
            match at {
                At::Here => evidence.hold(Placement { replica, epoch, wal }, is_reliable),
                At::Arriving(from) => {
                    // If the source log recorded that the replica moved out to this log, the replica had moved in, and
                    // the moved-in record is lost.
                    let out = Known { group, replica, epoch, at: At::Away(wal) };
                    let departed = &departures[departures.partition_point(|(known, _)| *known < out)..];
                    let mut sources = departed.iter().take_while(|(known, _)| *known == out).map(|(_, source)| *source);
                    if sources.any(|source| from.is_none_or(|from| from == source)) {
                        evidence.hold(Placement { replica, epoch, wal }, is_reliable);
                    } else if let Some(from) = from {
                        evidence.moved_to.push(Placement { replica, epoch: epoch.saturating_sub(1), wal: from });
                    }
                }
                At::Away(_) | At::Removed => {}
            }
        }
        let outcomes = groups.into_iter().filter_map(|(group, known)| Some((group, known.outcome(group, logs)?)));
        let first_log_end = logs.iter().find(|log| log.wal == WalId(0)).map_or(BatchSeq(0), |log| log.end);
        let mut peers = BTreeMap::new();
        for (node, store) in logs.iter().flat_map(|log| &log.peers) {
            let known = peers.entry(*node).or_insert(*store);
            if Incarnation::is_later(*node, *store, *known) {
                *known = *store;
            }
        }
        let logs = logs.iter().map(|log| log.wal.0.saturating_add(1)).max().unwrap_or_default();
        Settled { groups: outcomes.collect(), logs, peers, first_log_end }
    }

    /// Also locates the groups that never moved but are outside their `home` log, because they were created under
    /// another assignment of groups to logs. Their home logs then record where they are, as if they had moved.
    #[must_use]
    pub fn with_displaced(mut self, logs: &[Places], home: &dyn Fn(GroupId) -> WalId) -> Settled {
        for log in logs {
            for &Known { group, replica, epoch, at } in &log.known {
                if at == At::Here && home(group) != log.wal {
                    self.groups.entry(group).or_insert(Outcome::At(Placement { replica, epoch, wal: log.wal }));
                }
            }
        }

        self
    }

    pub(super) fn peers(&self) -> impl Iterator<Item = (NodeId, StoreId)> {
        self.peers.iter().map(|(node, store)| (*node, *store))
    }

    /// Returns a view in which groups that were lost in a log that no longer exists count as lost in their home log.
    pub(crate) fn at_home(&self, home: &dyn Fn(GroupId) -> WalId) -> Cow<'_, Settled> {
        let strays = self.groups.iter().filter_map(|(group, outcome)| match outcome {
            Outcome::Lost(placement) if placement.wal.0 >= self.logs => {
                Some((*group, Placement { wal: home(*group), ..*placement }))
            }
            _ => None,
        });
        let strays: Vec<_> = strays.collect();
        if strays.is_empty() {
            return Cow::Borrowed(self);
        }
        let mut settled = self.clone();
        settled.groups.extend(strays.into_iter().map(|(group, placement)| (group, Outcome::Lost(placement))));
        Cow::Owned(settled)
    }

    pub(super) fn outcome(&self, group: GroupId) -> Option<Outcome> {
        self.groups.get(&group).copied()
    }

    /// Returns all outcomes, sorted by group so that startup is deterministic.
    pub(super) fn all(&self) -> Vec<(GroupId, Outcome)> {
        let mut all: Vec<_> = self.groups.iter().map(|(group, outcome)| (*group, *outcome)).collect();
        all.sort_unstable_by_key(|(group, _)| *group);
        all
    }
}
