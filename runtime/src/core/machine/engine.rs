//! The cell that holds an engine, and the input and result of a job that applies entries to the engine.

use super::claim::Claim;
use super::feed::feed;
use super::shared_reply::SharedReply;
use super::{Contained, MachineFailed, contain};
use crate::engine::Engine;
use crate::group::{Responses, SnapshotSource};
use crate::request::{Answer, Applied};
use crate::store::SharedStore;
use crate::sync::{lock, try_lock};
use bytes::Bytes;
use raftyard_raft::{Base, Entry, GroupId, Instant, LogIndex, NodeId, Term};
use raftyard_storage::prefetch::{prefetch, prefetch_start};
use std::io;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex, MutexGuard};

/// The number of a job's commands that are prefetched, and the number of bytes of each.
const PREFETCHED_COMMANDS_MAX: usize = 16;
const PREFETCHED_BYTES_MAX: usize = 128;

/// A shared cell that holds an engine. Empty after the engine has failed or was closed.
#[derive(Clone, Default)]
pub(in crate::core) struct EngineCell(Arc<Mutex<Option<Contained<dyn Engine>>>>);

impl EngineCell {
    /// Locks the engine. Call it only from a job of the group's lane, or while the core has no jobs running.
    pub(in crate::core) fn open(&self) -> MutexGuard<'_, Option<Contained<dyn Engine>>> {
        lock(&self.0)
    }

    /// Whether a job is calling the engine at this moment. Never blocks.
    pub(in crate::core) fn is_in_use(&self) -> bool {
        try_lock(&self.0).is_none()
    }

    /// Whether this is the only reference to the cell.
    pub(in crate::core) fn is_alone(&self) -> bool {
        Arc::strong_count(&self.0) == 1
    }

    pub(in crate::core) fn is(&self, other: &EngineCell) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }

    /// Prefetches the reference count, which precedes the mutex.
    #[inline]
    pub(in crate::core) fn prefetch(&self) {
        prefetch_start(&*self.0);
    }

    /// Calls the engine. If the call fails, the engine is notified and closed immediately, because its state is unknown.
    pub(in crate::core) fn call<T>(
        &self,
        call: impl FnOnce(&mut Contained<dyn Engine>) -> Result<T, MachineFailed>,
    ) -> Result<T, MachineFailed> {
        let mut guard = self.open();
        let engine = guard.as_mut().ok_or_else(|| MachineFailed::new("it is closed".to_owned(), None))?;
        let result = call(engine);
        if let Err(failed) = &result {
            drop(contain(|| {
                engine.on_fatal(&failed.reason);
                Ok(())
            }));
            drop(guard.take());
        }
        result
    }
}

/// The input and the results of one engine job. A core reuses these values, so that a job that only applies entries
/// needs no allocation.
pub(in crate::core) struct EngineWork {
    pub(in crate::core) row: u32,
    pub(in crate::core) group: GroupId,
    /// `None` only while the value is unused.
    pub(in crate::core) cell: Option<EngineCell>,
    /// The store that applies the entries, if the node has one.
    pub(in crate::core) store: Option<Arc<SharedStore>>,
    pub(in crate::core) entries: Vec<Entry>,
    /// The applied index after these entries.
    pub(in crate::core) applied: LogIndex,
    pub(in crate::core) submitted_at: Instant,
    /// Whether a proposal may wait for one of the entries.
    pub(in crate::core) needs_responses: bool,
    /// The caller of the job's only entry, if that entry is the only proposal of its core.
    pub(in crate::core) reply: Option<SharedReply>,
    /// Whether the job must call the engine. A job of a store need not do that if it only has entries, if no earlier job can have
    /// closed the engine, and if the core knows the durable position.
    pub(in crate::core) calls_engine: bool,
    /// An error is that of a store, and moves to `failure` before the job ends.
    pub(in crate::core) responses: io::Result<Responses>,
    /// The engine's durable position, if the job has called the engine.
    pub(in crate::core) durable: Option<Base>,
    pub(in crate::core) other: Option<Box<OtherWork>>,
    pub(in crate::core) failure: Option<Box<MachineFailed>>,
}

/// The rarer kinds of work in a job, and their results.
#[derive(Default)]
pub(in crate::core) struct OtherWork {
    /// Whether the store syncs first, so that the group's log can be compacted.
    pub(in crate::core) syncs: bool,
    pub(in crate::core) leader: Option<(Option<NodeId>, Term)>,
    /// The job replaces each query with its response.
    pub(in crate::core) queries: Vec<Bytes>,
    /// Like `queries`, for reads with a deadline. A query that the job skips becomes `None`.
    pub(in crate::core) claimed_queries: Vec<(Claim, Option<Bytes>)>,
    pub(in crate::core) makes_snapshot: bool,
    pub(in crate::core) snapshot: Option<Contained<dyn SnapshotSource + Send>>,
}

impl EngineWork {
    pub(in crate::core) fn new(store: Option<Arc<SharedStore>>) -> EngineWork {
        EngineWork {
            row: 0,
            group: GroupId(0),
            cell: None,
            store,
            entries: Vec::new(),
            applied: LogIndex(0),
            submitted_at: Instant(0),
            needs_responses: false,
            reply: None,
            calls_engine: true,
            responses: Ok(Responses::default()),
            durable: None,
            other: None,
            failure: None,
        }
    }

    /// Prefetches the allocations to which this value points.
    #[inline]
    pub(in crate::core) fn prefetch_parts(&self) {
        prefetch(&self.entries[..]);
        self.cell.iter().for_each(EngineCell::prefetch);
    }

    /// Prefetches the engine and its commands. The job must be the first of its lane.
    pub(in crate::core) fn prefetch_arguments(&self) {
        if let Some(engine) = self.cell.as_ref().and_then(|cell| try_lock(&cell.0)) {
            engine.iter().for_each(|engine| prefetch_start(&**engine));
        }
        for Entry { data, .. } in self.entries.iter().take(PREFETCHED_COMMANDS_MAX) {
            prefetch(&data[..data.len().min(PREFETCHED_BYTES_MAX)]);
        }
    }

    /// Does the work. A store must already have applied the entries.
    pub(in crate::core) fn finish(&mut self) {
        if !self.calls_engine && self.responses.is_ok() {
            return;
        }
        let Some(cell) = self.cell.take() else { return };
        self.failure = cell.call(|engine| self.call(&mut **engine)).err().map(Box::new);
        self.cell = Some(cell);
    }

    /// Returns the answer for the shared [`reply`](EngineWork::reply), unless the job or the proposal has failed.
    #[inline]
    pub(in crate::core) fn take_answer(&mut self) -> Option<Answer> {
        let shared = self.reply.as_ref().filter(|_| self.failure.is_none())?;
        let responses = self.responses.as_mut().ok()?;
        let Entry { index, term, .. } = *self.entries.first()?;

        let reply = shared.take()?;
        let response = responses.iter_mut().next().map(std::mem::take).unwrap_or_default();
        Some(Answer::Propose(reply, Ok(Applied { index, term, response })))
    }

    fn call(&mut self, engine: &mut dyn Engine) -> Result<(), MachineFailed> {
        let EngineWork { group, store, entries, needs_responses, responses, durable, other, .. } = self;
        let first = entries.first().map(|entry| entry.index);
        let responses = responses.as_mut().map_err(|error| MachineFailed::new(error.to_string(), first))?;
        let taken = AtomicU64::new(first.unwrap_or_default().0);
        let called = contain(|| {
            if let Some(store) = store.as_ref().filter(|_| other.as_ref().is_some_and(|other| other.syncs)) {
                store.sync_for(*group)?;
            }
            if let Some((leader, term)) = other.as_ref().and_then(|other| other.leader) {
                engine.on_leader_change(leader, term);
            }
            if !entries.is_empty() && store.is_none() {
                feed(engine, (&entries[..], &[][..]), responses, &taken)?;
                if !*needs_responses {
                    responses.clear();
                }
            }
            if let Some(other) = other {
                for query in &mut other.queries {
                    *query = engine.read(query)?;
                }
                for (claim, query) in &mut other.claimed_queries {
                    let wanted = query.take().filter(|_| claim.start());
                    *query = wanted.map(|query| engine.read(&query)).transpose()?;
                }
                if other.makes_snapshot {
                    other.snapshot = engine.snapshot()?.map(Contained::new);
                }
            }
            *durable = engine.durable()?;
            Ok(())
        });
        if called.is_err() {
            // The snapshot must not outlive the failed engine.
            *other = None;
        }
        called.map_err(|failed| MachineFailed { at: first.map(|_| LogIndex(taken.into_inner())), ..failed })
    }
}
