//! Engines that await on their cores. An engine's calls are ordinary functions, so its jobs run on stacks of their own:
//! fibers. [`block_on`] leaves the fiber while its future is pending, and the core goes on.
//!
//! As with threads, the jobs of one lane are done in order, one at a time, and lanes take turns.

use crate::core::jobs::{Job, Lane};
use crate::mail::{Mail, Task};
use crate::mailbox::Mailbox;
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

/// Engines of a core that may be at work at a time. The others wait, because the system allows a process some 65,000
/// mappings, and each stack takes two.
const FIBERS_MAX: usize = 1024;

/// Memory that a fiber's stack may grow to.
const STACK_BYTES: usize = 1 << 20;

/// Stacks that are kept for the next fibers, with the memory that the last ones used.
const STACKS_KEPT: usize = 32;

thread_local! {
    /// The fiber that runs on this thread now.
    static RUNNING: RefCell<Option<Running>> = const { RefCell::new(None) };
    static LANES: RefCell<Lanes> = RefCell::default();
    static STACKS: RefCell<Vec<DefaultStack>> = const { RefCell::new(Vec::new()) };
}

#[derive(Clone)]
struct Running {
    /// Leads out of the fiber. It is valid as long as the fiber has not ended.
    way_out: NonNull<Yielder<Waker, ()>>,
    waker: Waker,
}

/// Waits for a future from inside a method of an [`Engine`](crate::engine::Engine).
///
/// If the engine runs on a core ([`ApplyThreads::on_cores`](crate::engine::ApplyThreads::on_cores)), this suspends only
/// the engine, and the core keeps running. Anywhere else, it blocks the thread.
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
        // SAFETY: this code runs in the fiber, for `RUNNING` never names another one, so the fiber has not ended.
        waker = unsafe { way_out.as_ref() }.suspend(());
    }
}

/// Runs a function on a stack of its own.
pub(super) struct Fiber<T> {
    coroutine: Option<Coroutine<Waker, (), T>>,
    /// What `RUNNING` is when it goes on; `None` if it has not begun.
    running: Option<Running>,
}

/// Nothing runs in a fiber once this is dropped.
struct Outside;

impl Drop for Outside {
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
        // In a box, because the new stack takes nothing large.
        let work: Box<dyn FnOnce() -> T> = Box::new(work);
        let coroutine = Coroutine::with_stack(stack, move |way_out, waker| {
            RUNNING.set(Some(Running { way_out: NonNull::from(way_out), waker }));
            work()
        });
        Fiber { coroutine: Some(coroutine), running: None }
    }
}

/// Waits until the system has memory for a stack.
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
        let _outside = Outside;
        RUNNING.set(self.running.take().map(|running| Running { waker: context.waker().clone(), ..running }));
        let coroutine = self.coroutine.as_mut().expect("it has not ended");
        match coroutine.resume(context.waker().clone()) {
            CoroutineResult::Yield(()) => {
                self.running = RUNNING.take();
                Poll::Pending
            }
            CoroutineResult::Return(output) => {
                let ended = self.coroutine.take().expect("it was there");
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

/// A fiber that is dropped amid its work unwinds, as if it had panicked.
impl<T> Drop for Fiber<T> {
    fn drop(&mut self) {
        let _outside = Outside;
        RUNNING.set(self.running.take());
        drop(self.coroutine.take());
    }
}

/// What the engines of a core have to do.
#[derive(Default)]
struct Lanes {
    /// What waits in each lane. A lane is here as long as it waits for a fiber or has one.
    waiting: FxHashMap<Lane, VecDeque<Work>>,
    /// The lanes that wait for a fiber.
    ready: VecDeque<Lane>,
    /// Tasks that serve them.
    serving: usize,
}

/// A job, and who hears what came of it.
struct Work {
    job: Job,
    mailbox: Arc<Mailbox>,
}

impl Lanes {
    /// Returns whether one more task is to serve.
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
            // Behind the others.
            self.ready.push_back(lane);
        } else {
            self.waiting.remove(&lane);
        }
    }
}

/// The task that does a job, and mails what came of it.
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
        // If the core has ended, nobody waits for the outcome.
        drop(mailbox.post(Mail::Done(done)));
        LANES.with_borrow_mut(|lanes| lanes.end(lane));
    }
}
