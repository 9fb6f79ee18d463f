//! State machines that block: storage engines. They run on threads of their own, so that no core ever waits for one.

use crate::consistency::Checksum;
use crate::core::jobs::Job;
use crate::group::{Commands, GroupOptions, Responses, SnapshotSource, StateMachine, StateMachineFactory};
use crate::mail::Mail;
use crate::mailbox::Mailbox;
use crate::threads::Threads;
use bytes::Bytes;
use raftyard_raft::{Base, Configuration, GroupId, LogIndex, NodeId, Term};
use std::fmt;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

/// A state machine whose calls may block and may fail: a storage engine, or a partition of one. It is a
/// [`StateMachine`] that runs on [`ApplyThreads`] instead of its group's core. Calls to one engine come one at a time and
/// in order; other engines run beside it.
///
/// An error or a panic stops the group on this node, with that reason ([`GroupStatus::failure`]); its other replicas
/// continue.
///
/// A call that hangs does not stop the group. The replica counts as [stalled](crate::apply::ApplyState::Stalled), health
/// reports it, and a stalled leader transfers its leadership to a replica that keeps up.
///
/// [`GroupStatus::failure`]: crate::group::GroupStatus::failure
pub trait Engine: Send {
    /// What the engine holds durably: see [`StateMachine::durable`]. `None`: it is kept in memory. It is asked after every
    /// run of commands, so it should know the answer. An engine that syncs later is asked again while its log is due for
    /// compaction or the disk is full, and when a compaction is requested.
    ///
    /// # Errors
    /// Its storage can't be read.
    fn durable(&self) -> io::Result<Option<Base>> {
        Ok(None)
    }

    /// Whether it holds no data: see [`StateMachine::is_empty`].
    ///
    /// # Errors
    /// Its storage can't be read.
    fn is_empty(&self) -> io::Result<bool> {
        Ok(true)
    }

    /// What the replica begins with: see [`StateMachine::on_open`].
    ///
    /// # Errors
    /// The engine can't begin with that.
    fn on_open(&mut self, base: &Base, term: Term) -> io::Result<()> {
        let _ = (base, term);
        Ok(())
    }

    /// Applies committed commands in order, each exactly once. Push one response for each command; missing responses are
    /// empty. While an engine is busy its next commands gather, so a slow one gets more at a time, up to a megabyte.
    ///
    /// # Errors
    /// The commands can't be applied.
    fn apply(&mut self, commands: Commands<'_>, responses: &mut Responses) -> io::Result<()>;

    /// Answers a query without changing anything. The default returns an empty answer.
    ///
    /// # Errors
    /// The storage can't be read. The group stops, so a query that makes no sense is better answered with a response that
    /// says so.
    fn read(&mut self, query: &Bytes) -> io::Result<Bytes> {
        let _ = query;
        Ok(Bytes::new())
    }

    /// The members changed: see [`StateMachine::apply_membership`].
    ///
    /// # Errors
    /// The change can't be stored.
    fn apply_membership(&mut self, index: LogIndex, configuration: &Configuration, context: &Bytes) -> io::Result<()> {
        let _ = (index, configuration, context);
        Ok(())
    }

    /// Another node leads, or none: see [`StateMachine::on_leader_change`].
    fn on_leader_change(&mut self, leader: Option<NodeId>, term: Term) {
        let _ = (leader, term);
    }

    /// The group has failed on this node: see [`StateMachine::on_fatal`].
    fn on_fatal(&mut self, reason: &str) {
        let _ = reason;
    }

    /// This node's replica is being removed for good: delete everything that the engine has stored. See
    /// [`StateMachine::destroy`].
    ///
    /// # Errors
    /// Something could not be deleted. The removal continues, and the node logs the reason.
    fn destroy(self: Box<Self>) -> io::Result<()> {
        Ok(())
    }

    /// A consistent snapshot of the present state: see [`StateMachine::snapshot`]. It is read between further
    /// commands.
    ///
    /// # Errors
    /// The storage can't be read.
    fn snapshot(&mut self) -> io::Result<Option<Box<dyn SnapshotSource + Send>>> {
        Ok(None)
    }

    /// Returns a checksum of the current state: see [`StateMachine::checksum`]. The steps of the checksum run on the apply
    /// threads, between the engine's other calls.
    ///
    /// # Errors
    /// The storage cannot be read. The group then fails on this node.
    fn checksum(&mut self) -> io::Result<Option<Checksum>> {
        Ok(None)
    }

    /// A sink for a snapshot that will replace this engine: see [`StateMachine::restore`].
    ///
    /// # Errors
    /// There is no room for one.
    fn restore(&mut self) -> io::Result<Option<Box<dyn EngineSink>>> {
        Ok(None)
    }
}

/// Assembles a snapshot that will replace an engine. If it is dropped before it is finished, it must leave no trace.
pub trait EngineSink: Send {
    /// Takes the next piece. Pieces may be split differently than the source returned them.
    ///
    /// # Errors
    /// The piece can't be stored.
    fn write(&mut self, piece: &[u8]) -> io::Result<()>;

    /// Called after the last piece: makes an engine of the snapshot, durable at `base` if it keeps anything durably. The
    /// engine before it is dropped then.
    ///
    /// # Errors
    /// The snapshot is not a valid state.
    fn finish(self: Box<Self>, base: &Base) -> io::Result<Box<dyn Engine>>;
}

/// Opens the engine of a group: when the group is created, and at every start for each group in the log.
pub trait EngineFactory: Send + Sync {
    /// Opens the engine of `group`.
    ///
    /// # Errors
    /// It can't be opened. That group stops on this node, with this reason; the others serve.
    fn open(&self, group: GroupId) -> io::Result<Box<dyn Engine>>;

    /// Settings of `group` on this node: see [`StateMachineFactory::options`].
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

/// The threads that a node's engines run on. Pass it to `Node::open` in the place of a state machine's factory.
pub struct ApplyThreads {
    engines: Arc<dyn EngineFactory>,
    threads: Threads,
    /// Cores that may give them jobs.
    users: AtomicUsize,
    /// The number of completed jobs that opened or destroyed an engine.
    lifecycle_jobs: AtomicU64,
    /// How many cores run, if the engines are on them.
    #[cfg(feature = "executor")]
    cores: Option<Arc<AtomicUsize>>,
}

/// A core that may give jobs to the threads. The last one that is dropped waits for the engines that are still at work: a core
/// that is lost or late ends without them, and the next node would open them a second time.
pub(crate) struct ThreadsInUse<'a>(&'a ApplyThreads);

impl Drop for ThreadsInUse<'_> {
    fn drop(&mut self) {
        if self.0.users.fetch_sub(1, Ordering::AcqRel) == 1 {
            self.0.stop();
        }
    }
}

/// A core that engines are on, or may come to be on, until this is dropped.
#[cfg(feature = "executor")]
pub(crate) struct HostingCore(Arc<AtomicUsize>);

#[cfg(feature = "executor")]
impl HostingCore {
    /// Ends this one, and returns how many are left.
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
    /// Engines on so many threads, which all cores of the node share. As many engines as there are threads can block
    /// before others wait for them. With 0 they run on their cores, which is faster for those that never block.
    pub fn new(threads: usize, engines: impl EngineFactory + 'static) -> ApplyThreads {
        ApplyThreads {
            engines: Arc::new(engines),
            threads: Threads::new(threads),
            users: AtomicUsize::new(0),
            lifecycle_jobs: AtomicU64::new(0),
            #[cfg(feature = "executor")]
            cores: None,
        }
    }

    /// Engines on their groups' cores, and no threads: for those with async I/O and a share of the data for each core.
    /// glommio runs them. Whatever an engine awaits, it awaits with [`block_on`](crate::block_on), which makes it alone
    /// wait: other engines and the core's groups go on meanwhile. But while it computes they wait, and one that blocks in
    /// another way blocks them all.
    ///
    /// An engine stays on the core on which it was opened, so it may hold what is bound to a thread, in a wrapper that is
    /// `Send` and checks that. If its group moves to another core, the engine follows with the next start.
    #[cfg(feature = "executor")]
    pub fn on_cores(engines: impl EngineFactory + 'static) -> ApplyThreads {
        ApplyThreads { cores: Some(Arc::default()), ..ApplyThreads::new(0, engines) }
    }

    /// Whether the engines run on their groups' cores, and may await there.
    #[cfg(feature = "executor")]
    pub(crate) fn are_on_cores(&self) -> bool {
        self.cores.is_some()
    }

    /// A core begins, and may open engines that are to run on it.
    #[cfg(feature = "executor")]
    pub(crate) fn begin_core(&self) -> Option<HostingCore> {
        self.cores.as_ref().map(|cores| {
            cores.fetch_add(1, Ordering::AcqRel);
            HostingCore(Arc::clone(cores))
        })
    }

    /// Every core of the node must call this before any serves.
    #[cfg_attr(not(feature = "driver"), expect(dead_code, reason = "only the driver has jobs done"))]
    pub(crate) fn begin_use(&self) -> ThreadsInUse<'_> {
        self.users.fetch_add(1, Ordering::AcqRel);
        ThreadsInUse(self)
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

    /// Does a core's job, and mails it what came of that.
    #[cfg_attr(not(feature = "driver"), expect(dead_code, reason = "only the driver has jobs done"))]
    pub(crate) fn run(&self, job: Job, mailbox: &Arc<Mailbox>) {
        let (lane, mailbox) = (job.lane(), Arc::clone(mailbox));
        // If the core has ended, nobody waits for the outcome.
        self.threads.run(lane, Box::new(move || drop(mailbox.post(Mail::Done(job.run())))));
    }

    /// Ends all engines whose core has ended without them. Waits for what they are doing.
    pub(crate) fn stop(&self) {
        self.threads.stop();
    }
}

impl StateMachineFactory for ApplyThreads {
    /// # Panics
    /// Always: engines are no state machines for a core. Wrap the factory of the engines, not this.
    fn open(&self, _: GroupId) -> Box<dyn StateMachine> {
        panic!("ApplyThreads must be passed to the node itself: it opens engines, no state machines")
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
        f.debug_struct("ApplyThreads").field("threads", &self.threads).finish_non_exhaustive()
    }
}
