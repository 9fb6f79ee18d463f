//! Checks that every error type of the library can be boxed, sent to another thread and propagated, as `anyhow` requires. Also checks
//! the advice of errors that are hard to provoke.

use raftyard::errors::{ChangeError, ControlError, RestartError};
use raftyard::{Commands, GroupId, Node, NodeId, Responses, StateMachine};
use std::error::Error;

/// Checks the trait bounds of each type at compile time, and lists the type names for the tests below.
macro_rules! errors {
    ($name:ident: $($error:path),* $(,)?) => {
        const $name: &[&str] = &[$({
            const fn is_error<E: Error + Send + Sync + 'static>() {}
            is_error::<$error>();
            stringify!($error)
        }),*];
    };
}

errors!(LIBRARY_ERRORS:
    raftyard::errors::BackupError,
    raftyard::errors::ChangeError,
    raftyard::errors::CompactError,
    raftyard::errors::ConfigurationError,
    raftyard::errors::ControlError,
    raftyard::errors::CoreLost,
    raftyard::errors::CreateGroupError,
    raftyard::errors::CreateGroupsError,
    raftyard::errors::CreateOrJoinError,
    raftyard::errors::EntriesError,
    raftyard::errors::Limit,
    raftyard::errors::NotProposed,
    raftyard::errors::OpenError,
    raftyard::errors::ProposeError,
    raftyard::errors::ReadError,
    raftyard::errors::RestartError,
    raftyard::errors::SessionError,
    raftyard::errors::SessionProposeError,
    raftyard::errors::Unavailable,
    raftyard::errors::Unknown,
    raftyard::errors::CallError,
    raftyard::errors::ForwardError<raftyard::errors::ProposeError>,
    raftyard::errors::NoReply,
    raftyard::errors::NotHandled,
);

#[cfg(feature = "beacon")]
errors!(BEACON_ERRORS:
    raftyard::beacon::AddressError,
    raftyard::beacon::BeaconConfigError,
    raftyard::beacon::BeaconLost,
    raftyard::beacon::ClientError,
    raftyard::beacon::EnvironmentError,
    raftyard::beacon::MemberIdError,
    raftyard::beacon::NodeAddressError,
    raftyard::beacon::PublishError,
    raftyard::beacon::ReplaceError,
    raftyard::beacon::StampError,
    raftyard::beacon::StartBeaconError,
    raftyard::beacon::StoreError,
    raftyard::beacon::TlsError,
);

/// Fails if a newly exported error type is missing from the list.
#[test]
fn every_error_of_the_library_is_checked() {
    let sources = concat!(include_str!("../../node/src/lib.rs"), include_str!("../../node/src/errors.rs"));
    let exported = sources.split(|letter: char| !letter.is_alphanumeric());
    for error in exported.filter(|word| word.ends_with("Error") && *word != "Error") {
        let mut paths = LIBRARY_ERRORS.iter().filter_map(|path| path.split('<').next());
        let is_listed = paths.any(|path| path.trim_end().ends_with(&format!("::{error}")));
        assert!(is_listed, "{error} is not on the list");
    }
}

#[cfg(feature = "beacon")]
#[test]
fn every_error_of_the_beacon_is_checked() {
    let exported = include_str!("../../beacon/src/lib.rs").split(|letter: char| !letter.is_alphanumeric());
    for error in exported.filter(|word| word.ends_with("Error") && *word != "Error") {
        assert!(BEACON_ERRORS.contains(&&*format!("raftyard::beacon::{error}")), "{error} is not on the list");
    }
}

struct Nothing;

impl StateMachine for Nothing {
    fn apply(&mut self, _: Commands<'_>, _: &mut Responses) {}
}

#[test]
fn open_error_propagates_as_a_boxed_error() {
    fn start() -> Result<Node, Box<dyn Error + Send + Sync>> {
        Ok(Node::builder(NodeId(0), "data").open(|_: GroupId| Nothing)?)
    }
    let error = start().expect_err("the node id is missing").to_string();
    assert!(error.contains("node = 0"), "{error}");
}

#[test]
fn temporary_conflicts_are_retryable() {
    assert!(RestartError::InProgress.is_retryable() && !RestartError::NotOpened.is_retryable());
    let promised = ControlError::Promised { until: Default::default() };
    for (reason, is_retryable) in [(promised, true), (ControlError::NotVoter, false)] {
        assert_eq!(ChangeError::Campaign(reason).is_retryable(), is_retryable, "{reason}");
    }
}

#[test]
fn transfer_without_a_known_winner_does_not_claim_that_another_node_leads() {
    let text = |leader| ControlError::LeaderChanged { leader }.to_string();
    assert_eq!(text(Some(NodeId(2))), "node 2 became the leader instead of the target");
    assert_eq!(text(None), "this node lost its leadership, and no new leader is known yet");
}
