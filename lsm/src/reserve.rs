//! Sets disk space aside for the writes that are only in memory.
//!
//! A cluster recovers from a failed commit, but not from a failed sync. A full disk must therefore fail the commit.

use crate::lock;
use rustix::fs::{FallocateFlags, fallocate};
use rustix::io::{Errno, retry_on_intr};
use std::fs::File;
use std::io;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

/// The reserve grows in steps of this size. It has one more step for the lists of tables.
const STEP_BYTES: u64 = 2 << 20;

pub(crate) struct Reserve {
    file: Mutex<File>,
    /// The length of the file. A commit reads it without the lock.
    bytes: AtomicU64,
}

impl Reserve {
    pub(crate) const fn new(file: File) -> Reserve {
        Reserve { file: Mutex::new(file), bytes: AtomicU64::new(0) }
    }

    #[inline]
    pub(crate) fn grow_for(&self, unsynced_bytes: u64) -> io::Result<()> {
        let needed = needed_for(unsynced_bytes);
        if needed <= self.bytes.load(Ordering::Relaxed) { Ok(()) } else { self.grow_to(needed) }
    }

    pub(crate) fn shrink_for(&self, unsynced_bytes: u64) {
        self.shrink_to(needed_for(unsynced_bytes));
    }

    pub(crate) fn release(&self) {
        self.shrink_to(0);
    }

    #[cold]
    fn grow_to(&self, needed: u64) -> io::Result<()> {
        let file = lock(&self.file);
        let bytes = self.bytes.load(Ordering::Relaxed);
        if needed <= bytes {
            return Ok(());
        }

        match retry_on_intr(|| fallocate(&*file, FallocateFlags::empty(), bytes, needed - bytes)) {
            Ok(()) | Err(Errno::OPNOTSUPP) => {
                self.bytes.store(needed, Ordering::Relaxed);
                Ok(())
            }
            Err(error) => {
                // The failed call may have taken the rest of the disk.
                let _ = file.set_len(bytes);
                Err(error.into())
            }
        }
    }

    fn shrink_to(&self, needed: u64) {
        let file = lock(&self.file);

        if needed < self.bytes.load(Ordering::Relaxed) && file.set_len(needed).is_ok() {
            self.bytes.store(needed, Ordering::Relaxed);
        }
    }
}

const fn needed_for(unsynced_bytes: u64) -> u64 {
    unsynced_bytes.next_multiple_of(STEP_BYTES) + STEP_BYTES
}
