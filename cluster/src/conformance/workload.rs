//! Generates the keys and the logs of a check. A *shard* is a partition or a group, and an *offset* is the number of
//! entries of its log that some data contains.

use super::Fixture;
use super::instance::{Kind, Storage};
use super::outcome::{Checked, Rule, quote, require};
use super::ranges::unit_start;
use crate::codec::encode;
use crate::local::RecordKey;
use crate::range::KeyRange;
use bytes::Bytes;
use raftyard_node::GroupId;
use raftyard_node::entries::{LogIndex, LogPosition, Term};
use std::collections::BTreeSet;
use std::ops::Range;

/// The number of keys of a large workload. It exceeds the usual page sizes of 1,000 and 1,024 in each of two shards.
const LARGE_KEYS: u64 = 2200;
/// Maximum number of keys that the kit queries in a shard.
const QUERIES_MAX: usize = 16;
/// The ids differ in their low and in their high bytes, and the decimal text of one is a prefix of another's.
const GROUPS: [u64; 4] = [1, 10, 257, (1 << 32) + 1];
/// The same for a store that commits partitions separately. Group 1 is the catalog, whose records the node owns.
const SEPARATE_GROUPS: [u64; 4] = [2, 20, 258, (1 << 32) + 2];

/// Keys that are prefixes or neighbours of each other, or that equal the keys of the kit's records.
const EDGE_KEYS: [&[u8]; 14] = [
    b"",
    b"\0",
    b"\0\0",
    b"\x01",
    b"a",
    b"a\0",
    b"a/1",
    b"a/2",
    b"a\xff",
    b"b",
    &[b'c'; 300],
    b"\x80",
    b"\xff",
    &[0xff; 9],
];

pub(super) fn default_key(number: u64) -> Bytes {
    match EDGE_KEYS.get(number as usize) {
        Some(key) => Bytes::from_static(key),
        None => format!("k{}/{}", number / 2, number % 2).into(),
    }
}

/// A source of random numbers, whose sequence is the same on every platform.
pub(super) struct Random(pub(super) u64);

impl Random {
    pub(super) fn below(&mut self, limit: usize) -> usize {
        self.0 = xxhash_rust::xxh3::xxh3_64(&self.0.to_le_bytes());
        (self.0 % limit as u64) as usize
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Profile {
    /// A few keys, and at most one command per entry.
    Small,
    /// Like `Small`, but half of the commands are malformed.
    Malformed,
    /// Many keys, and entries that write all keys of their shard.
    Large,
}

pub(super) struct Workload {
    pub(super) kind: Kind,
    /// Whether the storage is a partition store that commits partitions separately.
    pub(super) is_separate: bool,
    pub(super) profile: Profile,
    /// The ranges of partitions are adjacent, and cover all keys.
    pub(super) shards: Vec<Shard>,
}

pub(super) struct Shard {
    pub(super) number: usize,
    pub(super) group: GroupId,
    pub(super) range: KeyRange,
    /// The keys of a partition's records. The first key is short, and the second key is long.
    pub(super) record_keys: [Bytes; 2],
    pub(super) queries: Vec<Call>,
    pub(super) log: Vec<Entry>,
}

/// The smallest part of a log that the kit applies as a batch.
pub(super) struct Entry {
    /// An entry without commands only advances the position, like a membership change.
    pub(super) commands: Vec<Call>,
    pub(super) position: LogPosition,
}

/// A command or a query.
#[derive(Clone)]
pub(super) struct Call {
    pub(super) key: Bytes,
    pub(super) data: Bytes,
    pub(super) position: LogPosition,
}

/// One shard's part of a batch.
#[derive(Clone)]
pub(super) struct Part<'a> {
    pub(super) shard: &'a Shard,
    pub(super) offsets: Range<usize>,
}

impl Workload {
    pub(super) fn new(
        fixture: &Fixture,
        storage: &Storage,
        profile: Profile,
        random: &mut Random,
    ) -> Checked<Workload> {
        let kind = storage.kind();
        let is_separate = matches!(storage, Storage::Partitions(store) if store.commits_partitions_separately());
        let key_count = if profile == Profile::Large { LARGE_KEYS } else { 20 };
        let keys = Vec::from_iter((0..key_count).map(&*fixture.key).collect::<BTreeSet<_>>());

        let mut shards = Vec::new();
        for (number, range) in divide(fixture, storage, &keys, profile, random)?.into_iter().enumerate() {
            let mut keys: Vec<_> = keys.iter().filter(|key| range.contains(key)).cloned().collect();
            if keys.is_empty() {
                keys.extend(distant_keys(fixture).find(|key| range.contains(key)));
            }
            if kind != Kind::Partitions {
                // The groups share their keys, so that a store which mixes up groups has collisions.
                keys = keys.into_iter().step_by(if profile == Profile::Large { 2 } else { 4 }).collect();
            }

            let queried = keys.iter().rev().step_by(keys.len().div_ceil(QUERIES_MAX));
            let queries = queried.map(|key| Call::query(fixture, key)).collect();
            let log = generate_log(fixture, kind, profile, &keys, random);
            let group = GroupId(if is_separate { SEPARATE_GROUPS[number] } else { GROUPS[number] });
            let record_keys = if is_separate {
                [RecordKey::Position(group), RecordKey::DedupPage(group, 0, u64::MAX)].map(|key| encode(&key))
            } else {
                [vec![number as u8], vec![u8::MAX - number as u8; 32]].map(Bytes::from)
            };
            shards.push(Shard { number, group, range, record_keys, queries, log });
        }
        Ok(Workload { kind, is_separate, profile, shards })
    }

    pub(super) fn describe(&self, shards: &[Shard]) -> String {
        if self.kind == Kind::Partitions {
            return describe_range(&range_of(shards));
        }
        shards.iter().map(|shard| format!("group {}", shard.group.0)).collect::<Vec<_>>().join(" and ")
    }

    pub(super) fn name(&self, shard: &Shard) -> String {
        self.describe(std::slice::from_ref(shard))
    }
}

/// Returns the ranges of the shards. Each boundary is a key or the start of a key's unit.
fn divide(
    fixture: &Fixture,
    storage: &Storage,
    keys: &[Bytes],
    profile: Profile,
    random: &mut Random,
) -> Checked<Vec<KeyRange>> {
    let count = if profile == Profile::Small { GROUPS.len() } else { 2 };
    let Storage::Partitions(store) = storage else { return Ok(vec![KeyRange::default(); count]) };

    let mut units = keys.iter().map(|key| unit_start(&**store, key)).collect::<Checked<BTreeSet<_>>>()?;
    for key in distant_keys(fixture) {
        if units.len() < count {
            units.insert(unit_start(&**store, &key)?);
        }
    }
    require!(units.len() > 1, Rule::Fixture, "the keys cannot be split; supply keys that belong to several units");

    let units = Vec::from_iter(units);
    let count = count.min(units.len());
    let share = units.len() / count;

    let mut ranges = vec![KeyRange::default()];
    for number in 1..count {
        let boundary = &units[number * share + random.below(share.min(3))];
        ranges[number - 1].end = Some(boundary.clone());
        ranges.push(KeyRange { start: boundary.clone(), end: None });
    }
    Ok(ranges)
}

/// Returns further keys, for a fixture whose first keys belong to too few units.
fn distant_keys(fixture: &Fixture) -> impl Iterator<Item = Bytes> {
    (5..20).map(|exponent| (fixture.key)(1 << exponent))
}

fn generate_log(fixture: &Fixture, kind: Kind, profile: Profile, keys: &[Bytes], random: &mut Random) -> Vec<Entry> {
    let mut position = LogPosition { index: LogIndex(0), term: Term(1) };
    let mut log = Vec::new();

    for offset in 0..if profile == Profile::Large { 2 } else { 24 } {
        let written = match profile {
            Profile::Large => keys,
            _ if offset % 10 == 9 && kind != Kind::Engines => &[],
            // The first two commands have the same key, which is also the first key of the range.
            _ if offset < 2 => &keys[..1],
            _ if offset < 2 + keys.len() => &keys[keys.len() + 1 - offset..][..1],
            _ => &keys[random.below(keys.len())..][..1],
        };

        position.term.0 += u64::from(random.below(8) == 0);
        position.index.0 += random.below(2) as u64 + u64::from(written.is_empty());

        let mut commands = Vec::new();
        for key in written {
            position.index.0 += 1;
            let command = Call::command(fixture, key, position, random);
            let is_malformed = profile == Profile::Malformed && offset % 2 == 0;
            commands.push(if is_malformed { command.malformed(offset / 2) } else { command });
        }
        log.push(Entry { commands, position });
    }
    log
}

/// Returns the keys of adjacent shards.
pub(super) fn range_of(shards: &[Shard]) -> KeyRange {
    KeyRange { start: shards[0].range.start.clone(), end: shards[shards.len() - 1].range.end.clone() }
}

pub(super) fn describe_range(range: &KeyRange) -> String {
    format!("{}..{}", quote(&range.start), range.end.as_deref().map(quote).unwrap_or_default())
}

impl Shard {
    /// Returns a shard that sends this shard's queries to the partition of `target`.
    pub(super) fn absorbed_by(&self, target: &Shard) -> Shard {
        Shard {
            number: self.number,
            group: target.group,
            range: self.range.clone(),
            record_keys: self.record_keys.clone(),
            queries: self.queries.clone(),
            log: Vec::new(),
        }
    }

    pub(super) fn position(&self, offset: usize) -> LogPosition {
        self.log[..offset].last().map(|entry| entry.position).unwrap_or_default()
    }

    pub(super) fn index(&self, offset: usize) -> u64 {
        self.position(offset).index.0
    }

    /// Returns the offset of a position that the storage has reported, possibly without its term.
    pub(super) fn offset_of(&self, reported: LogPosition) -> Checked<usize> {
        let offset = self.log.partition_point(|entry| entry.position.index <= reported.index);
        let known = self.position(offset);

        require!(
            reported.index == known.index && [known.term, Term(0)].contains(&reported.term),
            Rule::Reopening,
            "group {} reports index {} and term {}, but no batch has ended there",
            self.group.0,
            reported.index.0,
            reported.term.0
        );
        Ok(offset)
    }
}

impl Call {
    /// The number of ways in which a request can be malformed.
    pub(super) const MALFORMATIONS: usize = 6;

    pub(super) fn command(fixture: &Fixture, key: &Bytes, position: LogPosition, random: &mut Random) -> Call {
        Call { key: key.clone(), data: (fixture.command)(key, random.below(1_000_000) as u64), position }
    }

    fn query(fixture: &Fixture, key: &Bytes) -> Call {
        Call { key: key.clone(), data: (fixture.query)(key, 0), position: LogPosition::default() }
    }

    pub(super) fn malformed(&self, way: usize) -> Call {
        let data = match way % Call::MALFORMATIONS {
            0 => Bytes::from_static(b"\xff\0?"),
            1 => Bytes::new(),
            2 => self.data.slice(..self.data.len().min(1)),
            3 => self.data.slice(..self.data.len() / 2),
            4 => self.data.slice(..self.data.len().saturating_sub(1)),
            _ => [&self.data[..], b"\xff\0?"].concat().into(),
        };
        Call { data, ..self.clone() }
    }

    pub(super) fn describe(&self) -> String {
        format!("{} for key {}", quote(&self.data), quote(&self.key))
    }
}

impl<'a> Part<'a> {
    pub(super) fn entries(&self) -> &'a [Entry] {
        &self.shard.log[self.offsets.clone()]
    }

    pub(super) fn commands(&self) -> impl Iterator<Item = &'a Call> + use<'a> {
        self.entries().iter().flat_map(|entry| &entry.commands)
    }
}
