//! Estimates the size of a span from the indexes of the tables.
//!
//! An index lists the size and the last entry of each block. Those sizes include overwritten and deleted data, so the
//! last entries of some blocks are looked up to find the share that is still current.

use crate::engine::Engine;
use crate::error::classify;
use crate::keys::{self, Span};
use crate::tables::BLOCK_BYTES;
use lsm_tree::table::block::decoder::ParsedItem;
use lsm_tree::table::{self, IndexBlock};
use lsm_tree::{AbstractTree, InternalValue, Memtable, SeqNo, Slice, Table, Tree, ValueType};
use raftyard_cluster::Size;
use raftyard_node::Bytes;
use std::fs::File;
use std::io;

/// One of this many blocks is looked up, within the following limits.
const BLOCKS_PER_SAMPLE: usize = 300;
const SAMPLES_MIN: usize = 32;
const SAMPLES_MAX: usize = 256;
/// Maximum number of times that a span is measured while its layout changes.
const ATTEMPTS_MAX: usize = 8;

/// A block of a table, or a similar amount of a memtable.
struct Block {
    last_key: Slice,
    last_seqno: SeqNo,
    bytes: u64,
}

pub(crate) fn measure(engine: &Engine, logical: &Span) -> io::Result<Size> {
    let mut size = Size::default();

    // If the collector moves the span meanwhile, it may drop tables before they are counted.
    for _ in 0..ATTEMPTS_MAX {
        let stored = stored_spans(engine, logical);
        size = measure_once(engine, logical, &stored)?;

        if stored == stored_spans(engine, logical) {
            break;
        }
    }

    Ok(size)
}

fn measure_once(engine: &Engine, logical: &Span, stored: &[Span]) -> io::Result<Size> {
    let blocks = list_blocks(engine, stored, u64::MAX)?;

    // The samples would read a small span completely anyway.
    let mut weights = Vec::new();
    if blocks.len() <= SAMPLES_MIN {
        for pair in engine.moment().pairs(logical) {
            let (key, value) = pair?;
            let bytes = keys::without_tag(&key).len() + value.len();
            weights.push((key, bytes as u64));
        }
    } else {
        let current = sample(&engine.tables.tree, &blocks)?;
        weights.extend(current.iter().map(|block| (Slice::new(keys::without_area(&block.last_key)), block.bytes)));
        weights.sort_unstable();
    }

    Ok(size_of_sorted(&weights))
}

/// Returns the bytes that a scan of a logical span would pass, but may stop counting above `bytes_max`.
pub(crate) fn scanned_bytes(engine: &Engine, logical: &Span, bytes_max: u64) -> io::Result<u64> {
    Ok(total(&list_blocks(engine, &stored_spans(engine, logical), bytes_max)?))
}

/// Returns the bytes that the current values of some stored spans occupy.
pub(crate) fn current_bytes(engine: &Engine, stored: &[Span]) -> io::Result<u64> {
    let blocks = list_blocks(engine, stored, u64::MAX)?;
    Ok(total(&sample(&engine.tables.tree, &blocks)?))
}

fn stored_spans(engine: &Engine, logical: &Span) -> Vec<Span> {
    engine.moment().layout.within(logical).map(|extent| extent.stored()).collect()
}

fn total(blocks: &[Block]) -> u64 {
    blocks.iter().map(|block| block.bytes).sum()
}

fn size_of_sorted(weights: &[(Slice, u64)]) -> Size {
    let bytes = weights.iter().map(|(_, weight)| weight).sum();

    let mut before = 0;
    for (key, weight) in weights {
        if before > 0 && before + weight / 2 >= bytes / 2 {
            return Size { bytes, middle: Some(Bytes::copy_from_slice(keys::without_tag(key))) };
        }
        before += weight;
    }

    Size { bytes, middle: None }
}

/// Divides the bytes into equal shares, and picks one block in each. Returns the picked blocks whose last entry is
/// current, each with the size of a share.
fn sample(tree: &Tree, blocks: &[Block]) -> io::Result<Vec<Block>> {
    let count = (blocks.len() / BLOCKS_PER_SAMPLE).clamp(SAMPLES_MIN, SAMPLES_MAX) as u64;
    let share = (total(blocks) / count).max(1);

    // Regular positions could coincide with a pattern in the data.
    let position = |number: u64| number * share + xxhash_rust::xxh3::xxh3_64(&number.to_le_bytes()) % share;
    let mut positions = (0..count).map(position).peekable();

    let mut current = Vec::new();
    let mut end = 0;
    for block in blocks {
        end += block.bytes;
        let shares = std::iter::from_fn(|| positions.next_if(|position| *position < end)).count() as u64;
        if shares == 0 {
            continue;
        }

        let latest = tree.get_internal_entry(&block.last_key, SeqNo::MAX).map_err(classify)?;
        if latest.is_some_and(|entry| entry.key.seqno == block.last_seqno) {
            current.push(Block { last_key: block.last_key.clone(), bytes: shares * share, ..*block });
        }
    }

    Ok(current)
}

/// Lists the blocks that end in the stored spans, until they exceed `bytes_max`.
fn list_blocks(engine: &Engine, stored: &[Span], bytes_max: u64) -> io::Result<Vec<Block>> {
    let memtables = engine.state().memtables();

    let mut blocks = Vec::new();
    let mut bytes = 0;
    let mut add = |block: Block| {
        bytes += block.bytes;
        blocks.push(block);
        bytes <= bytes_max
    };

    'spans: for span in stored {
        let tables = engine.tables.overlapping(span);
        for table in &tables {
            let index = load_index(&engine.tables.tree, table).map_err(classify)?;
            if !table_blocks(&index, span).all(&mut add) {
                break 'spans;
            }
        }

        // A memtable that has just been flushed must not count twice.
        let flushed = tables.iter().map(Table::get_highest_seqno).max();
        let unflushed = memtables.iter().filter(|memtable| memtable.get_highest_seqno() > flushed);
        if !unflushed.flat_map(|memtable| memtable_blocks(memtable, span)).all(&mut add) {
            break;
        }
    }

    Ok(blocks)
}

fn load_index(tree: &Tree, table: &Table) -> lsm_tree::Result<IndexBlock> {
    let id = (tree.id(), table.id()).into();
    let handle = table.regions.tli;
    if let Some(block) = table.cache.get_block(id, handle.offset()) {
        return Ok(IndexBlock::new(block));
    }

    let block = table::Block::from_file(&File::open(&*table.path)?, handle, table.metadata.index_block_compression)?;
    table.cache.insert_block(id, handle.offset(), block.clone());
    Ok(IndexBlock::new(block))
}

fn table_blocks(index: &IndexBlock, span: &Span) -> impl Iterator<Item = Block> {
    let mut items = index.iter();
    let is_found = items.seek(&span.start, SeqNo::MAX);

    let blocks = items.map(|item| {
        let handle = item.materialize(index.as_slice());
        Block { last_key: handle.end_key().clone(), last_seqno: handle.seqno(), bytes: handle.size().into() }
    });
    blocks.take_while(move |block| is_found && block.last_key < span.end)
}

fn memtable_blocks(memtable: &Memtable, span: &Span) -> impl Iterator<Item = Block> {
    let bound = |key: &Slice| InternalValue::from_components(key.clone(), "", SeqNo::MAX, ValueType::Value).key;

    let mut previous = Slice::default();
    let mut bytes = 0;
    memtable.items.range(bound(&span.start)..bound(&span.end)).filter_map(move |entry| {
        let key = entry.key();
        if key.user_key == previous {
            return None;
        }

        previous = key.user_key.clone();
        bytes += (keys::without_area(&previous).len() + entry.value().len()) as u64;

        let is_full = bytes >= BLOCK_BYTES;
        is_full.then(|| Block { last_key: previous.clone(), last_seqno: key.seqno, bytes: std::mem::take(&mut bytes) })
    })
}
