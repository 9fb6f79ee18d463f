//! The checks of a [`PartitionStore`] that need no reference: scans, estimates and units.

use super::Fixture;
use super::outcome::{Checked, Failure, Rule, blame, list, quote, require};
use super::partitions::descriptor;
use super::workload::{Call, Random, Shard, describe_range};
use crate::partition::KEY_BYTES_MAX;
use crate::range::{Direction, KeyRange};
use crate::store::units::unit_length;
use crate::store::{PartitionStore, Request};
use bytes::Bytes;
use std::io;
use std::ops::Range;

pub(super) type Pairs = Vec<(Bytes, Bytes)>;

/// An estimate may be coarse for little data, so a middle key must be useless for each of these numbers of keys.
const MEASURED_KEYS: [u64; 3] = [0, 16_000, 64_000];
/// Minimum number of pairs for which the kit judges a middle key.
const MEASURED_PAIRS_MIN: usize = 500;

/// Returns the pairs of a range, or `None` if the store cannot scan. `proceed` receives the number of visited pairs.
pub(super) fn scan(
    store: &dyn PartitionStore,
    range: &KeyRange,
    direction: Direction,
    proceed: &mut dyn FnMut(usize) -> bool,
) -> Checked<Option<Pairs>> {
    let mut pairs = Pairs::new();
    let mut is_valid = true;

    let result = store.scan_pairs(range, direction, &mut |key, value| {
        let follows = |last: &[u8]| if direction == Direction::Forward { last < key } else { key < last };
        is_valid &= range.contains(key) && pairs.last().is_none_or(|(last, _)| follows(last));
        pairs.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
        is_valid && proceed(pairs.len())
    });
    if result.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::Unsupported) {
        return Ok(None);
    }
    result.map_err(blame(Rule::Scans, "scan_pairs"))?;

    require!(
        is_valid,
        Rule::Scans,
        "a scan of {} ({direction:?}) leaves its range or its order with {}",
        describe_range(range),
        describe_pairs(&pairs[pairs.len().saturating_sub(2)..])
    );
    Ok(Some(pairs))
}

pub(super) fn pairs_in(store: &dyn PartitionStore, range: &KeyRange) -> Checked<Option<Pairs>> {
    scan(store, range, Direction::Forward, &mut |_| true)
}

/// Describes where two different lists of pairs diverge.
pub(super) fn describe_difference(found: &[(Bytes, Bytes)], expected: &[(Bytes, Bytes)]) -> String {
    let common = found.iter().zip(expected).take_while(|(found, expected)| found == expected).count();
    let found = describe_pairs(&found[common..]);
    let expected = describe_pairs(&expected[common..]);

    format!("{found} instead of {expected}, after {common} correct pairs")
}

fn describe_pairs(pairs: &[(Bytes, Bytes)]) -> String {
    list(&mut pairs.iter().map(|(key, value)| format!("{} = {}", quote(key), quote(value))))
}

/// Scans and measures the shards and some parts of them.
pub(super) fn inspect(store: &dyn PartitionStore, shards: &[Shard]) -> Checked {
    if let Some(space) = store.space().map_err(blame(Rule::Estimates, "space"))? {
        require!(space.free <= space.capacity, Rule::Estimates, "space returns more than the capacity: {space:?}");
    }

    for Shard { range, .. } in shards {
        let Some(middle) = middle_of(store, range)? else { continue };

        // A store may round the key to a bound of the range, or shorten it to a prefix of the range's start.
        let is_rounded = range.start.starts_with(&middle) || range.end.as_ref() == Some(&middle);
        require!(
            is_rounded || range.contains(&middle),
            Rule::Estimates,
            "the middle of {} is {}",
            describe_range(range),
            quote(&middle)
        );
    }

    let all = pairs_in(store, &KeyRange::default())?;
    for range in shards.iter().flat_map(parts_of) {
        middle_of(store, &range)?;

        if let Some(all) = &all {
            check_scans(store, &range, all.iter().filter(|(key, _)| range.contains(key)).cloned().collect())?;
        }
    }
    Ok(())
}

/// Returns a shard's range, and the parts of the range at, before and after one of its keys.
fn parts_of(shard: &Shard) -> impl Iterator<Item = KeyRange> {
    let key = &shard.queries[shard.queries.len() / 2].key;
    let parts = [
        KeyRange::new(key.clone(), successor(key)),
        KeyRange::new(Bytes::new(), key.clone()),
        KeyRange { start: successor(key), end: None },
        KeyRange::default(),
    ];

    parts.into_iter().filter_map(|part| part.intersection(&shard.range))
}

fn successor(key: &[u8]) -> Bytes {
    [key, &[0]].concat().into()
}

fn check_scans(store: &dyn PartitionStore, range: &KeyRange, mut pairs: Pairs) -> Checked {
    for direction in [Direction::Forward, Direction::Backward] {
        for limit in [pairs.len() + 1, 1] {
            let found = scan(store, range, direction, &mut |visited| visited < limit)?.unwrap_or_default();
            let expected = &pairs[..limit.min(pairs.len())];

            require!(
                found == expected,
                Rule::Scans,
                "a scan of {} ({direction:?}, stopped at pair {limit}) visits {}",
                describe_range(range),
                describe_difference(&found, expected)
            );
        }
        pairs.reverse();
    }
    Ok(())
}

/// Clears a shard in parts, as range deletions do. Each part must lose all of its pairs, and no other pairs.
pub(super) fn clear_in_parts(store: &dyn PartitionStore, shard: &Shard) -> Checked {
    let Some(mut expected) = pairs_in(store, &shard.range)? else { return Ok(()) };

    for part in part_with_longest_bounds(shard).into_iter().chain(parts_of(shard)) {
        let mut batch = store.begin()?;
        let cleared = batch.clear(&part).and_then(|()| {
            if store.commits_partitions_separately() { batch.commit_separately(&[]) } else { batch.commit(&[]) }
        });
        if let Err(error) = cleared {
            let problem = format!("clearing {} has failed: {error}", describe_range(&part));
            return Err(Failure { rule: Some(Rule::Removal), problem });
        }

        expected.retain(|(key, _)| !part.contains(key));
        let found = pairs_in(store, &shard.range)?.unwrap_or_default();
        require!(
            found == expected,
            Rule::Removal,
            "after {} was cleared, a scan visits {}",
            describe_range(&part),
            describe_difference(&found, &expected)
        );
    }
    Ok(())
}

/// The bounds of a deletion may be longer than any key that the store accepts.
fn part_with_longest_bounds(shard: &Shard) -> Option<KeyRange> {
    let mut start = shard.range.start.to_vec();
    start.resize(KEY_BYTES_MAX, 0);

    KeyRange::with_prefix(start).intersection(&shard.range)
}

fn middle_of(store: &dyn PartitionStore, range: &KeyRange) -> Checked<Option<Bytes>> {
    Ok(store.measure(range).map_err(blame(Rule::Estimates, "measure"))?.middle)
}

/// Checks that the middle key of the store's data has data on both sides, and returns false if it cannot judge that.
/// It may write commands that are in no log, so the store is unusable afterwards.
pub(super) fn check_middle(store: &dyn PartitionStore, fixture: &Fixture, shards: &[Shard]) -> Checked<bool> {
    let mut written = 0;

    for keys in MEASURED_KEYS {
        fill(store, fixture, shards, written..keys)?;
        written = keys;

        let Some(middle) = middle_of(store, &KeyRange::default())? else { break };
        let divides = match pairs_in(store, &KeyRange::default())? {
            Some(pairs) if pairs.len() < MEASURED_PAIRS_MIN => break,
            Some(pairs) => divides_pairs(&pairs, &middle),
            None if shards[0].log[0].commands.len() < MEASURED_PAIRS_MIN => break,
            None => {
                let has_left = !middle.is_empty() && store.has_data(&KeyRange::new(Bytes::new(), middle.clone()))?;
                has_left && store.has_data(&KeyRange { start: successor(&middle), end: None })?
            }
        };
        if divides {
            return Ok(true);
        }

        require!(
            Some(&keys) != MEASURED_KEYS.last(),
            Rule::Estimates,
            "after {keys} more commands, the middle key {} still has almost no data on one side",
            quote(&middle)
        );
    }
    Ok(false)
}

/// Returns whether each side of `middle` has at least 5% of the pairs, or at least 5% of their bytes.
fn divides_pairs(pairs: &[(Bytes, Bytes)], middle: &Bytes) -> bool {
    let (left, right) = pairs.split_at(pairs.partition_point(|(key, _)| key < middle));
    let bytes = |pairs: &[(Bytes, Bytes)]| pairs.iter().map(|(key, value)| key.len() + value.len()).sum::<usize>();

    [left, right].iter().all(|side| 20 * side.len() >= pairs.len() || 20 * bytes(side) >= bytes(pairs))
}

fn fill(store: &dyn PartitionStore, fixture: &Fixture, shards: &[Shard], numbers: Range<u64>) -> Checked {
    const BATCH_COMMANDS: u64 = 1000;
    let mut random = Random(numbers.start);

    for first in numbers.step_by(BATCH_COMMANDS as usize) {
        let mut batch = store.begin()?;

        for number in first..first + BATCH_COMMANDS {
            let key = (fixture.key)(number);
            let shard = shards.iter().find(|shard| shard.range.contains(&key)).expect("the shards cover all keys");
            let mut position = shard.position(shard.log.len());
            position.index.0 += 1 + number;

            let command = Call::command(fixture, &key, position, &mut random);
            batch.apply(Request::of(&key, &command.data, &descriptor(shard), position))?;
        }
        batch.commit(&[])?;
    }
    Ok(store.sync()?)
}

/// Returns the first key of the unit of `key`, or the key itself if it has no unit.
pub(super) fn unit_start(store: &dyn PartitionStore, key: &Bytes) -> Checked<Bytes> {
    // A prefix of the key may name another unit than the key itself.
    let mut prefixes = (0..=key.len()).map(|length| &key[..length]);
    let Some((member, length)) = prefixes.find_map(|prefix| Some((prefix, unit_length(store, prefix)?))) else {
        return Ok(key.clone());
    };

    let (prefix, rest) = key.split_at(length);
    for suffix in [&b""[..], b"\0", b"a", b"\xff", rest, key] {
        let other = [prefix, suffix].concat();
        let found = store.unit_length(&other);

        require!(
            found == Some(length),
            Rule::Units,
            "the unit of {} is {}, but the unit_length of {} is {}",
            quote(member),
            quote(prefix),
            quote(&other),
            found.unwrap_or(0)
        );
    }
    Ok(key.slice(..length))
}
