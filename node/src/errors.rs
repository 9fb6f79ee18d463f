//! The error types of the library.
//!
//! Each operation has its own error type, such as [`OpenError`], [`ProposeError`] or [`ReadError`]. The other types
//! appear inside those errors, for programs that need to inspect the cause.
//!
//! Most callers need only the methods that the errors of requests share: [`is_retryable`](ProposeError::is_retryable),
//! [`retry_after`](ProposeError::retry_after), [`leader`](ProposeError::leader) and [`root_cause`](ProposeError::root_cause). The errors of
//! startup and shutdown also have a [`Cause`].

pub use crate::backup::{BackupError, BackupGroupsError};
pub use crate::node::create_groups::CreateGroupsError;
#[cfg(feature = "executor")]
pub use crate::node::tasks::TaskLost;
pub use crate::sessions::client::SessionProposeError;
pub use crate::settings::config::ConfigError;
pub use crate::startup::error::OpenError;
pub use raftyard_raft::{ConfigurationError, DecodeError, RestoreError};
pub use raftyard_runtime::call::{CallError, ForwardError, NoReply, NotHandled};
pub use raftyard_runtime::cause::Cause;
pub use raftyard_runtime::consistency::VerifyError;
pub use raftyard_runtime::driver::CoreLost;
#[cfg(feature = "tls")]
pub use raftyard_runtime::driver::tls::CertificateError;
pub use raftyard_runtime::founding::CreateOrJoinError;
pub use raftyard_runtime::request::{
    CampaignError, ChangeError, ChangeIfError, CompactError, CreateGroupError, EntriesError, ForceError, Limit,
    MoveError, NotChanged, NotCreated, NotProposed, Overload, ProposeError, ReadError, RemoveError, RestartError,
    SnapshotError, TransferError, Unavailable, Unknown,
};
pub use raftyard_runtime::session::SessionError;

// The reasons why the protocol rejects a request.
pub use raftyard_raft::{CampaignError as NoCampaign, ForceError as NotForced};
