//! The requests of a cluster over a range of keys.

use crate::codes::Code;
use crate::node::Node;
use crate::outcome::Outcome;
use crate::reply::Reply;
use crate::values::{Range, Slice};
use raftyard_cluster::{Direction, KeyRange};

/// A key and its value.
#[derive(Debug)]
#[repr(C)]
pub struct Pair {
    key: Slice,
    value: Slice,
}

/// One page of a scan. All its pairs come from one partition at one moment. This struct can grow.
#[derive(Debug)]
#[repr(C)]
pub struct Page {
    /// The pairs, in the order of the scan.
    pairs: *const Pair,
    /// The length of `pairs`. It may be 0 although later pages have pairs.
    count: usize,
    /// False if the scan is complete.
    has_rest: bool,
    /// The part of the range that the page has not covered. It has no keys if the scan is complete.
    rest: Range,
}

/// Reads the first page of `range` with the callback `scan_pairs`, and sets `page`. The page has at most `limit` pairs,
/// so pass `SIZE_MAX` for no limit. It has at most 256 KiB, unless its only pair is larger. To continue, pass the
/// page's `rest` to any node.
///
/// Each page is linearizable, but A SCAN IS NOT ATOMIC across partitions or pages. The request fails with
/// `RAFTYARD_UNSUPPORTED` if the store cannot scan.
#[unsafe(no_mangle)]
pub extern "C" fn raftyard_cluster_scan_page(
    node: Option<&Node>,
    range: Range,
    is_backward: bool,
    limit: usize,
    reply: Reply,
) -> Code {
    reply.deliver(node, |node| {
        let range = range.copy()?;
        let direction = if is_backward { Direction::Backward } else { Direction::Forward };

        node.with_cluster(|cluster| match node.timed_requests(cluster) {
            Some(requests) => Ok(requests.scan_page(range, direction, limit)),
            None => Ok(cluster.scan_page(range, direction, limit)),
        })
    })
}

/// Deletes all keys in `range` with the callback `clear`, one partition at a time. A zeroed range has ALL keys. Each
/// bound can have up to 4,096 bytes, and each partition has its own `request_timeout`.
///
/// THE DELETION IS NOT ATOMIC across partitions. After an error with `is_outcome_unknown`, a part of the range may
/// have been deleted.
#[unsafe(no_mangle)]
pub extern "C" fn raftyard_cluster_delete_range(node: Option<&Node>, range: Range, reply: Reply) -> Code {
    reply.deliver(node, |node| {
        let range = range.copy()?;

        node.with_cluster(|cluster| match node.timed_steps(cluster) {
            Some(requests) => Ok(requests.delete_range(range)),
            None => Ok(cluster.delete_range(range)),
        })
    })
}

impl From<raftyard_cluster::Page> for Outcome {
    fn from(page: raftyard_cluster::Page) -> Outcome {
        Outcome::new(|fields, arena| {
            let lent = page.pairs.iter().map(|(key, value)| Pair { key: Slice::lend(key), value: Slice::lend(value) });
            let (pairs, count) = arena.array(lent.collect());
            // The arena must also own the bytes to which those pairs point.
            arena.array(page.pairs);

            let has_rest = page.rest.is_some();
            let rest = arena.range(&page.rest.unwrap_or_else(|| KeyRange::new("", "")));
            fields.page = arena.one(Page { pairs, count, has_rest, rest });
        })
    }
}
