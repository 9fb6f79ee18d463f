//! Simulates writes that outlive their process. If a process is killed while a direct write is in the disk's queue, the
//! kernel still completes the write, possibly while the next process is using the same files.

use super::{Inode, SECTOR_BYTES, SimDisk};

/// The part of a write that has not reached the file yet.
#[derive(Debug)]
pub(super) struct LateWrite {
    pub(super) inode: Inode,
    /// The byte offset and data of each remaining sector.
    sectors: Vec<(u64, Box<[u8]>)>,
}

impl SimDisk {
    /// Enables late writes, which reach the disk after their process was killed. For each write or zeroing in flight,
    /// [`SimDisk::kill`] then decides whether the remaining sectors arrive late or are dropped.
    pub fn let_writes_be_late(&mut self) {
        self.late_allowed = true;
    }

    /// Returns the number of writes from killed processes that are still pending.
    #[must_use]
    pub fn late_writes(&self) -> usize {
        self.late.len()
    }

    /// Applies one pending late write, where 0 is the oldest. The write goes to its original file, even if that file
    /// has been renamed. The data is readable immediately but is not durable.
    ///
    /// # Panics
    /// Panics if `place` is out of range.
    pub fn land_late_write(&mut self, place: usize) {
        let late = self.late.remove(place);
        let harmful = self.names.inodes().contains(&late.inode) || self.open.values().any(|inode| *inode == late.inode);
        self.fault_counts.late_writes += u64::from(harmful);
        self.land(&late);
    }

    /// Applies all late writes before a power failure, which then keeps or drops each of their sectors.
    pub(super) fn land_all_late_writes(&mut self) {
        for late in std::mem::take(&mut self.late) {
            self.land(&late);
        }
    }

    fn land(&mut self, late: &LateWrite) {
        for (offset, sector) in &late.sectors {
            if self.ensure_space(late.inode, *offset, sector.len()).is_ok()
                && let Some(file) = self.files.get_mut(&late.inode)
            {
                file.write(*offset, sector);
            }
        }
    }

    /// Applies a write of a killed process, either completely or only for some of its sectors.
    pub(super) fn write_some(&mut self, inode: Inode, offset: u64, bytes: &[u8], keep: &mut impl FnMut() -> bool) {
        let is_late = self.late_allowed && keep();
        let is_whole = keep();
        let mut sectors = Vec::new();
        for (place, sector) in bytes.chunks(SECTOR_BYTES).enumerate() {
            let offset = offset + (place * SECTOR_BYTES) as u64;
            if !is_whole && !keep() {
                sectors.push((offset, sector.into()));
            } else if self.ensure_space(inode, offset, sector.len()).is_ok()
                && let Some(file) = self.files.get_mut(&inode)
            {
                file.write(offset, sector);
            }
        }
        if is_late && !sectors.is_empty() {
            self.late.push(LateWrite { inode, sectors });
        }
    }
}
