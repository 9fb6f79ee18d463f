//! The time and the random numbers of all simulated nodes.

use super::{CLOCK_LAG, JOB_DELAY, STEP};
use raftyard_cluster::simulation::{BoxFuture, Environment};
use raftyard_raft::Instant;
use raftyard_testkit::Rng;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// Dropping a sender ends its sleep.
type Sleepers = BTreeMap<Duration, Vec<flume::Sender<()>>>;

/// Clones share their state.
#[derive(Clone, Default)]
pub(super) struct Clock {
    now_nanos: Arc<AtomicU64>,
    /// The time of day minus the monotonic time, which may wrap around.
    offset_micros: Arc<AtomicU64>,
    nonces: Arc<AtomicU64>,
    sleeping: Arc<Mutex<Sleepers>>,
}

impl Clock {
    pub(super) fn instant(&self) -> Instant {
        Instant(self.now_nanos.load(Ordering::Relaxed))
    }

    pub(super) fn set_time_of_day(&self, time: Duration) {
        let offset = (time.as_micros() as u64).wrapping_sub(self.now().as_micros() as u64);
        self.offset_micros.store(offset, Ordering::Relaxed);
    }

    pub(super) fn advance(&self, duration: Duration) {
        self.now_nanos.store(self.instant().after(duration).0, Ordering::Relaxed);

        let mut sleeping = self.sleeping.lock().unwrap();
        while sleeping.first_key_value().is_some_and(|(until, _)| *until <= self.now()) {
            sleeping.pop_first();
        }
    }
}

impl Environment for Clock {
    fn now(&self) -> Duration {
        Duration::from_nanos(self.instant().0).saturating_sub(CLOCK_LAG.get())
    }

    fn timestamp(&self) -> u64 {
        (self.now().as_micros() as u64).wrapping_add(self.offset_micros.load(Ordering::Relaxed))
    }

    fn nonce(&self) -> u64 {
        Rng::new(self.nonces.fetch_add(1, Ordering::Relaxed)).next_u64()
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<()> {
        let (sender, receiver) = flume::bounded(0);
        self.sleeping.lock().unwrap().entry(self.now() + duration).or_default().push(sender);
        Box::pin(async move { receiver.recv_async().await.unwrap_or_default() })
    }

    fn unblock(&self, work: Box<dyn FnOnce() + Send>) -> BoxFuture<()> {
        let clock = self.clone();
        let start = self.sleep(STEP);

        Box::pin(async move {
            start.await;
            JOB_DELAY.take();
            work();

            let delay = JOB_DELAY.take();
            if !delay.is_zero() {
                clock.sleep(delay).await;
            }
        })
    }
}
