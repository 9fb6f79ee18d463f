//! One io_uring instance for a device and for the caller's own operations, such as sends and receives. A single system
//! call then submits both kinds and waits for either.
//!
//! Every submission goes through the device's queue, because the device must learn when a partial submission separates
//! a write from its fsync. This module never interprets the caller's operations.
//!
//! With the epoll driver, the same interface accepts [`SocketCall`]s, but no raw SQEs.

use super::backend::Backend;
use super::{Directories, ENTRIES_PER_OPERATION, IoDriver, SocketCall, UringDisk, explain_ring_error};
use crate::io::{IoId, IoOp, IoResult};
use io_uring::types::{CancelBuilder, Timespec};
use io_uring::{IoUring, squeue};
use std::io;
use std::os::fd::{BorrowedFd, RawFd};
use std::path::Path;
use std::sync::Once;
use std::time::Duration;

/// Size of the submission queue. A larger number of operations is submitted in several steps.
const ENTRIES: u32 = 256;
/// Size of the completion queue.
const COMPLETIONS: u32 = 4096;
/// Maximum number of disk operations in flight. The submission queue always has space for all of them.
const DISK_OPERATIONS_MAX: usize = 32;
/// Maximum length of the submission queue at which the caller may add an SQE.
const QUEUED_MAX: usize = ENTRIES as usize - DISK_OPERATIONS_MAX * ENTRIES_PER_OPERATION;

/// A [`UringDisk`] whose ring also carries the caller's operations. Only the thread that creates it may use it.
pub struct SharedRing {
    disk: UringDisk,
}

impl SharedRing {
    /// The bit that marks an SQE as the caller's. The caller must set it in the user data of every SQE that it pushes.
    pub const CALLER: u64 = 1 << 62;

    /// Moves an idle device to a new ring. Its open files stay open.
    ///
    /// # Errors
    /// Fails if the device has operations in flight, or if the ring cannot be created.
    pub fn new(mut disk: UringDisk) -> io::Result<SharedRing> {
        if disk.in_flight() > 0 {
            return Err(io::Error::from_raw_os_error(libc::EBUSY));
        }

        let (backend, ring_error) = Backend::new(disk.requested, disk.cpus, build_ring)?;
        if let Some(error) = ring_error {
            static LOGGED: Once = Once::new();
            LOGGED.call_once(|| tracing::warn!("falling back to the epoll I/O driver on some threads: {error}"));
        }

        disk.backend = backend;
        disk.in_flight_max = DISK_OPERATIONS_MAX;
        disk.eventfd = None;
        Ok(SharedRing { disk })
    }

    /// Creates a ring for the caller's operations only. It has no directory, so disk operations fail.
    ///
    /// # Errors
    /// Fails if the ring cannot be created.
    pub fn without_disk() -> io::Result<SharedRing> {
        SharedRing::without_disk_with(IoDriver::IoUring)
    }

    /// Like [`without_disk`](Self::without_disk), with any driver.
    ///
    /// # Errors
    /// Fails if the driver cannot be set up.
    pub fn without_disk_with(driver: IoDriver) -> io::Result<SharedRing> {
        let (backend, _) = Backend::new(driver, None, build_ring)?;
        let disk = UringDisk::with_backend(backend, driver, None, DISK_OPERATIONS_MAX, Directories::default());
        Ok(SharedRing { disk })
    }

    /// Returns the driver that is in use, which is never [`IoDriver::Auto`].
    #[must_use]
    pub fn driver(&self) -> IoDriver {
        self.disk.driver()
    }

    /// Returns the directory that contains the device's files.
    #[must_use]
    pub fn root(&self) -> &Path {
        self.disk.root()
    }

    /// Registers an eventfd that the kernel signals whenever an operation completes. Use it if the thread sleeps outside
    /// this ring.
    ///
    /// # Errors
    /// Returns the error from the operating system, and fails if the driver is not io_uring.
    pub fn register_eventfd(&mut self, eventfd: BorrowedFd<'_>) -> io::Result<()> {
        if self.driver() != IoDriver::IoUring {
            return Err(io::ErrorKind::Unsupported.into());
        }
        self.disk.backend.register_eventfd(eventfd)
    }

    /// Queues a disk operation. It starts at the next [`flush`](Self::flush) or [`wait`](Self::wait).
    pub fn submit(&mut self, id: IoId, op: IoOp) {
        self.disk.submit(id, op);
    }

    /// Queues an SQE of the caller. If the submission queue is full, it is flushed first.
    ///
    /// # Errors
    /// The same as for [`flush`](Self::flush). It also fails if the driver is not io_uring. The SQE is not queued in
    /// either case.
    ///
    /// # Panics
    /// Panics if the SQE's user data lacks [`CALLER`](Self::CALLER).
    ///
    /// # Safety
    /// The SQE's file descriptor and the memory that the SQE points to must stay valid until
    /// [`completions`](Self::completions) has returned the SQE's completion. The SQE must not be linked to the next one.
    pub unsafe fn push(&mut self, entry: &squeue::Entry) -> io::Result<()> {
        assert!(entry.get_user_data() & Self::CALLER != 0, "the user data separates the caller's SQEs from the disk's");
        let Backend::Uring { queue, .. } = &mut self.disk.backend else {
            return Err(io::ErrorKind::Unsupported.into());
        };

        if queue.ring.submission().len() >= QUEUED_MAX {
            queue.enter(0, |first_left| super::note_partial_submission(&mut self.disk.requests, first_left))?;
        }

        // SAFETY: the caller upholds this function's safety contract.
        unsafe { queue.push_foreign(entry) };
        Ok(())
    }

    /// Queues a call of the caller, with any driver. Call [`release`](Self::release) before you close the descriptor.
    ///
    /// # Errors
    /// Returns the error from the operating system. The call is not queued in that case.
    ///
    /// # Safety
    /// The descriptor and the call's memory must stay valid until [`completions`](Self::completions) has returned the
    /// call's completion.
    #[inline]
    pub unsafe fn push_call(&mut self, fd: RawFd, call: SocketCall, user_data: u64) -> io::Result<()> {
        let user_data = user_data | Self::CALLER;

        // SAFETY: the caller upholds this function's safety contract.
        unsafe {
            match &mut self.disk.backend {
                Backend::Uring { .. } => self.push(&call.to_sqe(fd).user_data(user_data)),
                Backend::Epoll(epoll) => epoll.sockets.push(fd, call, user_data),
            }
        }
    }

    /// Announces that a descriptor is about to be closed, so that its number can be reused for another socket.
    pub fn release(&mut self, fd: RawFd) {
        if let Backend::Epoll(epoll) = &mut self.disk.backend {
            epoll.sockets.release(fd);
        }
    }

    /// Submits all queued SQEs. Makes no system call if there are none.
    ///
    /// # Errors
    /// Returns the error from the operating system. The SQEs stay queued.
    pub fn flush(&mut self) -> io::Result<()> {
        self.disk.flush()
    }

    /// Submits all queued SQEs and sleeps until an operation completes, but no longer than `timeout`. This takes one
    /// system call. It does not sleep if a result is already available, and it may also return early without a result.
    ///
    /// # Errors
    /// The same as for [`flush`](Self::flush).
    pub fn wait(&mut self, timeout: Duration) -> io::Result<()> {
        let timeout = if self.has_reaped() { Duration::ZERO } else { timeout };

        match &mut self.disk.backend {
            Backend::Uring { queue, .. } => {
                let timeout = if queue.ring.completion().is_empty() { timeout } else { Duration::ZERO };
                queue.wait(timeout, |first_left| super::note_partial_submission(&mut self.disk.requests, first_left))
            }
            Backend::Epoll(epoll) => epoll.wait(Some(timeout)),
        }
    }

    /// Returns whether a result is available, for the disk or for the caller. With io_uring, this makes no system call,
    /// and the kernel posts completions only when this thread returns from a system call or an interrupt.
    pub fn has_completions(&mut self) -> bool {
        if self.has_reaped() {
            return true;
        }

        match &mut self.disk.backend {
            Backend::Uring { queue, .. } => !queue.ring.completion().is_empty(),
            // The caller's next wait reports an error.
            Backend::Epoll(epoll) => epoll.wait(Some(Duration::ZERO)).is_err() || epoll.has_completions(),
        }
    }

    fn has_reaped(&self) -> bool {
        !self.disk.ready.is_empty() || !self.disk.foreign.is_empty()
    }

    /// Calls `each` for every completed disk operation, in completion order. If an operation has a further step, this call
    /// queues that step but does not submit it.
    pub fn disk_completions(&mut self, mut each: impl FnMut(IoId, IoResult)) {
        self.disk.reap();
        while let Some((id, result)) = self.disk.ready.pop_front() {
            each(id, result);
        }
    }

    /// Returns the user data and the result of the caller's completed operations, in completion order. The caller
    /// removes the completions that it has handled.
    pub fn completions(&mut self) -> &mut Vec<(u64, i32)> {
        self.disk.reap();
        &mut self.disk.foreign
    }

    /// Asks the kernel to cancel the caller's submitted operations that have this user data. Only their completions
    /// show whether they were cancelled.
    pub fn cancel(&mut self, user_data: u64) {
        let user_data = user_data | Self::CALLER;

        match &mut self.disk.backend {
            Backend::Uring { queue, .. } => {
                let operations = CancelBuilder::user_data(user_data).all();
                drop(queue.ring.submitter().register_sync_cancel(Some(Timespec::new().sec(1)), operations));
            }
            Backend::Epoll(epoll) => epoll.sockets.cancel(user_data),
        }
    }
}

/// Creates a ring whose completions do not interrupt the running thread.
///
/// The ring does not use `DEFER_TASKRUN`. With that flag, a linked fsync would not start until the thread waits again,
/// and some kernels would signal a registered eventfd only after an RCU grace period, which takes about 20 ms.
fn build_ring() -> io::Result<IoUring> {
    let ring = IoUring::builder().setup_single_issuer().setup_coop_taskrun().setup_cqsize(COMPLETIONS).build(ENTRIES);
    ring.map_err(explain_ring_error)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::aligned::AlignedBuf;
    use crate::device::queue::tests::disk_with_file;
    use crate::io::{BLOCK_BYTES, FileId, WriteMode};
    use io_uring::opcode;
    use raftyard_testkit::skip_without_io_uring;

    fn ring_with_file() -> (SharedRing, FileId, tempfile::TempDir) {
        let (disk, file, dir) = disk_with_file();
        (SharedRing::new(disk).unwrap(), file, dir)
    }

    fn push_nop(ring: &mut SharedRing, number: u64) {
        // SAFETY: the SQE uses no memory and no descriptor.
        unsafe { ring.push(&opcode::Nop::new().build().user_data(SharedRing::CALLER | number)) }.unwrap();
    }

    fn write(ring: &mut SharedRing, file: FileId, block: u64) {
        let (offset, buffer) = (block * BLOCK_BYTES as u64, AlignedBuf::zeroed(BLOCK_BYTES));
        ring.submit(IoId(block), IoOp::Write { file, offset, buffer, mode: WriteMode::LinkedSync });
    }

    fn results(ring: &mut SharedRing, count: usize) -> Vec<IoResult> {
        let mut results = Vec::new();
        while results.len() < count {
            ring.wait(Duration::from_secs(1)).unwrap();
            ring.disk_completions(|_, result| results.push(result));
        }
        results
    }

    #[test]
    fn the_disk_has_space_however_many_operations_the_caller_queues() {
        if skip_without_io_uring() {
            return;
        }

        let (mut ring, file, _dir) = ring_with_file();
        let (nops, writes) = (2 * QUEUED_MAX as u64, DISK_OPERATIONS_MAX + 1);
        (0..nops).for_each(|number| push_nop(&mut ring, number));
        (0..writes).for_each(|block| write(&mut ring, file, block as u64));
        assert!(results(&mut ring, writes).iter().all(Result::is_ok));
        assert!(ring.completions().iter().copied().eq((0..nops).map(|number| (SharedRing::CALLER | number, 0))));
    }

    #[test]
    fn fsync_separated_from_its_write_by_a_wait_is_repeated() {
        if skip_without_io_uring() {
            return;
        }

        let entries = |taken| {
            let (mut ring, file, _dir) = ring_with_file();
            push_nop(&mut ring, 0);
            write(&mut ring, file, 0);
            ring.disk.backend.queue().taken_max = taken;
            assert!(results(&mut ring, 1)[0].is_ok());
            ring.disk.backend.queue().pushed()
        };
        assert_eq!([None, Some(1), Some(2), Some(3)].map(entries), [3, 3, 4, 3]);
    }

    #[test]
    fn only_queued_disk_operations_prevent_the_registration_of_a_buffer() {
        if skip_without_io_uring() {
            return;
        }

        let (mut ring, file, _dir) = ring_with_file();
        push_nop(&mut ring, 0);
        assert!(!ring.disk.backend.queue().has_own_queued());
        write(&mut ring, file, 0);
        push_nop(&mut ring, 1);
        assert!(ring.disk.backend.queue().has_own_queued());
        ring.flush().unwrap();
        push_nop(&mut ring, 2);
        assert!(!ring.disk.backend.queue().has_own_queued());
    }

    #[test]
    fn an_error_that_needs_no_system_call_prevents_the_sleep() {
        if skip_without_io_uring() {
            return;
        }

        let (mut ring, file, _dir) = ring_with_file();
        write(&mut ring, FileId(file.0 + 1), 0);
        assert!(ring.has_completions());
        assert!(matches!(&results(&mut ring, 1)[0], Err(error) if error.errno == libc::EBADF));
    }
}
