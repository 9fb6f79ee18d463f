//! The methods `is_retryable`, `retry_after` and `leader`, which the errors of all requests have.

use crate::call::{CallError, ForwardError, NoReply, NotHandled};
use crate::consistency::VerifyError;
use crate::request::{
    CampaignError, ChangeError, ChangeIfError, CompactError, CreateGroupError, EntriesError, ForceError, MoveError,
    NotChanged, NotProposed, ProposeError, ReadError, RemoveError, RestartError, SnapshotError, TransferError,
    Unavailable,
};
use raftyard_raft::NodeId;
use std::time::Duration;

/// What a caller can do about an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Remedy {
    /// Repeating the request is unsafe, or would fail again.
    None,
    Retry,
    RetryAfter(Duration),
    /// Repeat the request on the leader.
    Redirect(Option<NodeId>),
}

/// Defines an error's remedy with the arms of a `match`, and derives the public methods from it.
macro_rules! remedies {
    ($($error:ty { $($pattern:pat => $remedy:expr,)+ })+) => {$(
        impl $error {
            /// Returns whether it is both safe and useful to repeat the request.
            ///
            /// This is true if the request changed nothing and the cause is temporary, such as an election or a full queue.
            /// If [`leader`](Self::leader) names a node, repeat the request there. This is false if the request may have
            /// taken effect, or if it would fail in the same way until the program or an operator intervenes.
            #[must_use]
            pub fn is_retryable(&self) -> bool {
                self.remedy() != Remedy::None
            }

            /// Returns the suggested delay before a retry, if the request was rejected because of overload.
            #[must_use]
            pub fn retry_after(&self) -> Option<Duration> {
                if let Remedy::RetryAfter(delay) = self.remedy() { Some(delay) } else { None }
            }

            /// Returns the leader's node, if the request must go to the leader and the error names it.
            #[must_use]
            pub fn leader(&self) -> Option<NodeId> {
                if let Remedy::Redirect(leader) = self.remedy() { leader } else { None }
            }

            fn remedy(&self) -> Remedy {
                match *self {
                    $($pattern => $remedy,)+
                }
            }
        }
    )+};
}

remedies! {
    Unavailable {
        Self::Overloaded(overload) => Remedy::RetryAfter(overload.retry_after),
        Self::NoSuchGroup | Self::GroupFailed | Self::WalFailed | Self::Stopped => Remedy::None,
    }
    NotProposed {
        Self::NotLeader { leader } => Remedy::Redirect(leader),
        Self::Overloaded(overload) => Remedy::RetryAfter(overload.retry_after),
        Self::Transferring | Self::Superseded | Self::DiskFull => Remedy::Retry,
        Self::TooLarge { .. } | Self::NoSuchGroup | Self::WalFailed | Self::GroupFailed | Self::ShuttingDown => Remedy::None,
    }
    ProposeError {
        Self::NotProposed(reason) => reason.remedy(),
        Self::Unknown(_) => Remedy::None,
    }
    ReadError {
        Self::NotLeader { leader } => Remedy::Redirect(leader),
        Self::NoCommitYet | Self::NoLease | Self::LeaderChanged | Self::TimedOut => Remedy::Retry,
        Self::LeasesOff => Remedy::None,
        Self::Unavailable(reason) => reason.remedy(),
    }
    NotHandled {
        Self::NoLeader | Self::LeaderUnavailable { .. } | Self::Unreachable(_) => Remedy::Retry,
        // The target may be starting or restarting.
        Self::NoReceiver(_) | Self::ShuttingDown(_) => Remedy::Retry,
        Self::QueueFull { retry_after, .. } => Remedy::RetryAfter(retry_after),
        Self::Removed | Self::UnknownNode(_) | Self::OlderRelease(_) | Self::TooLarge { .. } => Remedy::None,
        Self::Unavailable(reason) => reason.remedy(),
    }
    CallError {
        Self::NotHandled(reason) => reason.remedy(),
        Self::NoReply(_) => Remedy::None,
    }
    ForwardError<ProposeError> {
        Self::NotHandled(reason) => reason.remedy(),
        Self::NoReply(_) => Remedy::None,
        Self::Failed { error, .. } => error.remedy(),
    }
    ForwardError<ReadError> {
        Self::NotHandled(reason) => reason.remedy(),
        Self::NoReply(NoReply::TimedOut(_) | NoReply::ConnectionLost(_) | NoReply::Discarded(_)) => Remedy::Retry,
        Self::NoReply(_) => Remedy::None,
        Self::Failed { error, .. } => error.remedy(),
    }
    NotChanged {
        Self::NotProposed(reason) => reason.remedy(),
        Self::Pending { .. } | Self::NoCommitYet => Remedy::Retry,
        Self::Configuration(_) | Self::UnknownNode(_) => Remedy::None,
    }
    ChangeError {
        Self::NotChanged(reason) => reason.remedy(),
        Self::Unknown(_) => Remedy::None,
    }
    ChangeIfError {
        Self::Changed { .. } => Remedy::None,
        Self::Change(error) => error.remedy(),
    }
    TransferError {
        Self::NotLeader { leader } | Self::LeaderChanged { leader } => Remedy::Redirect(leader),
        Self::InProgress { .. } | Self::TimedOut => Remedy::Retry,
        Self::AlreadyLeads | Self::NotVoter(_) => Remedy::None,
        Self::Unavailable(reason) => reason.remedy(),
    }
    VerifyError {
        Self::NotLeader { leader } => Remedy::Redirect(leader),
        Self::Unavailable(reason) => reason.remedy(),
    }
    CampaignError {
        Self::Refused(raftyard_raft::CampaignError::Promised { .. }) => Remedy::Retry,
        Self::Refused(_) => Remedy::None,
        Self::Unavailable(reason) => reason.remedy(),
    }
    ForceError {
        Self::Refused(_) | Self::Unknown(_) => Remedy::None,
        Self::Unavailable(reason) => reason.remedy(),
    }
    CompactError {
        Self::NotApplied { .. } | Self::NotDurable { .. } | Self::Overtaken => Remedy::Retry,
        Self::Compacted { .. } | Self::MembersUnknown { .. } | Self::NoSnapshot => Remedy::None,
        Self::Unavailable(reason) => reason.remedy(),
    }
    SnapshotError {
        Self::Busy | Self::Interrupted => Remedy::Retry,
        Self::None | Self::HasState | Self::Refused => Remedy::None,
        Self::Unavailable(reason) => reason.remedy(),
    }
    EntriesError {
        Self::Unreadable => Remedy::Retry,
        Self::Compacted { .. } => Remedy::None,
        Self::Unavailable(reason) => reason.remedy(),
    }
    CreateGroupError {
        Self::Overloaded | Self::DiskFull => Remedy::Retry,
        _ => Remedy::None,
    }
    RemoveError {
        Self::Member { .. } => Remedy::None,
        Self::Unavailable(reason) => reason.remedy(),
    }
    RestartError {
        Self::NotFailed | Self::InProgress | Self::NotOpened => Remedy::None,
        Self::Unavailable(reason) => reason.remedy(),
    }
    MoveError {
        Self::InProgress | Self::Restless => Remedy::Retry,
        Self::NoSuchCore { .. } => Remedy::None,
        Self::Unavailable(reason) => reason.remedy(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::request::{Limit, Overload, Unknown};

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
    fn leader_and_delay_are_found_in_nested_errors() {
        let nested = |reason: NotProposed| ChangeIfError::Change(ChangeError::NotChanged(reason.into()));
        let redirect = nested(NotProposed::NotLeader { leader: Some(NODE) });
        assert_eq!((redirect.is_retryable(), redirect.leader(), redirect.retry_after()), (true, Some(NODE), None));

        let delay = Duration::from_millis(7);
        let busy = nested(NotProposed::Overloaded(Overload { limit: Limit::Proposals, retry_after: delay }));
        assert_eq!((busy.is_retryable(), busy.leader(), busy.retry_after()), (true, None, Some(delay)));
        assert!(!nested(NotProposed::ShuttingDown).is_retryable());
    }
}
