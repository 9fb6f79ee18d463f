//! Shows keys so that people can read them and tell them apart. The search accepts any key that is shown in full.

use crate::admin::privacy::first_key;
use crate::erased::OrderedMap;
use crate::status::PartitionStatus;

/// A key with more characters than this is abbreviated.
const CHARS_MAX: usize = 32;
/// The number of characters that an abbreviation keeps at the start of a key.
const HEAD_CHARS: usize = 8;
/// The number of characters that it keeps before and after each position at which the key differs from another.
const CONTEXT_BEFORE: usize = 4;
const CONTEXT_AFTER: usize = 8;

/// The abbreviated first keys of some partitions that are shown together.
pub(super) struct Labels<'a>(OrderedMap<&'a [u8], String>);

impl<'a> Labels<'a> {
    pub(super) fn new(partitions: impl IntoIterator<Item = &'a PartitionStatus>) -> Labels<'a> {
        let keys = partitions.into_iter().filter_map(first_key).map(|key| (key, String::new()));
        let mut labels: OrderedMap<_, _> = keys.collect();

        let keys: Vec<&[u8]> = labels.keys().copied().collect();
        let shared: Vec<usize> = keys.windows(2).map(|pair| shared_length(pair[0], pair[1])).collect();

        for (index, (key, label)) in labels.iter_mut().enumerate() {
            let (before, after) = shared.split_at(index);
            let mut forks = minima(before.iter().rev());
            forks.extend(minima(after.iter()));

            *label = abbreviate(key, &forks);
        }
        Labels(labels)
    }

    /// Returns `None` if the key is hidden.
    pub(super) fn get(&self, partition: &PartitionStatus) -> Option<&str> {
        self.0.get(first_key(partition)?).map(String::as_str)
    }
}

/// Returns the whole key in quotes.
pub(super) fn quoted(key: &[u8]) -> String {
    let text: String = characters(key).into_iter().map(|(_, text)| text).collect();
    format!("\"{text}\"")
}

fn shared_length(left: &[u8], right: &[u8]) -> usize {
    left.iter().zip(right).take_while(|(left, right)| left == right).count()
}

/// Two sorted keys share the shortest prefix that any neighbours between them share.
fn minima<'a>(lengths: impl Iterator<Item = &'a usize>) -> Vec<usize> {
    let mut minima = Vec::new();

    for &length in lengths {
        if minima.last().is_none_or(|last| length < *last) {
            minima.push(length);
        }
    }
    minima
}

/// `forks` has the offsets at which the key differs from the other keys.
fn abbreviate(key: &[u8], forks: &[usize]) -> String {
    let characters = characters(key);
    let index_of = |offset: &usize| characters.partition_point(|(start, _)| start <= offset).saturating_sub(1);
    let forks: Vec<usize> = forks.iter().map(index_of).collect();

    // A key that differs early needs only its start.
    let is_distinct_early = forks.iter().all(|fork| *fork < CHARS_MAX);
    let head = if characters.len() <= CHARS_MAX || is_distinct_early { CHARS_MAX } else { HEAD_CHARS };
    let is_near =
        |index: usize, fork: usize| (fork.saturating_sub(CONTEXT_BEFORE)..=fork + CONTEXT_AFTER).contains(&index);

    let mut label = String::new();
    let mut was_kept = true;
    for (index, (_, text)) in characters.iter().enumerate() {
        let is_kept = index < head || forks.iter().any(|fork| is_near(index, *fork));

        if is_kept {
            label += text;
        } else if was_kept {
            label.push('…');
        }
        was_kept = is_kept;
    }
    format!("\"{label}\"")
}

/// Returns the offset and the text of each character. Invisible characters are escaped, and so are all bytes beyond
/// ASCII in a key that is not UTF-8.
fn characters(key: &[u8]) -> Vec<(usize, String)> {
    let Ok(text) = str::from_utf8(key) else {
        return key.iter().map(|byte| byte.escape_ascii().to_string()).enumerate().collect();
    };

    let show = |(offset, letter): (usize, char)| {
        let is_visible = !letter.is_ascii() && (letter.is_alphanumeric() || letter.escape_debug().len() == 1);
        let bytes = &key[offset..offset + letter.len_utf8()];

        (offset, if is_visible && letter != '…' { letter.to_string() } else { bytes.escape_ascii().to_string() })
    };
    text.char_indices().map(show).collect()
}
