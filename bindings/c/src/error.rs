//! Converts the errors and the panics of the Rust library to codes and messages.

use crate::codes::*;
use crate::last_error;
use crate::values::c_string;
use raftyard_cluster::{OperationError, Rejection, RequestError};
use raftyard_node::NodeId;
use raftyard_node::errors::*;
use std::ffi::c_char;
use std::fmt::Display;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

pub(crate) type Result<T> = std::result::Result<T, Error>;

#[derive(Clone, Debug, Default)]
pub(crate) struct Error {
    pub(crate) code: Code,
    pub(crate) message: String,
    pub(crate) is_retryable: bool,
    pub(crate) is_outcome_unknown: bool,
    pub(crate) leader: Option<NodeId>,
    pub(crate) retry_after: Option<Duration>,
}

/// Returns the message of the last function that has failed on this thread. The text is valid until another function
/// fails on it.
#[unsafe(no_mangle)]
pub extern "C" fn raftyard_last_error() -> *const c_char {
    last_error::get()
}

/// Runs the body of an entry point.
pub(crate) fn guard(body: impl FnOnce() -> Result<()>) -> Code {
    let Err(error) = catch_panic(body) else { return RAFTYARD_OK };
    last_error::set(&c_string(&error.message));
    error.code
}

pub(crate) fn catch_panic<T>(body: impl FnOnce() -> Result<T>) -> Result<T> {
    catch_unwind(AssertUnwindSafe(body)).unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<String>().map(String::as_str).or(panic.downcast_ref::<&str>().copied());
        let message = format!("Raftyard has panicked, which is a bug: {}", text.unwrap_or("no message"));
        Err(Error::new(RAFTYARD_PANICKED, message).unknown_if(true))
    })
}

pub(crate) fn required<T>(name: &str, pointer: Option<T>) -> Result<T> {
    pointer.ok_or_else(|| Error::argument(format!("{name} must not be null")))
}

impl Error {
    pub(crate) fn new(code: Code, message: impl Display) -> Error {
        Error { code, message: message.to_string(), ..Error::default() }
    }

    pub(crate) fn argument(message: impl Display) -> Error {
        Error::new(RAFTYARD_INVALID_ARGUMENT, message)
    }

    pub(crate) fn option(message: impl Display) -> Error {
        Error::new(RAFTYARD_INVALID_OPTION, message)
    }

    pub(crate) fn certificate(error: io::Error) -> Error {
        Error::new(RAFTYARD_CERTIFICATE, error)
    }

    pub(crate) fn stopped() -> Error {
        Error::new(RAFTYARD_STOPPED, "the node has been shut down")
    }

    pub(crate) fn retryable_if(self, is_retryable: bool) -> Error {
        Error { is_retryable, ..self }
    }

    pub(crate) fn unknown_if(self, is_outcome_unknown: bool) -> Error {
        Error { is_outcome_unknown, ..self }
    }

    /// Converts the error of a removal. Unlike the other administrative requests, a removal may take effect after its error.
    pub(crate) fn of_removal(error: ControlError) -> Error {
        let may_take_effect = matches!(
            error,
            ControlError::RemovalDelayed | ControlError::Unavailable(Unavailable::Stopped | Unavailable::WalFailed)
        );
        Error::from(error).unknown_if(may_take_effect)
    }
}

/// Converts errors that diagnose themselves. The pattern matches those after which the request may still have taken
/// effect.
macro_rules! diagnosed {
    ($($error:ty $(=> $unknown:pat)?,)*) => {$(
        impl From<$error> for Error {
            fn from(error: $error) -> Error {
                Error {
                    is_retryable: error.is_retryable(),
                    $(is_outcome_unknown: matches!(error, $unknown),)?
                    leader: error.leader(),
                    retry_after: error.retry_after(),
                    ..Error::new(code_of(error.root_cause()), &error)
                }
            }
        }
    )*};
}

diagnosed! {
    CallError => CallError::NoReply(_),
    ChangeError => ChangeError::Unknown(_),
    CompactError,
    ControlError,
    EntriesError,
    ForwardError<ProposeError> => ForwardError::NoReply(_) | ForwardError::Failed { error: ProposeError::Unknown(_), .. },
    ForwardError<ReadError>,
    ProposeError => ProposeError::Unknown(_),
    ReadError,
    RestartError,
    Unavailable,
}

impl From<CreateGroupError> for Error {
    fn from(error: CreateGroupError) -> Error {
        let code = match error {
            CreateGroupError::Exists(_) => RAFTYARD_EXISTS,
            // The C API uses the code for timeouts of engines only when a node starts or stops.
            CreateGroupError::EngineTimedOut { .. } => code_of(Cause::Overloaded),
            _ => code_of(error.root_cause()),
        };
        Error::new(code, error)
            .retryable_if(error.is_retryable())
            .unknown_if(matches!(error, CreateGroupError::WalFailed | CreateGroupError::Stopped))
    }
}

impl From<CreateOrJoinError> for Error {
    fn from(error: CreateOrJoinError) -> Error {
        if let CreateOrJoinError::Create(error @ CreateGroupError::EngineTimedOut { .. }) = error {
            return error.into();
        }

        let code = code_of(error.root_cause());
        Error { retry_after: error.retry_after(), ..Error::new(code, error) }
            .retryable_if(error.is_retryable())
            .unknown_if(matches!(code, RAFTYARD_STOPPED | RAFTYARD_WAL_FAILED))
    }
}

impl From<BackupError> for Error {
    fn from(error: BackupError) -> Error {
        match error {
            BackupError::Create(error) => error.into(),
            _ => Error::new(code_of(error.root_cause()), &error).retryable_if(error.is_retryable()),
        }
    }
}

impl From<OpenError> for Error {
    fn from(error: OpenError) -> Error {
        Error::new(code_of(error.root_cause()), error)
    }
}

impl From<CoreLost> for Error {
    fn from(error: CoreLost) -> Error {
        Error::new(code_of(error.root_cause()), error)
    }
}

impl From<io::Error> for Error {
    fn from(error: io::Error) -> Error {
        Error::new(
            if error.kind() == io::ErrorKind::StorageFull { RAFTYARD_DISK_FULL } else { RAFTYARD_STORAGE },
            error,
        )
    }
}

impl From<raftyard_cluster::OpenError> for Error {
    fn from(error: raftyard_cluster::OpenError) -> Error {
        match error {
            raftyard_cluster::OpenError::Node(error) => error.into(),
            raftyard_cluster::OpenError::Config(_) => Error::option(error),
            raftyard_cluster::OpenError::Store(_) => Error::new(RAFTYARD_MACHINE_FAILED, error),
            _ => Error::new(RAFTYARD_WRONG_DATA, error),
        }
    }
}

impl From<raftyard_cluster::BackupError> for Error {
    fn from(error: raftyard_cluster::BackupError) -> Error {
        match error {
            raftyard_cluster::BackupError::Cluster(error) => error.into(),
            raftyard_cluster::BackupError::Cancelled => Error::new(RAFTYARD_INTERRUPTED, error),
            _ => Error::new(RAFTYARD_STORAGE, error),
        }
    }
}

impl From<RequestError> for Error {
    fn from(error: RequestError) -> Error {
        Error { retry_after: error.retry_after(), ..Error::new(code_of(error.root_cause()), &error) }
            .retryable_if(error.is_retryable())
            .unknown_if(matches!(error, RequestError::Unknown(_)))
    }
}

impl From<OperationError> for Error {
    fn from(error: OperationError) -> Error {
        let code = match error {
            OperationError::Request(error) => return error.into(),
            OperationError::Rejected(Rejection::ClusterExists(_)) => RAFTYARD_EXISTS,
            OperationError::Rejected(Rejection::UnknownNode(_)) => RAFTYARD_UNKNOWN_NODE,
            OperationError::Rejected(Rejection::UpgradeIncomplete) => RAFTYARD_NOT_READY,
            OperationError::Rejected(Rejection::Stale(_) | Rejection::Conflict(_) | Rejection::Aborted) => {
                RAFTYARD_PARTITION_CHANGING
            }
            OperationError::Rejected(Rejection::KeyOutsideRange | Rejection::KeyTooLong(_) | Rejection::Invalid(_)) => {
                RAFTYARD_INVALID_ARGUMENT
            }
            OperationError::Rejected(_) => RAFTYARD_CONFLICT,
            _ => RAFTYARD_IN_PROGRESS,
        };
        Error::new(code, &error).retryable_if(error.is_retryable()).unknown_if(code == RAFTYARD_IN_PROGRESS)
    }
}
