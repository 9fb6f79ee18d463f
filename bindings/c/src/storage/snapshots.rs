//! The sources and the sinks of snapshots, which are the same for all kinds of storage.

use super::output::{Output, failure, update};
use super::partitions::Record;
use super::{demand, invoke, notify};
use crate::codes::Code;
use crate::error::{Error, Result, guard, required};
use crate::membership::GroupMembership;
use crate::values::{Arena, Position, Range, Slice, Text, array, free, give};
use raftyard_cluster::StoreErrorKind;
use raftyard_node::Bytes;
use raftyard_node::machine::{Base, Checksum, SnapshotSource};
use raftyard_node::store::{FileSink, FileSource};
use std::ffi::c_void;
use std::io;
use std::mem::MaybeUninit;
use std::os::unix::ffi::OsStrExt;
use std::sync::Arc;

/// Produces a snapshot in chunks. The library passes a zeroed struct to a `snapshot` or `checksum` callback, which
/// captures the data at that moment and fills the struct. The bytes that this callback writes to its own output are not
/// part of the chunks. Neither later commands nor a sink's `finish` may affect the chunks, because the library can still
/// read a source after the data was replaced. The library calls `free` whenever it is set, even if the callback fails.
/// This struct can grow.
#[derive(Debug, Default)]
#[repr(C)]
pub struct Source {
    state: *mut c_void,
    /// Writes the next chunk of about `bytes_max` bytes to `output`. Writing nothing ends the snapshot. If the chunk is
    /// not ready, write nothing and return `RAFTYARD_DECLINED` to be called again. If an iterator stops, check its
    /// status before you end the snapshot. After a failure, this callback is not called again.
    next: Option<unsafe extern "C" fn(state: *mut c_void, bytes_max: usize, output: *mut Output) -> Code>,
    /// Optional. If a store on another node receives the snapshot, this gets that store's reply before the first chunk
    /// is read.
    on_accepted: Option<unsafe extern "C" fn(state: *mut c_void, reply: Slice)>,
    /// Optional. This is the last call, and may come before the end of the snapshot.
    free: Option<unsafe extern "C" fn(state: *mut c_void)>,
}

/// Receives a snapshot. The library passes a zeroed struct to a `restore` callback, which fills it. A sink must not
/// change the live data before `finish`. The library calls `free` whenever it is set, even if the callback fails. This
/// struct can grow.
#[derive(Debug, Default)]
#[repr(C)]
pub struct Sink {
    state: *mut c_void,
    /// Receives the next chunk. The chunk boundaries may differ from those of the source.
    write: Option<unsafe extern "C" fn(state: *mut c_void, chunk: Slice, output: *mut Output) -> Code>,
    /// Replaces the live data with the snapshot in one atomic step. Only an engine must also fsync it.
    finish: Option<unsafe extern "C" fn(state: *mut c_void, install: *const Install, output: *mut Output) -> Code>,
    /// Optional. This is the last call, and also follows `finish`. Without `finish`, it must discard what was written.
    free: Option<unsafe extern "C" fn(state: *mut c_void)>,
}

/// What a sink stores together with the data of a snapshot. This struct can grow.
#[derive(Debug, Default)]
#[repr(C)]
pub struct Install {
    /// For a group, the position to store and to report from now on.
    pub(super) position: Position,
    /// For a group, its members at that position.
    pub(super) membership: *const GroupMembership,
    /// For a partition, the keys to delete first. They include the range of the snapshot.
    pub(super) replaced: Range,
    /// For a partition, the records to write.
    pub(super) records: *const Record,
    pub(super) record_count: usize,
    /// After `raftyard_output_receive_files`, the directory with the fsynced files. Move or link them, because the
    /// library deletes the directory after `finish`.
    pub(super) directory: Text,
}

/// A directory in which the files of snapshots arrive. Any thread can use it.
pub struct Staging(raftyard_node::store::Staging);

/// Creates a staging directory on the filesystem of your database, and deletes the transfers that a crash has left in
/// it.
#[unsafe(no_mangle)]
pub extern "C" fn raftyard_staging_new(directory: Text, staging: Option<&mut MaybeUninit<*mut Staging>>) -> Code {
    guard(|| {
        give("staging", staging, || Ok(Staging(raftyard_node::store::Staging::open(directory.path("directory")?)?)))
    })
}

/// Frees the handle. Transfers in progress do not need it.
#[unsafe(no_mangle)]
pub extern "C" fn raftyard_staging_free(staging: Option<Box<Staging>>) {
    free(staging);
}

/// Adds the files in `directory` to a snapshot, which then must consist only of files with distinct names. They must
/// not change, and may be hard links. THE LIBRARY DELETES THE DIRECTORY afterwards. Call this once in a `snapshot`
/// callback instead of setting `next`. If creating the files takes long, call it once in each `next` instead, until you
/// have no more files.
#[unsafe(no_mangle)]
pub extern "C" fn raftyard_output_send_files(output: Option<&mut Output>, directory: Text) -> Code {
    update(output, |output| {
        if output.rare().file_source.is_some() {
            return Err(Error::argument("a callback can send only one directory; send the others from next"));
        }
        output.rare().file_source = Some(FileSource::new(directory.path("directory")?)?);
        Ok(())
    })
}

/// Receives the files of `raftyard_output_send_files`. Call this in a `restore` callback instead of setting `write`.
/// `reusable` lists local files that never change. The sender skips those with the same content, unless the storage is
/// an engine.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftyard_output_receive_files(
    output: Option<&mut Output>,
    staging: Option<&Staging>,
    reusable: *const Text,
    count: usize,
) -> Code {
    // SAFETY: the caller passes an array of this length.
    let reusable = unsafe { array("reusable", reusable, count) };
    update(output, |output| {
        let paths = reusable?.iter().map(|path| path.path("a reusable path")).collect::<Result<Vec<_>>>()?;
        output.rare().file_sink = Some(required("staging", staging)?.0.receive(paths)?);
        Ok(())
    })
}

/// Delays the `release` of the storage that has created a source or a sink.
type Storage = Arc<dyn Send + Sync>;

pub(super) struct ForeignSource {
    files: Option<FileSource>,
    source: Source,
    /// The bytes that the callback has written while it created the source.
    pub(super) header: Bytes,
    /// The receiver's reply, for files that are created later.
    reply: Vec<u8>,
    /// The first failure. A failed iterator often looks exhausted afterwards, which would end the snapshot normally.
    failure: Option<(Option<StoreErrorKind>, String)>,
    _storage: Storage,
}

pub(super) struct ForeignSink {
    files: Option<FileSink>,
    sink: Sink,
    pub(super) reply: Bytes,
    _storage: Storage,
}

// SAFETY: the header states that callbacks run on any thread.
unsafe impl Send for Source {}
// SAFETY: as above.
unsafe impl Send for Sink {}

impl Drop for Source {
    fn drop(&mut self) {
        notify!(self.free, self.state);
    }
}

impl Drop for Sink {
    fn drop(&mut self) {
        notify!(self.free, self.state);
    }
}

impl ForeignSource {
    pub(super) fn new(
        storage: Storage,
        fill: impl FnOnce(*mut Source) -> io::Result<Option<Output>>,
    ) -> io::Result<Option<ForeignSource>> {
        let mut source = Source::default();
        let Some(mut output) = fill(&raw mut source)? else { return Ok(None) };
        let files = output.rare().file_source.take();
        if files.is_none() && source.next.is_none() {
            return Err(io::Error::other("the callback has returned a source without next"));
        }
        Ok(Some(ForeignSource {
            files,
            source,
            header: output.into_bytes(),
            reply: Vec::new(),
            failure: None,
            _storage: storage,
        }))
    }

    pub(super) fn into_checksum(self) -> Checksum {
        raftyard_cluster::checksum_of(Box::new(self))
    }

    fn read_chunk(&mut self, bytes_max: usize) -> io::Result<Option<Bytes>> {
        if let Some(files) = &mut self.files {
            let chunk = files.next(bytes_max)?;
            if chunk.is_some() || self.source.next.is_none() {
                return Ok(chunk);
            }
            self.files = None;
        }
        let Some(mut output) = invoke!(self.source, next(self.source.state, bytes_max), Output::for_chunk())? else {
            return Ok(Some(Bytes::new()));
        };
        let Some(mut files) = output.rare().file_source.take() else {
            return Ok(Some(output.into_bytes()).filter(|chunk| !chunk.is_empty()));
        };
        if !output.data.is_empty() {
            return Err(io::Error::other("the callback next has sent both bytes and files; put the bytes in a file"));
        }
        files.on_accepted(&self.reply);
        // An empty directory does not end the snapshot.
        Ok(Some(self.files.insert(files).next(bytes_max)?.unwrap_or_default()))
    }
}

impl SnapshotSource for ForeignSource {
    fn next(&mut self, bytes_max: usize) -> io::Result<Option<Bytes>> {
        if let Some((kind, message)) = &self.failure {
            return Err(failure(*kind, message.clone()));
        }

        self.read_chunk(bytes_max)
            .inspect_err(|error| self.failure = Some((StoreErrorKind::of(error), error.to_string())))
    }

    fn on_accepted(&mut self, reply: &[u8]) {
        self.reply = reply.to_vec();
        self.files.iter_mut().for_each(|files| files.on_accepted(reply));
        notify!(self.source.on_accepted, self.source.state, Slice::lend(reply));
    }
}

impl ForeignSink {
    pub(super) fn new(
        storage: Storage,
        fill: impl FnOnce(*mut Sink) -> io::Result<Option<Output>>,
    ) -> io::Result<Option<ForeignSink>> {
        let mut sink = Sink::default();
        let Some(mut output) = fill(&raw mut sink)? else { return Ok(None) };
        let files = output.rare().file_sink.take();
        let reply = files.as_ref().map_or_else(|| output.into_bytes(), FileSink::reply);
        Ok(Some(ForeignSink { files, sink, reply, _storage: storage }))
    }

    pub(super) fn write_chunk(&mut self, chunk: &[u8]) -> io::Result<()> {
        match &mut self.files {
            Some(files) => files.write(chunk),
            None => demand!(self.sink, write(self.sink.state, Slice::lend(chunk))).map(drop),
        }
    }

    pub(super) fn install_group(&mut self, base: &Base) -> io::Result<()> {
        let arena = &mut Arena::default();
        let membership = GroupMembership::lend(&base.configuration, base.configuration_index, None, arena);
        self.install(Install { position: base.position.into(), membership, ..Install::default() })
    }

    pub(super) fn install(&mut self, mut install: Install) -> io::Result<()> {
        let (files, mut arena) = (self.files.take().map(FileSink::finish).transpose()?, Arena::default());
        if let Some(files) = &files {
            install.directory = arena.text(files.path().as_os_str().as_bytes());
        }
        demand!(self.sink, finish(self.sink.state, &raw const install)).map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codes::RAFTYARD_OK;
    use crate::storage::output::{RAFTYARD_STORE_CORRUPT, raftyard_output_fail_as};

    /// Reports a failure if `bytes_max` is 1, but always returns like a source that has reached its end.
    unsafe extern "C" fn next(_: *mut c_void, bytes_max: usize, output: *mut Output) -> Code {
        if bytes_max == 1 {
            // SAFETY: the library passes a live output.
            raftyard_output_fail_as(unsafe { output.as_mut() }, RAFTYARD_STORE_CORRUPT, Text::default());
        }

        RAFTYARD_OK
    }

    #[test]
    fn a_failed_source_never_ends_normally() {
        let fill = |source: *mut Source| {
            // SAFETY: the library passes a live source.
            unsafe { (*source).next = Some(next) };
            Ok(Some(Output::default()))
        };
        let mut source = ForeignSource::new(Arc::new(()), fill).unwrap().unwrap();

        for bytes_max in [1, 2] {
            let error = source.next(bytes_max).unwrap_err();
            assert_eq!(StoreErrorKind::of(&error), Some(StoreErrorKind::Corrupt));
        }
    }
}
