//! The cell that holds an engine, and the input and result of a job that applies entries to the engine.

use super::feed::feed;
use super::{Contained, MachineFailed, contain};
use crate::engine::Engine;
use crate::group::{Responses, SnapshotSource};
use bytes::Bytes;
use raftyard_raft::{Base, Entry, Instant, LogIndex, NodeId, Term};
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, TryLockError};

/// A shared cell that holds an engine. Empty after the engine has failed or was closed.
#[derive(Clone, Default)]
pub(in crate::core) struct EngineCell(Arc<Mutex<Option<Contained<dyn Engine>>>>);

impl EngineCell {
    /// Locks the engine. Call it only from a job of the group's lane, or while the core has no jobs running.
    pub(in crate::core) fn open(&self) -> MutexGuard<'_, Option<Contained<dyn Engine>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether a job is calling the engine at this moment. Never blocks.
    pub(in crate::core) fn is_in_use(&self) -> bool {
        matches!(self.0.try_lock(), Err(TryLockError::WouldBlock))
    }

    /// Whether this is the only reference to the cell.
    pub(in crate::core) fn is_alone(&self) -> bool {
        Arc::strong_count(&self.0) == 1
    }

    pub(in crate::core) fn is(&self, other: &EngineCell) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }

    /// Calls the engine. If the call fails, the engine is notified and closed immediately, because its state is unknown.
    pub(in crate::core) fn call<T>(
        &self,
        call: impl FnOnce(&mut Contained<dyn Engine>) -> Result<T, MachineFailed>,
    ) -> Result<T, MachineFailed> {
        let mut guard = self.open();
        let engine = guard.as_mut().ok_or_else(|| MachineFailed { reason: "it is closed".to_owned(), at: None })?;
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

/// The input of one engine job.
pub(in crate::core) struct EngineWork {
    pub(in crate::core) leader: Option<(Option<NodeId>, Term)>,
    pub(in crate::core) entries: Vec<Entry>,
    pub(in crate::core) queries: Vec<Bytes>,
    /// The applied index after these entries.
    pub(in crate::core) applied: LogIndex,
    pub(in crate::core) makes_snapshot: bool,
    pub(in crate::core) submitted_at: Instant,
}

impl EngineWork {
    /// Does the work. `responses` is set if a store has already applied the entries.
    pub(in crate::core) fn finish(
        self,
        engine: &mut Contained<dyn Engine>,
        responses: Option<Responses>,
    ) -> Result<EngineResult, MachineFailed> {
        let EngineWork { leader, entries, queries, applied, makes_snapshot, submitted_at } = self;
        let (is_applied, mut responses) = (responses.is_some(), responses.unwrap_or_default());
        let taken = AtomicU64::new(entries.first().map_or(0, |entry| entry.index.0));
        let called = contain(|| {
            if let Some((leader, term)) = leader {
                engine.on_leader_change(leader, term);
            }
            if !entries.is_empty() && !is_applied {
                feed(&mut **engine, (&entries[..], &[][..]), &mut responses, &taken)?;
            }
            let answers = queries.iter().map(|query| engine.read(query)).collect::<Result<_, _>>()?;
            let snapshot = if makes_snapshot { Some(engine.snapshot()?.map(Contained::new)) } else { None };
            Ok((answers, snapshot, engine.durable()?))
        });
        match called {
            Ok((answers, snapshot, durable)) => {
                Ok(EngineResult { entries, responses, answers, applied, durable, snapshot, submitted_at })
            }
            Err(failed) if entries.is_empty() => Err(failed),
            Err(failed) => Err(MachineFailed { at: Some(LogIndex(taken.into_inner())), ..failed }),
        }
    }
}

/// The result of one engine job.
pub(in crate::core) struct EngineResult {
    pub(in crate::core) entries: Vec<Entry>,
    pub(in crate::core) responses: Responses,
    pub(in crate::core) answers: Vec<Bytes>,
    pub(in crate::core) applied: LogIndex,
    pub(in crate::core) durable: Option<Base>,
    pub(in crate::core) submitted_at: Instant,
    pub(in crate::core) snapshot: Option<Option<Contained<dyn SnapshotSource + Send>>>,
}
