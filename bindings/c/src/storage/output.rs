//! Collects what a callback returns.

use super::partitions::ForeignPartitions;
use crate::codes::{Code, RAFTYARD_DECLINED, RAFTYARD_MACHINE_FAILED, RAFTYARD_OK};
use crate::error::{Error, Result, guard, required};
use crate::values::{Slice, Text, array};
use raftyard_cluster::StoreErrorKind;
use raftyard_cluster::conformance::Storage;
use raftyard_node::Bytes;
use raftyard_node::machine::Closing;
use raftyard_node::store::{FileSink, FileSource};
use std::io;

/// Stored data is corrupt or missing. A cluster quarantines the replica whose data the callback has read.
pub const RAFTYARD_STORE_CORRUPT: u32 = 1;
/// The disk is full, and the stored data is intact.
pub const RAFTYARD_STORE_NO_SPACE: u32 = 2;
/// The query is invalid, and would fail on every replica. A cluster fails only that request.
pub const RAFTYARD_STORE_BAD_QUERY: u32 = 3;
/// The command fails on every replica, and the `apply` callback of a partition store has undone its writes. The batch
/// continues, and only that request fails.
pub const RAFTYARD_STORE_BAD_COMMAND: u32 = 4;
/// The application is closing its storage, and has skipped the call. The replica stops as after any other failure, but
/// the node logs that as information and not as an error.
pub const RAFTYARD_STORE_CLOSING: u32 = 5;
/// The command would add data although the request has `is_full`, and the `apply` callback has undone its writes. The
/// batch continues, and only that request fails, with `RAFTYARD_DISK_FULL`.
pub const RAFTYARD_STORE_PARTITION_FULL: u32 = 6;

/// Receives the results of one callback, and is valid until that callback returns. Its functions copy their arguments.
/// If one of them fails, the callback fails too, so you need not check their codes. Only one thread at a
/// time may use it.
#[derive(Default)]
pub struct Output {
    pub(super) data: Vec<u8>,
    /// The responses by slot. The list is empty while all responses are.
    pub(super) responses: Vec<Bytes>,
    pub(super) writes_hash: Option<u64>,
    pub(super) written_bytes: Option<usize>,
    commands: usize,
    /// Whether the callback can fail for some groups and succeed for the others.
    has_groups: bool,
    is_chunk: bool,
    rare: Option<Box<RareResults>>,
}

#[derive(Default)]
pub(super) struct RareResults {
    error: Option<String>,
    error_kind: Option<StoreErrorKind>,
    is_closing: bool,
    pub(super) failed_groups: Vec<(u64, String)>,
    pub(super) records: Vec<(Bytes, Bytes)>,
    pub(super) file_source: Option<FileSource>,
    pub(super) file_sink: Option<FileSink>,
    pub(super) partition_store: Option<ForeignPartitions>,
    /// A store or a factory of engines.
    pub(super) storage: Option<Storage>,
}

/// Appends to the bytes that the callback returns, such as the response to a query or a chunk of a snapshot.
#[unsafe(no_mangle)]
pub extern "C" fn raftyard_output_write(output: Option<&mut Output>, data: Slice) -> Code {
    update(output, |output| data.read("data").map(|data| output.data.extend_from_slice(data)))
}

/// Sets the response to the `raftyard_command` that has this `slot`. The default response is empty.
#[unsafe(no_mangle)]
pub extern "C" fn raftyard_output_respond(output: Option<&mut Output>, slot: usize, response: Slice) -> Code {
    update(output, |output| output.respond(slot, response.copy("response")?))
}

/// Sets the responses of the first `count` slots at once, for languages in which a call is expensive. `responses`
/// contains them one after another, and `sizes` has their lengths.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftyard_output_respond_all(
    output: Option<&mut Output>,
    responses: Slice,
    sizes: *const usize,
    count: usize,
) -> Code {
    // SAFETY: the caller passes an array of this length.
    let sizes = unsafe { array("sizes", sizes, count) };
    update(output, |output| {
        let (mut responses, sizes) = (responses.copy("responses")?, sizes?);
        if sizes.iter().try_fold(responses.len(), |rest, size| rest.checked_sub(*size)) != Some(0) {
            return Err(Error::argument("sizes must add up to the size of responses"));
        }
        sizes.iter().enumerate().try_for_each(|(slot, size)| output.respond(slot, responses.split_to(*size)))
    })
}

/// Reports a hash of the command's writes, in the `apply` callback of a partition store. The cluster then notices
/// within seconds if replicas write different data. Equal writes must give equal hashes on all nodes, however the
/// commands are batched.
#[unsafe(no_mangle)]
pub extern "C" fn raftyard_output_report_writes(output: Option<&mut Output>, hash: u64) -> Code {
    update(output, |output| {
        output.writes_hash = Some(hash);
        Ok(())
    })
}

/// Reports about how many bytes the batch has written so far, in the `apply` callback of a partition store. When that
/// reaches 4 MiB, the cluster commits the batch and continues in a new one. It also admits only as many commands as the
/// store would write soon.
#[unsafe(no_mangle)]
pub extern "C" fn raftyard_output_report_written_bytes(output: Option<&mut Output>, bytes: usize) -> Code {
    update(output, |output| {
        output.written_bytes = Some(bytes);
        Ok(())
    })
}

/// Adds a record to the result of the `records` callback.
#[unsafe(no_mangle)]
pub extern "C" fn raftyard_output_add_record(output: Option<&mut Output>, key: Slice, value: Slice) -> Code {
    update(output, |output| {
        output.rare().records.push((key.copy("key")?, value.copy("value")?));
        Ok(())
    })
}

/// Fails the callback, and returns `RAFTYARD_MACHINE_FAILED` for it to return. The message appears in the status and in
/// the log.
#[unsafe(no_mangle)]
pub extern "C" fn raftyard_output_fail(output: Option<&mut Output>, message: Text) -> Code {
    update(output, |_| Err(Error::new(RAFTYARD_MACHINE_FAILED, message.read_lossy())))
}

/// Like `raftyard_output_fail`, but also reports what went wrong. `kind` is a `RAFTYARD_STORE_` constant. Without a
/// kind, a cluster must find the cause from evidence, which takes longer. The code that a callback returns never selects
/// a kind. On a node whose groups you manage, the failure stops the same replicas as any other failure.
#[unsafe(no_mangle)]
pub extern "C" fn raftyard_output_fail_as(output: Option<&mut Output>, kind: u32, message: Text) -> Code {
    update(output, |output| {
        let message = message.read_lossy();
        if kind == RAFTYARD_STORE_CLOSING {
            // Only the first failure of a callback counts.
            let rare = output.rare();
            rare.is_closing |= rare.error.is_none();
            return Err(Error::new(RAFTYARD_MACHINE_FAILED, message));
        }

        let kind = match kind {
            RAFTYARD_STORE_CORRUPT => StoreErrorKind::Corrupt,
            RAFTYARD_STORE_NO_SPACE => StoreErrorKind::NoSpace,
            RAFTYARD_STORE_BAD_QUERY => StoreErrorKind::BadQuery,
            RAFTYARD_STORE_BAD_COMMAND => StoreErrorKind::BadCommand,
            RAFTYARD_STORE_PARTITION_FULL => StoreErrorKind::PartitionFull,
            _ => return Err(Error::argument(format!("{message} (its kind {kind} is not a RAFTYARD_STORE_ constant)"))),
        };

        output.rare().error_kind.get_or_insert(kind);
        Err(Error::new(RAFTYARD_MACHINE_FAILED, message))
    })
}

/// Stops only one group's replica, in the `apply` callback of `raftyard_store_callbacks`. Write neither its data nor
/// its position. In any other callback, this is the same as `raftyard_output_fail`.
#[unsafe(no_mangle)]
pub extern "C" fn raftyard_output_fail_group(output: Option<&mut Output>, group: u64, message: Text) -> Code {
    update(output, |output| {
        if !output.has_groups {
            return Err(Error::new(RAFTYARD_MACHINE_FAILED, message.read_lossy()));
        }
        output.rare().failed_groups.push((group, message.read_lossy()));
        Ok(())
    })
}

pub(super) fn update(output: Option<&mut Output>, change: impl FnOnce(&mut Output) -> Result<()>) -> Code {
    guard(|| {
        let output = required("output", output)?;
        change(output).inspect_err(|error| _ = output.rare().error.get_or_insert_with(|| error.message.clone()))
    })
}

pub(super) fn failure(kind: Option<StoreErrorKind>, message: String) -> io::Error {
    match kind {
        Some(kind) => kind.error(message),
        None => io::Error::other(message),
    }
}

impl Output {
    pub(super) fn for_commands(commands: usize) -> Output {
        Output { commands, ..Output::default() }
    }

    pub(super) fn for_groups(commands: usize) -> Output {
        Output { has_groups: true, ..Output::for_commands(commands) }
    }

    /// The output of a source's `next`.
    pub(super) fn for_chunk() -> Output {
        Output { is_chunk: true, ..Output::default() }
    }

    /// Runs a callback. `call` returns `None` if the callback is null.
    pub(super) fn collect(
        name: &str,
        mut output: Output,
        call: impl FnOnce(&mut Output) -> Option<Code>,
    ) -> io::Result<Option<Output>> {
        match (call(&mut output), output.rare.as_mut().and_then(|rare| rare.error.take())) {
            (_, Some(message)) => {
                let message = format!("the callback {name} has failed: {message}");
                let rare = output.rare();
                Err(if rare.is_closing {
                    io::Error::other(Closing(message))
                } else {
                    failure(rare.error_kind, message)
                })
            }
            (Some(RAFTYARD_OK), None) => Ok(Some(output)),
            (Some(RAFTYARD_DECLINED), None)
                if output.is_chunk && (!output.data.is_empty() || output.rare.is_some()) =>
            {
                Err(io::Error::other(
                    "the callback next has written a chunk and then declined; return RAFTYARD_OK with it",
                ))
            }
            (None | Some(RAFTYARD_DECLINED), None) => Ok(None),
            (Some(code), None) => Err(io::Error::other(format!("the callback {name} has returned the code {code}"))),
        }
    }

    pub(super) fn rare(&mut self) -> &mut RareResults {
        self.rare.get_or_insert_default()
    }

    pub(super) fn failed_groups(&self) -> &[(u64, String)] {
        self.rare.as_ref().map_or(&[], |rare| &rare.failed_groups)
    }

    pub(super) fn into_bytes(self) -> Bytes {
        self.data.into()
    }

    fn respond(&mut self, slot: usize, response: Bytes) -> Result<()> {
        if slot >= self.commands {
            let problem = format!("slot {slot} is not one of this callback's {} slots", self.commands);
            return Err(Error::argument(
                problem + "; pass the slot of a raftyard_command, or use raftyard_output_write",
            ));
        }
        if slot >= self.responses.len() && !response.is_empty() {
            self.responses.resize(self.commands, Bytes::new());
        }
        if let Some(own) = self.responses.get_mut(slot) {
            *own = response;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codes::{RAFTYARD_CORRUPT, RAFTYARD_DISK_FULL, RAFTYARD_INVALID_ARGUMENT};

    fn kind_of(callback: impl FnOnce(&mut Output) -> Code) -> Option<StoreErrorKind> {
        let result = Output::collect("read", Output::default(), |output| Some(callback(output)));
        StoreErrorKind::of(&result.err().unwrap())
    }

    #[test]
    fn a_callback_reports_the_kind_of_its_failure() {
        let fail_as = |kind| kind_of(|output| raftyard_output_fail_as(Some(output), kind, Text::default()));

        assert_eq!(fail_as(RAFTYARD_STORE_CORRUPT), Some(StoreErrorKind::Corrupt));
        assert_eq!(fail_as(RAFTYARD_STORE_NO_SPACE), Some(StoreErrorKind::NoSpace));
        assert_eq!(fail_as(RAFTYARD_STORE_BAD_QUERY), Some(StoreErrorKind::BadQuery));
        assert_eq!(fail_as(RAFTYARD_STORE_BAD_COMMAND), Some(StoreErrorKind::BadCommand));
        assert_eq!(fail_as(RAFTYARD_STORE_PARTITION_FULL), Some(StoreErrorKind::PartitionFull));
        assert_eq!(fail_as(0), None);
    }

    #[test]
    fn a_callback_reports_that_its_storage_is_closing() {
        let close =
            |output: &mut Output| Some(raftyard_output_fail_as(Some(output), RAFTYARD_STORE_CLOSING, Text::default()));
        let error = Output::collect("apply", Output::default(), close).err().unwrap();

        assert_eq!(StoreErrorKind::of(&error), None);
        assert!(error.downcast::<Closing>().is_ok());
    }

    #[test]
    fn a_returned_code_or_a_plain_failure_has_no_kind() {
        assert_eq!(kind_of(|output| raftyard_output_fail(Some(output), Text::default())), None);

        for code in [1, RAFTYARD_CORRUPT, RAFTYARD_DISK_FULL, RAFTYARD_INVALID_ARGUMENT] {
            assert_eq!(kind_of(|_| code), None);
        }
    }
}
