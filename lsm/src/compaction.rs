//! Chooses the tables of the next compaction.
//!
//! The size of the bottom level determines the target sizes of the other levels. Level 0 is merged into a level of a
//! comparable size, so a few scattered writes never rewrite much data.

use crate::files::{Entry, TABLE_BYTES};
use crate::keys;
use crate::levels::{BOTTOM, Levels, bytes_of, hull_of, overlapping, span_of};
use lsm_tree::Table;
use lsm_tree::merge::Merger;

/// Level 0 is compacted at this number of tables, or at the second number if it has less data than one full table.
pub(crate) const COMPACTION_TABLES: usize = 4;
pub(crate) const SMALL_TABLES_MAX: usize = 16;
/// The ratio between the target sizes of two consecutive levels.
const LEVEL_RATIO: u64 = 8;
/// Maximum target size of a level into which level 0 is merged.
const BASE_BYTES_MAX: u64 = 256 << 20;
/// This many neighbours in the bottom level are joined if each has at most its share of a full table.
pub(crate) const JOINED_TABLES: usize = 8;

pub(crate) struct Compaction {
    pub(crate) runs: Vec<Vec<Table>>,
    /// The level and the maximum size of the new tables.
    pub(crate) level: usize,
    pub(crate) table_bytes: u64,
}

impl Compaction {
    pub(crate) fn choose(levels: &Levels) -> Option<Compaction> {
        let full = (0..BOTTOM).map(|level| (fullness_percent(levels, level), level));

        match full.filter(|(percent, _)| *percent >= 100).max() {
            Some((_, 0)) => merge_level_0(levels),
            Some((_, level)) => merge_cheapest_table(levels, level),
            None => join_small_tables(levels),
        }
    }

    /// Returns the entries of all tables in order, without using the cache.
    pub(crate) fn entries(&self) -> impl Iterator<Item = Entry> {
        Merger::new(self.runs.iter().map(|run| run.iter().flat_map(scan)).collect())
    }
}

fn fullness_percent(levels: &Levels, level: usize) -> u64 {
    let bytes = bytes_of(&levels.0[level]);
    if level > 0 {
        return 100 * bytes / target_bytes(levels, level).max(1);
    }

    let tables_max = if bytes < TABLE_BYTES { SMALL_TABLES_MAX } else { COMPACTION_TABLES };
    (100 * levels.0[0].len() / tables_max) as u64
}

fn target_bytes(levels: &Levels, level: usize) -> u64 {
    bytes_of(&levels.0[BOTTOM]) / LEVEL_RATIO.pow((BOTTOM - level) as u32)
}

/// The smaller levels in between take part, because their versions must not hide newer versions.
fn merge_level_0(levels: &Levels) -> Option<Compaction> {
    let bytes_max = BASE_BYTES_MAX.min(levels.backlog().bytes * LEVEL_RATIO);
    let base = (1..=BOTTOM).rfind(|level| target_bytes(levels, *level) <= bytes_max).unwrap_or(1);

    let runs = levels.runs().take(levels.0[0].len() + base - 1);
    merge_into(levels, runs.map(<[Table]>::to_vec).collect(), base)
}

fn merge_cheapest_table(levels: &Levels, level: usize) -> Option<Compaction> {
    let rewritten = |table: &Table| bytes_of(overlapping(&levels.0[level + 1], &span_of(table)));
    let cheapest = levels.0[level].iter().min_by_key(|table| 100 * rewritten(table) / table.metadata.file_size)?;

    merge_into(levels, vec![vec![cheapest.clone()]], level + 1)
}

fn merge_into(levels: &Levels, mut runs: Vec<Vec<Table>>, level: usize) -> Option<Compaction> {
    let span = hull_of(&runs.concat())?;
    runs.push(overlapping(&levels.0[level], &span).to_vec());

    Some(Compaction { runs, level, table_bytes: TABLE_BYTES })
}

/// Ascending writes with frequent syncs leave small tables, which no other compaction would reach.
fn join_small_tables(levels: &Levels) -> Option<Compaction> {
    let is_small = |table: &Table| table.metadata.file_size <= TABLE_BYTES / JOINED_TABLES as u64;
    let share_region = |tables| hull_of(tables).is_some_and(|span| keys::share_region(&span.start, &span.end));

    let mut neighbours = levels.0[BOTTOM].windows(JOINED_TABLES);
    let joined = neighbours.find(|tables| tables.iter().all(is_small) && share_region(tables))?;
    Some(Compaction { runs: vec![joined.to_vec()], level: BOTTOM, table_bytes: u64::MAX })
}

fn scan(table: &Table) -> Box<dyn Iterator<Item = Entry>> {
    match table.scan() {
        Ok(entries) => Box::new(entries),
        Err(error) => Box::new(std::iter::once(Err(error))),
    }
}
