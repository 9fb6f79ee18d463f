//! Reads and writes engine snapshots in jobs, where blocking is allowed. The rest of the core sees a source that sometimes has no
//! chunk ready, and a sink that accepts chunks immediately and reports later how many bytes it has written.

use crate::core::group::replica::Replica;
use crate::core::ids::Row;
use crate::core::jobs::{Jobs, Lane, Outcome};
use crate::core::machine::engine::EngineCell;
use crate::core::machine::{Contained, MachineFailed, contain};
use crate::engine::EngineSink;
use crate::group::{SnapshotSink, SnapshotSource};
use crate::store::Declined;
use crate::sync::lock;
use bytes::Bytes;
use raftyard_raft::{Base, GroupId};
use std::collections::VecDeque;
use std::io;
use std::sync::{Arc, Mutex};

/// The number of chunks that one job reads ahead.
const CHUNKS_AHEAD: usize = 4;

/// The snapshot of an engine.
pub(super) struct EngineSource {
    lane: Lane,
    jobs: Jobs,
    state: Arc<Mutex<Reading>>,
    /// The size of the source's header, until the header has been returned. No data is read ahead until then.
    header_bytes: usize,
}

struct Reading {
    /// `None` while a job is reading from it.
    source: Option<Contained<dyn SnapshotSource + Send>>,
    ready: VecDeque<Bytes>,
    /// The receiver's reply to the header, until the source has been notified.
    reply: Option<Vec<u8>>,
    /// Whether the last job has ended with an empty chunk.
    is_preparing: bool,
    ended: bool,
    failed: Option<io::Error>,
}

impl EngineSource {
    pub(in crate::core) fn new(
        source: Contained<dyn SnapshotSource + Send>,
        group: GroupId,
        jobs: &Jobs,
    ) -> EngineSource {
        let header_bytes = source.header_bytes();
        let reading = Reading {
            source: Some(source),
            ready: VecDeque::new(),
            reply: None,
            is_preparing: false,
            ended: false,
            failed: None,
        };

        let lane = jobs.lane_of_sources(group);
        EngineSource { lane, jobs: jobs.clone(), state: Arc::new(Mutex::new(reading)), header_bytes }
    }

    /// Reads ahead, and then returns the source to `state`.
    fn read(state: &Mutex<Reading>, mut source: Contained<dyn SnapshotSource + Send>, bytes_max: usize, chunks: usize) {
        let mut reply = lock(state).reply.take();
        for _ in 0..chunks {
            let next = contain(|| {
                if let Some(reply) = reply.take() {
                    source.on_accepted(&reply);
                }
                source.next(bytes_max)
            });

            let mut reading = lock(state);
            reading.is_preparing = matches!(&next, Ok(Some(chunk)) if chunk.is_empty());
            match next {
                Ok(Some(_)) if reading.is_preparing => break,
                Ok(Some(chunk)) => reading.ready.push_back(chunk),
                Ok(None) => {
                    reading.ended = true;
                    break;
                }
                Err(failed) => {
                    reading.failed = Some(failed.into_error());
                    break;
                }
            }
        }
        lock(state).source = Some(source);
    }
}

impl SnapshotSource for EngineSource {
    fn next(&mut self, bytes_max: usize) -> io::Result<Option<Bytes>> {
        let mut reading = lock(&self.state);
        let chunk = reading.ready.pop_front();
        if chunk.is_none() {
            if let Some(error) = reading.failed.take() {
                return Err(error);
            }
            if reading.ended {
                return Ok(None);
            }
        }
        if chunk.is_some() && std::mem::take(&mut self.header_bytes) > 0 {
            return Ok(chunk);
        }
        if reading.ready.len() < CHUNKS_AHEAD / 2
            && !reading.ended
            && reading.failed.is_none()
            && let Some(source) = reading.source.take()
        {
            let (state, chunks) = (Arc::clone(&self.state), if self.header_bytes > 0 { 1 } else { CHUNKS_AHEAD });
            self.jobs.give(self.lane, move || {
                EngineSource::read(&state, source, bytes_max, chunks);
                Outcome::Woken
            });
        }
        Ok(Some(chunk.unwrap_or_default()))
    }

    fn on_accepted(&mut self, reply: &[u8]) {
        lock(&self.state).reply = Some(reply.to_vec());
    }

    fn header_bytes(&self) -> usize {
        self.header_bytes
    }

    fn is_preparing(&self) -> bool {
        let reading = lock(&self.state);
        reading.is_preparing && reading.ready.is_empty() && reading.source.is_some()
    }
}

impl Drop for EngineSource {
    fn drop(&mut self) {
        let source = lock(&self.state).source.take();
        if source.is_some() {
            self.jobs.discard_in(self.lane, source);
        }
    }
}

/// Assembles an incoming snapshot.
pub(super) enum Sink {
    OnCore(Contained<dyn SnapshotSink>),
    OfEngine(EngineWriter),
}

impl Sink {
    /// The sink for a replica's next state machine, or `None` if the state machine does not restore snapshots.
    pub(super) fn of(replica: &mut Replica, jobs: &Jobs) -> Result<Option<Sink>, MachineFailed> {
        match replica.engine() {
            Some(engine) => Ok(Some(Sink::OfEngine(EngineWriter::new(&engine.cell, replica.raft.group(), jobs)))),
            None => Ok(replica.restore()?.map(Sink::OnCore)),
        }
    }

    pub(super) fn write(&mut self, piece: &[u8]) -> Result<(), MachineFailed> {
        match self {
            Sink::OnCore(sink) => contain(|| sink.write(piece)),
            Sink::OfEngine(writer) => {
                writer.write(piece);
                Ok(())
            }
        }
    }

    /// Whether the engine has declined the snapshot, and how.
    pub(in crate::core) fn declined(&self) -> Option<Declined> {
        let Sink::OfEngine(writer) = self else { return None };
        lock(&writer.state).declined
    }

    /// The message for the sender that accompanies an acknowledgement.
    pub(super) fn reply(&self) -> Bytes {
        let Sink::OfEngine(writer) = self else { return Bytes::new() };
        lock(&writer.state).reply.clone()
    }

    /// Whether the engine has yet to open the sink or to write a chunk.
    pub(super) fn is_busy(&self) -> bool {
        let Sink::OfEngine(writer) = self else { return false };
        let writing = lock(&writer.state);
        writing.failed.is_none() && writing.declined.is_none() && (writing.busy || writing.sink.is_none())
    }

    /// How many of the `given` bytes have been written.
    ///
    /// # Errors
    /// The engine failed to open the sink or to write a chunk.
    pub(super) fn written(&self, given: u64) -> Result<u64, MachineFailed> {
        match self {
            Sink::OnCore(_) => Ok(given),
            Sink::OfEngine(writer) => writer.written(),
        }
    }
}

/// Writes a snapshot into the sink that will become the group's next engine.
pub(super) struct EngineWriter {
    lane: Lane,
    jobs: Jobs,
    cell: EngineCell,
    state: Arc<Mutex<Writing>>,
}

#[derive(Default)]
struct Writing {
    sink: Option<Contained<dyn EngineSink>>,
    waiting: VecDeque<Bytes>,
    /// Whether a job is queued or running to write the chunks in `waiting`.
    busy: bool,
    written: u64,
    reply: Bytes,
    declined: Option<Declined>,
    failed: Option<MachineFailed>,
}

impl EngineWriter {
    fn new(cell: &EngineCell, group: GroupId, jobs: &Jobs) -> EngineWriter {
        let (lane, state) = (Lane::of(group), Arc::new(Mutex::new(Writing::default())));
        let (of, writing) = (cell.clone(), Arc::clone(&state));
        jobs.give(lane, move || {
            let sink = of.call(|engine| contain(|| Ok(engine.restore()?.map(Contained::new))));
            let mut writing = lock(&writing);
            match sink {
                Ok(Some(sink)) => writing.sink = Some(sink),
                Ok(None) => writing.declined = Some(Declined::Rejected),
                Err(failed) => writing.failed = Some(failed),
            }
            Outcome::Woken
        });
        EngineWriter { lane, jobs: jobs.clone(), cell: cell.clone(), state }
    }

    fn write(&self, piece: &[u8]) {
        let mut writing = lock(&self.state);
        writing.waiting.push_back(Bytes::copy_from_slice(piece));
        if !std::mem::replace(&mut writing.busy, true) {
            let state = Arc::clone(&self.state);
            self.jobs.give(self.lane, move || {
                Writing::write_all(&state);
                Outcome::Woken
            });
        }
    }

    fn written(&self) -> Result<u64, MachineFailed> {
        let writing = lock(&self.state);
        match &writing.failed {
            None => Ok(writing.written),
            Some(failed) => Err(failed.clone()),
        }
    }

    /// Turns the written snapshot into an engine, which replaces the previous engine.
    pub(super) fn install(self, row: Row, base: Base) {
        let (cell, state) = (self.cell.clone(), Arc::clone(&self.state));
        self.jobs.give(self.lane, move || {
            let sink = lock(&state).sink.take();
            let finished = contain(|| match sink {
                Some(sink) => sink.into_inner().finish(&base),
                None => Err(io::Error::other("the snapshot was aborted")),
            });
            if let Err(failed) = &finished {
                // The sink may have replaced part of the old engine's data, so the jobs that are queued must not call that engine.
                drop(cell.call(|_| Err::<(), _>(failed.clone())));
            }
            let result = finished.and_then(|engine| {
                *cell.open() = Some(Contained::new(engine));
                cell.call(|engine| contain(|| engine.durable()))
            });
            Outcome::Installed { row, engine: cell, result }
        });
    }
}

impl Writing {
    fn write_all(state: &Mutex<Writing>) {
        loop {
            let mut writing = lock(state);
            let sink = if writing.waiting.is_empty() { None } else { writing.sink.take() };
            let Some((mut sink, piece)) = sink.and_then(|sink| Some((sink, writing.waiting.pop_front()?))) else {
                writing.busy = false;
                return;
            };
            drop(writing);
            let written = contain(|| match sink.write(&piece) {
                Ok(()) => Ok(Ok(sink.reply())),
                Err(error) => error.downcast::<Declined>().map(Err),
            });
            let mut writing = lock(state);
            match written {
                Ok(Err(declined)) => writing.declined = Some(declined),
                Ok(Ok(reply)) => {
                    (writing.sink, writing.reply) = (Some(sink), reply);
                    writing.written += piece.len() as u64;
                }
                Err(failed) => writing.failed = Some(failed),
            }
        }
    }
}

impl Drop for EngineWriter {
    /// Drops the sink of an aborted snapshot in a job, after any write that is still in progress.
    fn drop(&mut self) {
        // A hung engine must not keep these chunks in memory.
        lock(&self.state).waiting.clear();
        let state = Arc::clone(&self.state);
        self.jobs.give(self.lane, move || {
            drop(lock(&state).sink.take());
            Outcome::Woken
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::ids::CoreId;
    use crate::engine::Engine;
    use crate::group::{Commands, Responses};
    use raftyard_raft::LogPosition;

    struct FailsToFinish;

    impl Engine for FailsToFinish {
        fn apply(&mut self, _: Commands<'_>, _: &mut Responses) -> io::Result<()> {
            Ok(())
        }

        fn restore(&mut self) -> io::Result<Option<Box<dyn EngineSink>>> {
            Ok(Some(Box::new(FailsToFinish)))
        }
    }

    impl EngineSink for FailsToFinish {
        fn write(&mut self, _: &[u8]) -> io::Result<()> {
            Ok(())
        }

        fn finish(self: Box<Self>, _: &Base) -> io::Result<Box<dyn Engine>> {
            Err(io::Error::other("the disk has failed"))
        }
    }

    impl SnapshotSource for VecDeque<Bytes> {
        fn next(&mut self, _: usize) -> io::Result<Option<Bytes>> {
            Ok(self.pop_front())
        }
    }

    #[test]
    fn a_source_is_preparing_only_between_its_steps_without_data() {
        let chunks = VecDeque::from(["", "a", "", "b"].map(Bytes::from));
        let jobs = Jobs::new(CoreId(0), None);
        let mut source = EngineSource::new(Contained::new(Box::new(chunks)), GroupId(1), &jobs);

        let mut step = || {
            let chunk = source.next(1).unwrap().unwrap();
            assert!(!source.is_preparing(), "a job is reading, or the source has ended");

            std::iter::from_fn(|| jobs.next()).for_each(|job| drop(job.run()));
            (chunk, source.is_preparing())
        };

        assert_eq!(step(), (Bytes::new(), true));
        assert_eq!(step(), (Bytes::new(), false), "a chunk is ready");
        assert_eq!(step(), (Bytes::from("a"), false));
        assert_eq!(step(), (Bytes::from("b"), false));
    }

    #[test]
    fn a_failed_installation_closes_the_old_engine_before_the_next_job() {
        let (cell, jobs) = (EngineCell::default(), Jobs::new(CoreId(0), None));
        *cell.open() = Some(Contained::new(Box::new(FailsToFinish)));
        EngineWriter::new(&cell, GroupId(1), &jobs).install(0, Base::at(LogPosition::default()));
        std::iter::from_fn(|| jobs.next()).for_each(|job| drop(job.run()));
        assert!(cell.open().is_none());
    }
}
