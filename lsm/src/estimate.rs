//! Estimates the size of a span from the samples of its layers.
//!
//! The samples include overwritten and deleted data, so some of them are looked up to find the share that is current.

use crate::contents::Contents;
use crate::keys::{self, Span};
use crate::moment::Moment;
use crate::table::Sample;
use crate::writer::SAMPLE_BYTES;
use lsm_tree::Slice;
use raftyard_cluster::Size;
use raftyard_node::Bytes;
use std::io;

/// A span of up to this size is scanned, because the lookups would read most of it anyway.
const SCANNED_BYTES_MAX: u64 = 512 << 10;
/// One key is looked up for this many bytes, within the following limits.
const LOOKUP_BYTES: u64 = 1 << 20;
const LOOKUPS_MIN: u64 = 64;
const LOOKUPS_MAX: u64 = 256;

/// A current key, and the bytes that it stands for.
type Weight = (Slice, u64);

/// A sample, and the number of layers above it.
struct Candidate<'a> {
    sample: Sample,
    contents: &'a Contents,
    depth: usize,
}

pub(crate) fn measure(moment: &Moment, span: &Span) -> io::Result<Size> {
    let mut candidates = Vec::new();
    for contents in moment.contents() {
        add_candidates(contents, span, &mut candidates)?;
    }

    let total = candidates.iter().map(|candidate| candidate.sample.bytes).sum();
    let current = if total <= SCANNED_BYTES_MAX {
        let weigh = |(key, value): (Slice, Slice)| {
            let bytes = keys::without_tag(&key).len() + value.len();
            (key, bytes as u64)
        };
        moment.pairs(span).map(|pair| pair.map(weigh)).collect::<io::Result<_>>()?
    } else {
        candidates.sort_unstable_by(|left, right| left.sample.key.cmp(&right.sample.key));
        look_up(&candidates, total)?
    };

    Ok(size_of_sorted(&current))
}

fn add_candidates<'a>(contents: &'a Contents, span: &Span, candidates: &mut Vec<Candidate<'a>>) -> io::Result<()> {
    let mut depth = 0;

    for buffer in contents.buffers() {
        let mut bytes = 0;
        buffer.for_each(span, |key, value| {
            bytes += (key.len() + value.map_or(0, <[u8]>::len)) as u64;

            if bytes >= SAMPLE_BYTES / 4 {
                let sample =
                    Sample { key: Slice::new(key), bytes: std::mem::take(&mut bytes), is_deletion: value.is_none() };
                candidates.push(Candidate { sample, contents, depth });
            }
        });
        depth += 1;
    }

    for run in contents.runs.iter().rev() {
        for piece in run.overlapping(span) {
            let samples = piece.samples(span)?.into_iter();
            candidates.extend(samples.map(|sample| Candidate { sample, contents, depth }));
        }
        depth += 1;
    }
    Ok(())
}

/// Divides the bytes into equal shares, and picks one candidate in each. Returns the picked candidates that are
/// current, each with the size of its shares.
fn look_up(candidates: &[Candidate<'_>], total: u64) -> io::Result<Vec<Weight>> {
    let count = (total / LOOKUP_BYTES).clamp(LOOKUPS_MIN, LOOKUPS_MAX);
    let share = total / count;

    // Regular positions could coincide with a pattern in the data.
    let position = |number: u64| number * share + xxhash_rust::xxh3::xxh3_64(&number.to_le_bytes()) % share;
    let mut positions = (0..count).map(position).peekable();

    let mut current = Vec::new();
    let mut end = 0;
    for Candidate { sample: Sample { key, bytes, is_deletion }, contents, depth } in candidates {
        end += bytes;
        let shares = std::iter::from_fn(|| positions.next_if(|position| *position < end)).count() as u64;

        if shares > 0 && !is_deletion && contents.find(key, *depth, |_| ())?.is_none() {
            current.push((key.clone(), shares * share));
        }
    }
    Ok(current)
}

fn size_of_sorted(weights: &[Weight]) -> Size {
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
