//! The error types of the library.
//!
//! Startup, proposals, reads and a few other requests have their own error types, such as [`OpenError`], [`ProposeError`] and
//! [`ReadError`]. The administrative requests share [`ControlError`]. The other types appear inside those errors, for programs that
//! need to inspect the cause.
//!
//! Most callers need only the methods that the errors of requests share: [`is_retryable`](ProposeError::is_retryable),
//! [`retry_after`](ProposeError::retry_after), [`leader`](ProposeError::leader) and [`root_cause`](ProposeError::root_cause). The errors of
//! startup and shutdown also have a [`Cause`].

pub use crate::backup::BackupError;
pub use crate::node::create_groups::CreateGroupsError;
pub use crate::sessions::client::SessionProposeError;
pub use crate::startup::error::OpenError;
pub use raftyard_raft::ConfigurationError;
pub use raftyard_runtime::call::{CallError, ForwardError, NoReply, NotHandled};
pub use raftyard_runtime::cause::Cause;
pub use raftyard_runtime::driver::CoreLost;
pub use raftyard_runtime::founding::CreateOrJoinError;
pub use raftyard_runtime::request::{
    ChangeError, CompactError, ControlError, CreateGroupError, EntriesError, Limit, NotProposed, Overload,
    ProposeError, ReadError, RestartError, Unavailable, Unknown,
};
pub use raftyard_runtime::session::SessionError;
