//! Serves the queries of partitions.
//!
//! The application's queries run concurrently with the partition's writes and with each other. Each starts when the partition has applied
//! its read index, and sees one state of the store, which consists of committed entries. That is linearizable as long as the partition owns
//! the range. A read is therefore discarded if a write may have changed the range meanwhile.

use super::{Local, invalid_request, no_record};
use crate::catalog::CATALOG;
use crate::codec::{decode, encode, starts_with_variant};
use crate::error::Rejection;
use crate::partition::{Query, Reply};
use crate::range::KeyRange;
use crate::store::{Request, finds_data};
use bytes::Bytes;
use raftyard_node::GroupId;
use raftyard_node::service::ConcurrentReads;
use raftyard_raft::planted::{Bug, planted};
use std::io;
use std::sync::Arc;

/// The number of [`Query::Read`] among its variants.
const READ_VARIANT: u8 = 0;

pub(super) fn concurrent_reads() -> ConcurrentReads {
    let problem =
        "the store did not finish the query within proposal_timeout; read less at a time, or raise that setting";
    let timed_out = encode(&Reply::Rejected(Rejection::Invalid(problem.to_owned())));
    ConcurrentReads { selects: |query| starts_with_variant(query, READ_VARIANT), timed_out }
}

pub(super) fn read(local: &Local, group: GroupId, query: &[u8]) -> io::Result<Reply> {
    let Some(query) = decode::<Query>(query).ok().filter(|_| group != CATALOG) else { return Ok(invalid_request()) };
    let hosted = local.hosted(group).ok_or_else(|| no_record(group))?;
    let record = Arc::clone(&hosted.record);
    let (Query::Read { key, .. } | Query::Export { start: key } | Query::Inspect { key }) = &query else {
        return Ok(Reply::Record(record));
    };
    let range = &record.descriptor.range;
    if !record.is_serving() || !range.contains(key) && !planted(Bug::RangeNotChecked) {
        return Ok(Reply::Elsewhere(record));
    }
    match &query {
        Query::Read { data, .. } => {
            let differs = local.differing_nodes(group, &record.members.configuration).contains(&local.own);
            if differs && !local.activities().get(group).leads {
                // The router then asks the leader.
                return Ok(Reply::Rejected(Rejection::Conflict(group)));
            }
            local.activities().count([(group, 1, 0)]);
            local.sampler.note_request(group, key);
            let request = Request::of(key, data, &record.descriptor, hosted.position);
            let result = local.catch_panic(|local| local.store.read(request));
            if !local.table().still_serves(&record.descriptor) && !planted(Bug::ReadNotRevalidated) {
                return Ok(Reply::Elsewhere(record));
            }
            Ok(result.map_or_else(|error| failed(local, group, &error), Reply::Response))
        }
        // The group applies nothing during the other queries, and no other group can change its keys.
        Query::Export { .. } if local.differing_nodes(group, &record.members.configuration).contains(&local.own) => {
            Ok(Reply::Rejected(Rejection::Conflict(group)))
        }
        Query::Export { .. } => {
            let range = KeyRange { start: Bytes::clone(key), end: range.end.clone() };
            let export = local.exports.open(local.write(|_| local.store.snapshot(&range))?);
            Ok(Reply::Export { node: local.own, export, range })
        }
        Query::Inspect { .. } | Query::Describe => {
            // A restore replaces the range, so it must not rely on an estimate.
            Ok(Reply::Inspected(Arc::clone(&record), finds_data(&*local.store, range)?))
        }
    }
}

/// A query changes nothing, so its failure need not stop the replica. It would probably fail on every other replica too.
fn failed(local: &Local, group: GroupId, error: &io::Error) -> Reply {
    tracing::warn!(partition = %group, %error, "the store failed on a query");
    Reply::Rejected(Rejection::Invalid(format!("the store of node {} failed on the query: {error}", local.own)))
}
