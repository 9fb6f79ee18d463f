//! The recent activity of the local replicas, and the groups that the controller must check. None of this is stored.

use super::loads::Loads;
use raftyard_node::GroupId;
use raftyard_node::entries::LogIndex;
use rustc_hash::FxHashMap;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::task::Waker;
use std::time::Duration;

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Activity {
    /// Whether the replica leads, according to both the store and the node's events.
    pub(crate) leads: bool,
    /// Whether the store was last notified that the replica leads. A hung store receives no notifications.
    was_elected: bool,
    /// Whether the node's last event has named another leader, or none.
    is_deposed: bool,
    pub(crate) has_leader: bool,
    /// Whether the replica has opened with the stored data, or has installed it.
    pub(crate) has_data: bool,
    /// The parent, if this process has applied the split that created the partition and has not created its replica yet.
    pub(crate) parent: Option<GroupId>,
    /// Whether the replica has failed on a merge whose source it lacks, or on an import whose data it lacks.
    pub(crate) lacks_source: bool,
    /// Offers of snapshots are deferred until this time.
    pub(super) snapshots_from: Duration,
    /// The requests per second in the last window. It is rounded up or down, so that the sum over many groups is right.
    pub(crate) load: u64,
    /// The size that the partition's snapshots announce. Only a leader knows it.
    pub(crate) bytes: Option<u64>,
    /// Whether the size or the load may have changed since they were measured.
    pub(crate) needs_measuring: bool,
    /// Whether the last measurement has exceeded `split_bytes`, and has found no key at which to split.
    pub(crate) is_unsplittable: bool,
    /// Whether the last report may be wrong, so that the partition is measured after this window even if it is idle.
    is_report_outdated: bool,
    /// Whether the node has opened the store for a replica, and has not destroyed that replica.
    is_open: bool,
    /// The requests in the current window.
    requests: u64,
    /// The size of the commands since the last measurement.
    written: u64,
    /// Whether the current window has had a command.
    is_written: bool,
    /// The first and the last index of the latest captures that directly follow each other in the log.
    captures: Option<(LogIndex, LogIndex)>,
}

impl Activity {
    /// Returns an index after which the log has only captures, up to the index `applied`.
    pub(super) fn unchanged_since(&self, applied: LogIndex) -> LogIndex {
        self.captures.filter(|(first, last)| (first..=last).contains(&&applied)).map_or(applied, |(first, _)| first)
    }
}

#[derive(Default)]
pub(crate) struct Activities {
    groups: FxHashMap<GroupId, Activity>,
    /// The groups that had requests in this window or in the last one.
    busy: BTreeSet<GroupId>,
    /// The requests that have not been added to their groups yet.
    uncounted: Arc<Loads>,
    /// The counted requests of all groups since the start, and the bytes that they have written.
    requests: u64,
    written: u64,
    /// The groups that the current sweep has not measured yet, and the fraction of a group that is due.
    unswept: Vec<GroupId>,
    sweep_due: f64,
    /// The replicas whose keys wait for a search for other copies, and those for which the search has succeeded. Each
    /// value is the generation of the snapshot that would drop the keys.
    wanted_searches: FxHashMap<GroupId, u64>,
    found_copies: FxHashMap<GroupId, u64>,
    /// The partitions that a recovery is creating, once for each call in progress.
    unsynced: Vec<GroupId>,
    woken: BTreeSet<GroupId>,
    controller: Option<Waker>,
    /// One channel for each group whose election a request awaits. Nothing is sent: dropping a sender wakes all receivers.
    elections: FxHashMap<GroupId, (flume::Sender<()>, flume::Receiver<()>)>,
}

impl Activities {
    pub(super) fn new(uncounted: Arc<Loads>) -> Activities {
        Activities { uncounted, ..Activities::default() }
    }

    pub(crate) fn get(&self, group: GroupId) -> Activity {
        self.groups.get(&group).copied().unwrap_or_default()
    }

    /// Whether a replica of the group has opened on this node, and has not been destroyed.
    pub(crate) fn is_known(&self, group: GroupId) -> bool {
        self.groups.contains_key(&group)
    }

    /// Whether a recovery may have stored the partition, and a power loss could still undo that.
    pub(crate) fn is_unsynced(&self, group: GroupId) -> bool {
        self.unsynced.contains(&group)
    }

    pub(crate) fn groups(&self) -> impl Iterator<Item = GroupId> + '_ {
        self.groups.keys().copied()
    }

    /// Asks the controller to check a group.
    pub(crate) fn wake(&mut self, group: GroupId) {
        self.woken.insert(group);
        self.controller.take().into_iter().for_each(Waker::wake);
    }

    /// The groups that this node leads, in ascending order.
    pub(crate) fn led(&self) -> BTreeSet<GroupId> {
        self.groups.iter().filter(|(_, activity)| activity.leads).map(|(group, _)| *group).collect()
    }

    /// The requests per second of the groups that had requests in the last window.
    pub(crate) fn recent_loads(&self) -> Vec<(GroupId, u64)> {
        self.busy.iter().map(|group| (*group, self.get(*group).load)).collect()
    }

    pub(crate) fn wake_leaders(&mut self) {
        self.led().into_iter().for_each(|group| self.wake(group));
    }

    pub(crate) fn take_woken(&mut self, controller: &Waker) -> BTreeSet<GroupId> {
        self.controller = Some(controller.clone());
        std::mem::take(&mut self.woken)
    }

    /// If this node has a replica of the group that knows no leader, returns a channel that closes when that is no longer the case.
    pub(crate) fn watch_election(&mut self, group: GroupId) -> Option<flume::Receiver<()>> {
        self.groups.get(&group).filter(|activity| !activity.has_leader)?;
        Some(self.elections.entry(group).or_insert_with(|| flume::bounded(0)).1.clone())
    }

    /// Ends a window of load measurement. A leader is measured after `bytes_step` of writes, when its writes stop, and when its
    /// load is significant.
    pub(crate) fn end_window(&mut self, length: Duration, bytes_step: u64, load_step: u64) {
        self.catch_up();

        // Each group passes its rounding error on to the next. The status adds up only the leaders.
        let mut carry_of_leaders = 0.5;
        let mut carry_of_followers = 0.5;

        for group in std::mem::take(&mut self.busy) {
            let Some(activity) = self.groups.get_mut(&group) else { continue };
            let (requests, before) = (std::mem::take(&mut activity.requests), activity.load);

            let carry = if activity.leads { &mut carry_of_leaders } else { &mut carry_of_followers };
            let load = requests as f64 / length.as_secs_f64() + *carry;
            activity.load = load as u64;
            *carry = load.fract();

            let has_changed =
                (activity.written >= bytes_step) | (!std::mem::take(&mut activity.is_written) && activity.written > 0);
            activity.needs_measuring |= has_changed || activity.load.max(before) >= load_step;
            activity.needs_measuring |= std::mem::take(&mut activity.is_report_outdated);
            if requests > 0 {
                self.busy.insert(group);
            }
            if activity.needs_measuring && activity.leads {
                self.wake(group);
            }
        }
    }

    /// Has this share of the groups measured. Data can expire without a command, and a small command can delete much of it.
    pub(crate) fn sweep(&mut self, share: f64) {
        self.sweep_due += share * self.groups.len() as f64;
        while self.sweep_due >= 1.0 {
            self.sweep_due -= 1.0;
            if self.unswept.is_empty() {
                self.unswept = self.groups().collect();
            }
            if let Some(group) = self.unswept.pop().filter(|group| self.get(*group).leads) {
                self.note_outdated_report(group);
            }
        }
    }

    pub(crate) fn note_outdated_report(&mut self, group: GroupId) {
        self.groups.entry(group).and_modify(|activity| activity.is_report_outdated = true);
        self.busy.insert(group);
    }

    /// A leader reports only those changes of a size that matter for the current limits, so new limits need new measurements.
    pub(crate) fn note_new_limits(&mut self) {
        self.groups.values_mut().for_each(|activity| activity.needs_measuring = true);
    }

    pub(crate) fn note_measured(&mut self, group: GroupId) {
        self.catch_up();
        self.groups.entry(group).and_modify(|activity| (activity.needs_measuring, activity.written) = (false, 0));
    }

    pub(crate) fn note_size(&mut self, group: GroupId, bytes: u64) {
        self.groups.entry(group).and_modify(|activity| activity.bytes = Some(bytes));
    }

    pub(crate) fn note_unsplittable(&mut self, group: GroupId, is_unsplittable: bool) {
        self.groups.entry(group).and_modify(|activity| activity.is_unsplittable = is_unsplittable);
    }

    /// The load before a split applies to neither half. If the split has failed, the partition is measured again.
    pub(crate) fn note_split_attempt(&mut self, group: GroupId, is_done: bool) {
        self.catch_up();
        self.groups.entry(group).and_modify(|activity| match is_done {
            true => (activity.load, activity.requests) = (0, 0),
            false => activity.needs_measuring = true,
        });
    }

    pub(crate) fn note_adopted(&mut self, group: GroupId) {
        self.groups.entry(group).and_modify(|activity| activity.parent = None);
    }

    pub(crate) fn defer_snapshots(&mut self, group: GroupId, until: Duration) {
        self.groups.entry(group).and_modify(|activity| activity.snapshots_from = until);
    }

    /// Returns whether the controller has found other copies of a replica's keys, which a snapshot with this
    /// generation would drop. Otherwise asks it to search for them.
    pub(super) fn require_other_copies(&mut self, group: GroupId, generation: u64) -> bool {
        let are_found = self.found_copies.get(&group) == Some(&generation);
        if !are_found {
            self.wanted_searches.insert(group, generation);
            self.wake(group);
        }
        are_found
    }

    pub(crate) fn take_wanted_search(&mut self, group: GroupId) -> Option<u64> {
        self.wanted_searches.remove(&group)
    }

    pub(crate) fn note_other_copies(&mut self, group: GroupId, generation: u64) {
        self.found_copies.insert(group, generation);
    }

    /// Returns the number of requests since the start, and the bytes that they have written.
    pub(crate) fn totals(&mut self) -> (u64, u64) {
        self.catch_up();
        (self.requests, self.written)
    }

    /// Adds the uncounted requests to their groups. This must precede any use of `requests` or `written`.
    fn catch_up(&mut self) {
        for (group, requests, bytes) in self.uncounted.take().into_iter().filter(|(_, requests, _)| *requests > 0) {
            self.requests += requests;
            self.written += bytes;

            let Some(activity) = self.groups.get_mut(&group) else { continue };
            if activity.requests == 0 {
                self.busy.insert(group);
            }
            (activity.requests, activity.written) = (activity.requests + requests, activity.written + bytes);
            activity.is_written |= bytes > 0;
        }
    }

    /// Notes that the entry at `index` is a capture.
    pub(super) fn note_capture(&mut self, group: GroupId, index: LogIndex) {
        let Some(Activity { captures, .. }) = self.groups.get_mut(&group) else { return };

        let continued = captures.filter(|(_, last)| last.0 + 1 == index.0);
        *captures = Some((continued.map_or(index, |(first, _)| first), index));
    }

    pub(super) fn note_opened(&mut self, group: GroupId, has_data: bool) {
        let activity = self.groups.entry(group).or_default();
        (activity.has_data, activity.has_leader, activity.lacks_source) = (has_data, false, false);
        (activity.leads, activity.was_elected, activity.is_open) = (false, false, true);
        activity.captures = None;
        self.wake(group);
    }

    pub(super) fn note_leader(&mut self, group: GroupId, has_leader: bool, leads: bool) {
        let activity = self.groups.entry(group).or_default();
        (activity.has_leader, activity.was_elected) = (has_leader, leads);
        activity.leads = leads && !activity.is_deposed;
        if !leads {
            activity.bytes = None;
        }
        if has_leader {
            self.elections.remove(&group);
        }
        self.wake(group);
    }

    /// Notes whether a replica leads according to its core, which does not wait for the store.
    pub(crate) fn note_role(&mut self, group: GroupId, leads: bool) {
        let Some(activity) = self.groups.get_mut(&group) else { return };
        activity.is_deposed = !leads;
        let led = std::mem::replace(&mut activity.leads, leads && activity.was_elected);
        if activity.leads && !led {
            self.wake(group);
        }
    }

    /// Relies on the store alone again, because the event of an election may have been missed.
    pub(crate) fn forget_roles(&mut self) {
        let deposed = self.groups.iter().filter(|(_, activity)| activity.is_deposed).map(|(group, _)| *group);
        deposed.collect::<Vec<_>>().into_iter().for_each(|group| self.note_role(group, true));
    }

    pub(super) fn note_split(&mut self, parent: GroupId, child: GroupId) {
        self.groups.entry(child).or_default().parent = Some(parent);
        self.note_size(parent, 0);
    }

    pub(super) fn note_unsynced(&mut self, successor: GroupId) {
        self.unsynced.push(successor);
    }

    pub(super) fn note_synced(&mut self, successor: GroupId) {
        let index = self.unsynced.iter().position(|group| *group == successor);
        self.unsynced.swap_remove(index.expect("the caller has noted the successor as unsynced"));
        self.wake(successor);
    }

    pub(super) fn note_missing_source(&mut self, target: GroupId) {
        self.groups.entry(target).or_default().lacks_source = true;
    }

    pub(super) fn note_destroyed(&mut self, group: GroupId) {
        self.groups.entry(group).and_modify(|activity| activity.is_open = false);
    }

    /// The node may open a replacement while the controller deletes the data of its predecessor. The controller must keep watching
    /// that replica, or it would never be removed.
    pub(super) fn note_deleted(&mut self, group: GroupId) {
        self.found_copies.remove(&group);

        if let Some(activity) = self.groups.get_mut(&group).filter(|activity| activity.is_open) {
            activity.has_data = false;
            return self.wake(group);
        }
        self.groups.remove(&group);
        self.elections.remove(&group);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GROUP: GroupId = GroupId(3);

    #[test]
    fn the_small_loads_of_many_leaders_add_up() {
        let mut activities = Activities::default();
        for id in 0..480 {
            let activity = Activity { leads: id % 2 == 0, requests: 4 + id % 2, ..Activity::default() };
            activities.groups.insert(GroupId(id), activity);
            activities.busy.insert(GroupId(id));
        }
        activities.end_window(Duration::from_secs(10), u64::MAX, u64::MAX);

        assert_eq!(activities.led().into_iter().map(|group| activities.get(group).load).sum::<u64>(), 96);
    }

    #[test]
    fn a_request_that_waits_for_an_election_wakes_when_a_leader_is_known() {
        let mut activities = Activities::default();
        assert!(activities.watch_election(GROUP).is_none(), "a node without a replica would never wake the request");
        activities.note_split(GroupId(2), GROUP);
        let elections = [(); 2].map(|()| activities.watch_election(GROUP).unwrap());
        activities.note_opened(GROUP, true);
        activities.note_leader(GROUP, false, false);
        assert!(!elections.iter().any(flume::Receiver::is_disconnected));
        activities.note_leader(GROUP, true, false);
        assert!(elections.iter().all(flume::Receiver::is_disconnected));
        assert!(activities.watch_election(GROUP).is_none());
    }

    #[test]
    fn a_deposed_replica_does_not_lead_even_if_its_store_learns_of_the_election_later() {
        let mut activities = Activities::default();
        activities.note_opened(GROUP, true);
        activities.note_role(GROUP, true);
        assert!(!activities.get(GROUP).leads, "the store has not been notified yet");
        activities.note_role(GROUP, false);
        activities.note_leader(GROUP, true, true);
        assert!(activities.led().is_empty());
        activities.take_woken(Waker::noop());
        activities.forget_roles();
        assert!(activities.get(GROUP).leads && activities.take_woken(Waker::noop()).contains(&GROUP));
    }

    #[test]
    fn a_request_that_waits_for_an_election_wakes_when_the_replica_is_removed() {
        let mut activities = Activities::default();
        activities.note_opened(GROUP, true);
        let election = activities.watch_election(GROUP).unwrap();
        activities.note_destroyed(GROUP);
        activities.note_deleted(GROUP);
        assert!(election.is_disconnected() && !activities.is_known(GROUP));
    }

    #[test]
    fn a_replica_that_opens_before_the_data_of_its_predecessor_is_deleted_stays_known() {
        let mut activities = Activities::default();
        activities.note_opened(GROUP, true);
        activities.note_destroyed(GROUP);
        activities.note_opened(GROUP, true);
        activities.take_woken(Waker::noop());
        activities.note_deleted(GROUP);
        assert!(activities.is_known(GROUP) && !activities.get(GROUP).has_data);
        assert!(activities.take_woken(Waker::noop()).contains(&GROUP));
    }
}
