//! Runs engines that await on their cores. An engine's methods are synchronous, so its jobs run on separate stacks,
//! called fibers. [`block_on`] suspends the fiber while its future is pending, and the core keeps running.
//!
//! As on the apply threads, the jobs of one lane run in order, one at a time, and lanes are served round-robin.

use crate::core::jobs::{Job, Lane};
use crate::mailbox::Mailbox;
use crate::request::{Request, Task};
use corosensei::stack::DefaultStack;
use corosensei::{Coroutine, CoroutineResult, Yielder};
use rustc_hash::FxHashMap;
use std::cell::RefCell;
use std::collections::VecDeque;
use std::future::Future;
use std::pin::{Pin, pin};
use std::ptr::NonNull;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

/// Maximum number of engines that run concurrently on a core. Further engines wait, because Linux allows a process
/// about 65,000 memory mappings, and each stack needs two.
const FIBERS_MAX: usize = 1024;

/// Maximum size of a fiber's stack.
const STACK_BYTES: usize = 1 << 20;

/// Maximum number of stacks that are cached for reuse. A cached stack keeps the memory that its last fiber touched.
const STACKS_KEPT: usize = 32;

thread_local! {
    /// The fiber that is currently running on this thread.
    static RUNNING: RefCell<Option<Running>> = const { RefCell::new(None) };
    static LANES: RefCell<Lanes> = RefCell::default();
    static STACKS: RefCell<Vec<DefaultStack>> = const { RefCell::new(Vec::new()) };
}

#[derive(Clone)]
struct Running {
    /// Suspends the fiber. The pointer is valid until the fiber finishes.
    way_out: NonNull<Yielder<Waker, ()>>,
    waker: Waker,
}

/// Waits for a future from inside a method of an [`Engine`](crate::engine::Engine).
///
/// If the engine runs on a core ([`ApplyThreads::on_cores`](crate::engine::ApplyThreads::on_cores)), this function
/// suspends only the engine, and the core keeps running. In all other cases, the function blocks the calling thread.
#[expect(unsafe_code)]
pub fn block_on<F: Future>(future: F) -> F::Output {
    let Some(Running { way_out, mut waker }) = RUNNING.with_borrow(Clone::clone) else {
        return futures_lite::future::block_on(future);
    };
    let mut future = pin!(future);
    loop {
        if let Poll::Ready(output) = future.as_mut().poll(&mut Context::from_waker(&waker)) {
            return output;
        }
        // SAFETY: `RUNNING` only ever refers to the current fiber. This code therefore runs inside that fiber, so the
        // fiber has not finished and the pointer is valid.
        waker = unsafe { way_out.as_ref() }.suspend(());
    }
}

/// Runs a function on a separate stack.
pub(super) struct Fiber<T> {
    coroutine: Option<Coroutine<Waker, (), T>>,
    /// The value to restore to `RUNNING` when the fiber resumes, or `None` if the fiber has not started.
    running: Option<Running>,
}

/// Clears `RUNNING` when dropped, to record that the thread is no longer inside a fiber.
struct FiberExitGuard;

impl Drop for FiberExitGuard {
    fn drop(&mut self) {
        RUNNING.take();
    }
}

impl<T: 'static> Fiber<T> {
    pub(super) async fn new(work: impl FnOnce() -> T + 'static) -> Fiber<T> {
        let kept = STACKS.with_borrow_mut(Vec::pop);
        let stack = match kept {
            Some(stack) => stack,
            None => new_stack().await,
        };
        // Box the closure, because only a small value can be moved onto the new stack.
        let work: Box<dyn FnOnce() -> T> = Box::new(work);
        let coroutine = Coroutine::with_stack(stack, move |way_out, waker| {
            RUNNING.set(Some(Running { way_out: NonNull::from(way_out), waker }));
            work()
        });
        Fiber { coroutine: Some(coroutine), running: None }
    }
}

/// Allocates a stack, and retries until the system has enough memory.
async fn new_stack() -> DefaultStack {
    loop {
        match DefaultStack::new(STACK_BYTES) {
            Ok(stack) => return stack,
            Err(error) => tracing::warn!("cannot allocate a stack for an engine, retrying: {error}"),
        }
        glommio::timer::sleep(Duration::from_millis(100)).await;
    }
}

impl<T: 'static> Future for Fiber<T> {
    type Output = T;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<T> {
        let _outside = FiberExitGuard;
        RUNNING.set(self.running.take().map(|running| Running { waker: context.waker().clone(), ..running }));
        let coroutine = self.coroutine.as_mut().expect("the fiber has not finished");
        match coroutine.resume(context.waker().clone()) {
            CoroutineResult::Yield(()) => {
                self.running = RUNNING.take();
                Poll::Pending
            }
            CoroutineResult::Return(output) => {
                let ended = self.coroutine.take().expect("the coroutine has just returned");
                STACKS.with_borrow_mut(|stacks| {
                    if stacks.len() < STACKS_KEPT {
                        stacks.push(ended.into_stack());
                    }
                });
                Poll::Ready(output)
            }
        }
    }
}

/// A fiber that is dropped before it finishes unwinds its stack, as if it had panicked.
impl<T> Drop for Fiber<T> {
    fn drop(&mut self) {
        let _outside = FiberExitGuard;
        RUNNING.set(self.running.take());
        drop(self.coroutine.take());
    }
}

/// The pending jobs of a core's engines.
#[derive(Default)]
struct Lanes {
    /// The queued jobs of each lane. A lane has an entry while it waits for a fiber or runs on a fiber.
    waiting: FxHashMap<Lane, VecDeque<Work>>,
    /// The lanes that wait for a fiber.
    ready: VecDeque<Lane>,
    /// The number of tasks that serve the lanes.
    serving: usize,
}

/// A job, and the mailbox that receives its result.
struct Work {
    job: Job,
    mailbox: Arc<Mailbox>,
}

impl Lanes {
    /// Queues a job. Returns whether the caller must start another serving task.
    fn add(&mut self, work: Work) -> bool {
        let lane = work.job.lane();
        if let Some(waiting) = self.waiting.get_mut(&lane) {
            waiting.push_back(work);
            return false;
        }
        self.waiting.insert(lane, VecDeque::from([work]));
        self.ready.push_back(lane);
        let more = self.serving < FIBERS_MAX;
        self.serving += usize::from(more);
        more
    }

    fn next(&mut self) -> Option<Work> {
        let lane = self.ready.pop_front();
        let work = lane.and_then(|lane| self.waiting.get_mut(&lane)?.pop_front());
        self.serving -= usize::from(work.is_none());
        work
    }

    fn end(&mut self, lane: Lane) {
        if self.waiting.get(&lane).is_some_and(|waiting| !waiting.is_empty()) {
            // Requeue the lane after the other lanes.
            self.ready.push_back(lane);
        } else {
            self.waiting.remove(&lane);
        }
    }
}

/// Creates the task that runs a job and posts its result to `mailbox`.
pub(super) fn task(job: Job, mailbox: Arc<Mailbox>) -> Task {
    let work = Work { job, mailbox };
    Task(Box::new(move || {
        let serves = LANES.with_borrow_mut(|lanes| lanes.add(work));
        Box::pin(async move {
            if serves {
                serve().await;
            }
        })
    }))
}

async fn serve() {
    while let Some(Work { job, mailbox }) = LANES.with_borrow_mut(Lanes::next) {
        let lane = job.lane();
        let done = Fiber::new(move || job.run()).await.await;
        // If the core has stopped, the result is no longer needed.
        drop(mailbox.post(Request::Done(done)));
        LANES.with_borrow_mut(|lanes| lanes.end(lane));
    }
}
