//! Fibers, which let the calls of a store overlap although the simulator has one thread.
//!
//! Each job runs on its own stack. The simulated stores call [`pause`] wherever a real store would take time, and the world resumes
//! the job at a later instant. A paused job keeps the production code's locks, so another job may have to wait for one of them.
//!
//! The locks of the standard library wait with `syscall(SYS_futex, ..)`. This module replaces that function of the C library, and
//! suspends the fiber instead of the thread. The simulator therefore needs no model of the locks, and tests the real ones.

use corosensei::stack::DefaultStack;
use corosensei::{Coroutine, CoroutineResult, Yielder};
use libc::{c_int, c_long};
use std::cell::{Cell, RefCell};
use std::sync::atomic::{AtomicPtr, AtomicU32, Ordering};
use std::time::Duration;
use std::{io, ptr};

const STACK_BYTES: usize = 1 << 20;

thread_local! {
    /// The yielder of the fiber that is running, or null.
    static RUNNING: Cell<*const Yielder<Fate, Wait>> = const { Cell::new(ptr::null()) };
    /// The number of this thread's fibers that have not finished.
    static UNFINISHED: Cell<usize> = const { Cell::new(0) };
    /// The time that the running fiber works during its next pause.
    static WORK_TIME: Cell<Duration> = const { Cell::new(Duration::ZERO) };
    static SPARE_STACKS: RefCell<Vec<DefaultStack>> = const { RefCell::new(Vec::new()) };
}

/// A point at which a store takes time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Point {
    /// A batch is open, and none of its writes is visible.
    InBatch,
    /// A batch of commands is visible, but its call has not returned.
    Committed,
    /// A write without commands is visible, such as a split, a merge, a deletion or a snapshot. Its call has not returned.
    Restructured,
    /// A sync has started, and nothing has become durable yet.
    InSync,
    /// A query has started, and has not taken its view of the data yet.
    BeforeView,
    AfterView,
    /// A snapshot is being taken, received or installed.
    InSnapshot,
    /// A call is processing bytes between the other points.
    Working,
}

/// Why a fiber is suspended.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Wait {
    /// The store is at a point, where its bytes take this long.
    Pause(Point, Duration),
    /// The fiber waits until the word of a lock no longer has this value.
    Lock(*const AtomicU32, u32),
}

/// Whether the process of a fiber that resumes is still running.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fate {
    Alive,
    Killed,
}

pub(crate) struct Fiber<T> {
    coroutine: Option<Coroutine<Fate, Wait, T>>,
    wait: Option<Wait>,
}

impl<T: 'static> Fiber<T> {
    pub(crate) fn new(work: impl FnOnce() -> T + 'static) -> Fiber<T> {
        let stack = SPARE_STACKS.with_borrow_mut(Vec::pop);
        let stack = stack.unwrap_or_else(|| DefaultStack::new(STACK_BYTES).expect("there is memory for a stack"));
        let coroutine = Coroutine::with_stack(stack, |yielder, _| {
            RUNNING.set(yielder);
            work()
        });
        UNFINISHED.set(UNFINISHED.get() + 1);
        Fiber { coroutine: Some(coroutine), wait: None }
    }

    /// Runs the fiber until it waits or finishes.
    pub(crate) fn resume(&mut self, fate: Fate) -> Option<T> {
        /// Also runs if the fiber panics.
        struct Leave;
        impl Drop for Leave {
            fn drop(&mut self) {
                RUNNING.set(ptr::null());
            }
        }
        let _leave = Leave;
        self.wait = None;
        WORK_TIME.take();
        match self.coroutine.as_mut().expect("the fiber exists until it is dropped").resume(fate) {
            CoroutineResult::Yield(wait) => self.wait = Some(wait),
            CoroutineResult::Return(result) => return Some(result),
        }
        None
    }

    /// The point at which the fiber has paused, unless it waits for a lock.
    pub(crate) const fn point(&self) -> Option<Point> {
        if let Some(Wait::Pause(point, _)) = self.wait { Some(point) } else { None }
    }

    /// The time that the store's bytes take in the current pause, unless the store is instant.
    pub(crate) const fn work_time(&self) -> Option<Duration> {
        match self.wait {
            Some(Wait::Pause(_, time)) if !time.is_zero() => Some(time),
            _ => None,
        }
    }

    /// Whether the fiber waits for a lock whose state has not changed since.
    pub(crate) fn is_blocked(&self) -> bool {
        // SAFETY: The suspended fiber borrows the lock, so the word is still alive.
        matches!(self.wait, Some(Wait::Lock(word, value)) if unsafe { &*word }.load(Ordering::Relaxed) == value)
    }

    /// Whether the fiber has panicked or returned.
    pub(crate) fn is_done(&self) -> bool {
        self.coroutine.as_ref().is_none_or(Coroutine::done)
    }
}

impl<T> Drop for Fiber<T> {
    fn drop(&mut self) {
        UNFINISHED.set(UNFINISHED.get() - 1);
        match self.coroutine.take() {
            Some(done) if done.done() => SPARE_STACKS.with_borrow_mut(|stacks| stacks.push(done.into_stack())),
            // Only a deadlock leaves a fiber unfinished, and it cannot be unwound through the system call.
            stuck => std::mem::forget(stuck),
        }
    }
}

/// Lets simulated time pass during a call of a store. Outside of a fiber, it returns at once.
///
/// # Errors
/// Fails if the process has been killed meanwhile. The call must then return without any further effect.
pub(crate) fn pause(point: Point) -> io::Result<()> {
    // All fibers share the thread's count of panics, so the others must not run while this fiber unwinds.
    if RUNNING.get().is_null()
        || std::thread::panicking()
        || suspend(Wait::Pause(point, WORK_TIME.take())) == Fate::Alive
    {
        return Ok(());
    }
    Err(io::Error::other("the process has been killed"))
}

/// Makes the running fiber's next [`pause`] last for `time`.
pub(crate) fn prolong_next_pause(time: Duration) {
    WORK_TIME.set(time);
}

/// Pauses for `time`, unless that is zero. It fails like [`pause`].
pub(crate) fn work_for(time: Duration) -> io::Result<()> {
    prolong_next_pause(time);
    if time.is_zero() { Ok(()) } else { pause(Point::Working) }
}

fn suspend(wait: Wait) -> Fate {
    let yielder = RUNNING.get();
    // SAFETY: The callers have checked that a fiber is running, and its yielder lives as long as its stack.
    let fate = unsafe { &*yielder }.suspend(wait);
    RUNNING.set(yielder);
    fate
}

type Syscall = unsafe extern "C" fn(c_long, ...) -> c_long;

/// Replaces the function of the C library. On the supported targets, variadic integers are passed like ordinary arguments.
#[unsafe(no_mangle)]
unsafe extern "C" fn syscall(number: c_long, a: usize, b: usize, c: usize, d: usize, e: usize, f: usize) -> c_long {
    static ORIGINAL: AtomicPtr<libc::c_void> = AtomicPtr::new(ptr::null_mut());
    let operation = b as c_int & !(libc::FUTEX_PRIVATE_FLAG | libc::FUTEX_CLOCK_REALTIME);
    if number == libc::SYS_futex && matches!(operation, libc::FUTEX_WAIT | libc::FUTEX_WAIT_BITSET) {
        if !RUNNING.get().is_null() {
            suspend(Wait::Lock(a as *const AtomicU32, c as u32));
            return 0;
        }
        if UNFINISHED.get() > 0 {
            // This would hang, and a panic cannot unwind through the standard library's call.
            eprintln!("seed {}: a core or a task waits for a lock that a job holds", crate::panics::current_seed());
            std::process::abort();
        }
    }
    let mut original = ORIGINAL.load(Ordering::Relaxed);
    if original.is_null() {
        // SAFETY: The name ends with a zero byte.
        original = unsafe { libc::dlsym(libc::RTLD_NEXT, c"syscall".as_ptr()) };
        ORIGINAL.store(original, Ordering::Relaxed);
    }
    // SAFETY: The C library has this function with this signature, and the caller upholds its contract.
    unsafe { std::mem::transmute::<*mut libc::c_void, Syscall>(original)(number, a, b, c, d, e, f) }
}
