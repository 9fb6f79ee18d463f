//! Work that grows with the stored data runs on two threads of the process, so that it never blocks a core. One thread
//! frees memory. The other answers long queries from a point-in-time copy of the keys.

use crate::reply::answer::{deferred, refused, ticket_of};
use bytes::Bytes;
use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::sync::{LazyLock, Mutex, MutexGuard, PoisonError};

/// Up to this size, freeing data takes about as long as waking another thread.
const FREED_INLINE_BYTES_MAX: usize = 32 << 10;
/// Maximum number of jobs that wait for each thread. Beyond it, a core frees memory itself, and queries are rejected.
const JOBS_MAX: usize = 1 << 14;
const BUSY: &str = "TRYAGAIN overloaded: too many long reads are in flight";

type Job = Box<dyn FnOnce() + Send>;
type Query = Box<dyn FnOnce() -> Bytes + Send>;

static FREEING: LazyLock<SyncSender<Job>> = LazyLock::new(|| spawn("freeing"));
static READING: LazyLock<SyncSender<Job>> = LazyLock::new(|| spawn("long-reads"));
/// The queries whose tickets are on their way from a core to a caller.
static DEFERRED: Mutex<BTreeMap<u64, Query>> = Mutex::new(BTreeMap::new());

thread_local!(static IS_BACKGROUND: Cell<bool> = const { Cell::new(false) });

/// Starts the threads. If a pinned core started them, they would share its CPU.
pub(super) fn start() {
    LazyLock::force(&FREEING);
    LazyLock::force(&READING);
}

fn spawn(name: &str) -> SyncSender<Job> {
    let (sender, jobs) = sync_channel::<Job>(JOBS_MAX);
    let spawned = std::thread::Builder::new().name(name.to_owned()).spawn(move || {
        IS_BACKGROUND.set(true);
        jobs.into_iter().for_each(|job| job());
    });
    if let Err(error) = spawned {
        tracing::error!(target: "raftyard::serve", "cannot start the thread {name}: {error}; raise the limit on threads");
    }
    sender
}

/// Drops data of about `bytes` bytes in constant time.
pub(super) fn free(data: impl Send + 'static, bytes: usize) {
    if bytes > FREED_INLINE_BYTES_MAX && !IS_BACKGROUND.get() {
        drop(FREEING.try_send(Box::new(move || drop(data))));
    }
}

/// Returns an answer that only [`resolve`] understands. Dropping the answer cancels the query.
pub(super) fn defer(query: impl FnOnce() -> Bytes + Send + 'static) -> Bytes {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    let number = NEXT.fetch_add(1, Ordering::Relaxed);
    queries().insert(number, Box::new(query));
    Bytes::from_owner(Ticket(deferred(number)))
}

/// Runs the query of a deferred answer, and returns any other answer unchanged. Works on any executor.
pub(crate) async fn resolve(answer: Bytes) -> Bytes {
    let Some(query) = take(&answer) else { return answer };
    let (sender, result) = tokio::sync::oneshot::channel();
    drop(READING.try_send(Box::new(move || {
        if !sender.is_closed() {
            drop(sender.send(query()));
        }
    })));
    result.await.unwrap_or_else(|_| refused(BUSY.into()))
}

fn take(answer: &[u8]) -> Option<Query> {
    ticket_of(answer).and_then(|number| queries().remove(&number))
}

fn queries() -> MutexGuard<'static, BTreeMap<u64, Query>> {
    DEFERRED.lock().unwrap_or_else(PoisonError::into_inner)
}

struct Ticket(Bytes);

impl AsRef<[u8]> for Ticket {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        take(&self.0);
    }
}
