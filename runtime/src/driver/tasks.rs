//! The application's tasks on a core's own thread. glommio runs them: they can use its files, sockets and timers, and
//! spawn further tasks.
//!
//! The executor is created for the first task, so a core without tasks has no overhead. From then on, the thread sleeps
//! in the executor, which waits for the core's ring as it does for any other I/O. The core's event loop becomes one of
//! the executor's tasks.

use super::fibers::{self, Fiber};
use super::state::Driver;
use super::turn::SHUTDOWN_MAX;
use super::watchdog::run_watched;
use super::{CoreLost, clock, local};
use crate::core::jobs::Done;
use crate::core::port::CoreId;
use crate::engine::{ApplyThreads, HostingCore};
use crate::group::StateMachineFactory;
use crate::request::{Answer, Request, Task, Unavailable};
use glommio::io::BufferedFile;
use glommio::{LocalExecutor, LocalExecutorBuilder, Placement};
use raftyard_storage::device::{ALLOW_IO_URING, IoDriver, explain_ring_error};
use rustc_hash::FxHashMap;
use rustix::event::{EventfdFlags, eventfd};
use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::io;
use std::os::fd::{AsFd, FromRawFd, IntoRawFd, OwnedFd};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Poll, Waker};
use std::time::Duration;

/// The minimum amount of memory that the executor accepts for its file I/O. Once this is exhausted, file operations
/// allocate separate buffers.
const EXECUTOR_IO_BYTES: usize = 64 * 1024;

/// How long tasks that are always ready may keep the core's loop waiting.
const PREEMPTION: Duration = Duration::from_millis(10);

/// How long a core that always has work may keep tasks waiting.
const TASKS_WAIT_MAX: Duration = Duration::from_millis(1);

/// How long tasks may continue to run after their core has stopped. Any remaining tasks are then dropped.
const TASKS_END_MAX: Duration = Duration::from_secs(1);

thread_local! {
    /// Wakes this thread's event loop, if the loop runs as a task.
    static LOOP: RefCell<Option<Rc<Wake>>> = const { RefCell::new(None) };
}

/// What the core's event loop does until its next turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Idle {
    /// The loop has more work.
    No,
    /// The loop lets the tasks run, but keeps the thread awake.
    Polls,
    /// The loop waits until it is woken.
    Sleeps,
}

/// The signal that wakes the core's event loop.
#[derive(Debug, Default)]
struct Wake {
    woken: Cell<bool>,
    waker: RefCell<Option<Waker>>,
    /// Whether the core has stopped.
    ended: Cell<bool>,
}

impl Wake {
    fn wake(&self) {
        self.woken.set(true);
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }

    async fn wait(&self) {
        poll_fn(|context| {
            if self.woken.take() {
                return Poll::Ready(());
            }
            self.waker.replace(Some(context.waker().clone()));
            Poll::Pending
        })
        .await;
    }
}

/// Wakes this thread's core if the core runs in an executor, and returns whether it does. This saves a task the system
/// calls on the wake-up eventfd.
pub(super) fn wake_here() -> bool {
    LOOP.with_borrow(|wake| wake.as_ref().inspect(|wake| wake.wake()).is_some())
}

/// Wakes the core's loop whenever something has completed on its ring.
async fn watch(ring: OwnedFd, wake: Rc<Wake>) {
    let file = file_of(ring);
    while !wake.ended.get() && file.read_at(0, 8).await.is_ok() {
        wake.wake();
    }
    drop(file.close().await);
}

/// Wraps an eventfd in a file that the executor can read.
#[expect(unsafe_code)]
fn file_of(eventfd: OwnedFd) -> BufferedFile {
    // SAFETY: the descriptor is open, and `into_raw_fd` makes the file its only owner.
    unsafe { BufferedFile::from_raw_fd(eventfd.into_raw_fd()) }
}

fn executor(name: &str) -> io::Result<LocalExecutor> {
    let builder = LocalExecutorBuilder::new(Placement::Unbound).name(name);
    builder
        .io_memory(EXECUTOR_IO_BYTES)
        .preempt_timer(PREEMPTION)
        .make()
        .map_err(|error| explain_ring_error(error.into()))
}

fn needs_io_uring(driver: IoDriver) -> io::Error {
    io::Error::other(format!("tasks need io_driver = io_uring, but this core uses {driver}; {ALLOW_IO_URING}"))
}

/// The executor of a core that runs engines.
pub(super) struct CoreEngineExecutor {
    executor: LocalExecutor,
    hosting: HostingCore,
}

/// Opens a core. If its engines run on it, they may await while they are opened, so the executor is created first.
pub(super) fn open_core<T: 'static>(
    core: CoreId,
    machines: &dyn StateMachineFactory,
    open: impl FnOnce() -> T + 'static,
) -> io::Result<(Option<CoreEngineExecutor>, T)> {
    let Some(hosting) = machines.apply_threads().and_then(ApplyThreads::begin_core) else { return Ok((None, open())) };
    let executor = executor(&name_of(core))?;
    let opened = run_watched(&executor, async { Fiber::new(open).await.await });
    Ok((Some(CoreEngineExecutor { executor, hosting }), opened))
}

fn name_of(core: CoreId) -> String {
    format!("raftyard-{}", core.0)
}

impl Driver {
    /// Whether the core needs an executor, because it has pending tasks or runs engines.
    pub(super) fn has_tasks(&self) -> bool {
        !self.tasks.is_empty() || self.engines.is_some()
    }

    /// Hands the turn's jobs to the apply threads, or to tasks on the cores that own the engines.
    pub(super) fn dispatch_jobs(&mut self) {
        let threads = self.machines.apply_threads().expect("only engines create jobs");
        if !threads.are_on_cores() {
            return threads.run(&mut self.jobs, &self.mailbox);
        }
        for job in self.jobs.drain(..) {
            let (core, task) = (job.core(), fibers::task(job, Arc::clone(&self.mailbox)));
            if core == self.id {
                self.tasks.push(task);
            } else if self.cores.mailbox(core).post(Request::Spawn(task)).is_err() {
                drop(self.mailbox.post(Request::Done(Done::lost())));
            }
        }
    }

    /// Runs turns concurrently with the application's tasks until the core stops. If the executor cannot be created,
    /// the tasks are dropped, which notifies their callers. A core that runs engines stops in that case.
    pub(super) fn run_with_executor(&mut self) {
        let (made, hosting) = match self.engines.take() {
            Some(CoreEngineExecutor { executor, hosting }) => (Ok(executor), Some(hosting)),
            None if self.ring.driver() != IoDriver::IoUring => (Err(needs_io_uring(self.ring.driver())), None),
            None => (executor(&name_of(self.id)), None),
        };
        let has_engines = hosting.is_some();
        let made = made.and_then(|executor| {
            let eventfd = eventfd(0, EventfdFlags::CLOEXEC)?;
            let notifier = eventfd.try_clone()?;
            self.ring.notify(eventfd.as_fd())?;
            Ok((executor, eventfd, notifier))
        });
        match made {
            Ok((executor, eventfd, notifier)) => {
                run_watched(&executor, self.serve_beside_tasks(eventfd, notifier, hosting))
            }
            Err(error) if has_engines => self.lose(CoreLost::Ring { core: self.id, error }),
            Err(error) => {
                tracing::error!(core = self.id.0, "cannot create the executor for tasks: {error}");
                self.tasks.clear();
            }
        }
    }

    async fn serve_beside_tasks(&mut self, eventfd: OwnedFd, notifier: OwnedFd, hosting: Option<HostingCore>) {
        let (wake, running) = (Rc::new(Wake::default()), Rc::new(Running::default()));
        let watcher = glommio::spawn_local(watch(eventfd, Rc::clone(&wake)));
        LOOP.set(Some(Rc::clone(&wake)));
        local::open(&self.mailbox);
        let mut tasks_ran_at = clock::now();
        while !self.stopping {
            let idle = self.contain(Driver::turn_with_executor).unwrap_or(Idle::No);
            self.tasks.drain(..).for_each(|task| spawn(task, &running));
            // If this turn has woken the loop already, waiting would return at once and let no task run.
            let sleeps = !wake.woken.take() && idle == Idle::Sleeps;
            let yields = !sleeps && (idle == Idle::Polls || clock::now().since(tasks_ran_at) > TASKS_WAIT_MAX);
            if yields {
                // Signal the loop's own eventfd, so that the loop resumes once the executor has polled for completed
                // I/O.
                ring(&notifier);
            }
            if sleeps || yields {
                wake.wait().await;
                tasks_ran_at = clock::now();
            }
            self.contain(|driver| driver.receive(Duration::ZERO));
        }
        LOOP.set(None);
        local::close();
        if let Some(hosting) = hosting {
            self.serve_other_cores(&hosting.end(), &running).await;
        }
        // Reject further requests from the tasks.
        self.close_queues();
        wake.ended.set(true);
        ring(&notifier);
        running.end(self.id).await;
        // The watcher closes its eventfd before it exits.
        watcher.await;
    }

    /// Runs one turn and submits its operations, because the tasks may run for a long time before the next turn.
    fn turn_with_executor(&mut self) -> io::Result<Idle> {
        let pause = self.turn()?;
        let idle = if local::has_input(&self.mailbox, pause.holds) {
            Idle::No
        } else if !self.polling.part_of(pause.from, pause.length).is_zero() {
            Idle::Polls
        } else if self.may_sleep(pause) && self.ring.begin_sleep(pause.length)? {
            Idle::Sleeps
        } else {
            Idle::No
        };
        self.ring.flush()?;
        if idle == Idle::Polls {
            // Let the kernel's workers run, which complete disk writes on this CPU.
            std::thread::yield_now();
        }
        Ok(idle)
    }

    /// Keeps running engine jobs until the other cores have stopped. A group that moved to another core leaves its
    /// engine on this core, and that engine is closed when the group's new core stops.
    async fn serve_other_cores(&mut self, left: &AtomicUsize, running: &Rc<Running>) {
        let stop_by = clock::now().after(SHUTDOWN_MAX);
        while left.load(Ordering::Acquire) > 0 && clock::now() < stop_by {
            while let Some(request) = self.mailbox.receive() {
                match request {
                    Request::Spawn(task) => spawn(task, running),
                    request => drop(request.refuse(Unavailable::Stopped).map(Answer::deliver)),
                }
            }
            glommio::timer::sleep(Duration::from_millis(1)).await;
        }
    }

    /// Runs a part of the core's work, and stops the core if that part fails or panics.
    fn contain<T>(&mut self, part: impl FnOnce(&mut Driver) -> io::Result<T>) -> Option<T> {
        let error = match catch_unwind(AssertUnwindSafe(|| part(self))) {
            Ok(Ok(done)) => return Some(done),
            Ok(Err(error)) => CoreLost::Ring { core: self.id, error },
            Err(_) => CoreLost::Panicked { core: self.id },
        };
        self.lose(error);
        None
    }
}

fn ring(eventfd: &OwnedFd) {
    rustix::io::write(eventfd, &1u64.to_ne_bytes()).expect("writing to an eventfd cannot fail");
}

/// The tasks that have not finished.
#[derive(Default)]
struct Running {
    /// The tasks by number, each with its waker once the task has returned `Pending`.
    tasks: RefCell<FxHashMap<u64, Option<Waker>>>,
    next: Cell<u64>,
    cancelled: Cell<bool>,
}

impl Running {
    /// Waits for all tasks, and drops any task that takes too long. The executor would leak unfinished tasks and
    /// everything that they own, so their callers would wait forever.
    async fn end(&self, core: CoreId) {
        let stop_by = clock::now().after(TASKS_END_MAX);
        while !self.tasks.borrow().is_empty() {
            if clock::now() >= stop_by && !self.cancelled.replace(true) {
                let late: Vec<Waker> = self.tasks.borrow().values().flatten().cloned().collect();
                tracing::warn!(core = core.0, tasks = late.len(), "tasks did not finish before the shutdown deadline");
                late.into_iter().for_each(Waker::wake);
            }
            glommio::timer::sleep(Duration::from_millis(1)).await;
        }
    }
}

/// Spawns a task. A panic terminates only that task.
fn spawn(task: Task, running: &Rc<Running>) {
    let (running, number) = (Rc::clone(running), running.next.replace(running.next.get() + 1));
    running.tasks.borrow_mut().insert(number, None);
    let task = async move {
        if let Ok(mut task) = catch_unwind(AssertUnwindSafe(task.0)) {
            poll_fn(|context| {
                if running.cancelled.get() {
                    return Poll::Ready(());
                }
                let polled = catch_unwind(AssertUnwindSafe(|| task.as_mut().poll(context))).unwrap_or(Poll::Ready(()));
                if polled.is_pending() {
                    running
                        .tasks
                        .borrow_mut()
                        .entry(number)
                        .or_default()
                        .get_or_insert_with(|| context.waker().clone());
                }
                polled
            })
            .await;
            drop(catch_unwind(AssertUnwindSafe(|| drop(task))));
        }
        running.tasks.borrow_mut().remove(&number);
    };
    glommio::spawn_local(task).detach();
}
