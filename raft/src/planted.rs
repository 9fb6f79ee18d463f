//! Deliberate bugs that the simulator or a test must find, to show that they would notice a real one.
//!
//! This crate, the log and the core call [`planted`] at the line that a bug disables. In an ordinary build it returns the
//! constant `false`, so the bugs compile to nothing. With `--cfg raftyard_planted`, `plant` enables one bug at a time.

/// Defines the list of bugs, and makes their doc comments available for the generated table.
macro_rules! bugs {
    ($(#[$of_all:meta])* pub enum $all:ident { $($(#[doc = $text:literal])+ $bug:ident = $number:literal,)+ }) => {
        $(#[$of_all])*
        pub enum $all {
            $($(#[doc = $text])+ $bug = $number,)+
        }

        #[cfg(raftyard_planted)]
        impl $all {
            /// All bugs.
            pub const ALL: &[$all] = &[$($all::$bug),+];

            /// The description of the bug.
            #[must_use]
            pub const fn text(self) -> &'static str {
                match self {
                    $($all::$bug => concat!($($text),+),)+
                }
            }
        }
    };
}

bugs! {
/// A planted bug. Its number identifies it on the command line and in the documentation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u32)]
pub enum Bug {
    /// A leader serves reads from its own state without confirming its leadership.
    ReadWithoutQuorum = 1,
    /// A read index is confirmed by a round of heartbeats that was sent before the request.
    ReadByOldRound = 2,
    /// A leader counts its own entries towards the majority before they are durable.
    OwnMatchEarly = 3,
    /// Batches are acknowledged without an fsync.
    NoSync = 4,
    /// A replica votes for a candidate whose log is less up to date than its own.
    VoteForAnyLog = 5,
    /// A majority of one half of a joint configuration is enough to decide.
    HalfOfJoint = 6,
    /// A node that returns with an empty disk is accepted under its old identity.
    StoreNotCompared = 7,
    /// A leader never notices that a follower lost an acknowledged snapshot in a crash.
    SnapshotForgotten = 8,
    /// A torn batch at the end of the log is treated as intact.
    TornTaken = 9,
    /// The directory is not fsynced after a segment is created.
    NoDirectorySync = 10,
    /// Replies are sent before the state that they report is durable.
    AnswerBeforeDurable = 20,
    /// A follower's acknowledgements from an earlier term count in the current term.
    OldTermCounts = 21,
    /// A restart forgets the promise not to vote that a leader's lease relies on.
    PromiseForgotten = 22,
    /// A candidate increments its term without a pre-vote, and voters adopt that term even while they have a leader.
    Disturbance = 23,
    /// A leader keeps its lease after it has asked another replica to take over.
    LeaseInTransfer = 24,
    /// A lease never expires.
    LeaseWithoutEnd = 25,
    /// A membership change starts before the previous one is committed, or before the leader has committed an entry in
    /// its term.
    ChangeTooEarly = 26,
    /// An intact batch of more than one block is treated as torn.
    WholeCut = 27,
    /// A configuration stays in effect after its entry is truncated.
    ConfigurationKept = 28,
    /// A segment is freed and reused while recovery may still need to read it.
    CheckpointNotAwaited = 12,
    /// Recovery replays relocated entries as if they were new appends.
    RelocatedAppended = 40,
    /// A segment is freed before the data that was relocated from it is durable.
    SourceFreedEarly = 41,
    /// Checkpoints omit the records of removed replicas.
    TombstoneDropped = 42,
    /// Recovery ignores the summary that each batch carries of the previous batch.
    EchoIgnored = 43,
    /// A snapshot replaces the state machine even if the protocol did not accept it in place of the log.
    SnapshotUnasked = 50,
    /// A snapshot becomes valid before all of its chunks are recorded.
    SnapshotNamedEarly = 51,
    /// A log is compacted although no snapshot covers the discarded entries.
    CompactedUnsaved = 52,
    /// A node that may have lost a replica creates it again under the same id, or continues with the remains of a
    /// replica that it knows to be lost.
    ReplicaIdAgain = 32,
    /// A learner is promoted before the previous change is committed, or before the leader has committed an entry in
    /// its term.
    RaisedTooEarly = 31,
    /// The reply to a coalesced heartbeat counts for groups that were coalesced only after it was sent.
    AnswerBeforeCover = 60,
    /// A follower that lacks the last entry is treated as caught up.
    LastAppendForgotten = 61,
    /// A voter gets no election timer when its heartbeat session ends.
    VoterUnwatched = 62,
    /// A leader keeps a follower's progress and coalescing state after their heartbeat session has ended.
    SessionKept = 63,
    /// A matching digest from a peer is treated as the acknowledgement of a heartbeat.
    DigestAcknowledges = 64,
    /// A replica whose disk lost part of its log votes according to the remaining part.
    BoundIgnored = 29,
    /// A replica whose disk lost everything votes as if it were new.
    AmnesiaVotes = 30,
    /// A replica is removed from its old core's log before it is completely durable in the new one.
    MovedOutEarly = 70,
    /// A replica that moved to another core replies before its departure from the old log is durable.
    AnsweredBeforeOut = 71,
    /// Recovery finds a replica in two logs and keeps both copies.
    BothReplicas = 72,
    /// The copy of a group is treated as the replica although its move never completed.
    CopyCounts = 74,
    /// A replica that was removed in one of a node's logs is still live in another.
    RemovalForgotten = 75,
    /// When the number of cores changes, the new logs become valid before all of them are written.
    CopiedEarly = 76,
    /// An fsync that ran concurrently with its write, instead of after it, counts as making the write durable.
    PartedSyncCounts = 95,
    /// Recovery discards a group's records that were written between the two parts of its checkpoint item.
    AmidCutUndone = 80,
    /// A checkpoint is written after lost batches before the loss is recorded.
    LossForgotten = 85,
    /// A checkpoint is completed while an earlier batch may still be lost.
    CheckpointEndsEarly = 101,
    /// A checkpoint becomes valid before its last part is durable.
    CheckpointNamedEarly = 102,
    /// A segment is reused before two durable batches record that the log starts after it.
    FreedUnsaid = 103,
    /// Snapshot chunks are not relocated from a segment that is freed.
    PiecesLeftBehind = 104,
    /// The records of peers in one of a node's logs are not copied to its other logs.
    PeersLeftBehind = 105,
    /// When the number of cores changes, the new logs omit the records of removed replicas.
    RemovalsLeftBehind = 106,
    /// A group moves to another core while an installed snapshot is not recorded yet.
    InstalledOvertaken = 108,
    /// A move continues with its copy of a log although the log was compacted in the meantime.
    CopyNotRenewed = 109,
    /// Entries that another leader has replaced stay in the copy of a moving group.
    ReplacedCopied = 110,
    /// A replica loses its term and vote when it moves to another core.
    VoteLeftBehind = 111,
    /// A move does not increment the group's epoch.
    EpochRepeated = 112,
    /// A batch is written to the next segment even if it does not fit.
    SegmentTooShort = 81,
    /// A read joins an unsent round of heartbeats even if the round started before the request.
    ReadJoinsEarlier = 120,
    /// A follower's agreement to coalesce heartbeats counts even if it was requested before the group moved away and
    /// back.
    AgreementFromBefore = 121,
    /// A follower that starts to coalesce with another core of its leader's node does not notify the previous core.
    FirstCoreNotTold = 122,
    /// Coalescing agreements with a node stay valid after it restarts with a different number of cores.
    AgreedWithOtherCores = 123,
    /// A heartbeat that another core received is dated to this core's last clock reading, although it arrived later.
    HeardBeforeItCame = 124,
    /// A core follows every redirect to another core immediately, without a limit.
    ToAndFro = 125,
    /// A leader whose leadership transfer failed uses leases again in the same term.
    LeaseAfterTransfer = 126,
    /// Data is treated as lost after a single read error.
    RefusedIsLost = 86,
    /// A segment that an earlier process wrote is reused, although one of its writes may still be in flight.
    EarlierFileReused = 90,
    /// A state machine that a snapshot has put ahead of its log uses the configuration of that log.
    MembersOfOldLog = 140,
    /// A membership change is accepted although it needs two replicas on one node to complete.
    PlaceNotFree = 141,
    /// A leader steps down while the only follower that could complete its majority is receiving a snapshot.
    HelpNotAwaited = 142,
    /// A log is compacted past a snapshot that is still being sent.
    CutUnderSnapshot = 143,
    /// A follower's need for a snapshot is forgotten while the group is paused for a move.
    WaitForgotten = 144,
    /// A state machine that once returned no snapshot is never asked again.
    NoneForEver = 145,
    /// A late snapshot from an earlier leader aborts the transfer from the current leader.
    LateSnapshotHeard = 146,
    /// A follower that rejects a snapshot is offered the next one without a backoff.
    OfferedAtOnce = 147,
    /// Entries that cannot be committed are never evicted when memory is full.
    UncommittedStay = 148,
    /// A panic while a state machine is dropped takes down its core.
    EndNotContained = 149,
    /// Requests for a moving group wait without a timeout.
    MoveAwaited = 150,
    /// A replica that was lost before its group knew of it gets a replacement with the same id.
    SameReplacement = 151,
    /// A state machine is opened while its predecessor is still open.
    OpenedTwice = 152,
    /// Leadership is transferred to replicas that do not respond.
    HandedToFailed = 153,
    /// A replica that was notified of its removal is still treated as a member.
    RemovedStays = 154,
    /// A node that was restored from an older copy of its disk is accepted as if it had lost nothing.
    OldCopyBelieved = 155,
    /// A state machine that is ahead of the remains of its corrupt log uses an outdated configuration.
    MembersForgotten = 156,
    /// A reply about a snapshot is not repeated if its sender was unreachable at the time.
    AnsweredOnce = 157,
    /// A learner never asks whether it is still a member.
    LearnerNotTold = 158,
    /// A witness that leads accepts commands, although it has no state machine to respond to them.
    WitnessAnswers = 159,
    /// A witness that is elected never hands over the leadership.
    WitnessStays = 160,
    /// A draining core keeps a leadership that it gains after the drain has started.
    DrainedOnce = 161,
    /// A draining core never campaigns, even if no other replica can lead.
    DrainingNeverLeads = 162,
    /// Leadership is transferred to a core that has reported that it is draining.
    HandedToDraining = 163,
    /// The connections to a node stay open when it is retired.
    RetiredStaysConnected = 164,
    /// A restart forgets that a node was retired.
    RetirementForgotten = 165,
    /// A node that was restored from a copy taken during its last run is accepted as if it had lost nothing.
    LiveCopyBelieved = 166,
}
} // bugs!

/// Bugs that the crash tests of the log must find (`storage/tests/crash.rs`).
pub const BUGS_OF_LOGS: &[Bug] = &[
    Bug::RelocatedAppended,
    Bug::SourceFreedEarly,
    Bug::CheckpointNotAwaited,
    Bug::NoSync,
    Bug::NoDirectorySync,
    Bug::EarlierFileReused,
];

/// Bugs that restarts of a log with changing limits must find (`storage/tests/lives`).
pub const BUGS_OF_LIVES: &[Bug] = &[
    Bug::AmidCutUndone,
    Bug::SegmentTooShort,
    Bug::RelocatedAppended,
    Bug::SourceFreedEarly,
    Bug::CheckpointNotAwaited,
    Bug::TombstoneDropped,
    Bug::NoSync,
    Bug::NoDirectorySync,
];

/// Bugs that a log with one delayed write must find (`storage/tests/checkpoints.rs`).
pub const BUGS_OF_CHECKPOINTS: &[Bug] = &[Bug::CheckpointEndsEarly, Bug::CheckpointNamedEarly];

/// Bugs that the simulator must find.
pub const BUGS: &[Bug] = &[
    Bug::ReadWithoutQuorum,
    Bug::OwnMatchEarly,
    Bug::NoSync,
    Bug::VoteForAnyLog,
    Bug::HalfOfJoint,
    Bug::StoreNotCompared,
    Bug::OldCopyBelieved,
    Bug::MembersForgotten,
    Bug::TornTaken,
    Bug::NoDirectorySync,
    Bug::AnswerBeforeDurable,
    Bug::OldTermCounts,
    Bug::PromiseForgotten,
    Bug::Disturbance,
    Bug::LeaseInTransfer,
    Bug::LeaseWithoutEnd,
    Bug::ChangeTooEarly,
    Bug::WholeCut,
    Bug::ConfigurationKept,
    Bug::CheckpointNotAwaited,
    Bug::RelocatedAppended,
    Bug::SourceFreedEarly,
    Bug::TombstoneDropped,
    Bug::EchoIgnored,
    Bug::SnapshotForgotten,
    Bug::SnapshotUnasked,
    Bug::SnapshotNamedEarly,
    Bug::CompactedUnsaved,
    Bug::ReplicaIdAgain,
    Bug::MovedOutEarly,
    Bug::BothReplicas,
    Bug::LastAppendForgotten,
    Bug::VoterUnwatched,
    Bug::SessionKept,
    Bug::CopyCounts,
    Bug::CopiedEarly,
    Bug::AmidCutUndone,
    Bug::LossForgotten,
    Bug::CheckpointEndsEarly,
    Bug::CheckpointNamedEarly,
    Bug::FreedUnsaid,
    Bug::PiecesLeftBehind,
    Bug::PeersLeftBehind,
    Bug::RemovalsLeftBehind,
    Bug::InstalledOvertaken,
    Bug::CopyNotRenewed,
    Bug::ReplacedCopied,
    Bug::VoteLeftBehind,
    Bug::EpochRepeated,
    Bug::WitnessAnswers,
    Bug::WitnessStays,
    Bug::DrainedOnce,
    Bug::DrainingNeverLeads,
    Bug::HandedToDraining,
    Bug::RetiredStaysConnected,
    Bug::RetirementForgotten,
    Bug::LiveCopyBelieved,
];

/// Bugs that the tests of a data directory must find (`storage/tests/moves.rs`, `storage/tests/redistribute.rs`).
pub const BUGS_OF_MOVES: &[Bug] = &[Bug::MovedOutEarly, Bug::BothReplicas, Bug::CopyCounts, Bug::RemovalForgotten];

/// Bugs that a node with two cores must find when it loses the tail of a log (`runtime/tests/core/cores.rs`).
pub const BUGS_OF_CORES: &[Bug] = &[Bug::AnsweredBeforeOut];

/// Bugs that a log which changes during a move must find (`runtime/tests/core/cores.rs`).
pub const BUGS_OF_COPIES: &[Bug] = &[Bug::InstalledOvertaken, Bug::ReplacedCopied];

/// Bugs that two cores which resume coalescing must find (`runtime/tests/core/returning.rs`).
pub const BUGS_OF_RETURNS: &[Bug] = &[Bug::AnswerBeforeCover, Bug::DigestAcknowledges];

/// Bugs that the progress tests must find (`runtime/tests/core/standing.rs`). Most of them stall a group in a situation
/// that the simulator does not create.
pub const BUGS_OF_PROGRESS: &[Bug] = &[
    Bug::MembersOfOldLog,
    Bug::PlaceNotFree,
    Bug::HelpNotAwaited,
    Bug::AnsweredOnce,
    Bug::CutUnderSnapshot,
    Bug::WaitForgotten,
    Bug::NoneForEver,
    Bug::LateSnapshotHeard,
    Bug::OfferedAtOnce,
    Bug::UncommittedStay,
    Bug::EndNotContained,
    Bug::MoveAwaited,
    Bug::SameReplacement,
    Bug::OpenedTwice,
    Bug::HandedToFailed,
    Bug::RemovedStays,
    Bug::LearnerNotTold,
];

/// Bugs that the random schedules of one group must find (`raft/tests/protocol/random`).
pub const BUGS_OF_GROUPS: &[Bug] = &[Bug::BoundIgnored, Bug::AmnesiaVotes, Bug::RaisedTooEarly];

/// Bugs that the scripted tests of one leader must find (`raft/tests/protocol/leases.rs`).
pub const BUGS_OF_LEADERS: &[Bug] = &[Bug::ReadByOldRound, Bug::ReadJoinsEarlier, Bug::LeaseAfterTransfer];

/// Bugs that the tests with delayed messages must find (`runtime/tests/core/late.rs`).
pub const BUGS_OF_LATE_WORDS: &[Bug] = &[
    Bug::AgreementFromBefore,
    Bug::FirstCoreNotTold,
    Bug::AgreedWithOtherCores,
    Bug::HeardBeforeItCame,
    Bug::ToAndFro,
];

/// The tests that find each bug. The simulator may have to find the same bug too.
#[cfg(raftyard_planted)]
pub const FOUND_BY_TESTS: &[(&str, &[Bug])] = &[
    ("raft/tests/protocol/random.rs", BUGS_OF_GROUPS),
    ("raft/tests/protocol/leases.rs", BUGS_OF_LEADERS),
    ("runtime/tests/core/late.rs", BUGS_OF_LATE_WORDS),
    ("runtime/tests/core/cores.rs", BUGS_OF_CORES),
    ("runtime/tests/core/cores.rs", BUGS_OF_COPIES),
    ("runtime/tests/core/returning.rs", BUGS_OF_RETURNS),
    ("runtime/tests/core/standing.rs", BUGS_OF_PROGRESS),
    ("storage/tests/moves.rs", BUGS_OF_MOVES),
    ("storage/tests/redistribute.rs", &[Bug::CopiedEarly, Bug::PeersLeftBehind]),
    ("storage/tests/checkpoints.rs", BUGS_OF_CHECKPOINTS),
    ("storage/tests/lives", BUGS_OF_LIVES),
    ("storage/tests/losses.rs", &[Bug::LossForgotten]),
    ("storage/tests/refusals.rs", &[Bug::RefusedIsLost]),
    ("storage/tests/crash.rs", BUGS_OF_LOGS),
    ("storage/tests/damage.rs", &[Bug::EchoIgnored, Bug::TornTaken, Bug::WholeCut]),
    ("storage/src/device/queue.rs", &[Bug::PartedSyncCounts]),
];

/// Whether a bug is enabled.
#[cfg(not(raftyard_planted))]
#[inline]
#[must_use]
pub const fn planted(_: Bug) -> bool {
    false
}

/// Whether a bug is enabled.
#[cfg(raftyard_planted)]
#[must_use]
pub fn planted(bug: Bug) -> bool {
    PLANTED.load(core::sync::atomic::Ordering::Relaxed) == bug as u32
}

/// Enables one bug for the whole process. `None` disables all bugs.
#[cfg(raftyard_planted)]
pub fn plant(bug: Option<Bug>) {
    PLANTED.store(bug.map_or(0, |bug| bug as u32), core::sync::atomic::Ordering::Relaxed);
}

#[cfg(raftyard_planted)]
static PLANTED: core::sync::atomic::AtomicU32 = core::sync::atomic::AtomicU32::new(0);
