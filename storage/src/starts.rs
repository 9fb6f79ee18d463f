//! Counts the starts of a node on its directory. The number of a start is on disk before it connects to a peer, and
//! peers remember the last one that they met. So they detect a node that runs on an older copy of its directory: what
//! it acknowledged after the copy was made is lost, and must not be relied on.
//!
//! The number alone is not enough. A start that fails, or meets no peer that knows better, is counted, too, so that an
//! older copy can reach a higher number than the peers have met. So each start also has a random name, and a directory
//! keeps the names of its last starts ([`Names`]): a peer that has met one of these numbers under another name has met
//! a start that this directory never had.
//!
//! One block, replaced as a whole. A node without peers does not need it. A directory from before there were numbers
//! begins with the first one.

use crate::aligned::AlignedBuf;
use crate::format::field::{checksum_around, is_zero, put};
use crate::io::{BLOCK_BYTES, Disk, FileName, FilePath, IoError};
use crate::wal::{BatchSeq, StoreId, is_no_room};
use crate::whole;
use raftyard_raft::NodeId;

const MAGIC: [u8; 8] = *b"RYSTARTS";
const VERSION_AT: usize = 8;
const VERSION: u16 = 1;
const CHECKSUM_AT: usize = 12;
const NUMBER_AT: usize = 16;
const OUTDATED_AT: usize = 24;
const NAMES_AT: usize = 32;
const END: usize = NAMES_AT + Names::BYTES;

/// The log records the last start that was met of a node like the store of a peer, under the node's id with this bit
/// set.
const OF_START: u64 = 1 << 63;

/// A directory whose replicas were given up continues with the next multiple of this: above every start that it ever
/// had, also those that only peers know of.
const GIVEN_UP: u64 = 1 << 32;

/// The names of the last starts of a directory, the last one first: the lowest bits of each random name, 0 for one that
/// is not known.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Names([u16; Names::MAX]);

impl Names {
    /// How many names are kept. The handshake has room for them.
    pub const MAX: usize = 48;
    /// Bytes of them.
    pub const BYTES: usize = 2 * Names::MAX;
    /// None is known.
    pub const UNKNOWN: Names = Names([0; Names::MAX]);

    /// Adds the name of the next start.
    #[must_use]
    pub fn and(self, boot: u64) -> Names {
        let mut names = self.0;
        names.rotate_right(1);
        names[0] = Names::cut(boot);
        Names(names)
    }

    /// The bytes.
    #[must_use]
    pub fn encode(&self) -> [u8; Names::BYTES] {
        let mut bytes = [0; Names::BYTES];
        bytes.as_chunks_mut().0.iter_mut().zip(self.0).for_each(|(bytes, name)| *bytes = name.to_le_bytes());
        bytes
    }

    /// Reads the bytes. Names that are missing at the end are not known.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Names {
        let mut names = Names::UNKNOWN;
        names.0.iter_mut().zip(bytes.as_chunks().0).for_each(|(name, bytes)| *name = u16::from_le_bytes(*bytes));
        names
    }

    /// Whether the start `back` before the last one was another than `boot`, as far as is known.
    fn contradict(&self, back: u64, boot: u64) -> bool {
        let name = usize::try_from(back).ok().and_then(|back| self.0.get(back));
        name.is_some_and(|name| *name != 0 && *name != Names::cut(boot))
    }

    const fn cut(boot: u64) -> u16 {
        if boot as u16 == 0 { 1 } else { boot as u16 }
    }
}

/// A start of another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerStart {
    /// Its number, above 0.
    pub number: u64,
    /// Its random name.
    pub boot: u64,
}

impl PeerStart {
    /// How the log records it ([`Wal::record_peer`](crate::wal::Wal::record_peer)); `None` if the node's id uses the
    /// highest bit.
    #[must_use]
    pub fn record(self, node: NodeId) -> Option<(NodeId, StoreId)> {
        let store = StoreId(u128::from(self.number) << 64 | u128::from(self.boot));
        (node.0 & OF_START == 0).then_some((NodeId(node.0 | OF_START), store))
    }

    /// Whether the first of two such records is about a later start than the second. Of two stores the first that was
    /// met counts, until the node is retired.
    pub(crate) const fn is_later(node: NodeId, one: StoreId, other: StoreId) -> bool {
        (node.0 & OF_START != 0 || one.0 == StoreId::RETIRED.0) && one.0 > other.0
    }

    /// The start that such a record is about; `None`: it is about a directory.
    #[must_use]
    pub const fn recorded(node: NodeId, store: StoreId) -> Option<(NodeId, PeerStart)> {
        if node.0 & OF_START == 0 || store.0 == StoreId::RETIRED.0 {
            return None;
        }
        Some((NodeId(node.0 & !OF_START), PeerStart { number: (store.0 >> 64) as u64, boot: store.0 as u64 }))
    }
}

/// What a node sends about its starts in the handshake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lineage {
    /// This one.
    pub start: PeerStart,
    /// The names of this one and those before.
    pub names: Names,
}

impl Lineage {
    /// `None` if its starts have no numbers.
    #[must_use]
    pub const fn new(number: u64, boot: u64, names: Names) -> Option<Lineage> {
        if number == 0 { None } else { Some(Lineage { start: PeerStart { number, boot }, names }) }
    }

    /// Whether the node runs on an older directory than the one that it had at the start `met`.
    #[must_use]
    pub fn lacks(&self, met: PeerStart) -> bool {
        match self.start.number.checked_sub(met.number) {
            None => true,
            Some(0) => self.start.boot != met.boot,
            Some(back) => self.names.contradict(back, met.boot),
        }
    }
}

/// How far a node's first log had come during one of its starts. That log is never removed and its batches are numbered
/// without a break, so every later start finds at least as many, unless it runs on a copy that was made before.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct LogMark {
    /// The number of the start; 0 if nothing is known.
    pub start: u64,
    /// A batch that was durable; 0 if nothing is known.
    pub batch: BatchSeq,
}

impl LogMark {
    /// Whether a start that found its log at this mark lacks what an earlier one had written.
    #[must_use]
    pub fn lacks(self, earlier: LogMark) -> bool {
        // A directory that has given up its replicas since has nothing more to give up.
        let follows =
            earlier.start > 0 && self.start > earlier.start && self.start / GIVEN_UP == earlier.start / GIVEN_UP;
        follows && self.batch.0 > 0 && self.batch < earlier.batch
    }

    /// The bytes.
    #[must_use]
    pub fn encode(self) -> [u8; 16] {
        (u128::from(self.batch.0) << 64 | u128::from(self.start)).to_le_bytes()
    }

    /// Reads the bytes. Too few mean that nothing is known.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> LogMark {
        let both = bytes.first_chunk().copied().map_or(0, u128::from_le_bytes);
        LogMark { start: both as u64, batch: BatchSeq((both >> 64) as u64) }
    }
}

/// What a directory knows of its starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Starts {
    /// The number of the last one; 0 if there was none yet, or none is known.
    pub last: u64,
    /// Its name, and those of the ones before it.
    pub names: Names,
    /// Whether a peer has met a later one: then this directory is an older copy, and the logs of its replicas are
    /// unknown.
    pub outdated: bool,
}

/// The disk refused it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{file}: {error}")]
pub struct StartsError {
    /// On what.
    pub file: FilePath,
    /// What the system said.
    pub error: IoError,
}

impl From<whole::Refused> for StartsError {
    fn from(whole::Refused { file, error }: whole::Refused) -> StartsError {
        StartsError { file, error }
    }
}

impl Default for Starts {
    fn default() -> Self {
        Starts { last: 0, names: Names::UNKNOWN, outdated: false }
    }
}

impl Starts {
    /// Reads them. A damaged file is treated as a missing one: then peers that have met the node report that they know
    /// later starts. Blocking.
    ///
    /// # Errors
    /// [`StartsError`]
    pub fn load(disk: &mut dyn Disk) -> Result<Starts, StartsError> {
        let Some((block, len)) = whole::read(disk, FileName::Starts)? else { return Ok(Starts::default()) };
        let whole = (len == BLOCK_BYTES as u64).then_some(block);
        let starts = whole.and_then(|block| Starts::decode(&block));
        if starts.is_none() {
            tracing::warn!("starts: damaged; the node's peers know how often it was started, if it has any");
        }
        Ok(starts.unwrap_or_default())
    }

    /// Writes them, durably, and as a whole unless the disk is full: then over the old ones. If the node goes down just
    /// then and they are damaged, its peers take the directory for an older copy, which costs a refill and no data.
    /// Blocking.
    ///
    /// # Errors
    /// [`StartsError`]; the call can be repeated.
    pub fn replace(&self, disk: &mut dyn Disk) -> Result<(), StartsError> {
        let names = whole::list(disk, FileName::Starts)?;
        match whole::replace(disk, &names, FileName::StartsNew, FileName::Starts, self.encode()) {
            Err(refused) if is_no_room(refused.error) && names.iter().any(|(name, _)| *name == FileName::Starts) => {
                Ok(whole::overwrite(disk, FileName::Starts, self.encode())?)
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
        put(&mut block, NAMES_AT, self.names.encode());
        let checksum = checksum_around(0, &block, CHECKSUM_AT);
        put(&mut block, CHECKSUM_AT, checksum.to_le_bytes());
        block
    }

    /// Adds the start that begins now under that random name, and writes it. Its number is 0 if the disk has no room
    /// for that, as where each write needs new room: then the handshake has none. Blocking.
    ///
    /// # Errors
    /// [`StartsError`]; the call can be repeated.
    pub fn begin_next(self, disk: &mut dyn Disk, boot: u64) -> Result<Starts, StartsError> {
        let next = if self.outdated {
            // The replicas of the earlier starts were given up, and so are their names.
            let last = (self.last / GIVEN_UP).saturating_add(1).saturating_mul(GIVEN_UP);
            Starts { last, names: Names::UNKNOWN.and(boot), outdated: false }
        } else {
            Starts { last: self.last.saturating_add(1), names: self.names.and(boot), outdated: false }
        };
        match next.replace(disk) {
            Ok(()) => Ok(next),
            // A start that gives up replicas needs the number on disk. Or the next start would give up the new ones,
            // too, which peers rely on by then.
            Err(StartsError { error, .. }) if is_no_room(error) && !self.outdated => {
                tracing::warn!("no room for the number of this start: peers can't detect an older copy of it");
                Ok(Starts { last: 0, ..next })
            }
            Err(error) => Err(error),
        }
    }

    /// Records that a peer has met the start of that number, so that this directory is an older copy. Blocking.
    ///
    /// # Errors
    /// [`StartsError`]; the call can be repeated, and the peers will report it again.
    pub fn outdate(disk: &mut dyn Disk, met: u64) -> Result<(), StartsError> {
        let known = Starts::load(disk)?;
        Starts { last: known.last.max(met), outdated: true, ..known }.replace(disk)
    }

    fn decode(block: &[u8]) -> Option<Starts> {
        let number = |at: usize| block[at..].first_chunk().map(|bytes| u64::from_le_bytes(*bytes));
        let checksum = block[CHECKSUM_AT..].first_chunk().map(|bytes| u32::from_le_bytes(*bytes));
        let whole = block.starts_with(&MAGIC)
            && block[VERSION_AT..].starts_with(&VERSION.to_le_bytes())
            && checksum == Some(checksum_around(0, block, CHECKSUM_AT))
            && block[OUTDATED_AT] <= 1
            && is_zero(&block[OUTDATED_AT + 1..NAMES_AT])
            && is_zero(&block[END..]);
        let names = Names::decode(&block[NAMES_AT..END]);
        let starts = Starts { last: number(NUMBER_AT)?, names, outdated: block[OUTDATED_AT] == 1 };
        whole.then_some(starts)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_later_start_with_fewer_batches_is_a_copy() {
        let mark = |start, batch| LogMark::decode(&LogMark { start, batch: BatchSeq(batch) }.encode());
        assert!(mark(4, 99).lacks(mark(3, 100)));
        for (start, batch) in [(4, 100), (3, 1), (4, 0), (0, 1), (GIVEN_UP, 1)] {
            assert!(!mark(start, batch).lacks(mark(3, 100)), "start {start}, batch {batch}");
        }
    }
    use crate::sim::{FaultTarget, SimDisk};

    #[test]
    fn the_old_ones_or_the_new_ones_are_there_after_a_crash_anywhere() {
        let old = Starts { last: 6, names: Names::UNKNOWN.and(9), outdated: false };
        let new = Starts { last: 7, outdated: true, ..old };
        let mut seen = [false; 2];
        for operation in 0..12 {
            for seed in 0..64u64 {
                let mut disk = SimDisk::new();
                assert_eq!(Starts::load(&mut disk), Ok(Starts::default()));
                old.replace(&mut disk).unwrap();
                disk.inject_fault(FaultTarget::Any, operation, 5);
                let replaced = Starts::outdate(&mut disk, 7).is_ok();
                disk.clear_faults();
                let mut coins = seed;
                disk.crash(&mut || {
                    coins = coins.rotate_right(1);
                    coins
                });
                let found = Starts::load(&mut disk).unwrap();
                assert!(found == new || found == old && !replaced, "{found:?}");
                seen[usize::from(found == new)] = true;
            }
        }
        assert_eq!(seen, [true; 2]);
    }

    #[test]
    fn a_full_disk_has_room_for_them() {
        let mut disk = SimDisk::new();
        let old = Starts { last: 6, ..Starts::default() };
        old.replace(&mut disk).unwrap();
        disk.set_capacity(disk.used());
        let next = old.begin_next(&mut disk, 9).expect("it is written over the last one");
        assert_eq!((next.last, Starts::load(&mut disk)), (7, Ok(next)));
        Starts::outdate(&mut disk, 8).expect("it is written over the last one");
        assert_eq!(Starts::load(&mut disk), Ok(Starts { last: 8, outdated: true, ..next }));
        // Where what is written again needs room, too, the old ones stay.
        disk.copy_on_write();
        assert!(Starts::outdate(&mut disk, 9).is_err());
        assert_eq!(Starts::load(&mut disk).map(|starts| starts.last), Ok(8));
    }

    #[test]
    fn what_the_log_keeps_of_a_start_is_told_from_a_directory() {
        let start = PeerStart { number: 3, boot: u64::MAX };
        let (node, store) = start.record(NodeId(7)).expect("an ordinary id");
        assert_eq!(PeerStart::recorded(node, store), Some((NodeId(7), start)));
        assert_eq!(PeerStart::recorded(NodeId(7), store), None);
        assert_eq!(start.record(NodeId(u64::MAX)), None);
    }

    #[test]
    fn damage_is_ignorance() {
        let mut disk = SimDisk::new();
        Starts { last: 6, ..Starts::default() }.replace(&mut disk).unwrap();
        let path = whole::path(FileName::Starts);
        for bit in 0..BLOCK_BYTES * 8 {
            disk.damage(path, |bytes| bytes[bit / 8] ^= 1 << (bit % 8));
            assert_eq!(Starts::load(&mut disk), Ok(Starts::default()), "bit {bit}");
            disk.damage(path, |bytes| bytes[bit / 8] ^= 1 << (bit % 8));
        }
        for bytes in [100, 10, 0] {
            disk.damage(path, |file| file.truncate(bytes));
            assert_eq!(Starts::load(&mut disk), Ok(Starts::default()));
        }
    }

    /// What a later start says is the last word.
    #[test]
    fn who_knows_less_takes_nothing_back() {
        let mut disk = SimDisk::new();
        Starts { last: 9, ..Starts::default() }.replace(&mut disk).unwrap();
        Starts::outdate(&mut disk, 5).unwrap();
        assert_eq!(Starts::load(&mut disk), Ok(Starts { last: 9, outdated: true, ..Starts::default() }));
    }

    fn met(starts: &Starts, boot: u64) -> PeerStart {
        PeerStart { number: starts.last, boot }
    }

    #[test]
    fn who_met_a_start_that_a_directory_never_had_knows_that_however_often_it_is_started() {
        let mut disk = SimDisk::new();
        let begin = |disk: &mut SimDisk, boot| Starts::load(disk).unwrap().begin_next(disk, boot).unwrap();
        let lineage = |starts: &Starts, boot| Lineage::new(starts.last, boot, starts.names).unwrap();
        let first = met(&begin(&mut disk, 1), 1);
        let mut copy = disk.copy();
        let second = met(&begin(&mut disk, 2), 2);
        for boot in 3..3 + Names::MAX as u64 {
            let (whole, older) = (begin(&mut disk, boot), begin(&mut copy, boot + 1000));
            assert!(!lineage(&whole, boot).lacks(first) && !lineage(&whole, boot).lacks(second));
            assert!(lineage(&older, boot + 1000).lacks(second), "start {}", older.last);
        }
    }

    /// Others may have met later starts than the one who spoke first; nothing is left that they could miss.
    #[test]
    fn a_directory_that_was_given_up_is_above_all_that_was_met() {
        let mut disk = SimDisk::new();
        Starts { last: 6, ..Starts::default() }.replace(&mut disk).unwrap();
        for given_up in 1..3 {
            let known = Starts::load(&mut disk).unwrap();
            Starts::outdate(&mut disk, known.last + 2).unwrap();
            let next = Starts::load(&mut disk).unwrap().begin_next(&mut disk, 5).unwrap();
            assert_eq!((next.last, next.outdated), (given_up * GIVEN_UP, false));
            let lineage = Lineage::new(next.last, 5, next.names).unwrap();
            assert!(!lineage.lacks(PeerStart { number: next.last - 1, boot: 77 }));
        }
    }

    /// It would be given up again at every start, with all that others count on since.
    #[test]
    fn without_room_to_say_that_it_was_given_up_a_directory_is_not_started() {
        let mut disk = SimDisk::new();
        disk.inject_fault(FaultTarget::Write, 0, 28);
        assert_eq!(Starts::default().begin_next(&mut disk, 5).map(|starts| starts.last), Ok(0));
        disk.clear_faults();
        Starts::outdate(&mut disk, 3).unwrap();
        let outdated = Starts::load(&mut disk).unwrap();
        disk.copy_on_write();
        disk.set_capacity(disk.used());
        assert!(outdated.begin_next(&mut disk, 5).is_err());
    }
}
