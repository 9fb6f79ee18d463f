//! Calls storage without a node, for the conformance kit. This is not part of the supported API.
//!
//! The functions are inline, so that a build without the kit generates no code for them.

use super::{GroupBatch, Snapshot};
use crate::engine::Engine;
use crate::group::{Commands, Responses, SnapshotSource};
use bytes::Bytes;
use raftyard_raft::{Entry, GroupId};
use std::io;
use std::sync::atomic::AtomicU64;

/// Applies the commands among `entries` as one batch.
#[inline]
pub fn apply_to_engine(engine: &mut dyn Engine, entries: &[Entry]) -> io::Result<Responses> {
    let mut responses = Responses::default();
    engine.apply(Commands::new((entries, &[]), &AtomicU64::new(0)), &mut responses)?;
    Ok(responses)
}

/// Creates one group's part of a batch. Only the last entry may be a configuration.
#[inline]
pub const fn group_batch<'a>(
    group: GroupId,
    entries: &'a [Entry],
    needs_responses: bool,
    result: &'a mut io::Result<Responses>,
) -> GroupBatch<'a> {
    GroupBatch::new(group, entries, needs_responses, result)
}

/// Returns the responses that the callers of `count` commands would receive.
#[inline]
pub fn unpack_responses(mut responses: Responses, count: usize) -> Vec<Bytes> {
    responses.fill_up(count);
    responses.iter_mut().map(std::mem::take).collect()
}

/// Returns the header and the data of a snapshot.
#[inline]
pub fn unpack_snapshot(snapshot: Snapshot) -> (Bytes, Box<dyn SnapshotSource + Send>) {
    (snapshot.header, snapshot.data)
}
