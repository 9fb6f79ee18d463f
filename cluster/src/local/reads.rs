//! Serves the queries of partitions.
//!
//! The application's queries run concurrently with the partition's writes and with each other. Each starts when the partition has applied
//! its read index, and sees one state of the store, which consists of committed entries. That is linearizable as long as the partition owns
//! the range. A read is therefore discarded if a write may have changed the range meanwhile.

use super::{Hosted, Local, Symptom, invalid_request, no_record};
use crate::catalog::CATALOG;
use crate::codec::{decode, encode, starts_with_variant};
use crate::error::Rejection;
use crate::partition::{Content, Query, Reply};
use crate::range::KeyRange;
use crate::store::{Request, finds_data};
use crate::store_error::StoreErrorKind;
use bytes::Bytes;
use raftyard_node::GroupId;
use raftyard_node::service::ConcurrentReads;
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

    let key = match &query {
        Query::Read { key, .. } | Query::Export { start: key } | Query::Inspect { key } => key,
        Query::Describe => return Ok(Reply::Record(record)),
        Query::Suspect(failed) => {
            local.integrity.note_symptom(group, Symptom::Query(failed.clone()));
            return Ok(Reply::Record(record));
        }
    };
    let range = &record.descriptor.range;
    if !record.is_serving() || !range.contains(key) {
        return Ok(Reply::Elsewhere(record));
    }
    if local.is_quarantined(&record) {
        return Ok(Reply::quarantined(group));
    }

    match &query {
        Query::Read { data, .. } => Ok(run_query(local, &hosted, key, data)),
        // The group applies nothing during the other queries, and no other group can change its keys.
        Query::Export { .. } => local.write(|_| {
            let export = local.captures.next_id();
            local.captures.open(local, export, &record, key, Content::Snapshot);

            let range = KeyRange { start: Bytes::clone(key), end: range.end.clone() };
            Ok(Reply::Export { node: local.own, export, range })
        }),
        _ => {
            // A restore replaces the range, so it must not rely on an estimate.
            let note = |error: &_| local.note_store_error(&record.descriptor, error, None);
            let has_data = finds_data(&*local.store, range).inspect_err(note)?;
            Ok(Reply::Inspected(record, has_data))
        }
    }
}

/// Runs a query of the application. A query changes nothing, so its failure does not stop the replica.
fn run_query(local: &Local, Hosted { record, position, .. }: &Hosted, key: &Bytes, data: &Bytes) -> Reply {
    let group = record.group();
    local.activities().count([(group, 1, 0)]);
    local.sampler.note_request(group, key);

    let request = Request::of(key, data, &record.descriptor, *position);
    let result = local.catch_panic(|local| local.store.read(request));
    if let Err(error) = &result {
        local.note_store_error(&record.descriptor, error, None);
    }

    if !local.table().still_serves(&record.descriptor) {
        return Reply::Elsewhere(Arc::clone(record));
    }
    if local.is_quarantined(record) {
        return Reply::quarantined(group);
    }

    result.map(Reply::Response).unwrap_or_else(|error| {
        if StoreErrorKind::of(&error) != Some(StoreErrorKind::BadQuery) {
            tracing::warn!(partition = %group, %error, "the store failed on a query");
        }
        Reply::failed_query(local.own, &error)
    })
}
