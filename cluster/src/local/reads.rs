//! Serves the queries of partitions.
//!
//! The application's queries run concurrently with the partition's writes and with each other. Each starts when the partition has applied
//! its read index, and sees one state of the store, which consists of committed entries. That is linearizable as long as the partition owns
//! the range. A read is therefore discarded if a write may have changed the range meanwhile.

use super::{Hosted, Local, Symptom, invalid_request, no_record};
use crate::catalog::CATALOG;
use crate::codec::{decode, decode_extended, encode, first_field, starts_with_variant};
use crate::error::Rejection;
use crate::partition::{Content, PageQuery, PageWriter, Query, Record, Reply};
use crate::range::KeyRange;
use crate::store::error::StoreErrorKind;
use crate::store::{Request, finds_data};
use bytes::Bytes;
use raftyard_node::GroupId;
use raftyard_node::service::ConcurrentReads;
use std::io;
use std::sync::atomic::Ordering;
use std::sync::{Arc, LazyLock};

/// The numbers of some variants of [`Query`].
const READ_VARIANT: u8 = 0;
const EXPORT_VARIANT: u8 = 2;
const INSPECT_VARIANT: u8 = 3;
const PAGE_VARIANT: u8 = 5;
const EXPORT_RANGE_VARIANT: u8 = 6;

/// A query that runs on its caller's thread, after a read barrier.
pub(crate) struct ShortQuery {
    openings: u64,
}

impl ShortQuery {
    /// Call this before requesting the barrier.
    pub(crate) fn begin(local: &Local) -> ShortQuery {
        ShortQuery { openings: local.openings.load(Ordering::SeqCst) }
    }

    /// Returns `None` if the data may belong to another replica than the one that has passed the barrier.
    pub(crate) fn run(self, local: &Local, group: GroupId, encoded: &Bytes) -> Option<Reply> {
        let reply = read(local, group, encoded).ok()?;
        (local.openings.load(Ordering::SeqCst) == self.openings).then_some(reply)
    }
}

pub(super) fn concurrent_reads() -> ConcurrentReads {
    // Each read clones the response, and static bytes have no reference count for the cores to share.
    static TIMED_OUT: LazyLock<Bytes> = LazyLock::new(|| {
        let problem =
            "the store did not finish the query within proposal_timeout; read less at a time, or raise that setting";
        encode(&Reply::Rejected(Rejection::Invalid(problem.to_owned())))
    });

    ConcurrentReads {
        selects: |query| starts_with_variant(query, READ_VARIANT) || starts_with_variant(query, PAGE_VARIANT),
        timed_out: Bytes::from_static(&TIMED_OUT),
    }
}

/// Whether a query takes a snapshot or measures its range.
pub(super) fn is_long(query: &[u8]) -> bool {
    [EXPORT_VARIANT, EXPORT_RANGE_VARIANT, INSPECT_VARIANT]
        .into_iter()
        .any(|variant| starts_with_variant(query, variant))
}

/// Like [`decode`], but does not copy the key and the data of a read.
fn decode_query(encoded: &Bytes) -> Option<Query> {
    let Some((key, rest)) = first_field(encoded) else { return decode(encoded).ok() };
    let data = postcard::from_bytes(rest).ok()?;

    Some(Query::Read { key: encoded.slice_ref(key), data: encoded.slice_ref(data) })
}

pub(super) fn read(local: &Local, group: GroupId, encoded: &Bytes) -> io::Result<Reply> {
    let Some(query) = decode_query(encoded).filter(|_| group != CATALOG) else { return Ok(invalid_request()) };
    let Hosted { record, position, .. } = local.hosted(group).ok_or_else(|| no_record(group))?;

    let routing_key;
    let key = match &query {
        Query::Read { key, .. } | Query::Export { start: key } | Query::Inspect { key } => key,
        Query::Position { key } if record.serves(key) => {
            let index = local.activities().get(group).unchanged_since(position.index);
            return Ok(Reply::Position(record, index));
        }
        Query::Position { .. } => return Ok(Reply::Elsewhere(record)),
        Query::ExportRange(range) => &range.start,
        Query::Page(page) => {
            routing_key = page.routing_key();
            &routing_key
        }
        Query::Describe => return Ok(Reply::Record(record)),
        Query::HasFailed(index) => {
            return Ok(Reply::HasFailed(!local.is_quarantined(&record) && local.trails.has_failed(group, *index)));
        }
        Query::Suspect(failed) => {
            local.integrity.note_symptom(group, Symptom::Query(failed.clone()));
            return Ok(Reply::Record(record));
        }
    };
    let range = &record.descriptor.range;
    let is_available = record.is_serving() || matches!(query, Query::Inspect { .. }) && record.owns(key);
    if !is_available || !range.contains(key) {
        return Ok(Reply::Elsewhere(record));
    }
    if local.is_quarantined(&record) {
        return Ok(Reply::quarantined(group));
    }

    match &query {
        Query::Read { data, .. } => {
            let request = Request::of(key, data, &record.descriptor, position);
            Ok(run_query(local, &record, key, |local| local.store.read(request).map(Reply::Response)))
        }
        Query::Page(page) => Ok(run_query(local, &record, key, |local| read_page(local, page, range))),
        // The group applies nothing during the other queries, and no other group can change its keys.
        Query::Export { .. } => {
            run_once(local, encoded, || export(local, &record, &KeyRange { start: key.clone(), end: None }))
        }
        Query::ExportRange(wanted) => run_once(local, encoded, || export(local, &record, wanted)),
        _ => run_once(local, encoded, || inspect(local, &record)),
    }
}

/// Runs a long query unless it is a repetition. The first attempt ran within the same call of the sender, so its reply
/// is linearizable too.
fn run_once(local: &Local, query: &[u8], run: impl FnOnce() -> io::Result<Reply>) -> io::Result<Reply> {
    let Ok((_, Some(nonce))) = decode_extended::<Query, u64>(query) else { return run() };
    if let Some(reply) = local.captures.repeat_reply(nonce) {
        return Ok(reply);
    }

    run().inspect(|reply| local.captures.note_reply(nonce, reply))
}

fn inspect(local: &Local, record: &Arc<Record>) -> io::Result<Reply> {
    // A restore replaces the range, so it must not rely on an estimate.
    let note = |error: &_| local.note_store_error(&record.descriptor, error, None);
    let has_data = finds_data(&*local.store, &record.descriptor.range).inspect_err(note)?;
    Ok(Reply::Inspected(Arc::clone(record), has_data))
}

fn export(local: &Local, record: &Arc<Record>, wanted: &KeyRange) -> io::Result<Reply> {
    let Some(range) = wanted.intersection(&record.descriptor.range) else { return Ok(invalid_request()) };

    local.view_group(record.group(), |transaction| {
        let export = local.captures.next_id();
        local.captures.open(transaction, export, record, &range, Content::Snapshot);
        Ok(Reply::Export { node: local.own, export, range })
    })
}

/// Runs a query of the application. A query changes nothing, so its failure does not stop the replica.
fn run_query(
    local: &Local,
    record: &Arc<Record>,
    key: &Bytes,
    read: impl FnOnce(&Local) -> io::Result<Reply>,
) -> Reply {
    let group = record.group();
    let is_timed = local.loads.count_query(group);
    local.sampler.note_request(group, key);

    let started = is_timed.then(|| local.monitor.now());
    let epoch = local.integrity.epoch();
    let result = local.catch_panic(read);
    if let Some(started) = started {
        local.loads.note_query_time(local.monitor.now().saturating_sub(started));
    }

    if let Err(error) = &result {
        local.note_view_error(epoch, &record.descriptor, error, None);
    }

    if !local.partitions().still_serves(&record.descriptor) {
        return Reply::Elsewhere(Arc::clone(record));
    }
    if local.is_quarantined(record) {
        return Reply::quarantined(group);
    }

    result.unwrap_or_else(|error| {
        if StoreErrorKind::of(&error) != Some(StoreErrorKind::BadQuery) {
            tracing::warn!(partition = %group, %error, "the store failed on a query");
        }
        Reply::failed_query(local.own, &error)
    })
}

fn read_page(local: &Local, query: &PageQuery, partition: &KeyRange) -> io::Result<Reply> {
    let Some(part) = query.range.intersection(partition) else { return Ok(invalid_request()) };
    let mut page = PageWriter::new(query, &part, local.page_bytes_max.load(Ordering::Relaxed));

    match local.store.scan_pairs(&part, query.direction, &mut |key, value| page.add(key, value)) {
        Ok(()) => page.finish().map(Reply::Response),
        Err(error) if error.kind() == io::ErrorKind::Unsupported => Ok(Reply::cannot_scan(local.own)),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::partition::Members;
    use crate::range::Descriptor;
    use crate::testing::MemoryStore;
    use raftyard_node::NodeId;
    use raftyard_node::store::Store;
    use raftyard_node::testing::TestCluster;

    #[test]
    fn only_the_opening_of_a_partition_discards_a_short_query() {
        let partition = GroupId(2);
        let descriptor = Descriptor { group: partition, range: KeyRange::default(), generation: 1, next: None };
        let members = Members::initial(TestCluster::new(1).group_of_all(partition).configuration);

        let (local, _) = Local::load(NodeId(1), true, Box::new(MemoryStore::default())).unwrap();
        let record = Record::new(descriptor, members, 1);
        local
            .write(|transaction| {
                transaction.create(record.clone());
                Ok(())
            })
            .unwrap();

        let survives_opening_of = |group| {
            let query = ShortQuery::begin(&local);
            local.open(group).unwrap();
            query.run(&local, partition, &encode(&Query::Read { key: "a".into(), data: Bytes::new() })).is_some()
        };
        assert!(survives_opening_of(CATALOG));
        assert!(!survives_opening_of(partition));
    }
}
