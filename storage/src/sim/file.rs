//! The contents of one simulated file: the visible data, the durable data, and the writes that are not durable yet.

use super::SECTOR_BYTES;
use super::image::Image;
use std::collections::BTreeSet;
use std::ops::Range;

/// One file.
#[derive(Clone, Debug, Default)]
pub(super) struct SimFile {
    /// The durable data with the pending writes applied.
    visible: Image,
    durable: Image,
    /// The writes that are not known to be durable, oldest first.
    pending: Vec<Pending>,
    /// Sectors that can't be read until they are written again.
    unreadable: BTreeSet<usize>,
}

/// A write of consecutive sectors.
#[derive(Clone, Debug)]
struct Pending {
    offset: usize,
    bytes: Bytes,
    /// Whether the write or an fsync of it failed. A later fsync then does not make it durable.
    doomed: bool,
}

#[derive(Clone, Debug)]
enum Bytes {
    /// Zeroes are not stored: zero-filled segments would fill the memory.
    Zero(usize),
    Data(Vec<u8>),
}

impl SimFile {
    pub(super) fn content(&self) -> &[u8] {
        self.visible.flat()
    }

    pub(super) fn len(&self) -> u64 {
        self.visible.len() as u64
    }

    /// Reads into `buffer` and returns the number of bytes read, or `None` if any sector in the range is unreadable.
    pub(super) fn read(&self, offset: u64, buffer: &mut [u8]) -> Option<usize> {
        let start = usize::try_from(offset).map_or(self.visible.len(), |o| o.min(self.visible.len()));
        let len = buffer.len().min(self.visible.len() - start);
        let sectors = sector_of(offset)..sector_of(offset) + len.div_ceil(SECTOR_BYTES);
        if self.unreadable.range(sectors).next().is_some() {
            return None;
        }
        self.visible.read(start, &mut buffer[..len]);
        Some(len)
    }

    pub(super) fn make_unreadable(&mut self, offset: u64, len: usize) {
        self.unreadable.extend(sector_of(offset)..sector_of(offset) + len.div_ceil(SECTOR_BYTES));
    }

    pub(super) fn write(&mut self, offset: u64, bytes: &[u8]) {
        self.write_pending(Pending { offset: in_memory(offset), bytes: Bytes::Data(bytes.to_vec()), doomed: false });
    }

    pub(super) fn write_zeroes(&mut self, offset: u64, len: usize) {
        self.write_pending(Pending { offset: in_memory(offset), bytes: Bytes::Zero(len), doomed: false });
    }

    fn write_pending(&mut self, pending: Pending) {
        if !self.unreadable.is_empty() {
            let sectors = sector_of(pending.offset as u64)..pending.end().div_ceil(SECTOR_BYTES);
            self.unreadable.retain(|sector| !sectors.contains(sector));
        }
        pending.apply(&mut self.visible);
        self.pending.push(pending);
    }

    /// Records a failed write. It is invisible for now, but may appear after a crash.
    pub(super) fn write_doomed(&mut self, offset: u64, bytes: &[u8]) {
        self.pending.push(Pending { offset: in_memory(offset), bytes: Bytes::Data(bytes.to_vec()), doomed: true });
    }

    pub(super) fn sync(&mut self) {
        let durable = &mut self.durable;
        self.pending.retain(|pending| {
            if !pending.doomed {
                pending.apply(durable);
            }
            pending.doomed
        });
    }

    /// Makes one range durable, as a write with `RWF_DSYNC` does for its own data.
    pub(super) fn sync_range(&mut self, offset: u64, len: usize) {
        let (start, end) = (in_memory(offset), in_memory(offset) + len);
        for pending in std::mem::take(&mut self.pending) {
            let (before, rest) = pending.split(start);
            let (covered, after) = rest.map_or((None, None), |rest| rest.split(end));
            if let Some(covered) = covered {
                covered.apply(&mut self.durable);
            }
            self.pending.extend(before);
            self.pending.extend(after);
        }
    }

    pub(super) fn doom(&mut self) {
        for pending in &mut self.pending {
            pending.doomed = true;
        }
    }

    pub(super) fn crash(&mut self, keep: &mut impl FnMut() -> bool) {
        let pending = std::mem::take(&mut self.pending);
        for pending in &pending {
            for start in (0..pending.len()).step_by(SECTOR_BYTES) {
                if keep() {
                    pending.apply_part(start..pending.len().min(start + SECTOR_BYTES), &mut self.durable);
                }
            }
        }
        self.visible.restore(0..0, &self.durable);
        for pending in pending {
            self.visible.restore(pending.offset..pending.end(), &self.durable);
        }
    }

    pub(super) fn damage(&mut self, mut change: impl FnMut(&mut Vec<u8>)) {
        self.visible.change(&mut change);
        self.durable.change(&mut change);
    }
}

impl Pending {
    fn len(&self) -> usize {
        match &self.bytes {
            Bytes::Zero(len) => *len,
            Bytes::Data(bytes) => bytes.len(),
        }
    }

    fn end(&self) -> usize {
        self.offset + self.len()
    }

    fn apply(&self, image: &mut Image) {
        self.apply_part(0..self.len(), image);
    }

    /// Applies part of this write. `part` is relative to the start of the write.
    fn apply_part(&self, part: Range<usize>, image: &mut Image) {
        match &self.bytes {
            Bytes::Zero(_) => image.write_zeroes(self.offset + part.start..self.offset + part.end),
            Bytes::Data(bytes) => image.write(self.offset + part.start, &bytes[part]),
        }
    }

    /// Splits the write into the parts before and after the file offset `at`.
    fn split(mut self, at: usize) -> (Option<Pending>, Option<Pending>) {
        if at <= self.offset {
            return (None, Some(self));
        }
        if at >= self.end() {
            return (Some(self), None);
        }
        let before = at - self.offset;
        let bytes = match &mut self.bytes {
            Bytes::Zero(len) => Bytes::Zero(std::mem::replace(len, before) - before),
            Bytes::Data(bytes) => Bytes::Data(bytes.split_off(before)),
        };
        let rest = Pending { offset: at, bytes, doomed: self.doomed };
        (Some(self), Some(rest))
    }
}

fn in_memory(offset: u64) -> usize {
    usize::try_from(offset).expect("a simulated file fits memory")
}

fn sector_of(offset: u64) -> usize {
    in_memory(offset) / SECTOR_BYTES
}
