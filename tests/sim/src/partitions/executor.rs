//! Runs the futures of one process on its simulated clock.

use asyncband::oneshot;
use raftyard_cluster::simulation::{BoxFuture, Environment, Finding};
use raftyard_raft::Instant;
use raftyard_testkit::Rng;
use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Wake, Waker};
use std::time::Duration;

/// A task that is still ready after this many polls in a row never waits.
const POLLS_MAX: usize = 10_000;

pub(super) struct Executor {
    clock: Arc<Clock>,
    tasks: Vec<Task>,
}

struct Task {
    future: Pin<Box<dyn Future<Output = ()>>>,
    is_woken: Arc<Flag>,
}

struct Flag {
    is_set: AtomicBool,
    clock: Arc<Clock>,
}

/// The world calls [`Executor::run`] after every event, so the fields that show whether there is work need no lock.
pub(super) struct Clock {
    now_nanos: AtomicU64,
    /// The time at which a task must run next. It is zero if a task has been woken.
    due_nanos: AtomicU64,
    timers: Mutex<Timers>,
    /// The work that is due to start on a blocking thread.
    blocking: Arc<Mutex<Vec<Work>>>,
    /// The findings of each judgement that the world has not checked yet.
    judgements: Mutex<Vec<Vec<Finding>>>,
}

type Work = Box<dyn FnOnce() + Send>;

struct Timers {
    skew: Duration,
    rng: Rng,
    /// Dropping a sender ends its sleep.
    sleeping: BTreeMap<Duration, Vec<oneshot::Sender<()>>>,
}

impl Wake for Flag {
    fn wake(self: Arc<Self>) {
        self.is_set.store(true, Ordering::Relaxed);
        self.clock.due_nanos.store(0, Ordering::Relaxed);
    }
}

impl Executor {
    pub(super) fn new(now: Instant, seed: u64) -> Executor {
        let mut rng = Rng::new(seed);
        let timers = Timers { skew: rng.micros(0, 3_600_000_000), rng, sleeping: BTreeMap::new() };
        let clock = Clock {
            now_nanos: now.0.into(),
            due_nanos: 0.into(),
            timers: Mutex::new(timers),
            blocking: Arc::default(),
            judgements: Mutex::default(),
        };
        Executor { clock: Arc::new(clock), tasks: Vec::new() }
    }

    pub(super) fn environment(&self) -> Arc<Clock> {
        Arc::clone(&self.clock)
    }

    pub(super) fn spawn(&mut self, future: impl Future<Output = ()> + 'static) {
        let is_woken = Arc::new(Flag { is_set: false.into(), clock: self.environment() });
        is_woken.wake_by_ref();
        self.tasks.push(Task { future: Box::pin(future), is_woken });
    }

    pub(super) fn take_blocking_work(&self) -> Vec<Work> {
        std::mem::take(&mut *self.clock.blocking.lock().expect("no thread panics while it holds the lock"))
    }

    pub(super) fn take_judgements(&self) -> Vec<Vec<Finding>> {
        std::mem::take(&mut *self.clock.judgements.lock().expect("no thread panics while it holds the lock"))
    }

    /// Advances the clock, and polls the tasks until all of them wait. Returns whether any task has run.
    pub(super) fn run(&mut self, now: Instant) -> Result<bool, String> {
        self.clock.now_nanos.store(now.0, Ordering::Relaxed);
        if now.0 < self.clock.due_nanos.load(Ordering::Relaxed) {
            return Ok(false);
        }
        let mut timers = self.clock.timers();
        while timers.sleeping.first_key_value().is_some_and(|(until, _)| *until <= self.clock.now()) {
            timers.sleeping.pop_first();
        }
        drop(timers);
        for polls in 0..POLLS_MAX {
            let Some(index) = self.tasks.iter().position(|task| task.is_woken.is_set.load(Ordering::Relaxed)) else {
                let first = self.clock.timers().sleeping.first_key_value().map(|(until, _)| until.as_nanos() as u64);
                self.clock.due_nanos.store(first.unwrap_or(u64::MAX), Ordering::Relaxed);
                return Ok(polls > 0);
            };
            let task = &mut self.tasks[index];
            task.is_woken.is_set.store(false, Ordering::Relaxed);
            if task.future.as_mut().poll(&mut Context::from_waker(&Waker::from(Arc::clone(&task.is_woken)))).is_ready()
            {
                self.tasks.remove(index);
            }
        }
        Err("a task of the cluster spins without waiting".to_owned())
    }
}

impl Clock {
    fn timers(&self) -> MutexGuard<'_, Timers> {
        self.timers.lock().expect("no thread panics while it holds the lock")
    }
}

impl Environment for Clock {
    fn now(&self) -> Duration {
        Duration::from_nanos(self.now_nanos.load(Ordering::Relaxed))
    }

    /// The time of day differs by up to an hour between the nodes, and between two processes of one node.
    fn timestamp(&self) -> u64 {
        (self.now() + self.timers().skew).as_micros() as u64
    }

    fn observe_judgement(&self, findings: Vec<Finding>) {
        self.judgements.lock().expect("no thread panics while it holds the lock").push(findings);
    }

    fn nonce(&self) -> u64 {
        self.timers().rng.next_u64()
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<()> {
        let ((sender, receiver), mut timers) = (oneshot::channel(), self.timers());
        let until = self.now() + duration;
        self.due_nanos.fetch_min(until.as_nanos() as u64, Ordering::Relaxed);
        timers.sleeping.entry(until).or_default().push(sender);
        Box::pin(async move { receiver.await.unwrap_or_default() })
    }

    fn unblock(&self, work: Box<dyn FnOnce() + Send>) -> BoxFuture<()> {
        let mut timers = self.timers();
        let longest = if timers.rng.chance(5) { 100_000 } else { 500 };
        let delay = timers.rng.micros(1, longest);
        drop(timers);
        let (slept, blocking) = (self.sleep(delay), Arc::clone(&self.blocking));
        Box::pin(async move {
            slept.await;
            let (sender, finished) = oneshot::channel::<()>();
            blocking.lock().expect("no thread panics while it holds the lock").push(Box::new(move || {
                work();
                drop(sender);
            }));
            finished.await.unwrap_or_default();
        })
    }
}
