//! State machines that may block, such as storage engines. They run on separate threads, so that a core never waits for
//! them.

mod journal;

pub use journal::{EngineJournal, JournaledEngines};

use crate::consistency::Checksum;
use crate::core::CoreLayout;
use crate::core::jobs::{Done, Job, Lane};
use crate::group::{Commands, GroupOptions, Responses, SnapshotSource, StateMachine, StateMachineFactory};
use crate::mailbox::Mailbox;
use crate::request::Answer;
use crate::store::{SharedStore, Store, StoreEngines};
use crate::threads::readers::{Query, Readers};
use crate::threads::{Task, Threads};
use bytes::Bytes;
use raftyard_raft::{Base, Configuration, GroupId, LogIndex, NodeId, Term};
use std::fmt;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::task::{Wake, Waker};

/// Each core may start this many threads for concurrent reads per apply thread. A few long scans then do not delay
/// other reads.
const READERS_PER_THREAD: usize = 4;

/// The payload of the [`io::Error`] with which an engine skips a call, because the application is closing that engine. It holds the
/// error's text. The replica stops as after any other error, but the node does not log an error.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Closing(pub String);

/// The payload of the [`io::Error`] with which a source ends its transfer or its export. It holds the error's text. The
/// replica keeps running, and a transfer starts again after a pause.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Withdrawn(pub String);

/// A state machine whose methods may block and may fail. Typically, it is a storage engine or one partition of a
/// storage engine.
///
/// An engine has the same contract as a [`StateMachine`], but runs on [`ApplyThreads`] rather than on its group's core.
/// Calls to one engine are made one at a time and in order. Different engines run concurrently.
///
/// An error or a panic stops the group's replica on this node, and
/// [`GroupStatus::failure`](crate::group::GroupStatus::failure) reports the reason. The group's other replicas keep
/// running.
///
/// A call that hangs does not stop the replica. The replica is reported as
/// [stalled](crate::apply::ApplyState::Stalled), and a stalled leader transfers leadership to a replica that keeps up.
///
/// # Examples
///
/// This engine keeps a counter in a file. It stores the log position atomically with the count, so a restart never
/// counts a command twice. A complete engine also implements [`snapshot`](Engine::snapshot) and
/// [`restore`](Engine::restore), which new and lagging replicas need. The `raftyard` crate exports all the types that
/// the example uses.
///
/// ```
/// # use raftyard_raft::{Base, GroupId, LogIndex, LogPosition, Term};
/// # use raftyard_runtime::{engine::*, group::*};
/// use std::fs::{self, File};
/// use std::io::{self, Write};
/// use std::path::PathBuf;
///
/// struct FileCounter {
///     path: PathBuf,
///     count: u64,
///     position: LogPosition,
/// }
///
/// impl FileCounter {
///     fn open(path: PathBuf) -> io::Result<FileCounter> {
///         let bytes = if path.try_exists()? { fs::read(&path)? } else { vec![0; 24] };
///         let ([count, index, term], []) = bytes.as_chunks() else { return Err(io::ErrorKind::InvalidData.into()) };
///         let [count, index, term] = [*count, *index, *term].map(u64::from_le_bytes);
///         Ok(FileCounter { path, count, position: LogPosition { index: LogIndex(index), term: Term(term) } })
///     }
/// }
///
/// impl Engine for FileCounter {
///     fn durable(&self) -> io::Result<Option<Base>> {
///         // `apply` fsyncs before it returns, so the last applied position is durable.
///         Ok(Some(Base::at(self.position)))
///     }
///
///     fn apply(&mut self, commands: Commands<'_>, responses: &mut Responses) -> io::Result<()> {
///         for command in commands {
///             self.count += 1;
///             self.position = LogPosition { index: command.index, term: command.term };
///             responses.push(self.count.to_string().into());
///         }
///         // Replace the file atomically, once per batch.
///         let temporary = self.path.with_extension("new");
///         let mut file = File::create(&temporary)?;
///         file.write_all(&[self.count, self.position.index.0, self.position.term.0].map(u64::to_le_bytes).concat())?;
///         file.sync_all()?;
///         fs::rename(&temporary, &self.path)?;
///         File::open(self.path.with_file_name("."))?.sync_all()
///     }
/// }
///
/// # let temporary = tempfile::tempdir()?;
/// # let directory = temporary.path().to_owned();
/// # let new = FileCounter::open(directory.join("1"))?;
/// # assert_eq!(new.durable()?.map(|base| base.position.index), Some(LogIndex(0)));
/// // Pass this closure to `NodeBuilder::open_engines`.
/// let engines = move |group: GroupId| FileCounter::open(directory.join(group.0.to_string()));
/// # let _ = ApplyThreads::new(4, engines);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub trait Engine: Send {
    /// Returns the log position up to which the engine's data has been fsynced, or `None` for an in-memory engine. See
    /// [`StateMachine::durable`] for the full contract.
    ///
    /// Raftyard compacts the log only up to this position, and replays every entry **after** it when the engine is
    /// opened. This method is called after every batch of commands, so it should return a cached value.
    ///
    /// An engine that stores only an index reports it with term 0, and Raftyard looks the term up. Never guess a term.
    ///
    /// An engine may fsync in the background, so the position can advance between batches. Raftyard therefore polls
    /// this method while the log is due for compaction, and while the disk is full. It also calls the method when you
    /// request a compaction.
    ///
    /// # Errors
    /// Return an error if the storage cannot be read.
    fn durable(&self) -> io::Result<Option<Base>> {
        Ok(None)
    }

    /// Returns whether the engine contains no data. See [`StateMachine::is_empty`].
    ///
    /// # Errors
    /// Return an error if the storage cannot be read.
    fn is_empty(&self) -> io::Result<bool> {
        Ok(true)
    }

    /// Called once when the replica opens, before any command is applied. See [`StateMachine::on_open`].
    ///
    /// # Errors
    /// Return an error if the engine cannot start from `base`.
    fn on_open(&mut self, base: &Base, term: Term) -> io::Result<()> {
        let _ = (base, term);
        Ok(())
    }

    /// Applies a batch of committed commands in log order. See [`StateMachine::apply`].
    ///
    /// Push one response per command. A command without a pushed response gets an empty response. After a restart,
    /// Raftyard **replays** every command that follows the engine's [`durable`](Engine::durable) position.
    ///
    /// Commands accumulate while the engine is busy, so a slow engine receives larger batches.
    /// `NodeOptions::apply_bytes_max` limits the size of a batch, and defaults to 1 MiB.
    ///
    /// # Errors
    /// Return an error if the commands cannot be applied. An error stops the replica. If a command is merely invalid,
    /// report the problem in that command's response instead.
    fn apply(&mut self, commands: Commands<'_>, responses: &mut Responses) -> io::Result<()>;

    /// Serves a query. This method must not change the replicated state. The default returns an empty response.
    ///
    /// # Errors
    /// Return an error if the storage cannot be read. An error stops the replica. If the query is merely invalid,
    /// report the problem in the response instead.
    fn read(&mut self, query: &Bytes) -> io::Result<Bytes> {
        let _ = query;
        Ok(Bytes::new())
    }

    /// Called for each committed membership change. See [`StateMachine::apply_membership`].
    ///
    /// # Errors
    /// Return an error if the change cannot be stored.
    fn apply_membership(&mut self, index: LogIndex, configuration: &Configuration, context: &Bytes) -> io::Result<()> {
        let _ = (index, configuration, context);
        Ok(())
    }

    /// Called when this replica's view of the leader changes. See [`StateMachine::on_leader_change`].
    fn on_leader_change(&mut self, leader: Option<NodeId>, term: Term) {
        let _ = (leader, term);
    }

    /// Called when the replica has failed on this node. See [`StateMachine::on_fatal`].
    fn on_fatal(&mut self, reason: &str) {
        let _ = reason;
    }

    /// Deletes all data that the engine has stored, because this node's replica is being removed permanently. See
    /// [`StateMachine::destroy`].
    ///
    /// The default deletes nothing, which suits an in-memory engine. While a removed replica's data remains, the node
    /// creates no replica with that group id.
    ///
    /// # Errors
    /// Return an error if some data could not be deleted. The node logs the error and continues with the removal.
    fn destroy(self: Box<Self>) -> io::Result<()> {
        Ok(())
    }

    /// Returns a consistent snapshot of the current state, or `None` if no snapshot is available now. Raftyard
    /// continues to apply commands while it reads the snapshot in chunks. See [`StateMachine::snapshot`].
    ///
    /// If the replica is closed or removed before its snapshot is sent, the source can briefly outlive the engine. It
    /// should therefore not hold a lock that prevents the engine from being opened again or destroyed.
    ///
    /// # Errors
    /// Return an error if the storage cannot be read.
    ///
    /// # Examples
    ///
    /// This in-memory engine also implements [`restore`](Engine::restore) and [`read`](Engine::read).
    ///
    /// ```
    /// # use {bytes::Bytes, raftyard_raft::Base, raftyard_runtime::{engine::*, group::*}, std::io};
    /// struct Counter(u64);
    ///
    /// impl Engine for Counter {
    ///     fn apply(&mut self, commands: Commands<'_>, _: &mut Responses) -> io::Result<()> {
    ///         self.0 += commands.count() as u64;
    ///         Ok(())
    ///     }
    ///
    ///     fn read(&mut self, _query: &Bytes) -> io::Result<Bytes> {
    ///         Ok(self.0.to_string().into())
    ///     }
    ///
    ///     fn snapshot(&mut self) -> io::Result<Option<Box<dyn SnapshotSource + Send>>> {
    ///         Ok(Some(Box::new(Source(Some(self.0)))))
    ///     }
    ///
    ///     fn restore(&mut self) -> io::Result<Option<Box<dyn EngineSink>>> {
    ///         Ok(Some(Box::new(Sink(Vec::new()))))
    ///     }
    /// }
    ///
    /// struct Source(Option<u64>);
    ///
    /// impl SnapshotSource for Source {
    ///     fn next(&mut self, _bytes_max: usize) -> io::Result<Option<Bytes>> {
    ///         Ok(self.0.take().map(|count| Bytes::copy_from_slice(&count.to_le_bytes())))
    ///     }
    /// }
    ///
    /// struct Sink(Vec<u8>);
    ///
    /// impl EngineSink for Sink {
    ///     fn write(&mut self, chunk: &[u8]) -> io::Result<()> {
    ///         self.0.extend_from_slice(chunk);
    ///         Ok(())
    ///     }
    ///
    ///     fn finish(self: Box<Self>, _base: &Base) -> io::Result<Box<dyn Engine>> {
    ///         let bytes = self.0.try_into().map_err(|_| io::ErrorKind::InvalidData)?;
    ///         Ok(Box::new(Counter(u64::from_le_bytes(bytes))))
    ///     }
    /// }
    ///
    /// let mut source = Counter(5).snapshot()?.ok_or("no snapshot")?;
    /// let mut sink = Counter(0).restore()?.ok_or("no sink")?;
    /// while let Some(chunk) = source.next(1024)? {
    ///     sink.write(&chunk)?;
    /// }
    /// # let base = Base::initial(raftyard_raft::Configuration::joining().into());
    /// assert_eq!(sink.finish(&base)?.read(&Bytes::new())?, "5");
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    fn snapshot(&mut self) -> io::Result<Option<Box<dyn SnapshotSource + Send>>> {
        Ok(None)
    }

    /// Returns a checksum of the current state: see [`StateMachine::checksum`]. The steps of the checksum run on the apply
    /// threads, between the engine's other calls.
    ///
    /// # Errors
    /// Return an error if the storage cannot be read. An error stops the replica.
    fn checksum(&mut self) -> io::Result<Option<Checksum>> {
        Ok(None)
    }

    /// Returns a sink that builds a replacement engine from a snapshot. See [`StateMachine::restore`].
    ///
    /// `Ok(None)` means that the engine cannot accept a snapshot now, and the leader tries again later.
    ///
    /// # Errors
    /// Return an error if the sink cannot be created, for example because the disk is full. This stops the replica.
    fn restore(&mut self) -> io::Result<Option<Box<dyn EngineSink>>> {
        Ok(None)
    }
}

/// Builds an engine from the chunks of a snapshot.
///
/// If the sink is dropped before [`finish`](EngineSink::finish), it must discard everything that it has written.
pub trait EngineSink: Send {
    /// Receives the next chunk. The chunk boundaries may differ from those that the snapshot source produced.
    ///
    /// # Errors
    /// Return an error if the chunk cannot be stored.
    fn write(&mut self, piece: &[u8]) -> io::Result<()>;

    /// The message that accompanies the acknowledgement of the chunks written so far.
    #[doc(hidden)]
    fn reply(&self) -> Bytes {
        Bytes::new()
    }

    /// Called after the last chunk. Returns the new engine, which replaces the old engine. The old engine is then
    /// dropped.
    ///
    /// An engine with durable storage must fsync the restored data before this returns. Its [`Engine::durable`] must
    /// then return `base`.
    ///
    /// # Errors
    /// Return an error if the snapshot is invalid.
    fn finish(self: Box<Self>, base: &Base) -> io::Result<Box<dyn Engine>>;
}

/// Opens the engine of each group. Any closure `Fn(GroupId) -> io::Result<impl Engine>` is a factory.
///
/// Raftyard calls the factory when a group is created or restarted, and for every existing group at startup.
pub trait EngineFactory: Send + Sync {
    /// Opens the engine of `group`.
    ///
    /// # Errors
    /// Return an error if the engine cannot be opened. The group then fails on this node, and its status shows the
    /// error as the reason. The node's other groups keep running.
    fn open(&self, group: GroupId) -> io::Result<Box<dyn Engine>>;

    /// Returns the options of `group` on this node. See [`StateMachineFactory::options`].
    fn options(&self, group: GroupId) -> GroupOptions {
        let _ = group;
        GroupOptions::default()
    }
}

impl<F, E> EngineFactory for F
where
    F: Fn(GroupId) -> io::Result<E> + Send + Sync,
    E: Engine + 'static,
{
    fn open(&self, group: GroupId) -> io::Result<Box<dyn Engine>> {
        Ok(Box::new(self(group)?))
    }
}

/// The thread pool that runs a node's engines. `NodeBuilder::open_engines` creates it for you.
pub struct ApplyThreads {
    engines: Arc<dyn EngineFactory>,
    /// The store that all engines share, if there is one.
    store: Option<Arc<SharedStore>>,
    /// One pool, or one per core. A group's id selects its pool, so that its lane stays in order when the group moves.
    threads: Vec<Threads<Submitted>>,
    /// Assigns the groups to the pools. With one pool per core, it is the node's layout.
    pool_layout: CoreLayout,
    /// Each core's threads for the concurrent reads of a store. The list is empty if the reads run on the cores.
    readers: io::Result<Vec<Readers<Submitted>>>,
    /// The thread for the resident group of a store.
    resident: Threads<Submitted>,
    stack_bytes: Option<usize>,
    /// The number of cores that may submit jobs.
    users: AtomicUsize,
    /// The number of completed jobs that opened or destroyed an engine.
    lifecycle_jobs: AtomicU64,
    /// The number of running cores, if the engines run on cores.
    #[cfg(feature = "executor")]
    cores: Option<Arc<AtomicUsize>>,
}

/// Held by a core that may submit jobs to the threads. Dropping the last guard waits for the engines that are still
/// running. A core that fails or misses its shutdown deadline stops without waiting for its engines, so the next node
/// would otherwise open those engines a second time.
pub(crate) struct ThreadsInUse<'a>(&'a ApplyThreads);

impl Drop for ThreadsInUse<'_> {
    fn drop(&mut self) {
        if self.0.users.fetch_sub(1, Ordering::AcqRel) == 1 {
            self.0.stop();
        }
    }
}

/// Counts a core as a possible host of engines until this guard is dropped.
#[cfg(feature = "executor")]
pub(crate) struct HostingCore(Arc<AtomicUsize>);

#[cfg(feature = "executor")]
impl HostingCore {
    /// Releases this guard, and returns the counter of the cores that are still running.
    pub(crate) fn end(self) -> Arc<AtomicUsize> {
        Arc::clone(&self.0)
    }
}

#[cfg(feature = "executor")]
impl Drop for HostingCore {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::AcqRel);
    }
}

impl ApplyThreads {
    /// Creates a pool of `threads` threads, which all cores of the node share.
    ///
    /// If every thread is occupied by a blocked engine, all other engines wait. With 0 threads, engines run directly on
    /// their cores, which is faster for engines that never block.
    pub fn new(threads: usize, engines: impl EngineFactory + 'static) -> ApplyThreads {
        ApplyThreads::with_stacks(threads, None, engines)
    }

    /// Like [`new`](ApplyThreads::new), for `NodeBuilder::apply_stack_bytes`. This is not part of the supported API.
    #[doc(hidden)]
    pub fn with_stacks(
        threads: usize,
        stack_bytes: Option<usize>,
        engines: impl EngineFactory + 'static,
    ) -> ApplyThreads {
        ApplyThreads {
            engines: Arc::new(engines),
            store: None,
            threads: vec![Threads::new("apply", threads, stack_bytes)],
            pool_layout: CoreLayout::default(),
            readers: Ok(Vec::new()),
            resident: Threads::new("meta", 0, None),
            stack_bytes,
            users: AtomicUsize::new(0),
            lifecycle_jobs: AtomicU64::new(0),
            #[cfg(feature = "executor")]
            cores: None,
        }
    }

    /// Creates a pool like [`new`](ApplyThreads::new), for a store that holds all groups. `NodeBuilder::open_store` calls this
    /// for you. With 0 threads, each batch has only one group.
    pub fn with_store(threads: usize, store: Arc<dyn Store>) -> ApplyThreads {
        ApplyThreads::with_store_and_stacks(threads, None, store)
    }

    /// Like [`with_store`](ApplyThreads::with_store), for `NodeBuilder::apply_stack_bytes`. This is not part of the supported API.
    #[doc(hidden)]
    pub fn with_store_and_stacks(threads: usize, stack_bytes: Option<usize>, store: Arc<dyn Store>) -> ApplyThreads {
        ApplyThreads::with_store_per_core(threads, CoreLayout::default(), stack_bytes, store)
    }

    /// Gives each core its own threads for concurrent reads, and its own `threads` apply threads if the store accepts
    /// concurrent batches. This is not part of the supported API.
    #[doc(hidden)]
    pub fn with_store_per_core(
        threads: usize,
        layout: CoreLayout,
        stack_bytes: Option<usize>,
        store: Arc<dyn Store>,
    ) -> ApplyThreads {
        let store = Arc::new(SharedStore::new(store));
        let pool_layout =
            if threads > 0 && store.accepts_concurrent_batches() { layout } else { CoreLayout::default() };
        let pools = usize::from(pool_layout.cores());
        let read_pools = if threads > 0 && store.concurrent_reads.is_some() { layout.cores() } else { 0 };
        let readers_max = threads.saturating_mul(READERS_PER_THREAD);

        ApplyThreads {
            store: Some(Arc::clone(&store)),
            threads: (0..pools).map(|_| Threads::new("apply", threads, stack_bytes).one_of(pools)).collect(),
            pool_layout,
            readers: (0..read_pools).map(|_| Readers::start(readers_max, stack_bytes)).collect(),
            resident: Threads::new("meta", store.resident().map_or(0, |_| threads.min(1)), stack_bytes),
            ..ApplyThreads::with_stacks(0, stack_bytes, StoreEngines(store))
        }
    }

    /// Implements `NodeBuilder::apply_threads_max`. This is not part of the supported API.
    #[doc(hidden)]
    pub fn grow_to(&self, threads_max: usize) {
        self.threads.iter().for_each(|pool| pool.grow_to(threads_max));
    }

    /// Runs each engine on its group's core, using glommio instead of a thread pool. This is intended for
    /// thread-per-core engines with async I/O.
    ///
    /// An engine must wait for futures with [`block_on`](crate::block_on). That function suspends only the calling
    /// engine, while the core's groups and other engines continue. If an engine blocks in any other way, or is busy
    /// computing, the whole core waits.
    ///
    /// An engine stays on the core that opened it. The engine may therefore hold values that are not `Send`. Put such
    /// values in a wrapper that implements `Send` and checks the thread at run time. If the group moves to another
    /// core, the engine stays on the old core until the node restarts.
    #[cfg(feature = "executor")]
    pub fn on_cores(engines: impl EngineFactory + 'static) -> ApplyThreads {
        ApplyThreads { cores: Some(Arc::default()), ..ApplyThreads::new(0, engines) }
    }

    /// Returns whether the engines run [on their groups' cores](Self::on_cores), which requires io_uring.
    #[cfg(feature = "executor")]
    #[must_use]
    pub fn are_on_cores(&self) -> bool {
        self.cores.is_some()
    }

    /// Registers a starting core, which may then open engines that run on it.
    #[cfg(feature = "executor")]
    pub(crate) fn begin_core(&self) -> Option<HostingCore> {
        self.cores.as_ref().map(|cores| {
            cores.fetch_add(1, Ordering::AcqRel);
            HostingCore(Arc::clone(cores))
        })
    }

    /// Every core of the node must call this before any core serves.
    #[cfg_attr(not(feature = "driver"), expect(dead_code, reason = "only the driver has jobs done"))]
    pub(crate) fn begin_use(&self) -> ThreadsInUse<'_> {
        self.users.fetch_add(1, Ordering::AcqRel);
        ThreadsInUse(self)
    }

    /// Configures the opening thread of a core. Returns `None` if the engines run on the cores.
    #[cfg(feature = "driver")]
    pub(crate) fn opening_thread(&self, core: u16) -> io::Result<Option<std::thread::Builder>> {
        if self.threads.iter().any(Threads::has_failed) || self.readers.is_err() || self.resident.has_failed() {
            return Err(io::Error::other(
                "the apply threads cannot be started; raise the limits for threads and memory, or lower apply_stack_bytes",
            ));
        }
        Ok((self.threads[0].count() > 0).then(|| crate::threads::engine_thread("open", core.into(), self.stack_bytes)))
    }

    pub(crate) fn note_lifecycle_job(&self) {
        self.lifecycle_jobs.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn lifecycle_jobs(&self) -> u64 {
        self.lifecycle_jobs.load(Ordering::Relaxed)
    }

    pub(crate) fn engines(&self) -> &Arc<dyn EngineFactory> {
        &self.engines
    }

    pub(crate) fn store(&self) -> Option<Arc<SharedStore>> {
        self.store.clone()
    }

    /// Takes the jobs of a core's turn, runs them, and passes their results to the core's mailbox.
    #[cfg_attr(not(feature = "driver"), expect(dead_code, reason = "only the driver has jobs done"))]
    pub(crate) fn run(&self, jobs: &mut Vec<Job>, mailbox: &Arc<Mailbox>) {
        let is_per_core = self.store.as_ref().is_some_and(|store| store.accepts_concurrent_batches());
        let isolation = self.store.as_ref().and_then(|store| store.isolation.as_ref());
        let submitted = |job: Job| {
            let batch_queue = if is_per_core { job.core().0 } else { 0 };
            (
                job.lane(),
                Submitted { job, batch_queue, is_isolating: isolation.is_some(), mailbox: Arc::clone(mailbox) },
            )
        };
        if let Ok(pools @ [_, ..]) = self.readers.as_deref()
            && let Some(core) = jobs.iter().find(|job| job.is_concurrent_read()).map(Job::core)
        {
            let reads = jobs.extract_if(.., |job| job.is_concurrent_read());
            pools[usize::from(core.0) % pools.len()].run_all(reads.map(|job| submitted(job).1));
        }
        if let Some(lane) = isolation.and_then(|isolation| isolation.resident).map(Lane::of)
            && jobs.iter().any(|job| job.lane() == lane)
        {
            let own = jobs.extract_if(.., |job| job.lane() == lane).map(submitted);
            self.resident.run_all(own.map(|(lane, task)| (lane, Submitted { is_isolating: false, ..task })));
        }

        let pool_of = |job: &Job| usize::from(self.pool_layout.core_of(job.lane().group()).0);
        while let Some(pool) = jobs.first().map(pool_of) {
            self.threads[pool].run_all(jobs.extract_if(.., |job| pool_of(job) == pool).map(submitted));
        }
    }

    /// Drops the queued jobs of engines whose core has already stopped, and waits for the jobs that are running.
    pub(crate) fn stop(&self) {
        self.threads.iter().for_each(Threads::stop);
        self.readers.iter().flatten().for_each(Readers::stop);
        self.resident.stop();
    }
}

/// A job, and the mailbox of the core that waits for its result. If that core has stopped, the result is dropped.
struct Submitted {
    job: Job,
    batch_queue: u16,
    /// Whether the pool adds a thread if the job is long.
    is_isolating: bool,
    mailbox: Arc<Mailbox>,
}

impl Task for Submitted {
    fn run(self) -> Option<Waker> {
        let mut done = self.job.run();
        let answer = done.take_proposal_answer();

        self.mailbox.push_results([done]);
        answer.into_iter().for_each(deliver);
        Some(self.mailbox.into())
    }

    fn prefetch(&self, depth: usize) {
        self.job.prefetch(depth);
    }

    fn is_short(&self) -> bool {
        self.job.only_applies()
    }

    fn is_long(&self) -> bool {
        self.is_isolating && self.job.is_long()
    }

    fn batch(&self) -> Option<(usize, usize)> {
        self.job.batch_bytes().map(|bytes| (self.batch_queue.into(), bytes))
    }

    fn run_batch(batch: Vec<Submitted>) {
        let (jobs, mailboxes): (Vec<_>, Vec<_>) = batch.into_iter().map(|task| (task.job, task.mailbox)).unzip();
        let mut results = Job::run_batch(jobs).into_iter();
        let mut answers = Vec::new();

        for same_core in mailboxes.chunk_by(Arc::ptr_eq) {
            same_core[0].push_results(results.by_ref().take(same_core.len()).map(|mut done| {
                answers.extend(done.take_proposal_answer());
                done
            }));
            answers.drain(..).for_each(deliver);
            same_core[0].wake_by_ref();
        }
    }
}

impl Query for Submitted {
    type Result = (Arc<Mailbox>, Done);

    fn run(self) -> Self::Result {
        (self.mailbox, self.job.run())
    }

    fn prefetch(&self, depth: usize) {
        self.job.prefetch(depth);
    }

    fn deliver(results: &mut Vec<Self::Result>) {
        results.iter_mut().filter_map(|(_, done)| done.take_read_answer()).for_each(deliver);
        let mut results = results.drain(..).peekable();

        while let Some(mailbox) = results.peek().map(|(mailbox, _)| Arc::clone(mailbox)) {
            let same_core = std::iter::from_fn(|| results.next_if(|(other, _)| Arc::ptr_eq(other, &mailbox)));
            mailbox.push_results(same_core.map(|(_, done)| done));
            mailbox.wake();
        }
    }
}

/// Runs the caller's waker, whose panic would otherwise leave the pool's jobs waiting for this thread.
fn deliver(answer: Answer) {
    if catch_unwind(AssertUnwindSafe(|| answer.deliver())).is_err() {
        tracing::error!("the waker of a request has panicked");
    }
}

impl StateMachineFactory for ApplyThreads {
    /// # Panics
    /// Always panics, because `ApplyThreads` opens engines and not state machines. Pass it directly to the node. To add
    /// a wrapper, wrap the engine factory instead.
    fn open(&self, _: GroupId) -> Box<dyn StateMachine> {
        panic!("ApplyThreads must be passed directly to the node: it opens engines, not state machines")
    }

    fn options(&self, group: GroupId) -> GroupOptions {
        self.engines.options(group)
    }

    fn apply_threads(&self) -> Option<&ApplyThreads> {
        Some(self)
    }
}

impl fmt::Debug for ApplyThreads {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ApplyThreads")
            .field("threads", &self.threads)
            .field("stack_bytes", &self.stack_bytes)
            .finish_non_exhaustive()
    }
}
