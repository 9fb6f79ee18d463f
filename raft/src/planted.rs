//! The switch for planted bugs: deliberate faults that the tests must find, to show that they would notice a real one.
//! This module is not part of the supported API.
//!
//! Code calls [`planted`] at the line that a bug disables. In an ordinary build the function returns the constant `false`, so
//! the bugs compile to nothing. With `--cfg raftyard_planted`, `plant` enables one bug at a time.

mod deprecated;

pub use deprecated::*;

/// Returns whether a bug is enabled.
#[cfg(not(raftyard_planted))]
#[inline]
#[must_use]
pub const fn planted(_: Bug) -> bool {
    false
}

/// Returns whether a bug is enabled.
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

/// A planted bug. Its number identifies it on the command line, and `tests/sim/src/planted.rs` describes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u32)]
#[allow(missing_docs, reason = "the simulator has the descriptions")]
pub enum Bug {
    ReadWithoutQuorum = 1,
    ReadByOldRound = 2,
    OwnMatchEarly = 3,
    NoSync = 4,
    VoteForAnyLog = 5,
    HalfOfJoint = 6,
    StoreNotCompared = 7,
    SnapshotForgotten = 8,
    TornTaken = 9,
    NoDirectorySync = 10,
    CheckpointNotAwaited = 12,
    AnswerBeforeDurable = 20,
    OldTermCounts = 21,
    PromiseForgotten = 22,
    Disturbance = 23,
    LeaseInTransfer = 24,
    LeaseWithoutEnd = 25,
    ChangeTooEarly = 26,
    WholeCut = 27,
    ConfigurationKept = 28,
    BoundIgnored = 29,
    AmnesiaVotes = 30,
    RaisedTooEarly = 31,
    ReplicaIdAgain = 32,
    RelocatedAppended = 40,
    SourceFreedEarly = 41,
    TombstoneDropped = 42,
    EchoIgnored = 43,
    SnapshotUnasked = 50,
    SnapshotNamedEarly = 51,
    CompactedUnsaved = 52,
    AnswerBeforeCover = 60,
    LastAppendForgotten = 61,
    VoterUnwatched = 62,
    SessionKept = 63,
    DigestAcknowledges = 64,
    MovedOutEarly = 70,
    AnsweredBeforeOut = 71,
    BothReplicas = 72,
    CopyCounts = 74,
    RemovalForgotten = 75,
    CopiedEarly = 76,
    AmidCutUndone = 80,
    SegmentTooShort = 81,
    LossForgotten = 85,
    RefusedIsLost = 86,
    EarlierFileReused = 90,
    PartedSyncCounts = 95,
    CheckpointEndsEarly = 101,
    CheckpointNamedEarly = 102,
    FreedUnsaid = 103,
    PiecesLeftBehind = 104,
    PeersLeftBehind = 105,
    RemovalsLeftBehind = 106,
    InstalledOvertaken = 108,
    CopyNotRenewed = 109,
    ReplacedCopied = 110,
    VoteLeftBehind = 111,
    EpochRepeated = 112,
    ReadJoinsEarlier = 120,
    AgreementFromBefore = 121,
    FirstCoreNotTold = 122,
    AgreedWithOtherCores = 123,
    HeardBeforeItCame = 124,
    ToAndFro = 125,
    LeaseAfterTransfer = 126,
    MembersOfOldLog = 140,
    PlaceNotFree = 141,
    HelpNotAwaited = 142,
    CutUnderSnapshot = 143,
    WaitForgotten = 144,
    NoneForEver = 145,
    LateSnapshotHeard = 146,
    OfferedAtOnce = 147,
    UncommittedStay = 148,
    EndNotContained = 149,
    MoveAwaited = 150,
    SameReplacement = 151,
    OpenedTwice = 152,
    HandedToFailed = 153,
    RemovedStays = 154,
    OldCopyBelieved = 155,
    MembersForgotten = 156,
    AnsweredOnce = 157,
    LearnerNotTold = 158,
    WitnessAnswers = 159,
    WitnessStays = 160,
    DrainedOnce = 161,
    DrainingNeverLeads = 162,
    HandedToDraining = 163,
    RetiredStaysConnected = 164,
    RetirementForgotten = 165,
    LiveCopyBelieved = 166,
    CallServedTwice = 170,
    LostCallNotHandled = 171,
    UnsyncedCompacted = 180,
    ForeignChildKept = 181,
    SplitWhileJoint = 182,
    JoinedChildRecreated = 183,
    OverlapAccepted = 184,
    SkippedSplitKeepsData = 185,
    ChildBeforeSync = 186,
    RangeNotChecked = 187,
    SessionsNotCopied = 188,
    ChildWaitsForTimeout = 189,
    MergeAcrossChange = 190,
    FrozenServes = 191,
    FreezeNotConfirmed = 192,
    UnfreezeOnTimeout = 193,
    SourceNotPinned = 194,
    SnapshotKeepsSource = 195,
    GenerationIgnored = 196,
    MergeNotResumed = 197,
    RecoveryIgnoresGeneration = 198,
    WriteRangeNotChecked = 199,
    NeighbourForgotten = 200,
    MaintenanceStarved = 201,
    SmallMessagesQueued = 202,
    WaitingTimeIgnored = 203,
    ReplyDropped = 204,
    FullLeaderStays = 205,
    HangReportedAsFull = 206,
    UpgradeSkipsDownNode = 207,
    ForeignStoreAccepted = 208,
    BootstrapWithoutAsking = 209,
    OldDeltaKept = 210,
    DeltaOverwritten = 211,
    SyncCoversLaterBatch = 220,
    SerialBatchesOverlap = 221,
    ReadBeforeEntriesApplied = 222,
    ReadResultsInOrder = 223,
    ReadNotRevalidated = 230,
    ChangeNotAnnounced = 231,
    PollProvesHealth = 232,
    NoDetour = 233,
    NoticeBeforeCommit = 240,
    SnapshotTermIgnored = 250,
    GuessedTermTrusted = 251,
    ChangeBeforeCommitRecord = 252,
    SilenceFoundsGroup = 253,
}
