//! An in-memory disk that loses unsynced data in a crash, for the simulator and for tests.
//!
//! It tracks the files, their names, and which of them are durable. It executes the same operations as the real device,
//! either immediately ([`Disk`]) or in two steps ([`SimDisk::submit`], [`SimDisk::complete`]), so that a simulator
//! controls the timing and order of completions. It has no source of randomness: the caller supplies one for each
//! crash.
//!
//! A power failure ([`SimDisk::crash`]) has these effects:
//!
//! - Data that was fsynced survives.
//! - Each sector ([`SECTOR_BYTES`]) that was written since the last fsync, or that belongs to a write in flight,
//!   independently survives or is lost.
//! - Each creation, rename and removal since the directory's last fsync independently survives or is undone.
//!
//! Killing the process ([`SimDisk::kill`]) loses no completed operation, but makes nothing durable either.
//!
//! All other faults are disabled until a test enables them, and [`SimDisk::fault_counts`] counts them: failed operations,
//! writes that arrive after their process has exited, and a full disk.

mod capacity;
mod file;
mod image;
mod late_writes;
mod names;

use crate::io::{Directory, Disk, FileId, FilePath, IoError, IoId, IoOp, IoOutput, IoResult, WriteMode};
use file::SimFile;
use late_writes::LateWrite;
use names::Names;
use std::collections::BTreeMap;

/// The unit that a power failure keeps or loses atomically, in bytes.
pub const SECTOR_BYTES: usize = 512;

const ENOENT: i32 = 2;
const EIO: i32 = 5;
const ENOSPC: i32 = 28;
const EBADF: i32 = 9;

/// A simulated disk with the files of one node.
#[derive(Debug, Default)]
pub struct SimDisk {
    files: BTreeMap<Inode, SimFile>,
    names: Names,
    open: BTreeMap<FileId, Inode>,
    in_flight: Vec<(IoId, IoOp)>,
    next_inode: u64,
    next_file: u32,
    executed: u64,
    faults: Vec<Fault>,
    /// The maximum total size of all files.
    capacity: Option<u64>,
    /// Whether overwriting needs free space (copy-on-write).
    copies: bool,
    late: Vec<LateWrite>,
    late_allowed: bool,
    fault_counts: FaultCounts,
}

/// The number of times that each kind of fault occurred. Tests use it to check that they exercised every fault.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FaultCounts {
    /// Writes from killed processes that later reached a file that still existed.
    pub late_writes: u64,
    /// Files that could not be created or extended because the disk was full.
    pub full: u64,
    /// Writes that failed for lack of space although the file's blocks were already allocated.
    pub full_rewrites: u64,
    /// Writes that succeeded while their linked fsync did not.
    pub parted: u64,
}

/// Identifies a file independently of its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Inode(u64);

#[derive(Clone, Copy, Debug)]
struct Fault {
    target: FaultTarget,
    /// The number of matching operations that still succeed before the fault occurs.
    after: u64,
    errno: i32,
}

/// The operations that an injected fault can affect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FaultTarget {
    /// Any operation.
    Any,
    /// Writes and zeroing.
    Write,
    /// Syncs of files.
    Sync,
    /// Syncs of directories.
    SyncDirectory,
    /// Syncs that are linked to a write. The write succeeds and is readable, but is not durable.
    LinkedSync,
}

impl FaultTarget {
    fn hits(self, op: &IoOp) -> bool {
        match self {
            FaultTarget::Any => true,
            FaultTarget::Write => matches!(op, IoOp::Write { .. } | IoOp::Zero { .. }),
            FaultTarget::Sync => matches!(op, IoOp::Sync(_)),
            FaultTarget::SyncDirectory => matches!(op, IoOp::SyncDirectory(_)),
            FaultTarget::LinkedSync => {
                matches!(op, IoOp::Write { mode: WriteMode::LinkedSync | WriteMode::Adaptive, .. })
            }
        }
    }
}

impl SimDisk {
    /// Creates a disk with an empty root directory.
    #[must_use]
    pub fn new() -> SimDisk {
        SimDisk::default()
    }

    /// Returns a copy of the disk's current contents, without open files or operations in flight.
    #[must_use]
    pub fn copy(&self) -> SimDisk {
        SimDisk {
            files: self.files.clone(),
            names: self.names.clone(),
            next_inode: self.next_inode,
            next_file: self.next_file,
            capacity: self.capacity,
            copies: self.copies,
            late_allowed: self.late_allowed,
            ..SimDisk::default()
        }
    }

    /// Queues an operation. It has no visible effect until [`SimDisk::complete`].
    pub fn submit(&mut self, id: IoId, op: IoOp) {
        self.in_flight.push((id, op));
    }

    /// Returns the operations in flight, oldest first.
    pub fn in_flight(&self) -> impl Iterator<Item = IoId> + '_ {
        self.in_flight.iter().map(|(id, _)| *id)
    }

    /// Executes an operation in flight and returns its result.
    ///
    /// # Panics
    /// Panics if no operation with that id is in flight.
    pub fn complete(&mut self, id: IoId) -> IoResult {
        let place = self.in_flight.iter().position(|(known, _)| *known == id);
        let (_, op) = self.in_flight.remove(place.expect("the operation must be in flight"));
        self.run(op)
    }

    /// Simulates a power failure. Each random decision uses the lowest bit of one call to `random`.
    pub fn crash(&mut self, random: &mut impl FnMut() -> u64) {
        let mut keep = || random() & 1 == 1;
        for (_, op) in std::mem::take(&mut self.in_flight) {
            self.begin(op);
        }
        self.land_all_late_writes();
        self.names.crash(&mut keep);
        for file in self.files.values_mut() {
            file.crash(&mut keep);
        }
        self.open.clear();
        let named = self.names.inodes();
        self.files.retain(|inode, _| named.contains(inode));
    }

    /// Simulates killing the process without a power failure. Completed operations stay readable but do not become
    /// durable. Each operation in flight is either executed or dropped. For writes, this is decided per sector.
    pub fn kill(&mut self, random: &mut impl FnMut() -> u64) {
        let mut keep = || random() & 1 == 1;
        for (_, op) in std::mem::take(&mut self.in_flight) {
            match op {
                IoOp::Write { file, offset, buffer, .. } => {
                    if let Ok(inode) = self.inode(file) {
                        self.write_some(inode, offset, &buffer, &mut keep);
                    }
                }
                IoOp::Zero { file, offset, len } => {
                    let zeroes = vec![0; usize::try_from(len).expect("a simulated file fits memory")];
                    if let Ok(inode) = self.inode(file) {
                        self.write_some(inode, offset, &zeroes, &mut keep);
                    }
                }
                op => {
                    if keep() {
                        self.begin(op);
                    }
                }
            }
        }
        self.open.clear();
    }

    /// Makes one future operation that matches `target` fail with `errno`. The first `after` matching operations are not
    /// affected.
    ///
    /// A failed write may have reached any of its sectors. After a failed fsync, a later fsync does not make the
    /// affected data durable, because the operating system no longer considers it dirty.
    pub fn inject_fault(&mut self, target: FaultTarget, after: u64, errno: i32) {
        self.faults.push(Fault { target, after, errno });
    }

    /// Removes all injected faults that have not occurred yet.
    pub fn clear_faults(&mut self) {
        self.faults.clear();
    }

    /// Returns the number of operations executed so far.
    #[must_use]
    pub fn executed(&self) -> u64 {
        self.executed
    }

    /// Returns how often each kind of fault has occurred so far.
    #[must_use]
    pub fn fault_counts(&self) -> FaultCounts {
        self.fault_counts
    }

    /// Returns the files of a directory, as a reader sees them now.
    #[must_use]
    pub fn paths(&self, directory: Directory) -> Vec<FilePath> {
        let names = self.names.list(directory).unwrap_or_default();
        names.into_iter().map(|(name, _)| FilePath { directory, name }).collect()
    }

    /// Returns the content of a file, as a reader sees it now.
    #[must_use]
    pub fn content(&self, path: FilePath) -> Option<&[u8]> {
        let inode = self.names.find(path)?;
        self.files.get(&inode).map(SimFile::content)
    }

    /// Modifies a file directly and durably, to simulate corruption such as a flipped bit or truncation.
    ///
    /// # Panics
    /// Panics if the file does not exist.
    pub fn damage(&mut self, path: FilePath, change: impl FnMut(&mut Vec<u8>)) {
        let inode = self.names.find(path).expect("the file to damage exists");
        self.files.get_mut(&inode).expect("a named file has content").damage(change);
    }

    /// Makes these sectors unreadable until they are written again.
    ///
    /// # Panics
    /// Panics if the file does not exist.
    pub fn make_unreadable(&mut self, path: FilePath, offset: u64, len: usize) {
        let inode = self.names.find(path).expect("the file to damage exists");
        self.files.get_mut(&inode).expect("a named file has content").make_unreadable(offset, len);
    }

    fn fault(&mut self, op: &IoOp) -> Option<Fault> {
        let mut due = None;
        for (place, fault) in self.faults.iter_mut().enumerate() {
            if !fault.target.hits(op) {
                continue;
            }
            if fault.after == 0 && due.is_none() {
                due = Some(place);
            } else {
                fault.after = fault.after.saturating_sub(1);
            }
        }
        due.map(|place| self.faults.remove(place))
    }

    fn fail(&mut self, op: IoOp, fault: Fault) {
        match op {
            IoOp::Write { file, offset, buffer, .. } if fault.target == FaultTarget::LinkedSync => {
                if let Ok(file) = self.file(file) {
                    file.write(offset, &buffer);
                    self.fault_counts.parted += 1;
                }
            }
            IoOp::Write { file, offset, buffer, .. } => {
                if let Ok(file) = self.file(file) {
                    file.write_doomed(offset, &buffer);
                }
            }
            IoOp::Sync(file) => {
                if let Ok(file) = self.file(file) {
                    file.doom();
                }
            }
            _ => tracing::trace!(fault.errno, "a simulated operation failed without effect"),
        }
    }

    /// Applies an operation that started but never completed. None of its effects are durable.
    fn begin(&mut self, op: IoOp) {
        match op {
            IoOp::Write { file, offset, buffer, .. } => {
                if let Ok(file) = self.file(file) {
                    file.write(offset, &buffer);
                }
            }
            IoOp::Sync(_) | IoOp::SyncDirectory(_) => {}
            op => drop(self.perform(op)),
        }
    }

    fn inode(&self, file: FileId) -> Result<Inode, i32> {
        self.open.get(&file).copied().ok_or(EBADF)
    }

    fn file(&mut self, file: FileId) -> Result<&mut SimFile, i32> {
        let inode = self.inode(file)?;
        self.files.get_mut(&inode).ok_or(EBADF)
    }

    fn open_file(&mut self, inode: Inode) -> IoOutput {
        let file = FileId(self.next_file);
        self.next_file += 1;
        self.open.insert(file, inode);
        IoOutput::File { file, len: self.files.get(&inode).map_or(0, |f| f.len()) }
    }

    fn perform(&mut self, op: IoOp) -> Result<IoOutput, i32> {
        match op {
            IoOp::MakeDirectory(directory) => self.names.make_directory(directory),
            IoOp::List(directory) => return self.list(directory),
            IoOp::Create(path) => {
                self.ensure_space_for_file()?;
                let inode = Inode(self.next_inode);
                self.names.create(path, inode)?;
                self.next_inode += 1;
                self.files.insert(inode, SimFile::default());
                return Ok(self.open_file(inode));
            }
            IoOp::Open(path) => {
                let inode = self.names.find(path).ok_or(ENOENT)?;
                return Ok(self.open_file(inode));
            }
            IoOp::Close(file) => drop(self.open.remove(&file).ok_or(EBADF)?),
            IoOp::Write { file, offset, buffer, mode } => {
                let durable = mode != WriteMode::Volatile;
                if self.ensure_space(self.inode(file)?, offset, buffer.len()).is_err() {
                    return Ok(IoOutput::NoRoom(buffer));
                }
                let target = self.file(file)?;
                target.write(offset, &buffer);
                match (durable, mode) {
                    (true, WriteMode::LinkedSync) => target.sync(),
                    (true, _) => target.sync_range(offset, buffer.len()),
                    (false, _) => {}
                }
                return Ok(IoOutput::Buffer(buffer));
            }
            IoOp::Read { file, offset, mut buffer } => {
                let read = self.file(file)?.read(offset, &mut buffer).ok_or(EIO)?;
                buffer.truncate(read);
                return Ok(IoOutput::Buffer(buffer));
            }
            IoOp::Zero { file, offset, len } => {
                let len = usize::try_from(len).map_err(|_| EIO)?;
                self.ensure_space(self.inode(file)?, offset, len)?;
                self.file(file)?.write_zeroes(offset, len);
            }
            IoOp::Sync(file) => self.file(file)?.sync(),
            IoOp::Rename { from, to } => self.names.rename(from, to)?,
            IoOp::Remove(path) => self.names.remove(path)?,
            IoOp::SyncDirectory(directory) => self.names.sync(directory)?,
        }
        Ok(IoOutput::Done)
    }

    fn list(&self, directory: Directory) -> Result<IoOutput, i32> {
        let names = self.names.list(directory).ok_or(ENOENT)?;
        let len = |inode| self.files.get(&inode).map_or(0, |f| f.len());
        Ok(IoOutput::Names(names.into_iter().map(|(name, inode)| (name, len(inode))).collect()))
    }
}

impl SimDisk {
    fn run(&mut self, op: IoOp) -> IoResult {
        let operation = op.name();
        self.executed += 1;
        if let Some(fault) = self.fault(&op) {
            self.fail(op, fault);
            return Err(IoError { operation, errno: fault.errno });
        }
        self.perform(op).map_err(|errno| IoError { operation, errno })
    }
}

impl Disk for SimDisk {
    fn allocates_gaps(&self) -> bool {
        true
    }

    fn execute(&mut self, op: IoOp) -> IoResult {
        let operation = op.name();
        match self.run(op) {
            Ok(IoOutput::NoRoom(_)) => Err(IoError { operation, errno: ENOSPC }),
            result => result,
        }
    }

    fn free_bytes(&mut self) -> Option<u64> {
        self.capacity.map(|capacity| capacity.saturating_sub(self.used()))
    }
}
