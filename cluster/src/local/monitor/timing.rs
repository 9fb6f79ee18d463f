//! Distinguishes a busy store from a slow or a hung store by the times of its calls. This module reads no clock.
//!
//! A call may take long because it has many bytes, or because it waits for another call inside the store. Neither is a
//! fault. A store is slow only if small writes take long, and hung only if nothing explains the time of a call.

use crate::config::FRESH_FOR;
use std::collections::BTreeMap;
use std::time::Duration;

/// The number of consecutive calls that must be slow. A single call proves nothing.
const SLOW_CALLS_MIN: u32 = 3;
/// An fsync may take this many times as long as a batch.
const SYNC_FACTOR: u32 = 8;
/// A store stays slow, full or copying for this many poll intervals after the last evidence.
pub(super) const REMEMBERED_FOR: u32 = 40;
/// The numbers of poll intervals after which a small batch of commands, and any other small call, counts as hung.
const BATCH_HANGS_AFTER: u32 = 20;
const CALL_HANGS_AFTER: u32 = 240;
/// A call gets additional time for its bytes at this rate.
const BYTES_PER_SECOND_MIN: u64 = 1 << 20;
/// A batch may take this many times as long as the measured speed predicts.
const PREDICTION_FACTOR: f64 = 4.0;
/// The maximum size of a small write. It is also the size of a batch for a store whose speed is unknown.
pub(super) const SMALL_BYTES: usize = 4 << 10;
/// A batch that has written this many bytes is committed before the next command.
pub(in crate::local) const BATCH_BYTES_MAX: usize = 4 << 20;
/// Each batch multiplies the weight of the earlier batches by this factor.
const DECAY: f64 = 0.75;
/// After this many batches, the initial guess no longer affects the speed.
const MEASURED_AFTER: u32 = 32;

/// A kind of call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::local) enum Work {
    /// A batch of the application's commands.
    Batch,
    /// Any other transaction.
    Transaction,
    Sync,
    /// A call whose time may depend on the size of a partition, such as installing or clearing it.
    Bulk,
    /// One step in reading, writing or hashing a copy.
    Chunk,
}

/// What the store has done since the node has started.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct StoreTotals {
    pub(crate) batches: u64,
    pub(crate) commands: u64,
    pub(crate) batch_time: Duration,
    /// The time that the running batches have taken so far.
    pub(crate) running_time: Duration,
    /// The end of the last batch that has taken long only because it has waited for a call on a partition or a copy.
    pub(crate) blocked_at: Duration,
}

#[derive(Clone, Copy, Debug)]
struct Call {
    work: Work,
    started: Duration,
    /// The end of the last long call for which this call may have waited, or the start of its own last large step.
    /// Otherwise, its start.
    unblocked: Duration,
    /// The size of the log entries.
    bytes: usize,
    /// The bytes that the store has reported for all commits of the call, and for its last large commit.
    written_bytes: usize,
    commit_bytes: usize,
    /// `None` unless the call applies log entries or is a probe.
    commands: Option<usize>,
    /// Whether a batch has ended after this call had become long. Such a call does not stop the batches.
    is_overtaken: bool,
}

#[derive(Debug, Default)]
pub(super) struct Timing {
    poll_interval: Duration,
    slow_after: Duration,
    /// The size of the largest partition.
    pub(super) partition_bytes: u64,
    /// The size of the largest copy that the store has received. The catalog may not list that size yet.
    pub(super) received_bytes: u64,
    in_flight: BTreeMap<u64, Call>,
    totals: StoreTotals,
    /// The weighted sums of the recent batches.
    bytes: f64,
    commands: f64,
    written_bytes: f64,
    seconds: f64,
    batches: u32,
    /// The lowest speed of the recent long batches, and the time until which it counts. Commands differ in their cost,
    /// so cheap batches since then do not show that the next batch is cheap too.
    loaded_speed: f64,
    loaded_until: Duration,
    /// The time that even a small write takes.
    overhead: Duration,
    last_small_write: Duration,
    slow_batches: u32,
    slow_syncs: u32,
    /// When the last long call on a partition or a copy has ended.
    bulk_ended: Duration,
    /// The same for the last of these calls that no batch has overtaken.
    stop_ended: Duration,
    busy_until: Duration,
    copying_until: Duration,
    saturated_until: Duration,
    slow_until: Duration,
}

impl Timing {
    pub(super) fn configure(&mut self, poll_interval: Duration, slow_after: Duration, now: Duration) {
        self.poll_interval = poll_interval;
        self.slow_after = slow_after;
        self.bytes = SMALL_BYTES as f64;
        self.seconds = poll_interval.as_secs_f64();
        self.batches = 0;

        // These calls have started before there was a clock.
        for call in self.in_flight.values_mut() {
            call.started = now;
            call.unblocked = now;
        }
    }

    /// Returns the number of the call.
    pub(super) fn begin(&mut self, work: Work, now: Duration) -> u64 {
        let number = self.in_flight.last_key_value().map_or(0, |(last, _)| last + 1);
        let call = Call {
            work,
            started: now,
            unblocked: now,
            bytes: 0,
            written_bytes: 0,
            commit_bytes: 0,
            commands: None,
            is_overtaken: false,
        };
        self.in_flight.insert(number, call);
        number
    }

    pub(super) fn set_size(&mut self, number: u64, commands: usize, bytes: usize) {
        if let Some(call) = self.in_flight.get_mut(&number) {
            call.bytes = bytes;
            call.commands = Some(commands);
        }
    }

    pub(super) fn set_written_bytes(&mut self, number: u64, bytes: usize) {
        self.in_flight.entry(number).and_modify(|call| call.written_bytes = bytes);
    }

    /// A call may consist of any number of large commits. Each of them shows progress, and gets time for its bytes.
    pub(super) fn begin_large_commit(&mut self, number: u64, bytes: usize, now: Duration) {
        if let Some(call) = self.in_flight.get_mut(&number) {
            call.commit_bytes = bytes;
            call.unblocked = now;
        }
    }

    /// A transaction may have any number of steps on whole partitions. Each of them shows progress, and gets its time.
    pub(super) fn begin_bulk_step(&mut self, number: u64, now: Duration) {
        if let Some(call) = self.in_flight.get_mut(&number) {
            call.work = Work::Bulk;
            call.unblocked = now;
        }
    }

    pub(super) fn end(&mut self, number: u64, now: Duration) {
        let Some(call) = self.in_flight.remove(&number) else { return };
        let is_long = self.is_long(&call, now);

        if call.work == Work::Batch {
            self.count_batch(&call, now);
        }

        match call.work {
            Work::Batch | Work::Transaction if is_long && self.overlaps_bulk(&call, now) => {}
            Work::Batch | Work::Transaction => self.measure_write(&call, is_long, now),
            Work::Sync => self.measure_sync(&call, is_long, now),
            Work::Bulk | Work::Chunk if is_long => {
                self.bulk_ended = now;
                self.stop_ended = if call.is_overtaken { self.stop_ended } else { now };
                self.copying_until = self.remembered_until(now);
            }
            Work::Chunk => self.copying_until = self.remembered_until(now),
            Work::Bulk => {}
        }

        if is_long {
            self.busy_until = now + self.poll_interval * FRESH_FOR;
            for other in self.in_flight.values_mut().filter(|other| call.may_block(other, self.slow_after)) {
                other.unblocked = now;
            }
        }
    }

    /// Notes what even a batch beside a long call shows about the store.
    fn count_batch(&mut self, batch: &Call, now: Duration) {
        for other in self.in_flight.values_mut() {
            other.is_overtaken |= now > other.started + self.slow_after;
        }

        self.totals.batches += 1;
        self.totals.commands += batch.commands.unwrap_or(0) as u64;
        self.totals.batch_time += now.saturating_sub(batch.started);

        let follows_stop = self.stop_ended > batch.started && now <= self.stop_ended + self.slow_after;
        if follows_stop && self.is_long(batch, now) {
            self.totals.blocked_at = now;
        }

        let since = if self.overlaps_bulk(batch, now) { batch.unblocked } else { batch.started };
        let took = now.saturating_sub(since);
        if took > self.slow_after {
            self.note_loaded_speed(batch.bytes.max(1) as f64 / took.as_secs_f64(), now);
        }
    }

    fn measure_write(&mut self, call: &Call, is_long: bool, now: Duration) {
        let took = now.saturating_sub(call.started);
        let may_wait_for_flush = self.writes_many_bytes();

        if call.work == Work::Batch {
            self.bytes = self.bytes * DECAY + call.bytes as f64;
            self.commands = self.commands * DECAY + call.commands.unwrap_or(0) as f64;
            self.written_bytes = self.written_bytes * DECAY + call.written_bytes as f64;
            self.seconds = self.seconds * DECAY + took.as_secs_f64();
            self.batches = self.batches.saturating_add(1);
            self.overhead = self.overhead.min(took);
            self.slow_batches = if is_long { self.slow_batches.saturating_add(1) } else { 0 };

            if self.slow_batches >= SLOW_CALLS_MIN {
                self.saturated_until = self.remembered_until(now);
            }
        }

        if call.is_small() {
            self.overhead = took;
            self.last_small_write = now;

            let is_slow = !may_wait_for_flush && now.saturating_sub(call.unblocked) > self.slow_after;
            if is_slow && self.has_long_batches(now) {
                self.slow_until = self.remembered_until(now);
            }
        }
    }

    /// A much faster batch neither replaces nor renews a recent measurement.
    fn note_loaded_speed(&mut self, speed: f64, now: Duration) {
        if now >= self.loaded_until || speed <= self.loaded_speed * 2.0 {
            self.loaded_speed = speed;
            self.loaded_until = now + self.poll_interval * CALL_HANGS_AFTER;
        }
    }

    fn measure_sync(&mut self, call: &Call, is_long: bool, now: Duration) {
        self.slow_syncs = if is_long && !self.follows_many_bytes(call) { self.slow_syncs.saturating_add(1) } else { 0 };

        if self.slow_syncs >= SLOW_CALLS_MIN {
            self.slow_until = self.remembered_until(now);
        }
    }

    /// The size of a batch that shows its progress soon, and still outweighs the store's overhead.
    pub(super) fn budget_bytes(&self) -> usize {
        let target = self.poll_interval.max(self.slow_after).max(self.overhead * 2);
        (self.speed() * target.as_secs_f64()) as usize
    }

    /// The number of commands that fill a batch, if they write as much as the recent commands. Returns `None` if the
    /// store reports no written bytes.
    pub(super) fn commands_per_batch(&self) -> Option<usize> {
        let commands = self.commands.max(1.0) * BATCH_BYTES_MAX as f64 / self.written_bytes.max(1.0);
        (self.written_bytes > 0.0).then_some(commands as usize)
    }

    pub(super) fn totals(&self, now: Duration) -> StoreTotals {
        let running = self.in_flight.values().filter(|call| call.work == Work::Batch);
        let running_time = running.map(|call| now.saturating_sub(call.started)).sum();

        StoreTotals { running_time, ..self.totals }
    }

    pub(super) fn has_measured_commands(&self) -> bool {
        self.commands > 0.0
    }

    pub(super) fn commands_per_second(&self) -> usize {
        (self.commands.max(1.0) / self.seconds) as usize
    }

    pub(super) fn bytes_per_second(&self) -> Option<u64> {
        (self.batches >= MEASURED_AFTER).then(|| self.speed() as u64)
    }

    /// Whether a small write should show if the latest batches were long because of their size.
    pub(super) fn needs_small_write(&self, now: Duration) -> bool {
        self.has_long_batches(now) && now >= self.last_small_write + self.poll_interval * FRESH_FOR
    }

    fn has_long_batches(&self, now: Duration) -> bool {
        self.slow_batches >= SLOW_CALLS_MIN && self.is_saturated(now)
    }

    pub(super) fn is_saturated(&self, now: Duration) -> bool {
        now < self.saturated_until
    }

    pub(super) fn is_slow(&self, now: Duration) -> bool {
        now < self.slow_until
    }

    pub(super) fn is_copying(&self, now: Duration) -> bool {
        (now < self.copying_until || self.has_long_bulk(now)) && self.advances(now)
    }

    pub(super) fn is_busy(&self, now: Duration) -> bool {
        (now < self.busy_until || self.in_flight.values().any(|call| self.is_long(call, now))) && self.advances(now)
    }

    pub(super) fn is_hung(&self, now: Duration) -> bool {
        self.in_flight.values().any(|call| self.unexplained_time(call, now) > self.limit(call.work, call))
    }

    /// The age of the oldest batch or ordinary transaction in flight.
    pub(super) fn oldest_write(&self, now: Duration) -> Option<Duration> {
        let writes = self.in_flight.values().filter(|call| matches!(call.work, Work::Batch | Work::Transaction));
        writes.map(|call| now.saturating_sub(call.started)).max()
    }

    /// A transaction that exceeds the time for a batch is not hung yet, but it is no evidence of progress either.
    fn advances(&self, now: Duration) -> bool {
        self.in_flight.values().all(|call| {
            let work = if call.work == Work::Transaction { Work::Batch } else { call.work };
            self.unexplained_time(call, now) <= self.limit(work, call)
        })
    }

    fn unexplained_time(&self, call: &Call, now: Duration) -> Duration {
        let is_large = |call: &Call| call.is_bulk() || call.work == Work::Sync && self.follows_many_bytes(call);
        let blocks = |other: &Call| is_large(other) && other.may_block(call, self.slow_after);
        let may_wait = !is_large(call) && self.in_flight.values().any(blocks);

        if may_wait { Duration::ZERO } else { now.saturating_sub(call.unblocked) }
    }

    /// The time after which a call is hung.
    fn limit(&self, work: Work, call: &Call) -> Duration {
        let batch = (self.poll_interval * BATCH_HANGS_AFTER).max(self.slow_after * SYNC_FACTOR);
        let other = (self.poll_interval * CALL_HANGS_AFTER).max(self.slow_after * SYNC_FACTOR * SYNC_FACTOR);
        let time_for = |bytes: u64| Duration::from_secs(bytes / BYTES_PER_SECOND_MIN);

        match work {
            Work::Batch => {
                let bytes = call.bytes.max(call.commit_bytes);
                self.expected_time_max(call).unwrap_or(other).clamp(batch, other) + time_for(bytes as u64)
            }
            Work::Transaction => other + time_for(call.bytes.max(call.commit_bytes) as u64),
            Work::Sync | Work::Bulk | Work::Chunk => other + time_for(self.partition_bytes.max(self.received_bytes)),
        }
    }

    /// How long a healthy store may need for the commands of a batch. Returns `None` on an overflow.
    fn expected_time_max(&self, batch: &Call) -> Option<Duration> {
        let time_at = |speed: f64| Duration::try_from_secs_f64(batch.bytes as f64 * PREDICTION_FACTOR / speed).ok();

        let usual = match self.batches < MEASURED_AFTER {
            true => self.slow_after.checked_mul(batch.commands.unwrap_or(0).try_into().ok()?)?,
            false => time_at(self.speed())?,
        };
        let loaded = if batch.started < self.loaded_until { time_at(self.loaded_speed)? } else { Duration::ZERO };

        Some(usual.max(loaded))
    }

    /// Whether an fsync may have to write a copy or many long batches.
    fn follows_many_bytes(&self, sync: &Call) -> bool {
        self.copying_until.max(self.saturated_until) > sync.started
    }

    /// Whether the recent batches were long because of what they have written. A store may make even a small write
    /// wait until it has flushed those bytes.
    fn writes_many_bytes(&self) -> bool {
        self.written_bytes > self.seconds * (BYTES_PER_SECOND_MIN / 2) as f64
    }

    fn overlaps_bulk(&self, call: &Call, now: Duration) -> bool {
        self.bulk_ended > call.started || self.has_long_bulk(now)
    }

    fn has_long_bulk(&self, now: Duration) -> bool {
        self.in_flight.values().any(|call| call.is_bulk() && self.is_long(call, now))
    }

    fn is_long(&self, call: &Call, now: Duration) -> bool {
        let limit = if call.work == Work::Sync { self.slow_after * SYNC_FACTOR } else { self.slow_after };
        now.saturating_sub(call.started) > limit
    }

    /// The bytes per second. The result is positive, and may be infinite.
    fn speed(&self) -> f64 {
        self.bytes.max(1.0) / self.seconds
    }

    fn remembered_until(&self, now: Duration) -> Duration {
        now + self.poll_interval * REMEMBERED_FOR
    }
}

impl Call {
    /// Whether the call writes only records, or one small command of the application.
    fn is_small(&self) -> bool {
        let commands_max = usize::from(self.work == Work::Batch);
        self.commands.is_some_and(|commands| commands <= commands_max)
            && self.bytes.max(self.written_bytes) <= SMALL_BYTES
    }

    const fn is_bulk(&self) -> bool {
        matches!(self.work, Work::Bulk | Work::Chunk)
    }

    /// A call that has started after the other call became long cannot be the reason for that.
    fn may_block(&self, other: &Call, slow_after: Duration) -> bool {
        self.started <= other.started + slow_after
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const INTERVAL: Duration = Duration::from_millis(250);

    fn timing() -> Timing {
        let mut timing = Timing::default();
        timing.configure(INTERVAL, INTERVAL, at(0));
        timing
    }

    const fn at(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    /// Runs a batch with commands of 100 bytes, and returns the time of its end.
    fn run_batch(timing: &mut Timing, now: Duration, commands: usize, millis: usize) -> Duration {
        let number = timing.begin(Work::Batch, now);
        let end = now + Duration::from_millis(millis as u64);

        timing.set_size(number, commands, commands * 100);
        timing.end(number, end);
        end
    }

    #[test]
    fn long_batches_make_a_store_slow_only_if_they_are_small() {
        for (commands, is_slow) in [(100, false), (1, true)] {
            let mut timing = timing();
            let now = (0..3).fold(at(0), |now, _| run_batch(&mut timing, now, commands, 400));

            assert!(timing.is_busy(now) && !timing.is_busy(now + at(3)));
            assert_eq!(timing.is_slow(now), is_slow);
        }
    }

    /// Runs a batch with one tiny command, and returns the time of its end.
    fn run_command(timing: &mut Timing, now: Duration, written_bytes: usize, millis: u64) -> Duration {
        let number = timing.begin(Work::Batch, now);
        let end = now + Duration::from_millis(millis);

        timing.set_size(number, 1, 100);
        timing.set_written_bytes(number, written_bytes);
        timing.end(number, end);
        end
    }

    #[test]
    fn neither_large_writes_nor_a_wait_for_their_flush_make_a_store_slow() {
        for (written_bytes, is_slow) in [(1 << 20, false), (10 << 10, true)] {
            let mut timing = timing();
            let now = (0..5).fold(at(0), |now, _| run_command(&mut timing, now, written_bytes, 400));
            assert!(!timing.is_slow(now));

            let now = run_command(&mut timing, now, 10, 2000);
            assert_eq!(timing.is_slow(now), is_slow);
        }
    }

    #[test]
    fn a_batch_is_hung_only_if_one_of_its_commits_is_overdue() {
        let mut timing = timing();
        let start = (0..40).fold(at(0), |now, _| run_batch(&mut timing, now, 40, 1));
        let number = timing.begin(Work::Batch, start);
        timing.set_size(number, 1000, 100_000);

        for second in 0..100 {
            assert!(!timing.is_hung(start + at(second)));
            timing.begin_large_commit(number, BATCH_BYTES_MAX, start + at(second));
        }
        assert!(timing.is_busy(start + at(107)) && timing.is_hung(start + at(109)));
    }

    #[test]
    fn the_budget_follows_the_speed_and_outweighs_the_overhead() {
        for (overhead, expected) in [(0, 55..70), (600, 130..160)] {
            let mut timing = timing();
            let mut now = run_batch(&mut timing, at(0), 1, overhead + 4);

            for _ in 0..60 {
                let commands = (timing.budget_bytes() / 100).max(1);
                now = run_batch(&mut timing, now, commands, overhead + commands * 4);
            }
            assert!(expected.contains(&(timing.budget_bytes() / 100)), "{timing:?}");
        }
    }

    #[test]
    fn cheap_batches_do_not_shorten_the_time_that_expensive_commands_have_recently_needed() {
        for (pause, is_hung) in [(1, false), (100, true)] {
            let mut timing = timing();
            let expensive = run_batch(&mut timing, at(0), 2, 400);
            let now = (0..40).fold(expensive + at(pause), |now, _| run_batch(&mut timing, now, 40, 1));

            let number = timing.begin(Work::Batch, now);
            timing.set_size(number, 40, 4000);
            assert_eq!(timing.is_hung(now + at(8)), is_hung);
        }
    }

    #[test]
    fn one_stall_is_forgotten_although_large_batches_stay_long() {
        let mut timing = timing();
        let stalled = run_batch(&mut timing, at(0), 1, 1000);
        let now = (0..40).fold(stalled, |now, _| run_batch(&mut timing, now + at(30), 100_000, 300));

        let number = timing.begin(Work::Batch, now);
        timing.set_size(number, 640, 64_000);
        assert!(timing.is_hung(now + at(6)));
    }

    #[test]
    fn a_long_batch_extends_the_limit_even_beside_a_long_call_and_before_the_speed_is_known() {
        let mut timing = timing();
        let measurement = timing.begin(Work::Bulk, at(0));
        let now = run_batch(&mut timing, at(1), 2, 1000);
        timing.end(measurement, now);

        let number = timing.begin(Work::Batch, now);
        timing.set_size(number, 20, 2000);
        assert!(!timing.is_hung(now + at(15)) && timing.is_hung(now + at(41)));
    }

    #[test]
    fn a_long_call_excuses_the_batches_only_if_it_has_stopped_them() {
        for (millis, is_blocked) in [(1000, false), (3100, true), (4000, false)] {
            let mut timing = timing();
            let bulk = timing.begin(Work::Bulk, at(0));
            let batch = timing.begin(Work::Batch, at(1));

            let mut ends = [(at(4), bulk), (at(1) + Duration::from_millis(millis), batch)];
            ends.sort_unstable();
            for (now, number) in ends {
                timing.end(number, now);
            }

            let totals = timing.totals(at(5));
            assert_eq!(totals.blocked_at > at(0), is_blocked);
            assert_eq!(totals.batches, 1);
        }
    }

    #[test]
    fn each_step_on_a_whole_partition_gets_its_own_time() {
        let mut timing = timing();
        let number = timing.begin(Work::Transaction, at(0));

        for step in 0..5 {
            timing.begin_bulk_step(number, at(step * 50));
            assert!(timing.is_copying(at(step * 50 + 49)));
        }
        assert!(timing.is_hung(at(261)));
    }

    #[test]
    fn an_installation_gets_time_for_its_bytes() {
        let mut timing = timing();
        timing.partition_bytes = 200 << 20;
        timing.begin(Work::Bulk, at(0));

        assert!(timing.is_busy(at(250)) && timing.is_copying(at(250)) && !timing.is_hung(at(250)));
        assert!(!timing.is_busy(at(270)) && !timing.is_copying(at(270)) && timing.is_hung(at(270)));
    }

    #[test]
    fn a_batch_may_wait_for_the_fsync_of_a_copy_but_not_for_an_ordinary_fsync() {
        for (started, is_hung) in [(1, false), (20, true)] {
            let mut timing = timing();
            let chunk = timing.begin(Work::Chunk, at(0));
            timing.end(chunk, at(0));

            timing.begin(Work::Sync, at(started));
            timing.begin(Work::Batch, at(started));
            assert_eq!(timing.is_hung(at(40)), is_hung);
        }
    }

    #[test]
    fn the_time_of_a_batch_starts_when_an_earlier_installation_ends() {
        let mut timing = timing();
        let installation = timing.begin(Work::Bulk, at(0));
        timing.begin(Work::Batch, at(1));
        assert!(!timing.is_hung(at(30)));

        timing.end(installation, at(30));
        timing.begin(Work::Bulk, at(31));
        assert!(!timing.is_hung(at(34)));
        assert!(timing.is_hung(at(36)));
    }
}
