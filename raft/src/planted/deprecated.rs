//! Lists of bugs that earlier releases exported. Nothing uses them, and they are not updated.

use super::Bug;

macro_rules! lists {
    ($($name:ident: $($bug:ident)+;)+) => {$(
        #[doc(hidden)]
        #[deprecated(note = "internal to Raftyard's own tests, and no longer maintained")]
        pub const $name: &[Bug] = &[$(Bug::$bug),+];
    )+};
}

lists! {
    BUGS: ReadWithoutQuorum OwnMatchEarly NoSync VoteForAnyLog HalfOfJoint StoreNotCompared OldCopyBelieved
        MembersForgotten TornTaken NoDirectorySync AnswerBeforeDurable OldTermCounts PromiseForgotten Disturbance
        LeaseInTransfer LeaseWithoutEnd ChangeTooEarly WholeCut ConfigurationKept CheckpointNotAwaited RelocatedAppended
        SourceFreedEarly TombstoneDropped EchoIgnored SnapshotForgotten SnapshotUnasked SnapshotNamedEarly
        CompactedUnsaved ReplicaIdAgain MovedOutEarly BothReplicas LastAppendForgotten VoterUnwatched SessionKept
        CopyCounts CopiedEarly AmidCutUndone LossForgotten CheckpointEndsEarly CheckpointNamedEarly FreedUnsaid
        PiecesLeftBehind PeersLeftBehind RemovalsLeftBehind InstalledOvertaken CopyNotRenewed ReplacedCopied
        VoteLeftBehind EpochRepeated WitnessAnswers WitnessStays DrainedOnce DrainingNeverLeads HandedToDraining
        RetiredStaysConnected RetirementForgotten LiveCopyBelieved;
    BUGS_OF_CHECKPOINTS: CheckpointEndsEarly CheckpointNamedEarly;
    BUGS_OF_COPIES: InstalledOvertaken ReplacedCopied;
    BUGS_OF_CORES: AnsweredBeforeOut;
    BUGS_OF_GROUPS: BoundIgnored AmnesiaVotes RaisedTooEarly;
    BUGS_OF_LATE_WORDS: AgreementFromBefore FirstCoreNotTold AgreedWithOtherCores HeardBeforeItCame ToAndFro;
    BUGS_OF_LEADERS: ReadByOldRound ReadJoinsEarlier LeaseAfterTransfer;
    BUGS_OF_LIVES: AmidCutUndone SegmentTooShort RelocatedAppended SourceFreedEarly CheckpointNotAwaited
        TombstoneDropped NoSync NoDirectorySync;
    BUGS_OF_LOGS: RelocatedAppended SourceFreedEarly CheckpointNotAwaited NoSync NoDirectorySync EarlierFileReused;
    BUGS_OF_MOVES: MovedOutEarly BothReplicas CopyCounts RemovalForgotten;
    BUGS_OF_PROGRESS: MembersOfOldLog PlaceNotFree HelpNotAwaited AnsweredOnce CutUnderSnapshot WaitForgotten
        NoneForEver LateSnapshotHeard OfferedAtOnce UncommittedStay EndNotContained MoveAwaited SameReplacement
        OpenedTwice HandedToFailed RemovedStays LearnerNotTold;
    BUGS_OF_RETURNS: AnswerBeforeCover DigestAcknowledges;
}
