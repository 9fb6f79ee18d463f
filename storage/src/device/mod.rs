//! The real disk: one io_uring instance, and files below one directory that are opened for direct I/O. Where
//! io_uring is unavailable, another [`IoDriver`] takes the place of the ring.
//!
//! The device owns the ring, the open files, and every buffer and path that is in flight. The kernel uses them until
//! the operation completes, so the device keeps them alive until then, even when it is dropped. The device never
//! interprets the data.
//!
//! Startup uses the blocking [`Disk`] interface. A core's driver then wraps the device in a [`SharedRing`], which also
//! carries the core's sockets. Other callers call [`UringDisk::submit`] for each operation, then [`UringDisk::flush`]
//! once, and [`UringDisk::completions`] when the eventfd is signalled.
//!
//! Every operation of a running log goes through the ring. Listing and creating directories block the caller, and only
//! startup does either.

mod adaptive;
mod backend;
mod directory;
mod driver;
mod epoll;
mod filesystem;
mod fixed;
mod gauge;
mod names;
mod probe;
mod queue;
mod raw;
mod readonly;
mod request;
mod shared;
mod syscall;

pub use directory::{DirectoryError, check_direct_io, check_durable, check_log_directory, durability_warning};
pub use driver::IoDriver;
pub use epoll::write_durably;
pub use gauge::VolumeGauge;
pub use probe::{ALLOW_IO_URING, ProbeError, deadlocking_kernel, explain_ring_error, probe};
pub use raw::{RAW_DEPTH_MAX, RawFile, RawWrites};
pub use readonly::ReadOnlyDisk;
pub use shared::SharedRing;
pub use syscall::SocketCall;

use crate::io::{Directory, Disk, FileId, FilePath, IoError, IoId, IoOp, IoOutput, IoResult, WriteMode};
use adaptive::Adaptive;
use backend::Backend;
use io_uring::IoUring;
use queue::EntryNumber;
use request::{Request, RequestStep};
use rustix::thread::CpuSet;
use std::collections::{BTreeMap, VecDeque};
use std::fs::{DirBuilder, File};
use std::io;
use std::io::Write as _;
use std::os::fd::{AsRawFd, BorrowedFd, OwnedFd, RawFd};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::Instant;

/// The maximum number of SQEs per operation: a write and its linked fsync.
const ENTRIES_PER_OPERATION: usize = 2;

/// A device for the files below one directory of a real filesystem.
pub struct UringDisk {
    /// Invariant: the memory and files that the ring uses outlive its operations. See `Drop`.
    backend: Backend,
    /// The driver that the caller has asked for.
    requested: IoDriver,
    /// The CPUs for disk threads, which are those of the thread that has opened the device.
    cpus: Option<CpuSet>,
    /// The requests in flight, indexed by the number in their completions' user data.
    requests: Vec<Option<Request>>,
    free: Vec<usize>,
    in_flight: usize,
    in_flight_max: usize,
    /// The close requests that are waiting until no other operation on their file is in flight.
    closing: Vec<usize>,
    /// Operations that are waiting for capacity in the ring.
    backlog: VecDeque<(Owner, IoOp)>,
    ready: VecDeque<(IoId, IoResult)>,
    /// The completions that belong to the user of a [`SharedRing`]. Each of its operations in flight adds at most one.
    foreign: Vec<(u64, i32)>,
    blocking: Option<IoResult>,
    blocking_calls: u64,
    directories: Directories,
    files: BTreeMap<FileId, File>,
    next_file: u32,
    eventfd: Option<File>,
    adaptive: Adaptive,
}

/// The recipient of an operation's result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Owner {
    Caller(IoId),
    /// The blocking call with this number.
    Blocking(u64),
}

impl UringDisk {
    /// Creates a device for the files below `root`, which must exist. The ring has at least `entries` entries.
    ///
    /// # Errors
    /// Fails if the directory does not exist, if io_uring is blocked, or if the locked memory limit is too low. See
    /// [`probe`].
    pub fn open(root: PathBuf, entries: u32) -> io::Result<UringDisk> {
        UringDisk::open_with(root, entries, IoDriver::IoUring)
    }

    /// Like [`open`](Self::open), with any driver. [`IoDriver::Auto`] falls back only if a ring cannot be created, so
    /// use [`IoDriver::for_this_host`] to check the kernel too. Open the device before you pin this thread, because
    /// disk threads use the CPUs that this thread has now.
    ///
    /// # Errors
    /// Fails if the directory does not exist, or if the driver cannot be set up.
    pub fn open_with(root: PathBuf, entries: u32, driver: IoDriver) -> io::Result<UringDisk> {
        let entries = entries.max(8);
        let cpus = rustix::thread::sched_getaffinity(None).ok();

        // Use no setup flags. With an eventfd and a low queue depth, a plain ring needs the fewest system calls.
        let (backend, _) = Backend::new(driver, cpus, || IoUring::new(entries).map_err(explain_ring_error))?;

        // The kernel rounds the size of a ring up in the same way.
        let in_flight_max = (entries as usize).next_power_of_two() / ENTRIES_PER_OPERATION;
        Ok(UringDisk::with_backend(backend, driver, cpus, in_flight_max, Directories::open(root)?))
    }

    fn with_backend(
        backend: Backend,
        requested: IoDriver,
        cpus: Option<CpuSet>,
        in_flight_max: usize,
        directories: Directories,
    ) -> UringDisk {
        UringDisk {
            backend,
            requested,
            cpus,
            requests: Vec::new(),
            free: Vec::new(),
            in_flight: 0,
            in_flight_max,
            closing: Vec::new(),
            backlog: VecDeque::new(),
            ready: VecDeque::new(),
            foreign: Vec::new(),
            blocking: None,
            blocking_calls: 0,
            directories,
            files: BTreeMap::new(),
            next_file: 0,
            eventfd: None,
            adaptive: Adaptive::new(Instant::now()),
        }
    }

    /// Returns the driver that is in use, which is never [`IoDriver::Auto`].
    #[must_use]
    pub fn driver(&self) -> IoDriver {
        match (self.requested, &self.backend) {
            (IoDriver::Auto, Backend::Uring { .. }) => IoDriver::IoUring,
            (IoDriver::Auto, Backend::Epoll(_)) => IoDriver::Epoll,
            (driver, _) => driver,
        }
    }

    /// Returns the directory that contains the device's files.
    #[must_use]
    pub fn root(&self) -> &Path {
        &self.directories.root
    }

    /// Registers an eventfd that the kernel signals whenever an operation completes.
    ///
    /// # Errors
    /// Returns the error from the operating system.
    pub fn register_eventfd(&mut self, eventfd: BorrowedFd<'_>) -> io::Result<()> {
        let own: OwnedFd = eventfd.try_clone_to_owned()?;
        self.backend.register_eventfd(eventfd)?;
        self.eventfd = Some(File::from(own));
        Ok(())
    }

    /// Queues an operation. It starts at the next [`UringDisk::flush`].
    pub fn submit(&mut self, id: IoId, op: IoOp) {
        self.start(Owner::Caller(id), op);
    }

    /// Submits all queued operations to the kernel in one system call. Does nothing if the queue is empty.
    ///
    /// # Errors
    /// Returns the error from the operating system. The operations stay queued and can be flushed again.
    pub fn flush(&mut self) -> io::Result<()> {
        self.enter(false)
    }

    /// Flushes and then sleeps until an operation completes, in one system call. Returns immediately if no operation is
    /// in flight. Use it only if the caller has no other events to wait for.
    ///
    /// # Errors
    /// The same as for [`UringDisk::flush`].
    pub fn wait(&mut self) -> io::Result<()> {
        self.enter(self.in_flight > 0 && self.ready.is_empty())
    }

    /// Calls `each` for every completed operation, in completion order.
    ///
    /// # Errors
    /// The same as for [`UringDisk::flush`], because this call submits the next step of multi-step operations.
    pub fn completions(&mut self, mut each: impl FnMut(IoId, IoResult)) -> io::Result<()> {
        self.reap();
        while let Some((id, result)) = self.ready.pop_front() {
            each(id, result);
        }
        self.flush()
    }

    /// Returns the number of operations that were submitted and whose results have not been delivered.
    #[must_use]
    pub fn in_flight(&self) -> usize {
        self.in_flight + self.backlog.len() + self.ready.len()
    }

    fn start(&mut self, owner: Owner, op: IoOp) {
        if self.in_flight >= self.in_flight_max {
            self.backlog.push_back((owner, op));
            return;
        }
        match self.request(owner, op) {
            Ok(request) => {
                let row = self.free.pop().unwrap_or_else(|| {
                    self.requests.push(None);
                    self.requests.len() - 1
                });
                self.in_flight += 1;
                self.begin(row, request);
            }
            Err(result) => {
                self.deliver(owner, result);
                // An operation that completes without the ring must still wake the driver. Writing to an eventfd fails
                // only when its counter would reach 2^64 - 1.
                if let Some(eventfd) = &mut self.eventfd {
                    drop(eventfd.write_all(&1u64.to_ne_bytes()));
                }
            }
        }
    }

    /// Pushes a request to the ring, but defers a close while other requests use the file. Those requests refer to the
    /// descriptor in each of their steps, and the kernel can reuse a descriptor as soon as it is closed.
    fn begin(&mut self, row: usize, request: Request) {
        let others = |file| self.requests.iter().flatten().any(|other| other.file() == Some(file));
        if request.closes().is_some_and(others) {
            self.requests[row] = Some(request);
            self.closing.push(row);
        } else {
            self.push(row, request);
        }
    }

    /// Pushes the next step of a request to the ring.
    fn push(&mut self, row: usize, request: Request) {
        // The request owns the memory that its calls point to, so store it before the backend can see them.
        let request = self.requests[row].insert(request);
        let step = request.next_step(row as u64);

        // SAFETY: the buffer and the names that the calls point to are on the heap and are owned by the request in
        // `requests`. The request is removed only after its last completion has been reaped, and `Drop` waits for
        // all completions. The descriptor stays open for as long, because `files` and `directories` outlive the
        // requests in flight and `begin` defers a close until they have completed.
        let last = unsafe { self.backend.push(step, request.is_urgent()) };
        request.pushed(last);
    }

    fn request(&mut self, owner: Owner, op: IoOp) -> Result<Request, IoResult> {
        let operation = op.name();
        let errno = |errno| Err(IoError { operation, errno });
        match self.try_request(owner, op) {
            Ok(Ok(request)) => Ok(request),
            Ok(Err(output)) => Err(Ok(output)),
            Err(error) => Err(errno(error.raw_os_error().unwrap_or(libc::EIO))),
        }
    }

    /// Returns the request for an operation, or the operation's output if it completes immediately.
    fn try_request(&mut self, owner: Owner, op: IoOp) -> io::Result<Result<Request, IoOutput>> {
        let operation = op.name();
        let step = match op {
            IoOp::MakeDirectory(directory) => {
                self.directories.make(directory)?;
                return Ok(Err(IoOutput::Done));
            }
            IoOp::List(directory) => return Ok(Err(IoOutput::Names(self.directories.list(directory)?))),
            IoOp::Create(path) => {
                RequestStep::open(self.directories.fd(path.directory)?, names::c_name(path.name), true)
            }
            IoOp::Open(path) => {
                RequestStep::open(self.directories.fd(path.directory)?, names::c_name(path.name), false)
            }
            IoOp::Close(file) => RequestStep::close(self.files.remove(&file).ok_or_else(bad_file)?),
            IoOp::Write { file, offset, mut buffer, mode } => {
                let fd = self.fd(file)?;
                let mode = self.effective_mode(mode);
                let row = self.backend.buffer_row(&mut buffer);
                RequestStep::write(fd, offset, buffer, mode, row)
            }
            IoOp::Read { file, offset, buffer } => RequestStep::read(self.fd(file)?, offset, buffer),
            IoOp::Zero { file, offset, len } => {
                let file = self.files.get(&file).ok_or_else(bad_file)?;
                RequestStep::zero(file.as_raw_fd(), offset, len, file.metadata()?.len())
            }
            IoOp::Sync(file) => RequestStep::sync(self.fd(file)?, true),
            IoOp::SyncDirectory(directory) => RequestStep::sync(self.directories.fd(directory)?, false),
            IoOp::Rename { from, to } => self.rename(from, to)?,
            IoOp::Remove(path) => RequestStep::remove(self.directories.fd(path.directory)?, names::c_name(path.name)),
        };
        Ok(Ok(Request::new(owner, operation, step)))
    }

    fn effective_mode(&mut self, mode: WriteMode) -> WriteMode {
        match mode {
            WriteMode::Volatile => mode,
            // A buffered write usually fails only in its fsync. That error must not be taken for an error of the
            // write, which may be retried.
            _ if self.requested == IoDriver::EpollBuffered => WriteMode::LinkedSync,
            WriteMode::Adaptive => self.adaptive.choose(Instant::now()),
            WriteMode::Dsync | WriteMode::LinkedSync => mode,
        }
    }

    fn rename(&mut self, from: FilePath, to: FilePath) -> io::Result<RequestStep> {
        let from_fd = self.directories.fd(from.directory)?;
        let to_fd = self.directories.fd(to.directory)?;
        Ok(RequestStep::rename(from_fd, names::c_name(from.name), to_fd, names::c_name(to.name)))
    }

    fn fd(&self, file: FileId) -> io::Result<RawFd> {
        self.files.get(&file).map(AsRawFd::as_raw_fd).ok_or_else(bad_file)
    }

    /// Submits the queued calls. If `waits` is set, it then sleeps until a completion is available.
    fn enter(&mut self, waits: bool) -> io::Result<()> {
        let requests = &mut self.requests;
        self.backend.enter(waits, |first_left| note_partial_submission(requests, first_left))
    }

    fn reap(&mut self) {
        while let Some((user_data, result)) = self.backend.poll_completion() {
            if user_data & SharedRing::CALLER == 0 {
                self.complete(user_data, result);
            } else {
                self.foreign.push((user_data, result));
            }
        }
        while self.in_flight < self.in_flight_max
            && let Some((owner, op)) = self.backlog.pop_front()
        {
            self.start(owner, op);
        }
    }

    fn complete(&mut self, user_data: u64, result: i32) {
        let (row, part) = request::row_and_part(user_data);
        let stored = self.requests.get_mut(row).expect("the kernel returns the user data unchanged");
        let mut request = stored.take().expect("a completion belongs to a request in flight");
        if !request.handle(part, result) {
            *stored = Some(request);
            return;
        }
        let write = request.write();
        match request.finish() {
            Ok((owner, outcome)) => {
                if let Some((mode, began)) = write {
                    let now = Instant::now();
                    self.adaptive.note(now, mode, now - began);
                }
                self.in_flight -= 1;
                self.free.push(row);
                let result = outcome.map(|outcome| self.output(outcome));
                self.deliver(owner, result);
                for row in std::mem::take(&mut self.closing) {
                    let close = self.requests[row].take().expect("a deferred close keeps its row");
                    self.begin(row, close);
                }
            }
            Err(again) => self.push(row, again),
        }
    }

    fn output(&mut self, outcome: request::Outcome) -> IoOutput {
        match outcome {
            request::Outcome::Done => IoOutput::Done,
            request::Outcome::Buffer(buffer) => IoOutput::Buffer(buffer),
            request::Outcome::NoRoom(buffer) => IoOutput::NoRoom(buffer),
            request::Outcome::File { file, len } => {
                let id = FileId(self.next_file);
                self.next_file = self.next_file.checked_add(1).expect("a node opens fewer than 2^32 files");
                self.files.insert(id, file);
                IoOutput::File { file: id, len }
            }
        }
    }

    fn deliver(&mut self, owner: Owner, result: IoResult) {
        match owner {
            Owner::Caller(id) => self.ready.push_back((id, result)),
            Owner::Blocking(call) if call == self.blocking_calls => self.blocking = Some(result),
            // The call that waited for this result has already returned, because the ring failed.
            Owner::Blocking(_) => {}
        }
    }
}

impl Disk for UringDisk {
    fn allocates_gaps(&self) -> bool {
        true
    }

    fn pause(&mut self, time: std::time::Duration) {
        std::thread::sleep(time);
    }

    fn execute(&mut self, op: IoOp) -> IoResult {
        let operation = op.name();
        self.blocking_calls += 1;
        self.start(Owner::Blocking(self.blocking_calls), op);
        loop {
            self.reap();
            if let Some(result) = self.blocking.take() {
                return result;
            }
            if let Err(error) = self.enter(true) {
                let errno = error.raw_os_error().unwrap_or(libc::EIO);
                return Err(IoError { operation, errno });
            }
        }
    }

    /// Returns the minimum free space of the log directories opened so far, which may be on separate filesystems. The
    /// root directory counts only until a log directory is open, because its filesystem may hold no log.
    fn free_bytes(&mut self) -> Option<u64> {
        let open = &self.directories.open;
        let has_logs = open.keys().any(|directory| *directory != Directory::Root);
        let relevant = open.iter().filter(|(directory, _)| !has_logs || **directory != Directory::Root);
        relevant.filter_map(|(_, handle)| filesystem::status(handle).ok()?.free_bytes).min()
    }
}

impl Drop for UringDisk {
    fn drop(&mut self) {
        self.backlog.clear();
        while self.in_flight > 0 {
            if let Err(error) = self.enter(true) {
                tracing::error!(%error, "cannot wait for the disk; leaking the buffers that are still in flight");
                // The kernel may still write to these buffers, so leaking them is the only safe option.
                std::mem::forget(std::mem::take(&mut self.requests));
                return;
            }
            // This also runs the remaining steps of a long zero-fill. They are unnecessary but cheap.
            self.reap();
        }
    }
}

fn note_partial_submission(requests: &mut [Option<Request>], first_left: EntryNumber) {
    requests.iter_mut().flatten().for_each(|request| request.part(first_left));
}

fn bad_file() -> io::Error {
    io::Error::from_raw_os_error(libc::EBADF)
}

/// The directories of a node. Each is opened once and kept open, because the ring's operations use paths relative to
/// them.
#[derive(Default)]
struct Directories {
    root: PathBuf,
    open: BTreeMap<Directory, File>,
}

impl Directories {
    fn open(root: PathBuf) -> io::Result<Directories> {
        let handle = File::open(&root)?;
        Ok(Directories { root, open: BTreeMap::from([(Directory::Root, handle)]) })
    }

    fn path(&self, directory: Directory) -> PathBuf {
        match directory {
            Directory::Root => self.root.clone(),
            Directory::Wal(_) => self.root.join(directory.to_string()),
        }
    }

    fn fd(&mut self, directory: Directory) -> io::Result<RawFd> {
        if let Some(handle) = self.open.get(&directory) {
            return Ok(handle.as_raw_fd());
        }
        let handle = File::open(self.path(directory))?;
        let fd = handle.as_raw_fd();
        self.open.insert(directory, handle);
        Ok(fd)
    }

    fn make(&self, directory: Directory) -> io::Result<()> {
        match DirBuilder::new().mode(0o700).create(self.path(directory)) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
            result => result,
        }
    }

    fn list(&self, directory: Directory) -> io::Result<Vec<(crate::io::FileName, u64)>> {
        let mut found = Vec::new();
        for entry in std::fs::read_dir(self.path(directory))? {
            let entry = entry?;
            // Ignore files that Raftyard did not name.
            if let Some(name) = entry.file_name().to_str().and_then(names::parse) {
                found.push((name, entry.metadata()?.len()));
            }
        }
        found.sort_unstable_by_key(|(name, _)| *name);
        Ok(found)
    }
}
