//! The keys whose commands are [checked](crate::Request::is_checked), on a node without a catalog.
//!
//! Release 0.1.5 cannot apply a checked command, so a partition gets such commands only after all of its members have
//! confirmed that they support them. That decision is permanent. It belongs to keys, so splits and merges need no rule.

use super::{BlockingStore, Local, LocalGroups};
use crate::lock::Published;
use crate::range::KeyRange;
use bytes::Bytes;
use raftyard_node::GroupId;
use std::io;

/// Maximum number of keys that wait for a decision. A request repeats its key until the decision is made.
const WANTED_MAX: usize = 64;

pub(crate) struct CommandRules {
    /// The union of the stored ranges.
    checked: Published<KeySet>,
    /// The partitions of which a member has not confirmed its support. This is not stored, and `checked` overrides it.
    unchecked: Published<KeySet>,
    wanted: (flume::Sender<Bytes>, flume::Receiver<Bytes>),
}

/// Ranges in ascending order, which neither overlap nor touch.
#[derive(Clone, Debug, Default)]
pub(super) struct KeySet(Vec<KeyRange>);

impl CommandRules {
    pub(super) fn new(checked: KeySet) -> CommandRules {
        CommandRules {
            checked: Published::new(checked),
            unchecked: Published::default(),
            wanted: flume::bounded(WANTED_MAX),
        }
    }

    /// Whether this node knows which kind of command to propose for a key.
    #[inline]
    pub(crate) fn is_decided(&self, key: &[u8]) -> bool {
        self.checked.load().range_of(key).is_some() || self.unchecked.load().range_of(key).is_some()
    }

    pub(crate) fn checks_all_of(&self, range: &KeyRange) -> bool {
        self.checked.load().covers(range)
    }

    /// A merge needs both partitions on the same nodes, so one checked key proves the support of all members.
    pub(crate) fn checks_any_of(&self, range: &KeyRange) -> bool {
        self.checked.load().overlaps(range)
    }

    /// Asks the controller to decide about the partition that has `key`.
    pub(crate) fn request_decision(&self, key: &[u8]) {
        let _ = self.wanted.0.try_send(Bytes::copy_from_slice(key));
    }

    pub(crate) const fn wanted(&self) -> &flume::Receiver<Bytes> {
        &self.wanted.1
    }

    pub(crate) fn note_unchecked(&self, range: &KeyRange) {
        if !self.unchecked.load().covers(range) {
            self.unchecked.update(|unchecked| unchecked.insert(range.clone()));
        }
    }

    /// Forgets which other partitions are unchecked, so that their next command causes a new decision.
    pub(crate) fn retain_unchecked<'a>(&self, ranges: impl Iterator<Item = &'a KeyRange>) {
        self.unchecked.update(|unchecked| {
            let old = std::mem::take(unchecked);
            ranges.filter(|range| old.covers(range)).for_each(|range| unchecked.insert(range.clone()));
        });
    }

    pub(super) fn note_stored(&self, range: KeyRange) {
        self.checked.update(|checked| checked.insert(range));
    }
}

impl Local {
    /// Whether a new command for this key is checked, with or without a catalog.
    #[inline]
    pub(crate) fn checks_commands_of(&self, key: &[u8]) -> bool {
        self.has_checked_commands() || self.command_rules.checked.load().range_of(key).is_some()
    }

    pub(crate) const fn command_rules(&self) -> &CommandRules {
        &self.command_rules
    }
}

impl LocalGroups {
    pub(crate) fn command_rules(&self) -> &CommandRules {
        self.local.command_rules()
    }
}

impl BlockingStore {
    /// Durably stores that a partition's commands are checked. A new store stays new, because the first partition or
    /// its first snapshot brings the decision.
    pub(crate) fn check_commands(&self, group: GroupId, range: &KeyRange) -> io::Result<()> {
        self.local.write_group(group, |transaction| {
            if !transaction.is_store_new() {
                transaction.check_commands(group, range);
            }
            Ok(())
        })?;
        self.sync()
    }
}

impl KeySet {
    pub(super) fn insert(&mut self, mut range: KeyRange) {
        let first = self.0.partition_point(|own| own.end.as_ref().is_some_and(|end| *end < range.start));
        let after = self.0.partition_point(|own| range.end.as_ref().is_none_or(|end| own.start <= *end));

        for own in self.0.drain(first..after) {
            range.start = range.start.min(own.start);
            range.end = range.end.zip(own.end).map(|(end, own)| end.max(own));
        }
        self.0.insert(first, range);
    }

    #[inline]
    fn range_of(&self, key: &[u8]) -> Option<&KeyRange> {
        let after = self.0.partition_point(|own| own.start <= key);
        self.0[..after].last().filter(|own| own.contains(key))
    }

    fn covers(&self, range: &KeyRange) -> bool {
        self.range_of(&range.start).is_some_and(|own| own.intersection(range).as_ref() == Some(range))
    }

    fn overlaps(&self, range: &KeyRange) -> bool {
        let after = self.0.partition_point(|own| range.end.as_ref().is_none_or(|end| own.start < *end));
        self.0[..after].last().is_some_and(|own| own.overlaps(range))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use raftyard_testkit::Rng;

    const KEYS: usize = 12;

    fn range(start: usize, end: usize) -> KeyRange {
        KeyRange { start: vec![start as u8].into(), end: (end < KEYS).then(|| vec![end as u8].into()) }
    }

    #[test]
    fn a_key_set_is_the_union_of_its_ranges() {
        let mut rng = Rng::new(1);

        for _ in 0..100 {
            let mut set = KeySet::default();
            let mut expected = [false; KEYS];
            for _ in 0..4 {
                let start = rng.index(KEYS);
                let end = KEYS.min(start + 1 + rng.index(4));
                set.insert(range(start, end));
                expected[start..end].fill(true);
            }

            for (start, end) in (0..KEYS).flat_map(|start| (start + 1..=KEYS).map(move |end| (start, end))) {
                assert_eq!(set.covers(&range(start, end)), !expected[start..end].contains(&false));
                assert_eq!(set.overlaps(&range(start, end)), expected[start..end].contains(&true));
            }
        }
    }
}
