//! The result of a request.

use crate::backups::BackupInfo;
use crate::cluster_status::{ClusterStatus, Partition};
use crate::codes::Code;
use crate::error::{Error, Result};
use crate::events::Event;
use crate::jobs::JobInfo;
use crate::log_line::LogLine;
use crate::partial_recovery::RecoveredRange;
use crate::ranges::Page;
use crate::requests::Entry;
use crate::status::{Comparison, GroupStatus};
use crate::values::{Arena, Slice, Text, free, id_or_zero, microseconds};
use raftyard_node::Bytes;
use raftyard_node::entries::{LogIndex, LogPosition};
use raftyard_node::requests::{Applied, Changed, Lease, ReadAnswer};
use std::mem::MaybeUninit;
use std::ptr;

/// The result of a request, or one item of a subscription. Each function names the fields that it sets, and the other
/// fields are zero, null or empty. This struct can grow.
#[derive(Debug, Default)]
#[repr(C)]
pub struct Fields {
    /// The token that you have passed with the queue.
    pub(crate) token: u64,
    pub(crate) code: Code,
    /// The request has failed, and repeating it is safe and may succeed.
    is_retryable: bool,
    /// The request has failed, but may have taken effect or may still do so. After any other error, a command was not
    /// applied.
    is_outcome_unknown: bool,
    /// This is an item of a subscription, and more results with this token will follow.
    pub(crate) has_more: bool,
    /// One line that describes the error.
    pub(crate) message: Text,
    /// After an error, the node that probably leads the group, or 0.
    pub(crate) node: u64,
    /// After an error, the recommended pause before a retry in microseconds, or 0.
    retry_after_us: u64,
    pub(crate) index: u64,
    pub(crate) term: u64,
    pub(crate) number: u64,
    data: Slice,
    /// The length of `groups`, `partitions`, `entries`, `jobs` or `recovered`.
    pub(crate) count: usize,
    pub(crate) groups: *const *const GroupStatus,
    pub(crate) partitions: *const *const Partition,
    pub(crate) entries: *const *const Entry,
    pub(crate) cluster: *const ClusterStatus,
    pub(crate) comparison: *const Comparison,
    pub(crate) event: *const Event,
    pub(crate) backup: *const BackupInfo,
    pub(crate) log_line: *const LogLine,
    pub(crate) page: *const Page,
    pub(crate) jobs: *const *const JobInfo,
    pub(crate) recovered: *const *const RecoveredRange,
}

/// A result and the memory to which it points. The fields come first, so that a pointer to them is a pointer to the
/// outcome.
#[derive(Default)]
#[repr(C)]
pub(crate) struct Outcome {
    pub(crate) fields: Fields,
    data: Bytes,
    arena: Arena,
}

// SAFETY: the pointers refer only to constants and to plain data that the outcome owns.
unsafe impl Send for Outcome {}

/// Frees a result that a blocking request has stored. Do not pass a result from a queue.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftyard_result_free(result: *mut Fields) {
    // SAFETY: the caller passes null, or the pointer to a boxed outcome that `Reply::deliver` has stored.
    free((!result.is_null()).then(|| unsafe { Box::from_raw(result.cast::<Outcome>()) }));
}

/// Stores the result of a function that is not a request in its optional output argument, or null if `run` fails.
pub(crate) fn give_result(
    output: Option<&mut MaybeUninit<*mut Fields>>,
    run: impl FnOnce() -> Result<Outcome>,
) -> Result<()> {
    let output = output.map(|output| output.write(ptr::null_mut()));
    let outcome = run()?;

    if let Some(output) = output {
        *output = Box::into_raw(Box::new(outcome)).cast();
    }
    Ok(())
}

impl Outcome {
    pub(crate) fn new(fill: impl FnOnce(&mut Fields, &mut Arena)) -> Outcome {
        Outcome::default().with(fill)
    }

    pub(crate) fn with(mut self, fill: impl FnOnce(&mut Fields, &mut Arena)) -> Outcome {
        fill(&mut self.fields, &mut self.arena);
        self
    }

    pub(crate) fn with_data(mut self, data: Bytes) -> Outcome {
        self.fields.data = Slice::lend(&data);
        self.data = data;
        self
    }
}

impl From<&Error> for Outcome {
    fn from(error: &Error) -> Outcome {
        Outcome::new(|fields, arena| {
            fields.code = error.code;
            fields.is_retryable = error.is_retryable;
            fields.is_outcome_unknown = error.is_outcome_unknown;
            fields.message = arena.text(&error.message);
            fields.node = id_or_zero(error.leader);
            fields.retry_after_us = microseconds(error.retry_after);
        })
    }
}

impl From<()> for Outcome {
    fn from((): ()) -> Outcome {
        Outcome::default()
    }
}

impl From<Bytes> for Outcome {
    fn from(data: Bytes) -> Outcome {
        Outcome::default().with_data(data)
    }
}

impl From<String> for Outcome {
    fn from(text: String) -> Outcome {
        Bytes::from(text).into()
    }
}

impl From<u64> for Outcome {
    fn from(number: u64) -> Outcome {
        Outcome::new(|fields, _| fields.number = number)
    }
}

impl From<Applied> for Outcome {
    fn from(Applied { index, term, response }: Applied) -> Outcome {
        Outcome::from(response).with(|fields, _| (fields.index, fields.term) = (index.0, term.0))
    }
}

impl From<ReadAnswer> for Outcome {
    fn from(ReadAnswer { index, response }: ReadAnswer) -> Outcome {
        Outcome::from(response).with(|fields, _| fields.index = index.0)
    }
}

impl From<Lease> for Outcome {
    fn from(Lease { term, remaining }: Lease) -> Outcome {
        Outcome::from(microseconds(Some(remaining))).with(|fields, _| fields.term = term.0)
    }
}

impl From<LogIndex> for Outcome {
    fn from(index: LogIndex) -> Outcome {
        Outcome::new(|fields, _| fields.index = index.0)
    }
}

impl From<LogPosition> for Outcome {
    fn from(position: LogPosition) -> Outcome {
        Outcome::from(position.index).with(|fields, _| fields.term = position.term.0)
    }
}

impl From<Changed> for Outcome {
    fn from(changed: Changed) -> Outcome {
        changed.index.into()
    }
}
