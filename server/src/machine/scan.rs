//! Lists a group's keys incrementally.

use super::calls::Words;
use super::clock::{MARK_KEY, MARK_SLOT};
use super::glob::Glob;
use super::keys::{Keys, Stored, WATCHES, bucket_of};
use super::map::POSITION_BITS;
use super::number::parse_integer;
use crate::reply::answer::{ErrorText, Outcome, SYNTAX, encode_stored, integer, list};

/// Bits of a cursor within a group: the bucket, and the position in it.
pub(crate) const CURSOR_BITS: u32 = POSITION_BITS + WATCHES.ilog2();
/// Maximum number of entries that one step visits. A step blocks its core.
pub(crate) const COUNT_MAX: usize = 10_000;
/// A step ends when it has visited this many bytes.
const STEP_BYTES_MAX: usize = 4 << 20;

/// One step of `SCAN` or `HSCAN`, with its options.
#[derive(Debug)]
pub(crate) struct Step<'a> {
    pub(super) pattern: Glob<'a>,
    /// How many more entries to visit.
    pub(crate) count: usize,
    bytes: usize,
    type_name: Option<&'a [u8]>,
}

impl<'a> Step<'a> {
    pub(crate) fn parse(options: Words<'a>, takes_type: bool) -> Result<Step<'a>, ErrorText> {
        let mut step = Step { pattern: Glob::new(b"*"), count: 10, bytes: 0, type_name: None };
        for option in options.chunks(2) {
            match (&option[0].to_ascii_lowercase()[..], option.get(1)) {
                (b"match", Some(pattern)) => step.pattern = Glob::new(pattern),
                (b"type", Some(name)) if takes_type => step.type_name = Some(name),
                (b"count", Some(count)) => match parse_integer(count)? {
                    ..=0 => return Err(SYNTAX.into()),
                    count => step.count = COUNT_MAX.min(count as usize),
                },
                _ => return Err(SYNTAX.into()),
            }
        }
        Ok(step)
    }

    /// Counts a visited entry, and returns whether to continue.
    pub(super) fn visit(&mut self, bytes: usize) -> bool {
        self.bytes += bytes;
        self.count = if self.bytes > STEP_BYTES_MAX { 0 } else { self.count.saturating_sub(1) };
        self.count > 0
    }
}

pub(crate) fn parse_cursor(text: &[u8]) -> Result<u64, ErrorText> {
    std::str::from_utf8(text).ok().and_then(|text| text.parse().ok()).ok_or("ERR invalid cursor".into())
}

fn is_visible(keys: &Keys, bucket: usize, key: &[u8], stored: &Stored) -> bool {
    stored.expires > keys.now && (bucket, key) != (bucket_of(MARK_SLOT), MARK_KEY)
}

/// Returns a list of keys followed by the next cursor. After the last key, the cursor is `1 << CURSOR_BITS`.
pub(super) fn keys(keys: &Keys, mut cursor: u64, options: Words<'_>) -> Outcome {
    let mut step = Step::parse(options, true)?;
    let mut found = Vec::new();
    while cursor >> CURSOR_BITS == 0 && step.count > 0 {
        let bucket = (cursor >> POSITION_BITS) as usize;
        let next = keys.buckets[bucket].scan(cursor as u32 % (1 << POSITION_BITS), |key, stored| {
            let has_type =
                step.type_name.is_none_or(|name| name.eq_ignore_ascii_case(stored.value.type_name().as_bytes()));
            if is_visible(keys, bucket, key, stored) && has_type && step.pattern.matches(key) {
                found.push(encode_stored(&[key]));
            }
            step.visit(key.len())
        });
        cursor = ((bucket as u64) << POSITION_BITS) + u64::from(next.unwrap_or(1 << POSITION_BITS));
    }
    step.pattern.check()?;
    list(found.into_iter().chain([integer(cursor)]))
}

/// Lists up to `count` keys of a slot. Without `count`, returns the number of keys.
pub(super) fn slot(keys: &Keys, slot: u16, count: Option<u64>) -> Outcome {
    let found = keys.in_slot(slot, 0).filter(|(.., stored)| stored.expires > keys.now);
    match count {
        Some(count) => list(found.take(count as usize).map(|(_, key, _)| encode_stored(&[key]))),
        None => Ok(integer(found.count())),
    }
}
