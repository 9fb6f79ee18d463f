//! The methods `root_cause`, `is_retryable`, `retry_after` and `leader`, which the errors of all requests have.

use crate::call::{CallError, ForwardError, NoReply, NotHandled};
use crate::cause::Cause;
use crate::founding::CreateOrJoinError;
use crate::request::{
    ChangeError, CompactError, ControlError, CreateGroupError, EntriesError, NotProposed, ProposeError, ReadError,
    RestartError, Unavailable, Unknown,
};
use Remedy::{GiveUp, Redirect, Retry, RetryAfter};
use raftyard_raft::NodeId;
use std::time::Duration;

/// What a caller can do about an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Remedy {
    /// Repeating the request is unsafe, or would fail again.
    GiveUp,
    Retry,
    RetryAfter(Duration),
    /// Repeat the request on the leader.
    Redirect(Option<NodeId>),
}

/// Defines an error's cause and remedy with the arms of a `match`, and derives the public methods from them.
macro_rules! diagnoses {
    ($($error:ty { $($pattern:pat => $diagnosis:expr,)+ })+) => {$(
        impl $error {
            /// Returns the cause of the error.
            #[must_use]
            pub fn root_cause(&self) -> Cause {
                self.diagnosis().0
            }

            /// Returns whether it is both safe and useful to repeat the request.
            ///
            /// This is true if a repeated request cannot take effect twice and the cause is temporary, such as an election or a
            /// full queue. If [`leader`](Self::leader) names a node, repeat the request there. This is false if the request
            /// could take effect twice, or if it would fail in the same way until the program or an operator intervenes.
            #[must_use]
            pub fn is_retryable(&self) -> bool {
                self.diagnosis().1 != GiveUp
            }

            /// Returns the suggested delay before a retry, if the request was rejected because of overload and the error has an
            /// estimate.
            #[must_use]
            pub fn retry_after(&self) -> Option<Duration> {
                if let RetryAfter(delay) = self.diagnosis().1 { Some(delay) } else { None }
            }

            /// Returns the leader's node, if the request must go to the leader and the error names it.
            #[must_use]
            pub fn leader(&self) -> Option<NodeId> {
                if let Redirect(leader) = self.diagnosis().1 { leader } else { None }
            }

            fn diagnosis(&self) -> (Cause, Remedy) {
                match *self {
                    $($pattern => $diagnosis,)+
                }
            }
        }
    )+};
}

diagnoses! {
    Unavailable {
        Self::Overloaded(overload) => (Cause::Overloaded, RetryAfter(overload.retry_after)),
        Self::NoSuchGroup => (Cause::NoSuchGroup, GiveUp),
        Self::GroupFailed => (Cause::ReplicaStopped, GiveUp),
        Self::WalFailed => (Cause::WalFailed, GiveUp),
        Self::Stopped => (Cause::Stopped, GiveUp),
    }
    NotProposed {
        Self::NotLeader { leader } => (Cause::NotLeader, Redirect(leader)),
        Self::Overloaded(overload) => (Cause::Overloaded, RetryAfter(overload.retry_after)),
        Self::Transferring => (Cause::InProgress, Retry),
        Self::Superseded => (Cause::LeaderChanged, Retry),
        Self::DiskFull => (Cause::DiskFull, Retry),
        Self::TooLarge { .. } => (Cause::TooLarge, GiveUp),
        Self::NoSuchGroup => (Cause::NoSuchGroup, GiveUp),
        Self::WalFailed => (Cause::WalFailed, GiveUp),
        Self::GroupFailed => (Cause::ReplicaStopped, GiveUp),
        Self::ShuttingDown => (Cause::Stopped, GiveUp),
    }
    ProposeError {
        Self::NotProposed(reason) => reason.diagnosis(),
        Self::Unknown(reason) => (unknown_outcome(reason), GiveUp),
    }
    ReadError {
        Self::NotLeader { leader } => (Cause::NotLeader, Redirect(leader)),
        Self::NoCommitYet | Self::NoLease => (Cause::NotReady, Retry),
        Self::LeaderChanged => (Cause::LeaderChanged, Retry),
        Self::TimedOut => (Cause::TimedOut, Retry),
        Self::LeasesOff => (Cause::InvalidSettings, GiveUp),
        Self::Unavailable(reason) => reason.diagnosis(),
    }
    NotHandled {
        Self::NoLeader | Self::LeaderUnavailable { .. } => (Cause::NoLeader, Retry),
        Self::Unreachable(_) => (Cause::Unreachable, Retry),
        // The target may be starting or restarting.
        Self::NoReceiver(_) => (Cause::Unsupported, Retry),
        Self::ShuttingDown(_) => (Cause::Unreachable, Retry),
        Self::QueueFull { retry_after, .. } => (Cause::Overloaded, RetryAfter(retry_after)),
        Self::Removed => (Cause::NoSuchGroup, GiveUp),
        Self::UnknownNode(_) => (Cause::UnknownNode, GiveUp),
        Self::OlderRelease(_) => (Cause::Unsupported, GiveUp),
        Self::TooLarge { .. } => (Cause::TooLarge, GiveUp),
        Self::Unavailable(reason) => reason.diagnosis(),
    }
    CallError {
        Self::NotHandled(reason) => reason.diagnosis(),
        Self::NoReply(reason) => (missing_reply(reason).0, GiveUp),
    }
    ForwardError<ProposeError> {
        Self::NotHandled(reason) => reason.diagnosis(),
        Self::NoReply(reason) => (missing_reply(reason).0, GiveUp),
        Self::Failed { error, .. } => error.diagnosis(),
    }
    ForwardError<ReadError> {
        Self::NotHandled(reason) => reason.diagnosis(),
        Self::NoReply(reason) => missing_reply(reason),
        Self::Failed { error, .. } => error.diagnosis(),
    }
    ChangeError {
        Self::Unknown(reason) => (unknown_outcome(reason), GiveUp),
        Self::NotProposed(reason) => reason.diagnosis(),
        Self::Pending { .. } => (Cause::InProgress, Retry),
        Self::NoCommitYet => (Cause::NotReady, Retry),
        Self::Configuration(_) => (Cause::InvalidRequest, GiveUp),
        Self::UnknownNode(_) => (Cause::UnknownNode, GiveUp),
        Self::Outdated { .. } | Self::MajorityAvailable | Self::NoMembers => (Cause::Conflict, GiveUp),
        Self::Campaign(error) => error.diagnosis(),
    }
    ControlError {
        Self::Unavailable(reason) => reason.diagnosis(),
        Self::NotLeader { leader } => (Cause::NotLeader, Redirect(leader)),
        Self::LeaderChanged { leader } => (Cause::LeaderChanged, Redirect(leader)),
        Self::TransferInProgress { .. } | Self::MoveInProgress => (Cause::InProgress, Retry),
        Self::TimedOut => (Cause::TimedOut, Retry),
        Self::Promised { .. } => (Cause::NotReady, Retry),
        Self::Restless | Self::SnapshotInterrupted => (Cause::Interrupted, Retry),
        Self::NoMajority => (Cause::NoLeader, Retry),
        Self::RemovalDelayed => (Cause::RemovalDelayed, Retry),
        Self::TooManySnapshots => (Cause::Overloaded, Retry),
        Self::AlreadyLeads | Self::TargetNotVoter(_) | Self::NotVoter | Self::LastTerm => (Cause::Conflict, GiveUp),
        Self::StillMember { .. } | Self::HasState => (Cause::Conflict, GiveUp),
        Self::Restricted => (Cause::DataLost, GiveUp),
        Self::NoSuchCore { .. } => (Cause::InvalidRequest, GiveUp),
        Self::NoSnapshot => (Cause::Unsupported, GiveUp),
        Self::SnapshotRejected => (Cause::MachineFailed, GiveUp),
        Self::TaskLost => (Cause::Interrupted, GiveUp),
    }
    CompactError {
        Self::NotApplied { .. } | Self::NotDurable { .. } => (Cause::NotReady, Retry),
        Self::Overtaken => (Cause::InProgress, Retry),
        Self::Compacted { .. } => (Cause::Compacted, GiveUp),
        Self::MembersUnknown { .. } => (Cause::InvalidRequest, GiveUp),
        Self::NoSnapshot => (Cause::Unsupported, GiveUp),
        Self::Unavailable(reason) => reason.diagnosis(),
    }
    EntriesError {
        Self::Unreadable => (Cause::Storage, Retry),
        Self::Compacted { .. } => (Cause::Compacted, GiveUp),
        Self::Unavailable(reason) => reason.diagnosis(),
    }
    CreateGroupError {
        Self::Overloaded => (Cause::Overloaded, Retry),
        Self::DiskFull => (Cause::DiskFull, Retry),
        Self::Exists(_) | Self::Removed { .. } => (Cause::Conflict, GiveUp),
        Self::Joint | Self::ZeroReplica | Self::ZeroId | Self::NotMember { .. } => (Cause::InvalidRequest, GiveUp),
        Self::UnknownNode { .. } => (Cause::UnknownNode, GiveUp),
        Self::Machine { .. } | Self::NotEmpty(_) | Self::OtherHistory(_) => (Cause::MachineMismatch, GiveUp),
        Self::MachineFailed { .. } => (Cause::MachineFailed, GiveUp),
        Self::EngineTimedOut { .. } => (Cause::EngineTimedOut, Retry),
        Self::Forgetful { .. } => (Cause::DataLost, GiveUp),
        Self::WalFailed => (Cause::WalFailed, GiveUp),
        Self::Stopped => (Cause::Stopped, GiveUp),
    }
    CreateOrJoinError {
        Self::Undecided { .. } => (Cause::Unreachable, Retry),
        Self::NotReady { .. } => (Cause::NotReady, Retry),
        Self::Moved { .. } => (Cause::Conflict, GiveUp),
        Self::Nodes(_) => (Cause::InvalidRequest, GiveUp),
        Self::Create(error) => error.diagnosis(),
        Self::Unavailable(reason) => reason.diagnosis(),
    }
    RestartError {
        Self::InProgress => (Cause::InProgress, Retry),
        Self::NotFailed => (Cause::Conflict, GiveUp),
        Self::NotOpened => (Cause::NotReopened, GiveUp),
        Self::Unavailable(reason) => reason.diagnosis(),
    }
}

fn unknown_outcome(reason: Unknown) -> Cause {
    match reason {
        Unknown::TimedOut => Cause::TimedOut,
        Unknown::Stopped => Cause::Stopped,
        Unknown::WalFailed => Cause::WalFailed,
        Unknown::LeaderChanged => Cause::LeaderChanged,
        Unknown::GroupFailed => Cause::ReplicaStopped,
        Unknown::GroupRemoved => Cause::NoSuchGroup,
    }
}

/// The remedy applies only to requests that change nothing.
fn missing_reply(reason: NoReply) -> (Cause, Remedy) {
    match reason {
        NoReply::TimedOut(_) => (Cause::TimedOut, Retry),
        NoReply::ConnectionLost(_) => (Cause::Unreachable, Retry),
        NoReply::Discarded(_) => (Cause::Overloaded, Retry),
        NoReply::Dropped(_) => (Cause::Interrupted, GiveUp),
        NoReply::TooLarge { .. } => (Cause::TooLarge, GiveUp),
        NoReply::Invalid(_) => (Cause::Unsupported, GiveUp),
        NoReply::Stopped => (Cause::Stopped, GiveUp),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::request::{Limit, Overload};

    const NODE: NodeId = NodeId(2);

    #[test]
    fn write_with_an_unknown_outcome_is_not_retryable_but_a_read_is() {
        let unknown = ProposeError::Unknown(Unknown::LeaderChanged);
        assert!(!unknown.is_retryable() && !ForwardError::Failed { node: NODE, error: unknown }.is_retryable());
        assert!(!ChangeError::Unknown(Unknown::TimedOut).is_retryable());
        let lost = CallError::NoReply(NoReply::ConnectionLost(NODE));
        assert!(!lost.is_retryable() && !ForwardError::<ProposeError>::from(lost).is_retryable());
        assert!(ForwardError::<ReadError>::from(lost).is_retryable());
    }

    #[test]
    fn cause_leader_and_delay_are_found_in_nested_errors() {
        let nested = |reason| ForwardError::Failed { node: NodeId(3), error: ProposeError::NotProposed(reason) };
        let redirect = nested(NotProposed::NotLeader { leader: Some(NODE) });
        assert_eq!((redirect.is_retryable(), redirect.leader(), redirect.retry_after()), (true, Some(NODE), None));

        let delay = Duration::from_millis(7);
        let busy = nested(NotProposed::Overloaded(Overload { limit: Limit::Proposals, retry_after: delay }));
        assert_eq!((busy.is_retryable(), busy.leader(), busy.retry_after()), (true, None, Some(delay)));
        assert_eq!([redirect.root_cause(), busy.root_cause()], [Cause::NotLeader, Cause::Overloaded]);
        assert!(!nested(NotProposed::ShuttingDown).is_retryable());
    }
}
