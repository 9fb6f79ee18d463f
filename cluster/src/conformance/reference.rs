//! What the reference instance has returned at each offset. All other instances must return the same.

use super::outcome::{Checked, Rule, quote, require};
use super::ranges::{Pairs, describe_difference};
use super::workload::{Part, Shard, Workload};
use bytes::Bytes;
use raftyard_node::machine::Checksum;
use std::io;
use std::sync::OnceLock;

/// Everything that the kit can see of a shard's data.
#[derive(Clone)]
pub(super) struct View {
    /// The responses to the shard's queries.
    pub(super) responses: Vec<Bytes>,
    pub(super) pairs: Option<Pairs>,
    pub(super) checksum: Option<u64>,
}

/// The first result for a shard and an offset is recorded, and every later result is compared with it.
pub(super) struct Reference(Vec<Vec<Recorded>>);

#[derive(Clone, Default)]
struct Recorded {
    view: OnceLock<View>,
    /// The responses to the entry that follows the offset.
    responses: OnceLock<Vec<Bytes>>,
}

impl Reference {
    pub(super) fn new(workload: &Workload) -> Reference {
        Reference(workload.shards.iter().map(|shard| vec![Recorded::default(); shard.log.len() + 1]).collect())
    }

    pub(super) fn view(&self, shard: &Shard, offset: usize) -> &View {
        self.0[shard.number][offset].view.get().expect("the reference has applied the whole log")
    }

    /// Returns all recorded views, each with the view of the same shard without data.
    pub(super) fn views(&self) -> impl Iterator<Item = (&View, &View)> {
        self.0.iter().flat_map(|shard| shard.iter().filter_map(|recorded| recorded.view.get().zip(shard[0].view.get())))
    }

    pub(super) fn check_responses(&self, part: &Part<'_>, mut responses: &[Bytes]) -> Checked {
        for (offset, entry) in part.offsets.clone().zip(part.entries()) {
            let found = responses.split_off(..entry.commands.len()).expect("each command has a response");
            let expected = self.0[part.shard.number][offset].responses.get_or_init(|| found.to_vec());

            for ((command, found), expected) in entry.commands.iter().zip(found).zip(expected) {
                require!(
                    found == expected,
                    None,
                    "the command {} returns {}, but it has returned {} on another instance",
                    command.describe(),
                    quote(found),
                    quote(expected)
                );
            }
        }
        Ok(())
    }

    pub(super) fn check_view(&self, shard: &Shard, offset: usize, found: &View) -> Checked {
        let expected = self.0[shard.number][offset].view.get_or_init(|| found.clone());

        for ((query, found), expected) in shard.queries.iter().zip(&found.responses).zip(&expected.responses) {
            require!(
                found == expected,
                None,
                "the query {} returns {} instead of {}",
                query.describe(),
                quote(found),
                quote(expected)
            );
        }

        if let (Some(found), Some(expected)) = (&found.pairs, &expected.pairs) {
            require!(found == expected, None, "a scan visits {}", describe_difference(found, expected));
        }

        // Without a scan, the difference may also be in data that the queries do not show.
        let rule = found.pairs.is_some().then_some(Rule::PointInTime);
        require!(!expected.contradicts(found.checksum), rule, "the data looks right, but its checksum differs");
        Ok(())
    }
}

impl View {
    pub(super) fn contradicts(&self, checksum: Option<u64>) -> bool {
        self.checksum.zip(checksum).is_some_and(|(own, other)| own != other)
    }
}

/// Runs all steps of a checksum.
pub(super) fn compute(checksum: Option<Checksum>) -> io::Result<Option<u64>> {
    let Some(mut checksum) = checksum else { return Ok(None) };

    loop {
        if let Some(result) = checksum.step()? {
            return Ok(Some(result));
        }
    }
}
