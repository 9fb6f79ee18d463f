//! Counts the events in random schedules. A run proves nothing about an event that never occurred.

use std::fmt;

macro_rules! events {
    ($($name:ident,)*) => {
        /// An event that a full run of schedules must include.
        #[derive(Clone, Copy, Debug)]
        pub(crate) enum Event { $($name,)* }

        impl Event {
            const ALL: &'static [Event] = &[$(Event::$name,)*];
        }
    };
}

events! {
    Elected, Committed, Crashed, WriteLost, AppliedKept, Lost, Duplicated, Late, Partitioned, Paused, Campaigned,
    Joined, Changed, ChangedJointly, ChangeReverted, JointLeft, VoterAdded, VoterAddedLater, LearnerAdded, Promoted, AutoPromoted, Demoted, Removed, LeaderPreferred,
    RemovedBeforeCreated, LeaderRemoved, RemovedCampaigned, NotifiedOfRemoval, NonMemberVoted, ChangeRejected,
    TransferStarted, TransferWon, TransferAborted, TimeoutNowDuplicated,
    ReadOnLeader, ReadOnFollower, ReadLost, LeaseRead, LeaseRejected, RestartedWithPromise, ForgotPromise,
    Compacted, CompactedTooEarly, SnapshotSent, SnapshotInstalled, SnapshotFailed, SnapshotDuplicated, SnapshotMatchedLog,
    Evicted, RestartedPaged, Fetched, FetchedToApply, FetchedTooLate, FetchFailed,
    LostEntries, LostMiddle, LostAll, LossReported, RepairedByAppend, RepairedBySnapshot, MachineAhead,
    PriorityRejected, SteppedDownWithoutQuorum, SteppedDownStalled, VoteIgnoredUnderLeader,
}

/// How often each event happened.
#[derive(Clone, Debug)]
pub(crate) struct Totals([u64; Event::ALL.len()]);

impl Totals {
    pub(crate) fn new() -> Totals {
        Totals([0; Event::ALL.len()])
    }

    pub(crate) fn add(&mut self, event: Event, times: usize) {
        self.0[event as usize] += times as u64;
    }

    pub(crate) fn of(&self, event: Event) -> u64 {
        self.0[event as usize]
    }

    pub(crate) fn merge(&mut self, other: &Totals) {
        for (sum, one) in self.0.iter_mut().zip(other.0) {
            *sum += one;
        }
    }

    /// Returns the events that never occurred.
    pub(crate) fn missing(&self) -> Vec<Event> {
        Event::ALL.iter().copied().filter(|event| self.of(*event) == 0).collect()
    }
}

impl fmt::Display for Totals {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for event in Event::ALL {
            write!(f, "{event:?} {}  ", self.of(*event))?;
        }
        Ok(())
    }
}
