//! Counts a node's startups (its incarnations), so that peers can detect a node that runs on an older copy of its data directory.
//!
//! Such a node has lost everything that it acknowledged after the copy was made, so its peers must not rely on it. Each
//! startup's number is on disk before the node connects to any peer, and peers remember the last number that they saw.
//!
//! The number is not sufficient. A startup is counted even if it fails or reaches no peer that knows a later number, so
//! an older copy can eventually overtake the number that the peers remember. Each startup therefore also has a random
//! id, and the directory keeps the ids of its most recent startups ([`BootIds`]). A peer that saw one of those numbers
//! with a different id has seen a startup that this directory never had.
//!
//! The file is one block and is replaced as a unit. A node without peers does not need it. A directory that predates
//! the file starts counting at 1.

use crate::aligned::AlignedBuf;
use crate::atomic_file;
use crate::format::field::{checksum_around, is_zero, put};
use crate::io::{BLOCK_BYTES, Disk, FileName, FilePath, IoError};
use crate::wal::{BatchSeq, StoreId, is_out_of_space};
use raftyard_raft::NodeId;

const MAGIC: [u8; 8] = *b"RYSTARTS";
const VERSION_AT: usize = 8;
const VERSION: u16 = 1;
const CHECKSUM_AT: usize = 12;
const NUMBER_AT: usize = 16;
const OUTDATED_AT: usize = 24;
const BOOT_IDS_AT: usize = 32;
const END: usize = BOOT_IDS_AT + BootIds::BYTES;

/// A log stores the last seen startup of a peer in a peer record, under the peer's node id with this bit set.
const INCARNATION_BIT: u64 = 1 << 63;

/// After a directory has discarded its replicas, its startup number advances to the next multiple of this value. That
/// exceeds all of its earlier startup numbers, including numbers that only peers know.
const DISCARD_STEP: u64 = 1 << 32;

/// The number of [ranks](Incarnations::next_rank) for the startups between two discards.
const RANKS_PER_DISCARD: u64 = 1 << 14;

/// Short ids of a directory's most recent startups, newest first. Each id is the low bits of that startup's random boot
/// id, or 0 if it is unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BootIds([u16; BootIds::MAX]);

impl BootIds {
    /// The number of ids that are kept, which is as many as fit in the handshake.
    pub const MAX: usize = 48;
    /// The encoded size, in bytes.
    pub const BYTES: usize = 2 * BootIds::MAX;
    /// The value in which no id is known.
    pub const UNKNOWN: BootIds = BootIds([0; BootIds::MAX]);

    /// Returns these ids with the id of a new startup added.
    #[must_use]
    pub fn and(self, boot: u64) -> BootIds {
        let mut names = self.0;
        names.rotate_right(1);
        names[0] = BootIds::cut(boot);
        BootIds(names)
    }

    /// Encodes the ids.
    #[must_use]
    pub fn encode(&self) -> [u8; BootIds::BYTES] {
        let mut bytes = [0; BootIds::BYTES];
        bytes.as_chunks_mut().0.iter_mut().zip(self.0).for_each(|(bytes, name)| *bytes = name.to_le_bytes());
        bytes
    }

    /// Decodes the ids. If the input is too short, the missing ids are unknown.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> BootIds {
        let mut names = BootIds::UNKNOWN;
        names.0.iter_mut().zip(bytes.as_chunks().0).for_each(|(name, bytes)| *name = u16::from_le_bytes(*bytes));
        names
    }

    /// Returns whether the startup `back` startups before the last one is known to have had a boot id other than
    /// `boot`.
    fn contradict(&self, back: u64, boot: u64) -> bool {
        let name = usize::try_from(back).ok().and_then(|back| self.0.get(back));
        name.is_some_and(|name| *name != 0 && *name != BootIds::cut(boot))
    }

    const fn cut(boot: u64) -> u16 {
        if boot as u16 == 0 { 1 } else { boot as u16 }
    }
}

/// One startup of another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Incarnation {
    /// The startup's number, which is greater than 0.
    pub number: u64,
    /// The startup's random boot id.
    pub boot: u64,
}

impl Incarnation {
    /// Converts the startup to the form that [`Wal::record_peer`](crate::wal::Wal::record_peer) stores. Returns `None`
    /// if the node id has its highest bit set.
    #[must_use]
    pub fn record(self, node: NodeId) -> Option<(NodeId, StoreId)> {
        let store = StoreId(u128::from(self.number) << 64 | u128::from(self.boot));
        (node.0 & INCARNATION_BIT == 0).then_some((NodeId(node.0 | INCARNATION_BIT), store))
    }

    /// Returns whether the peer record `one` supersedes `other`. For startups, the later startup wins. For store ids,
    /// the first id that was seen wins, unless the node is retired.
    pub(crate) const fn is_later(node: NodeId, one: StoreId, other: StoreId) -> bool {
        (node.0 & INCARNATION_BIT != 0 || one.0 == StoreId::RETIRED.0) && one.0 > other.0
    }

    /// Converts a peer record back to a startup. Returns `None` if the record describes a data directory instead.
    #[must_use]
    pub const fn recorded(node: NodeId, store: StoreId) -> Option<(NodeId, Incarnation)> {
        if node.0 & INCARNATION_BIT == 0 || store.0 == StoreId::RETIRED.0 {
            return None;
        }
        Some((NodeId(node.0 & !INCARNATION_BIT), Incarnation { number: (store.0 >> 64) as u64, boot: store.0 as u64 }))
    }
}

/// The history of startups that a node sends in the handshake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lineage {
    /// The current startup.
    pub start: Incarnation,
    /// The ids of the current and previous startups.
    pub names: BootIds,
}

impl Lineage {
    /// Creates the history. Returns `None` if the node's startups are not numbered.
    #[must_use]
    pub const fn new(number: u64, boot: u64, names: BootIds) -> Option<Lineage> {
        if number == 0 { None } else { Some(Lineage { start: Incarnation { number, boot }, names }) }
    }

    /// Returns whether the node is running on an older copy of its data directory. `met` is a startup of that node which the
    /// caller has seen before. The directory is an older copy if its history lacks that startup.
    #[must_use]
    pub fn lacks(&self, met: Incarnation) -> bool {
        match self.start.number.checked_sub(met.number) {
            None => true,
            Some(0) => self.start.boot != met.boot,
            Some(back) => self.names.contradict(back, met.boot),
        }
    }
}

/// The progress of a node's first log during one startup.
///
/// That log is never removed and its batches are numbered consecutively. A later startup therefore finds at least as
/// many batches, unless it runs on an older copy of the directory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct LogMark {
    /// The number of the startup, or 0 if it is unknown.
    pub start: u64,
    /// The sequence number of a durable batch, or 0 if it is unknown.
    pub batch: BatchSeq,
}

impl LogMark {
    /// Returns whether the log has lost batches. `self` is the mark at which a startup found the log, and `earlier` is a
    /// mark that a previous startup had reached.
    #[must_use]
    pub fn lacks(self, earlier: LogMark) -> bool {
        // A directory that has discarded its replicas since the earlier startup has nothing more to discard.
        let follows = earlier.start > 0
            && self.start > earlier.start
            && self.start / DISCARD_STEP == earlier.start / DISCARD_STEP;
        follows && self.batch.0 > 0 && self.batch < earlier.batch
    }

    /// Encodes the mark.
    #[must_use]
    pub fn encode(self) -> [u8; 16] {
        (u128::from(self.batch.0) << 64 | u128::from(self.start)).to_le_bytes()
    }

    /// Decodes a mark. If the input is too short, the mark is unknown.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> LogMark {
        let both = bytes.first_chunk().copied().map_or(0, u128::from_le_bytes);
        LogMark { start: both as u64, batch: BatchSeq((both >> 64) as u64) }
    }
}

/// The history of startups that is stored in a data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Incarnations {
    /// The number of the last startup, or 0 if there was none or it is unknown.
    pub last: u64,
    /// The ids of the last startup and of the startups before it.
    pub names: BootIds,
    /// Whether a peer has seen a later startup. If so, this directory is an outdated copy, and the logs of its replicas
    /// cannot be trusted.
    pub outdated: bool,
}

/// An I/O operation failed on the `starts` file, which records the node's startups.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{file}: {error}")]
pub struct StartsError {
    /// The file.
    pub file: FilePath,
    /// The error from the operating system.
    pub error: IoError,
}

impl From<atomic_file::FileError> for StartsError {
    fn from(atomic_file::FileError { file, error }: atomic_file::FileError) -> StartsError {
        StartsError { file, error }
    }
}

impl Default for Incarnations {
    fn default() -> Self {
        Incarnations { last: 0, names: BootIds::UNKNOWN, outdated: false }
    }
}

impl Incarnations {
    /// Reads the history. A corrupt file is treated as missing. Peers that have seen the node then report that they know of
    /// later startups. This call blocks.
    ///
    /// # Errors
    /// Returns a [`StartsError`] if the disk fails.
    pub fn load(disk: &mut dyn Disk) -> Result<Incarnations, StartsError> {
        let Some((block, len)) = atomic_file::read(disk, FileName::Starts)? else { return Ok(Incarnations::default()) };
        let is_valid = (len == BLOCK_BYTES as u64).then_some(block);
        let starts = is_valid.and_then(|block| Incarnations::decode(&block));
        if starts.is_none() {
            tracing::warn!(
                "this node has lost count of its startups because the file `starts` is corrupt; the node ignores the \
                 file and continues; its peers, if it has any, still have their own record of the count"
            );
        }
        Ok(starts.unwrap_or_default())
    }

    /// Writes the history durably. This call blocks.
    ///
    /// The write is atomic unless the disk is full, in which case the file is overwritten in place. If a crash then
    /// corrupts the file, the peers treat the directory as an outdated copy. The node's replicas are then
    /// re-replicated, and no data is lost.
    ///
    /// # Errors
    /// Returns a [`StartsError`] if the disk fails. The call can be retried.
    pub fn replace(&self, disk: &mut dyn Disk) -> Result<(), StartsError> {
        let names = atomic_file::list(disk, FileName::Starts)?;
        match atomic_file::replace(disk, &names, FileName::StartsNew, FileName::Starts, self.encode()) {
            Err(failed) if is_out_of_space(failed.error) && names.iter().any(|(name, _)| *name == FileName::Starts) => {
                Ok(atomic_file::overwrite(disk, FileName::Starts, self.encode())?)
            }
            replaced => Ok(replaced?),
        }
    }

    fn encode(&self) -> AlignedBuf {
        let mut block = AlignedBuf::zeroed(BLOCK_BYTES);
        put(&mut block, 0, MAGIC);
        put(&mut block, VERSION_AT, VERSION.to_le_bytes());
        put(&mut block, NUMBER_AT, self.last.to_le_bytes());
        put(&mut block, OUTDATED_AT, [u8::from(self.outdated)]);
        put(&mut block, BOOT_IDS_AT, self.names.encode());
        let checksum = checksum_around(0, &block, CHECKSUM_AT);
        put(&mut block, CHECKSUM_AT, checksum.to_le_bytes());
        block
    }

    /// Adds a new startup with the random id `boot` and writes the history. This call blocks.
    ///
    /// If the disk is too full for the write, which can happen on a copy-on-write filesystem, the startup gets the
    /// number 0 and the handshake carries no startup number.
    ///
    /// # Errors
    /// Returns a [`StartsError`] if the disk fails. The call can be retried.
    pub fn add_startup(self, disk: &mut dyn Disk, boot: u64) -> Result<Incarnations, StartsError> {
        // If the replicas of the earlier startups were discarded, discard the ids of those startups too.
        let earlier = if self.outdated { BootIds::UNKNOWN } else { self.names };
        let next = Incarnations { last: self.next_number(), names: earlier.and(boot), outdated: false };

        match next.replace(disk) {
            Ok(()) => Ok(next),
            // A startup that discards replicas must record its number. Otherwise, the next startup would also discard
            // the new replicas, which peers rely on by then.
            Err(StartsError { error, .. }) if is_out_of_space(error) && !self.outdated => {
                tracing::warn!(
                    "no disk space to update the start counter; if the data directory is later replaced with an \
                     older copy, peers may not detect the rollback"
                );
                Ok(Incarnations { last: 0, ..next })
            }
            Err(error) => Err(error),
        }
    }

    /// Returns the next startup's *rank*, which is a short form of its number. A later startup never has a lower rank.
    /// It has the same rank only if the disk was too full to count the earlier startup, or if the ranks are used up.
    #[must_use]
    pub fn next_rank(&self) -> u16 {
        let number = self.next_number();
        let discards = number / DISCARD_STEP;
        let since_discard = (number % DISCARD_STEP).min(RANKS_PER_DISCARD - 1);

        u16::try_from(discards * RANKS_PER_DISCARD + since_discard).unwrap_or(u16::MAX)
    }

    const fn next_number(&self) -> u64 {
        if self.outdated {
            (self.last / DISCARD_STEP).saturating_add(1).saturating_mul(DISCARD_STEP)
        } else {
            self.last.saturating_add(1)
        }
    }

    /// Marks this directory as an outdated copy, because a peer has seen the startup numbered `met`. This call blocks.
    ///
    /// # Errors
    /// Returns a [`StartsError`] if the disk fails. The call can be retried, and the peers will report the mismatch
    /// again.
    pub fn mark_outdated(disk: &mut dyn Disk, met: u64) -> Result<(), StartsError> {
        let known = Incarnations::load(disk)?;
        Incarnations { last: known.last.max(met), outdated: true, ..known }.replace(disk)
    }

    fn decode(block: &[u8]) -> Option<Incarnations> {
        let number = |at: usize| block[at..].first_chunk().map(|bytes| u64::from_le_bytes(*bytes));
        let checksum = block[CHECKSUM_AT..].first_chunk().map(|bytes| u32::from_le_bytes(*bytes));
        let is_valid = block.starts_with(&MAGIC)
            && block[VERSION_AT..].starts_with(&VERSION.to_le_bytes())
            && checksum == Some(checksum_around(0, block, CHECKSUM_AT))
            && block[OUTDATED_AT] <= 1
            && is_zero(&block[OUTDATED_AT + 1..BOOT_IDS_AT])
            && is_zero(&block[END..]);
        let names = BootIds::decode(&block[BOOT_IDS_AT..END]);
        let starts = Incarnations { last: number(NUMBER_AT)?, names, outdated: block[OUTDATED_AT] == 1 };
        is_valid.then_some(starts)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_later_startup_with_fewer_batches_is_an_outdated_copy() {
        let mark = |start, batch| LogMark::decode(&LogMark { start, batch: BatchSeq(batch) }.encode());
        assert!(mark(4, 99).lacks(mark(3, 100)));
        for (start, batch) in [(4, 100), (3, 1), (4, 0), (0, 1), (DISCARD_STEP, 1)] {
            assert!(!mark(start, batch).lacks(mark(3, 100)), "start {start}, batch {batch}");
        }
    }
    use crate::sim::{FaultTarget, SimDisk};

    #[test]
    fn ranks_never_decrease() {
        let rank = |last, outdated| Incarnations { last, outdated, ..Incarnations::default() }.next_rank();

        let rising = [rank(0, false), rank(1, false), rank(1 << 20, false), rank(1, true), rank(DISCARD_STEP, false)];
        assert!(rising.is_sorted_by(|earlier, later| earlier < later), "{rising:?}");
        assert_eq!([rank(9 * DISCARD_STEP, false), rank(u64::MAX, true)], [u16::MAX; 2]);
    }

    #[test]
    fn starts_file_is_replaced_atomically() {
        let old = Incarnations { last: 6, names: BootIds::UNKNOWN.and(9), outdated: false };
        let new = Incarnations { last: 7, outdated: true, ..old };
        let mut seen = [false; 2];
        for operation in 0..12 {
            for seed in 0..64u64 {
                let mut disk = SimDisk::new();
                assert_eq!(Incarnations::load(&mut disk), Ok(Incarnations::default()));
                old.replace(&mut disk).unwrap();
                disk.inject_fault(FaultTarget::Any, operation, 5);
                let replaced = Incarnations::mark_outdated(&mut disk, 7).is_ok();
                disk.clear_faults();
                let mut coins = seed;
                disk.crash(&mut || {
                    coins = coins.rotate_right(1);
                    coins
                });
                let found = Incarnations::load(&mut disk).unwrap();
                assert!(found == new || found == old && !replaced, "{found:?}");
                seen[usize::from(found == new)] = true;
            }
        }
        assert_eq!(seen, [true; 2]);
    }

    #[test]
    fn starts_file_is_overwritten_in_place_on_a_full_disk() {
        let mut disk = SimDisk::new();
        let old = Incarnations { last: 6, ..Incarnations::default() };
        old.replace(&mut disk).unwrap();
        disk.set_capacity(disk.used());
        let next = old.add_startup(&mut disk, 9).expect("the file is overwritten in place");
        assert_eq!((next.last, Incarnations::load(&mut disk)), (7, Ok(next)));
        Incarnations::mark_outdated(&mut disk, 8).expect("the file is overwritten in place");
        assert_eq!(Incarnations::load(&mut disk), Ok(Incarnations { last: 8, outdated: true, ..next }));
        // If overwriting also needs free space, the write fails and the old contents remain.
        disk.copy_on_write();
        assert!(Incarnations::mark_outdated(&mut disk, 9).is_err());
        assert_eq!(Incarnations::load(&mut disk).map(|starts| starts.last), Ok(8));
    }

    #[test]
    fn peer_record_of_a_startup_is_distinct_from_a_store_id() {
        let start = Incarnation { number: 3, boot: u64::MAX };
        let (node, store) = start.record(NodeId(7)).expect("an ordinary id");
        assert_eq!(Incarnation::recorded(node, store), Some((NodeId(7), start)));
        assert_eq!(Incarnation::recorded(NodeId(7), store), None);
        assert_eq!(start.record(NodeId(u64::MAX)), None);
    }

    #[test]
    fn corrupt_starts_file_is_treated_as_missing() {
        let mut disk = SimDisk::new();
        Incarnations { last: 6, ..Incarnations::default() }.replace(&mut disk).unwrap();
        let path = atomic_file::path(FileName::Starts);
        for bit in 0..BLOCK_BYTES * 8 {
            disk.damage(path, |bytes| bytes[bit / 8] ^= 1 << (bit % 8));
            assert_eq!(Incarnations::load(&mut disk), Ok(Incarnations::default()), "bit {bit}");
            disk.damage(path, |bytes| bytes[bit / 8] ^= 1 << (bit % 8));
        }
        for bytes in [100, 10, 0] {
            disk.damage(path, |file| file.truncate(bytes));
            assert_eq!(Incarnations::load(&mut disk), Ok(Incarnations::default()));
        }
    }

    /// A peer that saw an older startup must not lower the number.
    #[test]
    fn marking_as_outdated_never_lowers_the_startup_number() {
        let mut disk = SimDisk::new();
        Incarnations { last: 9, ..Incarnations::default() }.replace(&mut disk).unwrap();
        Incarnations::mark_outdated(&mut disk, 5).unwrap();
        assert_eq!(
            Incarnations::load(&mut disk),
            Ok(Incarnations { last: 9, outdated: true, ..Incarnations::default() })
        );
    }

    fn met(starts: &Incarnations, boot: u64) -> Incarnation {
        Incarnation { number: starts.last, boot }
    }

    #[test]
    fn older_copy_is_still_detected_after_many_restarts() {
        let mut disk = SimDisk::new();
        let begin = |disk: &mut SimDisk, boot| Incarnations::load(disk).unwrap().add_startup(disk, boot).unwrap();
        let lineage = |starts: &Incarnations, boot| Lineage::new(starts.last, boot, starts.names).unwrap();
        let first = met(&begin(&mut disk, 1), 1);
        let mut copy = disk.copy();
        let second = met(&begin(&mut disk, 2), 2);
        for boot in 3..3 + BootIds::MAX as u64 {
            let (is_valid, older) = (begin(&mut disk, boot), begin(&mut copy, boot + 1000));
            assert!(!lineage(&is_valid, boot).lacks(first) && !lineage(&is_valid, boot).lacks(second));
            assert!(lineage(&older, boot + 1000).lacks(second), "start {}", older.last);
        }
    }

    /// Other peers may have seen later startups than the peer that reported the outdated copy. The new number exceeds
    /// those too.
    #[test]
    fn startup_number_exceeds_all_earlier_numbers_after_discarding_replicas() {
        let mut disk = SimDisk::new();
        Incarnations { last: 6, ..Incarnations::default() }.replace(&mut disk).unwrap();
        for given_up in 1..3 {
            let known = Incarnations::load(&mut disk).unwrap();
            Incarnations::mark_outdated(&mut disk, known.last + 2).unwrap();
            let next = Incarnations::load(&mut disk).unwrap().add_startup(&mut disk, 5).unwrap();
            assert_eq!((next.last, next.outdated), (given_up * DISCARD_STEP, false));
            let lineage = Lineage::new(next.last, 5, next.names).unwrap();
            assert!(!lineage.lacks(Incarnation { number: next.last - 1, boot: 77 }));
        }
    }

    /// Otherwise, every startup would discard the replicas again, including data that peers rely on by then.
    #[test]
    fn outdated_directory_fails_to_start_without_space_to_record_the_startup() {
        let mut disk = SimDisk::new();
        disk.inject_fault(FaultTarget::Write, 0, 28);
        assert_eq!(Incarnations::default().add_startup(&mut disk, 5).map(|starts| starts.last), Ok(0));
        disk.clear_faults();
        Incarnations::mark_outdated(&mut disk, 3).unwrap();
        let outdated = Incarnations::load(&mut disk).unwrap();
        disk.copy_on_write();
        disk.set_capacity(disk.used());
        assert!(outdated.add_startup(&mut disk, 5).is_err());
    }
}
