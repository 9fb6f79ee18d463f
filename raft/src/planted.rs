//! Bugs that the simulator, or the random schedules of a group, must find. Nothing of this is in an ordinary build: there [`planted`] is `false`, and what asks
//! it compiles to nothing. With `--cfg raftyard_planted` one of them at a time is switched on by `plant`.
//!
//! Used by this crate, the log and the core, each where the line stands that the bug leaves out.

/// The list of bugs, of which a campaign prints what each leaves out.
macro_rules! bugs {
    ($(#[$of_all:meta])* pub enum $all:ident { $($(#[doc = $text:literal])+ $bug:ident = $number:literal,)+ }) => {
        $(#[$of_all])*
        pub enum $all {
            $($(#[doc = $text])+ $bug = $number,)+
        }

        #[cfg(raftyard_planted)]
        impl $all {
            /// All of them.
            pub const ALL: &[$all] = &[$($all::$bug),+];

            /// What is wrong with it, in words.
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
/// A bug. Its number is that of the list of faults that every part of Raftyard answers to; what has no number there has one
/// from 20 on. Number 11 comes with sessions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u32)]
pub enum Bug {
    /// A leader answers reads from its own state, without asking anybody.
    ReadWithoutQuorum = 1,
    /// A read index is confirmed by a round of heartbeats that was sent before the request.
    ReadByOldRound = 2,
    /// A leader counts its own entries before they are durable.
    OwnMatchEarly = 3,
    /// Batches are acknowledged without a sync.
    NoSync = 4,
    /// Votes go to candidates whose log lacks what this replica has.
    VoteForAnyLog = 5,
    /// Half of a joint configuration decides alone.
    HalfOfJoint = 6,
    /// A node that comes back with an empty disk is taken for who it was.
    StoreNotCompared = 7,
    /// That a peer lost a snapshot in a crash, after it said that it has it, is never found out.
    SnapshotForgotten = 8,
    /// A torn batch at the end of the log is taken for whole.
    TornTaken = 9,
    /// The directory is not synced when a segment was made.
    NoDirectorySync = 10,
    /// Answers leave before what they tell of is durable.
    AnswerBeforeDurable = 20,
    /// What a peer acknowledged in an earlier term counts in this one.
    OldTermCounts = 21,
    /// A promise is forgotten in a restart.
    PromiseForgotten = 22,
    /// Whoever campaigns takes a new term at once, and whoever is asked takes it too, whatever leader it hears.
    Disturbance = 23,
    /// A lease goes on when another was asked to take over.
    LeaseInTransfer = 24,
    /// A lease never ends.
    LeaseWithoutEnd = 25,
    /// A change of members begins while the one before is not committed, or before this term has committed anything.
    ChangeTooEarly = 26,
    /// A whole batch of more than one block is taken for torn.
    WholeCut = 27,
    /// A configuration stays when its entry is cut off.
    ConfigurationKept = 28,
    /// A segment is given up, and used again, while a start may still have to read it.
    CheckpointNotAwaited = 12,
    /// Entries that were moved are replayed as if they were new ones.
    RelocatedAppended = 40,
    /// A segment is given up before what was moved out of it is durable.
    SourceFreedEarly = 41,
    /// Checkpoints forget which replicas were removed.
    TombstoneDropped = 42,
    /// What a batch repeats of the one before is not looked at.
    EchoIgnored = 43,
    /// A snapshot takes the place of a machine, whether or not the protocol took it in the place of the log.
    SnapshotUnasked = 50,
    /// A snapshot counts before all of its pieces are recorded.
    SnapshotNamedEarly = 51,
    /// A log is compacted although no snapshot holds what goes.
    CompactedUnsaved = 52,
    /// A node that may have forgotten a replica is given it again, under the id that it had; one that knows that it lost it
    /// goes on with what is left.
    ReplicaIdAgain = 32,
    /// A learner gets its vote while the change before is not committed, or before this term has committed anything.
    RaisedTooEarly = 31,
    /// An answer to a beat counts for groups that were covered after the beat was sent.
    AnswerBeforeCover = 60,
    /// A peer that lacks the last entry is taken for settled.
    LastAppendForgotten = 61,
    /// A voter whose session has ended gets no deadline of its own.
    VoterUnwatched = 62,
    /// A leader goes by what it knew of a peer, and by its covers, when their session has ended.
    SessionKept = 63,
    /// That a peer's digest is the same is taken for the answer to a beat.
    DigestAcknowledges = 64,
    /// A replica whose disk lost part of its log votes by what is left of it.
    BoundIgnored = 29,
    /// A replica whose disk lost everything votes as if it had never existed.
    AmnesiaVotes = 30,
    /// A replica moves out of one log before all of it is durable in the other.
    MovedOutEarly = 70,
    /// A replica that moved answers before it is durable that it moved out of where it was.
    AnsweredBeforeOut = 71,
    /// A start that finds a replica in two logs goes on with both.
    BothReplicas = 72,
    /// A copy of a group counts although it never moved in.
    CopyCounts = 74,
    /// What was removed in one log counts in another.
    RemovalForgotten = 75,
    /// Another number of cores: copies count before all of them are there.
    CopiedEarly = 76,
    /// A sync that ran beside its write, not after it, makes that durable.
    PartedSyncCounts = 95,
    /// What was recorded of a group while its item of a checkpoint was cut in two is undone at the next start.
    AmidCutUndone = 80,
    /// A checkpoint is made behind lost batches while nobody has written down that they are lost.
    LossForgotten = 85,
    /// A checkpoint ends while a batch from before it may still be lost.
    CheckpointEndsEarly = 101,
    /// A checkpoint counts before its last part is durable.
    CheckpointNamedEarly = 102,
    /// A segment is used again before two durable batches say that the log begins behind it.
    FreedUnsaid = 103,
    /// Pieces of snapshots stay in a segment that is given up.
    PiecesLeftBehind = 104,
    /// What one log of a node knows of other nodes its other logs don't learn.
    PeersLeftBehind = 105,
    /// Another number of cores: new logs do not know which replicas were removed.
    RemovalsLeftBehind = 106,
    /// A group moves with a snapshot in its place that is not recorded yet.
    InstalledOvertaken = 108,
    /// A copy of a group is gone on with when its log was compacted meanwhile.
    CopyNotRenewed = 109,
    /// Entries that another leader replaced stay in the copy of a group.
    ReplacedCopied = 110,
    /// A replica that moves leaves its term and vote behind.
    VoteLeftBehind = 111,
    /// A group has the same epoch after each move.
    EpochRepeated = 112,
    /// A batch goes to the next segment, whether or not that one has room for it.
    SegmentTooShort = 81,
    /// A read joins a round of heartbeats that has not left yet, however long ago that began.
    ReadJoinsEarlier = 120,
    /// That a follower's core agreed to be covered counts also when it was asked before the group moved away and back.
    AgreementFromBefore = 121,
    /// A follower that agrees with another core of its leader's node doesn't tell the first.
    FirstCoreNotTold = 122,
    /// A node comes back with another number of cores, and what was agreed with its cores counts on.
    AgreedWithOtherCores = 123,
    /// What another core has heard counts from when this core last read the clock, though it came later.
    HeardBeforeItCame = 124,
    /// Who is told that a replica is on another core tries there at once, however often it is told.
    ToAndFro = 125,
    /// A leader whose hand-over came to nothing holds leases again in the same term.
    LeaseAfterTransfer = 126,
    /// What a disk refuses to read once is taken for lost.
    RefusedIsLost = 86,
    /// A segment that an earlier process wrote is used again, although a write of it may still be on its way there.
    EarlierFileReused = 90,
    /// A state machine that a snapshot has put ahead of its log goes by the members of that log.
    MembersOfOldLog = 140,
    /// A change of members begins that needs two replicas on one node.
    PlaceNotFree = 141,
    /// A leader steps down while the only peer that could make a majority gets a snapshot.
    HelpNotAwaited = 142,
    /// A log is cut behind a snapshot that is on its way.
    CutUnderSnapshot = 143,
    /// A peer that waits for a snapshot while its group is about to move is forgotten.
    WaitForgotten = 144,
    /// A state machine that had no snapshot to give once is never asked again.
    NoneForEver = 145,
    /// What an earlier leader begins to send ends the snapshot of the present one.
    LateSnapshotHeard = 146,
    /// A peer that takes no snapshot is offered the next one at once.
    OfferedAtOnce = 147,
    /// Entries that nobody commits stay in a memory that is full.
    UncommittedStay = 148,
    /// The end of a state machine may take its core along.
    EndNotContained = 149,
    /// Whoever waits for a group on its way waits for as long as that takes.
    MoveAwaited = 150,
    /// A replica that was lost before its group knew it is to be replaced by itself.
    SameReplacement = 151,
    /// A state machine is opened while the one that it replaces still is.
    OpenedTwice = 152,
    /// Leaderships are handed to replicas that stand still.
    HandedToFailed = 153,
    /// A replica that was told of its removal is still taken for a member.
    RemovedStays = 154,
    /// A node that was given an older copy of its disk is taken for who it was.
    OldCopyBelieved = 155,
    /// A machine that is ahead of what is left of its log goes by the members that were before.
    MembersForgotten = 156,
    /// What is said of a snapshot while its sender can't be reached is never said again.
    AnsweredOnce = 157,
    /// A replica without a vote never asks whether it is a member.
    LearnerNotTold = 158,
    /// A witness that leads takes commands, and answers what it can't know.
    WitnessAnswers = 159,
    /// A witness leads for as long as it is heard.
    WitnessStays = 160,
    /// A draining core keeps a leadership that it gets after the drain has begun.
    DrainedOnce = 161,
    /// A draining core never campaigns, not even where nobody else can lead.
    DrainingNeverLeads = 162,
    /// Leaderships are handed to a core that has said that it is draining.
    HandedToDraining = 163,
    /// The connections that a node has when it is retired stay open.
    RetiredStaysConnected = 164,
    /// A restart forgets that a node was retired.
    RetirementForgotten = 165,
    /// A node that was given a copy of its disk from its last run is taken for who it was.
    LiveCopyBelieved = 166,
}
} // bugs!

/// Those that a log alone must have found which ends at any operation (`storage/tests/crash.rs`).
pub const BUGS_OF_LOGS: &[Bug] = &[
    Bug::RelocatedAppended,
    Bug::SourceFreedEarly,
    Bug::CheckpointNotAwaited,
    Bug::NoSync,
    Bug::NoDirectorySync,
    Bug::EarlierFileReused,
];

/// Those that lives of a log must have found whose limits change from start to start (`storage/tests/lives`).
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

/// Those that a log must have found of whose writes one lingers (`storage/tests/checkpoints.rs`).
pub const BUGS_OF_CHECKPOINTS: &[Bug] = &[Bug::CheckpointEndsEarly, Bug::CheckpointNamedEarly];

/// Those that the simulator must find.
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

/// Those that lives of a directory must have found (`storage/tests/moves.rs`, `storage/tests/redistribute.rs`).
pub const BUGS_OF_MOVES: &[Bug] = &[Bug::MovedOutEarly, Bug::BothReplicas, Bug::CopyCounts, Bug::RemovalForgotten];

/// Those that a node of two cores must have found (`runtime/tests/core/cores.rs`): it takes the loss of a log's end.
pub const BUGS_OF_CORES: &[Bug] = &[Bug::AnsweredBeforeOut];

/// Those that a log which changes while it is copied must have found (`runtime/tests/core/cores.rs`).
pub const BUGS_OF_COPIES: &[Bug] = &[Bug::InstalledOvertaken, Bug::ReplacedCopied];

/// Those that two cores which agree anew must have found (`runtime/tests/core/returning.rs`).
pub const BUGS_OF_RETURNS: &[Bug] = &[Bug::AnswerBeforeCover, Bug::DigestAcknowledges];

/// Those that nodes of a few groups must have found (`runtime/tests/core/standing.rs`): most make a group stand still, which
/// breaks no promise that the simulator knows.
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

/// Those that a group alone must have found (`raft/tests/protocol/random`).
pub const BUGS_OF_GROUPS: &[Bug] = &[Bug::BoundIgnored, Bug::AmnesiaVotes, Bug::RaisedTooEarly];

/// Those that one leader, driven by hand, must have found (`raft/tests/protocol/leases.rs`).
pub const BUGS_OF_LEADERS: &[Bug] = &[Bug::ReadByOldRound, Bug::ReadJoinsEarlier, Bug::LeaseAfterTransfer];

/// Those that nodes whose words come late must have found (`runtime/tests/core/late.rs`).
pub const BUGS_OF_LATE_WORDS: &[Bug] = &[
    Bug::AgreementFromBefore,
    Bug::FirstCoreNotTold,
    Bug::AgreedWithOtherCores,
    Bug::HeardBeforeItCame,
    Bug::ToAndFro,
];

/// Which tests find which, whether or not the simulator must find it too.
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

/// Whether a bug is switched on.
#[cfg(not(raftyard_planted))]
#[inline]
#[must_use]
pub const fn planted(_: Bug) -> bool {
    false
}

/// Whether a bug is switched on.
#[cfg(raftyard_planted)]
#[must_use]
pub fn planted(bug: Bug) -> bool {
    PLANTED.load(core::sync::atomic::Ordering::Relaxed) == bug as u32
}

/// Switches one bug on, for the whole process, or all off.
#[cfg(raftyard_planted)]
pub fn plant(bug: Option<Bug>) {
    PLANTED.store(bug.map_or(0, |bug| bug as u32), core::sync::atomic::Ordering::Relaxed);
}

#[cfg(raftyard_planted)]
static PLANTED: core::sync::atomic::AtomicU32 = core::sync::atomic::AtomicU32::new(0);
