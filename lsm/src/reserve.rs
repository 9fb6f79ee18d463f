//! Sets disk space aside for the writes that are only in memory.
//!
//! A cluster recovers from a failed commit, but not from a failed sync. A full disk must therefore fail the commit.

use rustix::fs::{FallocateFlags, fallocate};
use rustix::io::{Errno, retry_on_intr};
use std::fs::File;
use std::io;

/// The reserve grows in steps of this size. It has one more step for a manifest and for the indexes of the tables.
const STEP_BYTES: u64 = 2 << 20;

pub(crate) struct Reserve {
    file: File,
    bytes: u64,
}

impl Reserve {
    pub(crate) const fn new(file: File) -> Reserve {
        Reserve { file, bytes: 0 }
    }

    pub(crate) fn grow_for(&mut self, unflushed_bytes: u64) -> io::Result<()> {
        let needed = needed_for(unflushed_bytes);
        if needed <= self.bytes {
            return Ok(());
        }

        match retry_on_intr(|| fallocate(&self.file, FallocateFlags::empty(), self.bytes, needed - self.bytes)) {
            Ok(()) | Err(Errno::OPNOTSUPP) => {
                self.bytes = needed;
                Ok(())
            }
            Err(error) => {
                // The failed call may have taken the rest of the disk.
                self.truncate(self.bytes);
                Err(error.into())
            }
        }
    }

    pub(crate) fn shrink_for(&mut self, unflushed_bytes: u64) {
        let needed = needed_for(unflushed_bytes);
        if needed < self.bytes {
            self.truncate(needed);
        }
    }

    pub(crate) fn release(&mut self) {
        self.truncate(0);
    }

    fn truncate(&mut self, bytes: u64) {
        if self.file.set_len(bytes).is_ok() {
            self.bytes = bytes;
        }
    }
}

const fn needed_for(unflushed_bytes: u64) -> u64 {
    unflushed_bytes.next_multiple_of(STEP_BYTES) + STEP_BYTES
}
