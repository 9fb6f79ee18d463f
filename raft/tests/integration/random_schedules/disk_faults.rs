//! Evicts and fetches entries, and makes disks lose data: the tail of a log, its latest writes (which may uncover overwritten
//! entries), or everything. A majority always stays intact, because the group would otherwise need an operator.

use super::actions::{crash, restart};
use super::events::Event;
use super::schedule::Schedule;
use raftyard_raft::{
    Body, Configuration, ConfigurationEntry, DiskLoss, Entry, EntryKind, LogIndex, MemberChange, Purpose, Raft,
    ReplicaId,
};

/// Evicts some of a replica's entries from memory, sometimes including unapplied entries.
pub(crate) fn evict(s: &mut Schedule, id: usize) {
    if s.rng.one_in(4) {
        s.touch(id, |cluster| cluster.raft(id).expect("it is up").evict_unapplied());
        return;
    }
    let most = s.raft(id).expect("it is up").applied().0 as usize;
    let upto = LogIndex(s.rng.index(most + 3) as u64);
    let freed = s.touch(id, |cluster| cluster.raft(id).expect("it is up").evict(upto));
    s.totals.add(Event::Evicted, usize::from(freed > 0));
}

/// Completes or fails one pending fetch.
pub(crate) fn fetch(s: &mut Schedule) -> Option<usize> {
    let asking: Vec<usize> =
        s.cluster.ids().filter(|id| s.is_awake(*id) && !s.cluster.replica(*id).fetches.is_empty()).collect();
    if asking.is_empty() {
        return None;
    }
    let id = asking[s.rng.index(asking.len())];
    let fetches = &s.cluster.replica(id).fetches;
    let place = s.rng.index(fetches.len());
    let fetch = fetches[place].0;
    if s.rng.index(12) < s.fault_level.min(3) {
        s.touch(id, |cluster| {
            cluster.replicas[id - 1].fetches.remove(place);
            cluster.raft(id).expect("it is up").handle_fetch_failed(fetch);
        });
        s.totals.add(Event::FetchFailed, 1);
        return Some(id);
    }
    let count = if s.rng.one_in(2) { 1 + s.rng.index(3) } else { usize::MAX };
    let before = s.raft(id).map_or(0, Raft::log_bytes);
    let found = s.touch(id, |cluster| cluster.fetched(id, place, count));
    let held = s.raft(id).is_some_and(|raft| raft.log_bytes() > before);
    s.totals.add(if found && held { Event::Fetched } else { Event::FetchedTooLate }, 1);
    s.totals.add(Event::FetchedToApply, usize::from(held && fetch.purpose == Purpose::Apply));
    Some(id)
}

/// Crashes a replica and makes its disk lose data.
pub(crate) fn lose_data(s: &mut Schedule) {
    let Some(id) = s.pick_running() else { return };
    let nothing_left = s.cluster.replica(id).disk.limit == DiskLoss::Amnesia;
    if !s.loses_data || nothing_left || !intact_disks_are_quorum(s, |other| other != id) {
        return;
    }
    let mut applied = crash(s, id);
    let all = s.rng.one_in(6);
    let initial = s.cluster.base_at(LogIndex(0)).configuration;
    let disk = &mut s.cluster.replicas[id - 1].disk;
    if all {
        disk.lose_all(&initial);
        applied = LogIndex(0);
        s.totals.add(Event::LostAll, 1);
    } else {
        let before = disk.entries.len();
        let former = disk.former();
        if s.rng.one_in(2) && former > 0 {
            let replaced = (1..=former).find(|back| disk.replaces(*back));
            let back = 1 + s.rng.index(former);
            disk.lose_writes(replaced.unwrap_or(back));
            let stale = disk.entries.iter().any(|entry| disk.lost.iter().any(|lost| lost.index == entry.index));
            s.totals.add(Event::LostMiddle, usize::from(stale));
        } else {
            disk.lose_after(LogIndex(disk.base.position.index.0 + s.rng.index(before + 1) as u64));
        }
        s.totals.add(Event::LostEntries, 1);
    }
    if let Some(trace) = &mut s.cluster.trace {
        let disk = &s.cluster.replicas[id - 1].disk;
        let kept = crate::harness::packet::list((&disk.entries, &[]));
        trace.push(format!("    the disk of {id} keeps [{kept}] and is limited: {:?}", disk.limit));
    }
    if s.rng.index(3) > 0 {
        restart(s, id, applied);
    }
}

/// Whether the replicas that match `among` and have intact disks are a majority in every configuration that may take effect.
pub(crate) fn intact_disks_are_quorum(s: &Schedule, among: impl Fn(usize) -> bool) -> bool {
    let intact = |id: ReplicaId| {
        let id = id.0 as usize;
        among(id) && s.cluster.replica(id).disk.limit == DiskLoss::None
    };
    let able = |configuration: &Configuration| has_quorum(configuration, intact);
    let notified = |entry: &Entry| {
        let change = entry.kind == EntryKind::Configuration;
        !change || able(&ConfigurationEntry::decode(&entry.data).expect("an honest entry").configuration)
    };
    let replicas = s.cluster.replicas.iter().filter(|replica| replica.exists).all(|replica| {
        let memory = replica.raft.as_ref().is_none_or(|raft| able(raft.configuration()));
        let disk = able(&replica.disk.base.configuration) && able(&replica.disk.machine.configuration);
        memory && disk && replica.disk.entries.iter().all(notified) && replica.log().into_iter().all(notified)
    });
    replicas
        && s.cluster.network.iter().all(|packet| match packet.message().body {
            Body::Append { entries: (left, right), .. } => left.iter().chain(right).all(notified),
            Body::Snapshot { configuration, .. } => able(configuration),
            _ => true,
        })
}

/// Whether the replicas with intact disks are a majority in `next`.
pub(crate) fn survives_change(s: &Schedule, next: &Configuration) -> bool {
    has_quorum(next, |id| s.cluster.replica(id.0 as usize).disk.limit == DiskLoss::None)
}

fn has_quorum(configuration: &Configuration, of: impl Fn(ReplicaId) -> bool) -> bool {
    let mut next = configuration.clone();
    // Also check the configurations that follow automatically: leaving a joint configuration, and each pending promotion.
    while !next.is_empty() {
        let rising = next.promoting().next();
        next = match rising {
            _ if !next.has_quorum(&of) => return false,
            _ if next.is_joint() => next.left(),
            Some(rising) => next.changed(&[MemberChange::Promote(rising.replica)]).expect("a learner can be promoted"),
            None => return true,
        };
    }
    true
}
