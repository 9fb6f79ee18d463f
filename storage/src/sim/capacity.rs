//! The capacity of a simulated disk, and the operations that fail when it is full.

use super::{ENOSPC, Inode, SimDisk};

impl SimDisk {
    /// Limits the total size of all files. An operation that would exceed the limit fails for lack of space, and no
    /// file can be created while the disk is full. Deleting files or raising the limit frees space again.
    pub fn set_capacity(&mut self, bytes: u64) {
        self.capacity = Some(bytes);
    }

    /// Makes every write require free space for all of its data, even when it overwrites allocated blocks, as on btrfs
    /// or on ext4 with data journaling. The old blocks are freed only after the write. Has no effect without
    /// [`SimDisk::set_capacity`].
    pub fn copy_on_write(&mut self) {
        self.copies = true;
    }

    /// Returns the total size of all files in bytes, including deleted files that are still open or have a late write
    /// pending.
    #[must_use]
    pub fn used(&self) -> u64 {
        let mut counted = self.names.inodes();
        counted.extend(self.open.values());
        counted.extend(self.late.iter().map(|late| late.inode));
        counted.iter().filter_map(|inode| self.files.get(inode)).map(|file| file.len()).sum()
    }

    /// Checks that there is space to write `len` bytes at `offset`.
    pub(super) fn ensure_space(&mut self, inode: Inode, offset: u64, len: usize) -> Result<(), i32> {
        let Some(capacity) = self.capacity else { return Ok(()) };
        let (used, held) = (self.used(), self.files.get(&inode).map_or(0, |file| file.len()));
        let longer = offset.saturating_add(len as u64).saturating_sub(held);
        if longer > 0 && used + longer > capacity {
            self.fault_counts.full += 1;
            return Err(ENOSPC);
        }
        if self.copies && used + len as u64 > capacity {
            self.fault_counts.full_rewrites += 1;
            return Err(ENOSPC);
        }
        Ok(())
    }

    /// Checks that there is space to create a file.
    pub(super) fn ensure_space_for_file(&mut self) -> Result<(), i32> {
        if self.capacity.is_none_or(|capacity| self.used() < capacity) {
            return Ok(());
        }
        self.fault_counts.full += 1;
        Err(ENOSPC)
    }
}
