//! Compares the logs of a node at a start, and finds in which of them each group is.
//!
//! **One record decides**: that a replica was created in a log, or that it moved in there. Of all logs with such a
//! record of a group, the one with the highest replica id has the group, and of the same replica the one with the
//! highest epoch, its number of moves. A removal ends all replicas up to its own. What any other log holds of the group
//! is a copy that does not count.
//!
//! If no log has a group, none removed it, and one recorded that it moved to another log, then a disk lost the group.
//! Reads no disk and changes no log; [`Wal::settle_moves`](crate::wal::Wal::settle_moves) brings each log in line with
//! the outcome.

use crate::format::{BatchSeq, StoreId};
use crate::io::WalId;
use crate::starts::PeerStart;
use crate::wal::index::{Away, Index, MovedGroup, Whereabouts};
use raftyard_raft::planted::{Bug, planted};
use raftyard_raft::{GroupId, NodeId, ReplicaId};
use rustc_hash::FxHashMap;
use std::borrow::Cow;
use std::collections::BTreeMap;

/// One log's view of where the node's groups are located.
#[derive(Clone, Debug)]
pub struct Places {
    wal: WalId,
    /// Sorted by group; at most one of each.
    known: Vec<Known>,
    /// Whether the log lost batches and does not know which groups they touched. Then a copy may look like a group that
    /// was created in it.
    doubtful: bool,
    /// The stores of other nodes.
    peers: Vec<(NodeId, StoreId)>,
    /// The log's last durable batch.
    pub(super) end: BatchSeq,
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
    /// In this log, as a copy that has not moved in, from that log if that is known.
    Arriving(Option<WalId>),
    Away(WalId),
    /// That replica was removed, and so were all before it.
    Removed,
}

/// A replica in a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Placement {
    pub(super) replica: ReplicaId,
    pub(super) epoch: u32,
    pub(super) wal: WalId,
}

/// Where a group is, as all logs of a node together prove.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    /// That log has it.
    At(Placement),
    /// That log had it, and lost it.
    Lost(Placement),
    /// It was removed.
    Removed(ReplicaId),
}

/// The result of comparing all logs of a node: the location of each moved group, and the groups that were removed.
#[derive(Clone, Debug, Default)]
pub struct Settled {
    groups: FxHashMap<GroupId, Outcome>,
    /// How many logs there are.
    pub(super) logs: u16,
    /// The stores of other nodes, and their last starts that a core has met. Cores exchange these, but the node may
    /// have ended before every log had them.
    peers: BTreeMap<NodeId, StoreId>,
    pub(super) first_log_end: BatchSeq,
}

impl Index {
    pub(super) fn places(&self, wal: WalId) -> Places {
        let replicas = self.groups().map(|tracked| {
            let at = tracked.arriving.map_or(At::Here, |from| At::Arriving(Some(from)));
            Known { group: tracked.group, replica: tracked.replica, epoch: tracked.epoch, at }
        });
        let away = self.away.iter().map(|(group, away)| {
            let Away { replica, epoch, to } = *away;
            Known { group: *group, replica, epoch, at: At::Away(to) }
        });
        let removed = self.removed.iter().filter(|(group, _)| self.slot(**group).is_none());
        let removed =
            removed.map(|(group, replica)| Known { group: *group, replica: *replica, epoch: 0, at: At::Removed });
        let peers = self.peers.iter().map(|(node, store)| (*node, *store)).collect();
        Places { peers, ..Places::new(wal, replicas.chain(away).chain(removed).collect()) }
    }
}

impl Places {
    fn new(wal: WalId, mut known: Vec<Known>) -> Places {
        known.sort_unstable();
        Places { wal, known, doubtful: false, peers: Vec::new(), end: BatchSeq(0) }
    }

    pub(super) fn doubted(self, doubtful: bool) -> Places {
        Places { doubtful, ..self }
    }

    /// Copies count as groups that moved in: the manifest states that all of them are whole
    /// ([`redistribute`](crate::redistribute)).
    pub(crate) fn count_copies(&mut self) {
        for known in self.known.iter_mut().filter(|known| matches!(known.at, At::Arriving(_))) {
            known.at = At::Here;
        }
    }

    /// Whether this log remembers that placement of a group, or a later one. A copy that never moved in proves nothing.
    fn remembers(&self, group: GroupId, placement: &Placement) -> bool {
        let first = self.known.partition_point(|known| known.group < group);
        let mut known = self.known[first..].iter().take_while(|known| known.group == group);
        known.any(|known| match known.at {
            At::Removed => known.replica >= placement.replica,
            At::Arriving(_) => false,
            // Earlier versions recorded this of a group that this log had lost.
            At::Away(to) if to == self.wal => false,
            At::Here | At::Away(_) => (known.replica, known.epoch) >= (placement.replica, placement.epoch),
        })
    }

    /// Whether this log knows of something that came after that placement of a group.
    fn knows_more(&self, group: GroupId, placement: &Placement) -> bool {
        let later = Placement { epoch: placement.epoch.saturating_add(1), ..*placement };
        self.remembers(group, &later)
    }
}

/// What the logs of a node know of one group.
#[derive(Debug, Default)]
struct Statements {
    /// The log that has it so far, and whether that log is certain.
    holder: Option<(Placement, bool)>,
    removed: Option<ReplicaId>,
    /// Where it moved to, as logs know that don't have it.
    moved_to: Vec<Placement>,
}

impl Statements {
    /// A log has the replica. The latest replica counts, and of two equal ones that whose log is certain.
    fn hold(&mut self, placement: Placement, sure: bool) {
        let rank = |(placement, sure): (Placement, bool)| (placement.replica, placement.epoch, sure);
        if self.holder.is_none_or(|held| rank(held) < rank((placement, sure))) {
            self.holder = Some((placement, sure));
        }
    }

    fn outcome(self, group: GroupId, logs: &[Places]) -> Option<Outcome> {
        let removed = self.removed.filter(|_| !planted(Bug::RemovalForgotten));
        let lives = |placement: &Placement| removed.is_none_or(|removed| removed < placement.replica);
        if let Some(placement) = self.holder.map(|(placement, _)| placement).filter(lives) {
            return Some(Outcome::At(placement));
        }
        let forgot = |placement: &Placement| match logs.iter().find(|log| log.wal == placement.wal) {
            Some(log) => !log.remembers(group, placement),
            // The node had more logs then, whose groups were moved to the present ones. One of these may have lost it.
            None => logs.iter().any(|log| log.doubtful) && !logs.iter().any(|log| log.knows_more(group, placement)),
        };
        let lost = self.moved_to.into_iter().filter(|placement| lives(placement) && forgot(placement));
        let lost = lost.max_by_key(|placement| (placement.replica, placement.epoch, placement.wal));
        lost.map(Outcome::Lost).or(removed.map(Outcome::Removed))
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
        let mut groups: FxHashMap<GroupId, Statements> = FxHashMap::default();
        // A group can be in two logs although neither knows that it moved, if they lost that. Each log's groups are
        // sorted, which makes this sort fast.
        let mut here: Vec<GroupId> =
            all().filter(|(_, known)| never_moved(known)).map(|(_, known)| known.group).collect();
        here.sort();
        let twice = here.windows(2).filter(|pair| pair[0] == pair[1]);
        groups.extend(twice.map(|pair| (pair[0], Statements::default())));
        for (log, known) in all().filter(|(_, known)| !never_moved(known)) {
            let Known { group, replica, epoch, at } = known;
            let statements = groups.entry(group).or_default();
            match at {
                At::Removed => statements.removed = statements.removed.max(Some(replica)),
                At::Away(to) => {
                    statements.moved_to.push(Placement { replica, epoch, wal: to });
                    departures.push((known, log.wal));
                }
                At::Here | At::Arriving(_) => {}
            }
        }
        departures.sort_unstable();
        // Most groups never moved, and are in one log alone.
        for (log, Known { group, replica, epoch, at }) in all() {
            let Some(statements) = groups.get_mut(&group) else { continue };
            let (wal, sure) = (log.wal, !log.doubtful);
            match at {
                At::Here => statements.hold(Placement { replica, epoch, wal }, sure),
                At::Arriving(from) => {
                    // If the source log recorded that the replica moved out to here, it had moved in, and the record of
                    // that is lost.
                    let out = Known { group, replica, epoch, at: At::Away(wal) };
                    let departed = &departures[departures.partition_point(|(known, _)| *known < out)..];
                    let mut sources = departed.iter().take_while(|(known, _)| *known == out).map(|(_, source)| *source);
                    if sources.any(|source| from.is_none_or(|from| from == source)) || planted(Bug::CopyCounts) {
                        statements.hold(Placement { replica, epoch, wal }, sure);
                    } else if let Some(from) = from {
                        statements.moved_to.push(Placement { replica, epoch: epoch.saturating_sub(1), wal: from });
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
            if PeerStart::is_later(*node, *store, *known) {
                *known = *store;
            }
        }
        let logs = logs.iter().map(|log| log.wal.0.saturating_add(1)).max().unwrap_or_default();
        Settled { groups: outcomes.collect(), logs, peers, first_log_end }
    }

    pub(super) fn peers(&self) -> impl Iterator<Item = (NodeId, StoreId)> {
        self.peers.iter().map(|(node, store)| (*node, *store))
    }

    /// The same, but groups that were lost in a log which the node no longer has count as lost in their home log.
    pub(super) fn at_home(&self, home: &dyn Fn(GroupId) -> WalId) -> Cow<'_, Settled> {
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

    /// Sorted by group, so that every start does the same.
    pub(super) fn all(&self) -> Vec<(GroupId, Outcome)> {
        let mut all: Vec<_> = self.groups.iter().map(|(group, outcome)| (*group, *outcome)).collect();
        all.sort_unstable_by_key(|(group, _)| *group);
        all
    }
}
