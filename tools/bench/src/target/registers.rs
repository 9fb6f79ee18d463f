//! Checks what running nodes return for the keys of the load, one in each group.
//!
//! A read is stale if the write that it returns was acknowledged before a second write started, and the second write
//! was acknowledged before the read started. Overlapping writes may take effect in either order.

use crc32c::crc32c;

/// The history of all writes. Ids increase in the order in which the writes start.
pub(super) struct Registers {
    /// Indexed by id: the group, the checksum of the value, and the first id that started after the write's
    /// acknowledgement.
    writes: Vec<(u32, u32, u64)>,
    /// By group: the highest id that was acknowledged.
    newest: Vec<Option<u64>>,
    pub(super) stale_reads: u64,
}

impl Registers {
    pub(super) fn new(groups: usize) -> Registers {
        Registers { writes: Vec::new(), newest: vec![None; groups], stale_reads: 0 }
    }

    /// Records a write, which may be a retry, and returns its id.
    pub(super) fn start_write(&mut self, group: u32, value: &[u8]) -> u64 {
        let id = id_of(value).expect("every value begins with its id");
        if id == self.writes.len() as u64 {
            self.writes.push((group, crc32c(value), u64::MAX));
        }
        id
    }

    pub(super) fn acknowledge(&mut self, id: u64) {
        self.writes[id as usize].2 = self.writes.len() as u64;
        let newest = &mut self.newest[self.writes[id as usize].0 as usize];
        *newest = Some(id).max(*newest);
    }

    pub(super) fn newest(&self, group: u32) -> Option<u64> {
        self.newest[group as usize]
    }

    /// Checks the result of a read. `newest` is the group's highest acknowledged id when the read started.
    pub(super) fn check_read(&mut self, group: u32, newest: Option<u64>, value: Option<&[u8]>) {
        let fresh = value.map_or(newest.is_none(), |value| {
            let write = id_of(value).and_then(|id| self.writes.get(id as usize));
            write.is_some_and(|&(of, checksum, next)| of == group && checksum == crc32c(value) && newest < Some(next))
        });
        self.stale_reads += u64::from(!fresh);
    }
}

fn id_of(value: &[u8]) -> Option<u64> {
    value.first_chunk().copied().map(u64::from_le_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_read_may_return_either_overlapping_write_but_no_other_value() {
        let mut registers = Registers::new(2);
        let values = [0, 1, 2, 3, 4].map(u64::to_le_bytes);
        registers.start_write(0, &values[0]);
        registers.acknowledge(0);
        for id in [(0, 1), (0, 2), (1, 3)].map(|(group, id)| registers.start_write(group, &values[id])) {
            registers.acknowledge(id);
        }
        let stale = [0, 1, 2, 3, 4, 5].map(|id| {
            registers.check_read(0, registers.newest(0), values.get(id).map(|value| &value[..]));
            std::mem::take(&mut registers.stale_reads)
        });
        assert_eq!(stale, [1, 0, 0, 1, 1, 1], "overwritten, two fresh, another group's, never written, missing");
    }
}
