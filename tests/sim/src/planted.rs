//! The registry of planted bugs: what each bug breaks, and whether the simulator or a test must find it. The bugs
//! themselves are patches in `tests/planted`.

// Only the patched copy of `raftyard-raft` has this module, but the registry's tests run in every build.
#[cfg(not(raftyard_planted))]
#[path = "../../planted/bugs.rs"]
#[allow(dead_code, unreachable_pub, reason = "the registry's tests need only the names")]
mod bugs;

#[cfg(not(raftyard_planted))]
use bugs::Bug;
#[cfg(raftyard_planted)]
use raftyard_raft::planted::Bug;

/// The registry's entry for one bug.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Registered {
    pub(crate) bug: Bug,
    pub(crate) description: &'static str,
    /// Whether the simulator must find the bug. If not, a test must.
    pub(crate) is_simulated: bool,
}

impl Registered {
    /// Returns the first test file that finds the bug.
    pub(crate) fn test(&self) -> Option<&'static str> {
        FOUND_BY_TESTS.iter().find(|(_, bugs)| bugs.contains(&self.bug)).map(|(file, _)| *file)
    }
}

macro_rules! found_by_tests {
    ($($file:literal: $($bug:ident)+;)+) => {
        /// The test files that plant bugs, and the bugs that each file must find. The simulator may have to find them too.
        const FOUND_BY_TESTS: &[(&str, &[Bug])] = &[$(($file, &[$(Bug::$bug),+])),+];
    };
}

found_by_tests! {
    "tests/planted/unit_tests.patch": ForeignChildKept PartedSyncCounts OldDeltaKept DeltaOverwritten
        UnpackedPositionKept;
    "raft/tests/integration/random_schedules/mod.rs": BoundIgnored AmnesiaVotes RaisedTooEarly;
    "raft/tests/integration/leases.rs": ReadByOldRound ReadJoinsEarlier LeaseAfterTransfer;
    "runtime/tests/core/planted.rs": AgreementFromBefore FirstCoreNotTold AgreedWithOtherCores HeardBeforeItCame
        ToAndFro AnsweredBeforeOut InstalledOvertaken ReplacedCopied AnswerBeforeCover DigestAcknowledges
        MembersOfOldLog PlaceNotFree HelpNotAwaited AnsweredOnce CutUnderSnapshot WaitForgotten NoneForEver
        LateSnapshotHeard OfferedAtOnce UncommittedStay EndNotContained MoveAwaited SameReplacement OpenedTwice
        HandedToFailed RemovedStays LearnerNotTold NoticeBeforeCommit;
    "storage/tests/integration/moves.rs": MovedOutEarly BothReplicas CopyCounts RemovalForgotten;
    "storage/tests/integration/redistribution.rs": CopiedEarly PeersLeftBehind;
    "storage/tests/integration/checkpoints.rs": CheckpointEndsEarly CheckpointNamedEarly;
    "storage/tests/integration/random_workload/mod.rs": AmidCutUndone SegmentTooShort RelocatedAppended SourceFreedEarly CheckpointNotAwaited
        TombstoneDropped NoSync NoDirectorySync;
    "storage/tests/integration/loss_reporting.rs": LossForgotten;
    "storage/tests/integration/transient_errors.rs": RefusedIsLost;
    "storage/tests/integration/crashes.rs": RelocatedAppended SourceFreedEarly CheckpointNotAwaited NoSync NoDirectorySync
        EarlierFileReused;
    "storage/tests/integration/corruption/mod.rs": EchoIgnored TornTaken WholeCut;
}

macro_rules! registry {
    ($($(#[doc = $line:literal])+ $bug:ident: $finder:ident,)+) => {
        /// All bugs, in the order of their numbers.
        pub(crate) const REGISTRY: &[Registered] = &[$(Registered {
            bug: Bug::$bug,
            description: concat!($($line),+).trim_ascii(),
            is_simulated: registry!($finder),
        }),+];

        // Fails to compile if a bug has no entry.
        const _: fn(Bug) = |bug| match bug {
            $(Bug::$bug)|+ => {}
        };
    };
    (simulator) => { true };
    (test) => { false };
}

registry! {
    /// A leader serves reads from its own state without confirming its leadership.
    ReadWithoutQuorum: simulator,
    /// A read index is confirmed by a round of heartbeats that was sent before the request.
    ReadByOldRound: test,
    /// A leader counts its own entries towards the majority before they are durable.
    OwnMatchEarly: simulator,
    /// Batches are acknowledged without an fsync.
    NoSync: simulator,
    /// A replica votes for a candidate whose log is less up to date than its own.
    VoteForAnyLog: simulator,
    /// A majority of one half of a joint configuration is enough to decide.
    HalfOfJoint: simulator,
    /// A node that returns with an empty disk is accepted under its old identity.
    StoreNotCompared: simulator,
    /// A leader never notices that a follower lost an acknowledged snapshot in a crash.
    SnapshotForgotten: simulator,
    /// A torn batch at the end of the log is treated as intact.
    TornTaken: simulator,
    /// The directory is not fsynced after a segment is created.
    NoDirectorySync: simulator,
    /// A segment is freed and reused while recovery may still need to read it.
    CheckpointNotAwaited: simulator,
    /// Replies are sent before the state that they report is durable.
    AnswerBeforeDurable: simulator,
    /// A follower's acknowledgements from an earlier term count in the current term.
    OldTermCounts: simulator,
    /// A restart forgets the promise not to vote that a leader's lease relies on.
    PromiseForgotten: simulator,
    /// A candidate increments its term without a pre-vote, and voters adopt that term even while they have a leader.
    Disturbance: simulator,
    /// A leader keeps its lease after it has asked another replica to take over.
    LeaseInTransfer: simulator,
    /// A lease never expires.
    LeaseWithoutEnd: simulator,
    /// A membership change starts before the previous one is committed, or before the leader has committed an entry in
    /// its term.
    ChangeTooEarly: simulator,
    /// An intact batch of more than one block is treated as torn.
    WholeCut: simulator,
    /// A configuration stays in effect after its entry is truncated.
    ConfigurationKept: simulator,
    /// A replica whose disk lost part of its log votes according to the remaining part.
    BoundIgnored: test,
    /// A replica whose disk lost everything votes as if it were new.
    AmnesiaVotes: test,
    /// A learner is promoted before the previous change is committed, or before the leader has committed an entry in
    /// its term.
    RaisedTooEarly: test,
    /// A node that may have lost a replica creates it again under the same id, or continues with the remains of a
    /// replica that it knows to be lost.
    ReplicaIdAgain: simulator,
    /// Recovery replays relocated entries as if they were new appends.
    RelocatedAppended: simulator,
    /// A segment is freed before the data that was relocated from it is durable.
    SourceFreedEarly: simulator,
    /// Checkpoints omit the records of removed replicas.
    TombstoneDropped: simulator,
    /// Recovery ignores the summary that each batch carries of the previous batch.
    EchoIgnored: simulator,
    /// A snapshot replaces the state machine even if the protocol did not accept it in place of the log.
    SnapshotUnasked: simulator,
    /// A snapshot becomes valid before all of its chunks are recorded.
    SnapshotNamedEarly: simulator,
    /// A log is compacted although no snapshot covers the discarded entries.
    CompactedUnsaved: simulator,
    /// The reply to a coalesced heartbeat counts for groups that were coalesced only after it was sent.
    AnswerBeforeCover: test,
    /// A follower that lacks the last entry is treated as caught up.
    LastAppendForgotten: simulator,
    /// A voter gets no election timer when its heartbeat pairing ends.
    VoterUnwatched: simulator,
    /// A leader keeps a follower's progress and coalescing state after their heartbeat pairing has ended.
    SessionKept: simulator,
    /// A matching digest from a peer is treated as the acknowledgement of a heartbeat.
    DigestAcknowledges: test,
    /// A replica is removed from its old core's log before it is completely durable in the new one.
    MovedOutEarly: simulator,
    /// A replica that moved to another core replies before its departure from the old log is durable.
    AnsweredBeforeOut: test,
    /// Recovery finds a replica in two logs and keeps both copies.
    BothReplicas: simulator,
    /// The copy of a group is treated as the replica although its move never completed.
    CopyCounts: simulator,
    /// A replica that was removed in one of a node's logs is still live in another.
    RemovalForgotten: test,
    /// When the number of cores changes, the new logs become valid before all of them are written.
    CopiedEarly: simulator,
    /// Recovery discards a group's records that were written between the two parts of its checkpoint item.
    AmidCutUndone: simulator,
    /// A batch is written to the next segment even if it does not fit.
    SegmentTooShort: test,
    /// A checkpoint is written after lost batches before the loss is recorded.
    LossForgotten: simulator,
    /// Data is treated as lost after a single read error.
    RefusedIsLost: test,
    /// A segment that an earlier process wrote is reused, although one of its writes may still be in flight.
    EarlierFileReused: test,
    /// An fsync that ran concurrently with its write, instead of after it, counts as making the write durable.
    PartedSyncCounts: test,
    /// A checkpoint is completed while an earlier batch may still be lost.
    CheckpointEndsEarly: simulator,
    /// A checkpoint becomes valid before its last part is durable.
    CheckpointNamedEarly: simulator,
    /// A segment is reused before two durable batches record that the log starts after it.
    FreedUnsaid: simulator,
    /// Snapshot chunks are not relocated from a segment that is freed.
    PiecesLeftBehind: simulator,
    /// The records of peers in one of a node's logs are not copied to its other logs.
    PeersLeftBehind: simulator,
    /// When the number of cores changes, the new logs omit the records of removed replicas.
    RemovalsLeftBehind: simulator,
    /// A group moves to another core while an installed snapshot is not recorded yet.
    InstalledOvertaken: simulator,
    /// A move continues with its copy of a log although the log was compacted in the meantime.
    CopyNotRenewed: simulator,
    /// Entries that another leader has replaced stay in the copy of a moving group.
    ReplacedCopied: simulator,
    /// A replica loses its term and vote when it moves to another core.
    VoteLeftBehind: simulator,
    /// A move does not increment the group's epoch.
    EpochRepeated: simulator,
    /// A read joins an unsent round of heartbeats even if the round started before the request.
    ReadJoinsEarlier: test,
    /// A follower's agreement to coalesce heartbeats counts even if it was requested before the group moved away and
    /// back.
    AgreementFromBefore: test,
    /// A follower that starts to coalesce with another core of its leader's node does not notify the previous core.
    FirstCoreNotTold: test,
    /// Coalescing agreements with a node stay valid after it restarts with a different number of cores.
    AgreedWithOtherCores: test,
    /// A heartbeat that another core received is dated to this core's last clock reading, although it arrived later.
    HeardBeforeItCame: test,
    /// A core follows every redirect to another core immediately, without a limit.
    ToAndFro: test,
    /// A leader whose leadership transfer failed uses leases again in the same term.
    LeaseAfterTransfer: test,
    /// A state machine that a snapshot has put ahead of its log uses the configuration of that log.
    MembersOfOldLog: test,
    /// A membership change is accepted although it needs two replicas on one node to complete.
    PlaceNotFree: test,
    /// A leader steps down while the only follower that could complete its majority is receiving a snapshot.
    HelpNotAwaited: test,
    /// A log is compacted past a snapshot that is still being sent.
    CutUnderSnapshot: test,
    /// A follower's need for a snapshot is forgotten while the group is paused for a move.
    WaitForgotten: test,
    /// A state machine that once returned no snapshot is never asked again.
    NoneForEver: test,
    /// A late snapshot from an earlier leader aborts the transfer from the current leader.
    LateSnapshotHeard: test,
    /// A follower that rejects a snapshot is offered the next one without a backoff.
    OfferedAtOnce: test,
    /// Entries that cannot be committed are never evicted when memory is full.
    UncommittedStay: test,
    /// A panic while a state machine is dropped takes down its core.
    EndNotContained: test,
    /// Requests for a moving group wait without a timeout.
    MoveAwaited: test,
    /// A replica that was lost before its group knew of it gets a replacement with the same id.
    SameReplacement: test,
    /// A state machine is opened while its predecessor is still open.
    OpenedTwice: test,
    /// Leadership is transferred to replicas that do not respond.
    HandedToFailed: test,
    /// A replica that was notified of its removal is still treated as a member.
    RemovedStays: test,
    /// A node that was restored from an older copy of its disk is accepted as if it had lost nothing.
    OldCopyBelieved: simulator,
    /// A state machine that is ahead of the remains of its corrupt log uses an outdated configuration.
    MembersForgotten: simulator,
    /// A reply about a snapshot is not repeated if its sender was unreachable at the time.
    AnsweredOnce: test,
    /// A learner never asks whether it is still a member.
    LearnerNotTold: test,
    /// A witness that leads accepts commands, although it has no state machine to respond to them.
    WitnessAnswers: simulator,
    /// A witness that is elected never hands over the leadership.
    WitnessStays: simulator,
    /// A draining core keeps a leadership that it gains after the drain has started.
    DrainedOnce: simulator,
    /// A draining core never campaigns, even if no other replica can lead.
    DrainingNeverLeads: simulator,
    /// Leadership is transferred to a core that has reported that it is draining.
    HandedToDraining: simulator,
    /// The connections to a node stay open when it is retired.
    RetiredStaysConnected: simulator,
    /// A restart forgets that a node was retired.
    RetirementForgotten: simulator,
    /// A node that was restored from a copy taken during its last run is accepted as if it had lost nothing.
    LiveCopyBelieved: simulator,
    /// A call whose frame arrives twice is served twice.
    CallServedTwice: simulator,
    /// A call whose connection closes after it was sent is reported as not handled.
    LostCallNotHandled: simulator,
    /// The positions that a store has applied count as durable without a sync.
    UnsyncedCompacted: simulator,
    /// Split trap 1: a node that is not a member of the child keeps the child's data when it replays a split.
    ForeignChildKept: test,
    /// Split trap 2: a partition is split during a joint configuration.
    SplitWhileJoint: simulator,
    /// Split trap 3: a node that has joined the child, and then applies the split, removes that replica.
    JoinedChildRecreated: simulator,
    /// Split trap 4: the child's snapshot is installed while the local parent still covers its range.
    OverlapAccepted: simulator,
    /// Split trap 5: a parent that skips a split by installing a snapshot keeps the data that it no longer owns.
    SkippedSplitKeepsData: simulator,
    /// Split trap 6: the child's creation is recorded before the store has synced the split.
    ChildBeforeSync: simulator,
    /// Split trap 7: a read is served without checking the partition's range.
    RangeNotChecked: simulator,
    /// Split trap 8: the child starts without the parent's client sessions.
    SessionsNotCopied: simulator,
    /// Split trap 9: no replica campaigns for the child before an election timeout.
    ChildWaitsForTimeout: simulator,
    /// Merge trap 1: a merge continues after the target's members have changed.
    MergeAcrossChange: simulator,
    /// Merge trap 2: a frozen partition serves requests.
    FrozenServes: simulator,
    /// Merge trap 3: a merge commits before every replica of the source is durably frozen.
    FreezeNotConfirmed: simulator,
    /// Merge trap 4: the source is unfrozen although the target may still commit the merge.
    UnfreezeOnTimeout: simulator,
    /// Merge trap 5: removing the source deletes the keys that the target has absorbed.
    SourceNotPinned: simulator,
    /// Merge trap 6: a snapshot that spans a merge leaves the source in place.
    SnapshotKeepsSource: simulator,
    /// Merge trap 7: a split or a freeze ignores the generation of its descriptor.
    GenerationIgnored: simulator,
    /// Merge trap 8: a new leader does not resume a merge.
    MergeNotResumed: simulator,
    /// A recovery chooses the copy of a key by its applied index only.
    RecoveryIgnoresGeneration: simulator,
    /// Split trap 7: a command is applied without checking the partition's range.
    WriteRangeNotChecked: simulator,
    /// The child of a split has no reference to its right neighbour.
    NeighbourForgotten: simulator,
    /// Compaction and other maintenance have no share of a batch, so they wait while entries keep the batches full.
    MaintenanceStarved: simulator,
    /// Votes, acknowledgements and other small messages wait behind appends on one connection.
    SmallMessagesQueued: simulator,
    /// A leader accepts proposals that will time out before they are applied.
    WaitingTimeIgnored: simulator,
    /// A reply that cannot be sent in time is dropped, and its caller is not notified.
    ReplyDropped: simulator,
    /// A leader with a full disk overlooks a peer that has returned, and stays although its peers could commit.
    FullLeaderStays: simulator,
    /// A repeated write that hangs is reported as a full disk with no pending write.
    HangReportedAsFull: simulator,
    /// A cluster starts to use the new format although a node that is down has the previous release.
    UpgradeSkipsDownNode: simulator,
    /// A node with the store of another cluster reports its partitions to the catalog.
    ForeignStoreAccepted: simulator,
    /// An initial node bootstraps without asking the others whether a cluster exists.
    BootstrapWithoutAsking: simulator,
    /// A delta of positions stays in the store after one of its partitions was deleted or has moved back.
    OldDeltaKept: test,
    /// A delta of positions is overwritten although no other record has its positions.
    DeltaOverwritten: test,
    /// A checkpoint stores the old position of a partition while a concurrent write lowers it.
    UnpackedPositionKept: test,
    /// A concurrent write also stores the positions of the other partitions in its block.
    ConcurrentWriteStoresBlock: simulator,
    /// A store that commits partitions separately may keep only one half of a split.
    SplitCommittedSeparately: simulator,
    /// A store that commits partitions separately may keep a merge only for its target, or only for its source.
    MergeCommittedSeparately: simulator,
    /// A sync of a store also covers the batches that were committed after it had started.
    SyncCoversLaterBatch: simulator,
    /// The batches of two cores overlap, although the store does not accept concurrent batches.
    SerialBatchesOverlap: simulator,
    /// A concurrent read starts before the store has applied its read index.
    ReadBeforeEntriesApplied: simulator,
    /// The result of a concurrent read goes to the oldest read of its group.
    ReadResultsInOrder: simulator,
    /// A concurrent read does not check afterwards that its partition still has the same range.
    ReadNotRevalidated: simulator,
    /// A read stays valid until a split or a merge has returned, although the store has committed it earlier.
    ChangeNotAnnounced: simulator,
    /// A node counts as healthy for as long as its polls arrive.
    PollProvesHealth: simulator,
    /// A node does not send its requests and polls through a peer when it cannot reach a leader.
    NoDetour: simulator,
    /// A leader sends a commit notice for its last entry although that entry may not be committed.
    NoticeBeforeCommit: simulator,
    /// An opening replica overlooks the log's record of a snapshot that its state machine has installed.
    SnapshotTermIgnored: simulator,
    /// A state machine that reports a wrong term is treated as if it had installed a snapshot.
    GuessedTermTrusted: simulator,
    /// A membership change is applied before the log has recorded that it is committed.
    ChangeBeforeCommitRecord: simulator,
    /// A node creates a group although most of the group's nodes have not replied.
    SilenceFoundsGroup: simulator,
    /// A scan continues at the boundary in its node's route, and not where the partition has ended the page.
    ScanFollowsRoute: simulator,
    /// The deletion of a range continues at the boundary in its node's route, and not where the partition has ended it.
    DeletionFollowsRoute: simulator,
    /// A partition applies a repeated attempt to delete a range again.
    DeletionRepeated: simulator,
    /// The cluster ignores the units of keys when it splits a partition.
    UnitDivided: simulator,
    /// A replica applies the commit of an import whose data it has not installed.
    ImportNotInstalled: simulator,
    /// The cancellation of a restore keeps the data that was installed.
    CancelledImportKept: simulator,
    /// A backup claims one moment although a partition was written to after its capture.
    ChangedCutKept: simulator,
    /// A node whose replicas fall behind counts as failed, although it advances.
    BusyNodeLags: simulator,
    /// An installation counts as hung after the time limit of a small batch.
    InstallationHangs: simulator,
    /// A leader slows its writers down to its slowest follower.
    MinorityThrottles: simulator,
    /// A node that cannot keep up is not judged as slow, and keeps its leaders.
    SlowNodeLeads: simulator,
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::Path;

    #[test]
    fn every_bug_has_a_description_and_is_assigned_to_the_simulator_or_a_test() {
        assert!(REGISTRY.is_sorted_by_key(|entry| entry.bug as u32));
        for entry in REGISTRY {
            assert!(entry.description.ends_with('.'), "{entry:?}");
            assert!(entry.is_simulated || entry.test().is_some(), "nothing finds {:?}", entry.bug);
        }
    }

    #[test]
    fn registered_test_files_plant_their_bugs() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
        for (file, bugs) in FOUND_BY_TESTS {
            let source = std::fs::read_to_string(root.join(file)).unwrap_or_else(|error| panic!("{file}: {error}"));
            for bug in *bugs {
                assert!(source.contains(&format!("Bug::{bug:?}")), "{file} does not plant {bug:?}");
            }
        }
    }
}
