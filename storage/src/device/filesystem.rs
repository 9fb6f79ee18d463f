//! Queries the operating system about a filesystem.

use std::io;
use std::os::fd::AsRawFd;

/// The result of statfs(2) for the filesystem that contains a file.
pub(super) struct Status {
    /// The filesystem's magic number.
    pub(super) kind: u32,
    /// The size in bytes without the space that is reserved for root, or `None` if the filesystem does not report it.
    pub(super) bytes: Option<u64>,
    /// The free space for an unprivileged process in bytes, or `None` if the filesystem does not report it.
    pub(super) free_bytes: Option<u64>,
}

pub(super) fn status(file: &impl AsRawFd) -> io::Result<Status> {
    let mut status = std::mem::MaybeUninit::<libc::statfs>::uninit();
    // SAFETY: the descriptor is open, and the call writes only to `status`.
    if unsafe { libc::fstatfs(file.as_raw_fd(), status.as_mut_ptr()) } != 0 {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: the call succeeded, so it filled the structure.
    let status = unsafe { status.assume_init() };
    let block = u64::try_from(status.f_frsize).ok().filter(|_| status.f_blocks > 0);
    let usable_blocks = status.f_blocks.saturating_sub(status.f_bfree).saturating_add(status.f_bavail);
    let bytes = block.map(|bytes| usable_blocks.saturating_mul(bytes));
    let free_bytes = block.map(|bytes| status.f_bavail.saturating_mul(bytes));

    // The width and sign of `f_type` depend on the C library, but every magic number has 32 bits.
    Ok(Status { kind: status.f_type as u32, bytes, free_bytes })
}

/// Returns the comma-separated options of the mount that contains a file, or `None` if /proc is unavailable.
pub(super) fn mount_options(file: &impl AsRawFd) -> Option<String> {
    let of_file = std::fs::read_to_string(format!("/proc/self/fdinfo/{}", file.as_raw_fd())).ok()?;
    let id = of_file.lines().find_map(|line| line.strip_prefix("mnt_id:"))?.trim();
    let mounts = std::fs::read_to_string("/proc/self/mountinfo").ok()?;
    options_of(&mounts, id).map(str::to_owned)
}

/// Returns the last field of the mount's line. See proc_pid_mountinfo(5).
fn options_of<'a>(mounts: &'a str, id: &str) -> Option<&'a str> {
    let line = mounts.lines().find(|line| line.split(' ').next() == Some(id))?;
    line.rsplit(' ').next()
}

/// Returns whether the filesystem can report a file's extents. Filesystems without a backing device cannot.
pub(super) fn reports_extents(file: &impl AsRawFd) -> bool {
    /// `struct fiemap` from linux/fiemap.h, without the array of extents. The kernel then only counts the extents.
    #[repr(C)]
    struct Fiemap {
        start: u64,
        length: u64,
        flags: u32,
        mapped_extents: u32,
        extent_count: u32,
        reserved: u32,
    }
    const FS_IOC_FIEMAP: u32 = 0xc020_660b;
    const _: () = assert!(size_of::<Fiemap>() == 0x20, "the ioctl number encodes the struct's size");
    let mut map = Fiemap { start: 0, length: u64::MAX, flags: 0, mapped_extents: 0, extent_count: 0, reserved: 0 };
    // SAFETY: the descriptor is open. `extent_count` is zero, so the call accesses no memory other than `map`.
    let done = unsafe { libc::ioctl(file.as_raw_fd(), FS_IOC_FIEMAP as _, &raw mut map) };
    done == 0 || io::Error::last_os_error().raw_os_error() != Some(libc::EOPNOTSUPP)
}

#[cfg(test)]
mod tests {
    use super::options_of;

    #[test]
    fn mount_options_are_looked_up_by_mount_id() {
        let mounts = "28 1 254:0 / / rw,relatime - ext4 /dev/vda rw,discard\n\
                      128 28 0:50 / /a\\040b rw master:1 - overlay overlay rw,upperdir=/up,volatile\n";
        assert_eq!(options_of(mounts, "28"), Some("rw,discard"));
        assert_eq!(options_of(mounts, "128"), Some("rw,upperdir=/up,volatile"));
        assert_eq!(options_of(mounts, "8"), None);
    }
}
