//! Performs a disk call with a blocking system call. No call is ever repeated here, least of all an fsync.

use super::result_of;
use crate::device::syscall::{DiskCall, FILE_MODE, Submission};
use rustix::io::{Errno, ReadWriteFlags};
use std::io::{self, IoSlice};
use std::os::fd::BorrowedFd;

/// Performs a step, and returns the completions of its call and of its linked fsync.
///
/// # Safety
/// The descriptors and the memory of the calls must be valid.
pub(super) unsafe fn perform(submission: Submission, is_buffered: bool) -> [Option<(u64, i32)>; 2] {
    let mut call = submission.call;
    if is_buffered && let DiskCall::Open { flags, .. } = &mut call {
        *flags &= !libc::O_DIRECT;
    }

    // SAFETY: the caller upholds this function's safety contract.
    let result = unsafe { perform_call(call) };

    let linked = submission.linked.map(|(sync, user_data)| {
        let is_complete = matches!(call, DiskCall::Write { bytes, .. } if usize::try_from(result) == Ok(bytes.len()));
        if !is_complete {
            return (user_data, -libc::ECANCELED);
        }

        // SAFETY: the caller upholds this function's safety contract.
        (user_data, unsafe { perform_call(sync) })
    });

    if is_buffered && result >= 0 {
        evict_clean_pages(submission, result);
    }

    [Some((submission.user_data, result)), linked]
}

/// # Safety
/// The descriptors and the memory of the call must be valid.
unsafe fn perform_call(call: DiskCall) -> i32 {
    // SAFETY: each function accesses only the descriptors and the memory of the call, which the caller keeps valid.
    let returned = unsafe {
        match call {
            DiskCall::Open { directory, name, flags } => libc::openat(directory, name, flags, FILE_MODE) as isize,
            DiskCall::Close { fd } => libc::close(fd) as isize,
            DiskCall::Write { fd, offset, bytes, is_durable: true, .. } => {
                match write_durably(BorrowedFd::borrow_raw(fd), &*bytes, offset) {
                    Ok(written) => written.cast_signed(),
                    Err(error) => return -error.raw_os_error().unwrap_or(libc::EIO),
                }
            }
            DiskCall::Write { fd, offset, bytes, .. } => libc::pwrite(fd, bytes.cast(), bytes.len(), offset as _),
            DiskCall::Read { fd, offset, bytes } => libc::pread(fd, bytes.cast(), bytes.len(), offset as _),
            DiskCall::Allocate { fd, offset, len } => libc::fallocate(fd, 0, offset as _, len as _) as isize,
            DiskCall::Sync { fd, data_only: true } => libc::fdatasync(fd) as isize,
            DiskCall::Sync { fd, data_only: false } => libc::fsync(fd) as isize,
            DiskCall::Rename { from_directory, from, to_directory, to } => {
                libc::renameat(from_directory, from, to_directory, to) as isize
            }
            DiskCall::Remove { directory, name } => libc::unlinkat(directory, name, 0) as isize,
        }
    };
    result_of(returned)
}

/// Makes one blocking write that is durable when it returns, and returns the number of bytes written. It uses
/// `RWF_DSYNC`, or a separate fdatasync on old kernels, emulators and sandboxes that lack that flag.
///
/// # Errors
/// Returns the error from the operating system. A failure of the separate fdatasync is always `EIO`, so that the caller
/// cannot take it for an error of the write that may be retried.
pub fn write_durably(file: BorrowedFd<'_>, bytes: &[u8], offset: u64) -> io::Result<usize> {
    match rustix::io::pwritev2(file, &[IoSlice::new(bytes)], offset, ReadWriteFlags::DSYNC) {
        Err(Errno::NOSYS | Errno::OPNOTSUPP | Errno::PERM) => Ok(write_then_sync(file, bytes, offset)?),
        result => Ok(result?),
    }
}

fn write_then_sync(file: BorrowedFd<'_>, bytes: &[u8], offset: u64) -> Result<usize, Errno> {
    let written = rustix::io::pwrite(file, bytes, offset)?;
    rustix::fs::fdatasync(file).map_err(|_| Errno::IO)?;
    Ok(written)
}

/// Keeps a buffered log out of the page cache, as far as the kernel follows the advice. Dirty pages always stay.
fn evict_clean_pages(submission: Submission, result: i32) {
    // SAFETY: the call accesses no memory, and changes no data.
    let advise =
        |fd, offset: u64, len: usize, advice| unsafe { libc::posix_fadvise(fd, offset as _, len as _, advice) };

    match submission.call {
        // After a failed fsync, the cache may hold clean pages that are not on the disk. Recovery must not see them.
        DiskCall::Open { .. } => {
            advise(result, 0, 0, libc::POSIX_FADV_DONTNEED);
            advise(result, 0, 0, libc::POSIX_FADV_RANDOM);
        }
        // Cached pages would displace those of the application. The kernel may also combine pages into a larger unit,
        // and a later batch in that unit could cause an acknowledged block to be written again.
        DiskCall::Sync { fd, data_only: true } => {
            advise(fd, 0, 0, libc::POSIX_FADV_DONTNEED);
        }
        DiskCall::Write { fd, offset, bytes, .. } if submission.linked.is_some() => {
            advise(fd, offset, bytes.len(), libc::POSIX_FADV_DONTNEED);
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs::File;
    use std::os::fd::{AsFd, AsRawFd};

    fn write_and_sync(file: &File) -> [i32; 2] {
        let fd = file.as_raw_fd();
        let call = DiskCall::Write { fd, offset: 0, bytes: b"abc".as_slice(), is_durable: false, row: None };
        let linked = Some((DiskCall::Sync { fd, data_only: true }, 2));

        // SAFETY: the bytes are static, and the file is borrowed.
        let completions = unsafe { perform(Submission { call, user_data: 1, linked }, false) };
        completions.map(|completion| completion.unwrap().1)
    }

    #[test]
    fn the_fsync_that_replaces_rwf_dsync_fails_with_an_error_that_is_never_retried() {
        let write = |path| write_then_sync(File::options().write(true).open(path).unwrap().as_fd(), b"abc", 0);

        assert_eq!(write("/dev/null"), Err(Errno::IO));
        assert_eq!(write("/dev/full"), Err(Errno::NOSPC));
    }

    #[test]
    fn a_linked_fsync_reports_its_own_error_and_is_cancelled_by_a_failed_write() {
        let device = |path| File::options().write(true).open(path).unwrap();

        assert_eq!(write_and_sync(&tempfile::tempfile().unwrap()), [3, 0]);
        assert_eq!(write_and_sync(&device("/dev/null")), [3, -libc::EINVAL]);
        assert_eq!(write_and_sync(&device("/dev/full")), [-libc::ENOSPC, -libc::ECANCELED]);
    }
}
