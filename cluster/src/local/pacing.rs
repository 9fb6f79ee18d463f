//! Decides how much of a node's time goes to copies, backups and comparisons. This module performs no I/O, and safety
//! never depends on it.
//!
//! The *share* is 1 while the node has no clients. Otherwise, it starts at its minimum, grows while the clients keep
//! their usual latency, and is halved when they do not. The work is measured in time, so that the same share suits
//! stores of any speed.

use std::time::Duration;

/// The share that background work always gets, so that it finishes under any load.
const SHARE_MIN: f64 = 0.125;
/// The same while a node that has replicas does not work. Restoring its copies is then urgent.
const REPAIR_SHARE_MIN: f64 = 0.5;
const GROWTH: f64 = 1.25;

/// Clients keep their latency if its mean is at most this many times the usual mean, plus the slack.
const LATENCY_FACTOR: f64 = 1.3;
const LATENCY_SLACK: Duration = Duration::from_micros(300);
/// The weights of a lower and of a higher mean in the usual latency. The work of other nodes can cause a higher mean.
const FALL_WEIGHT: f64 = 0.25;
const RISE_WEIGHT: f64 = 0.02;

/// The bytes per second to which the share applies, unless the store is slower. The network and the disk also work
/// outside of the store's calls.
const COPY_RATE_MAX: f64 = (100 << 20) as f64;
/// The store's speed is measured over at least this many bytes, because a small snapshot shows only fixed costs.
const SPEED_SAMPLE_BYTES: u64 = 256 << 10;
/// A copy is this many times as fast as the writes, which the new replica must apply afterwards.
const COPY_LEAD: f64 = 2.0;

/// After an installation that has stopped all writes for longer than this, the store rests as long, up to a limit.
const LONG_INSTALLATION: Duration = Duration::from_millis(250);
const REST_MAX: Duration = Duration::from_secs(5);

/// The number of some requests since the node's start, and the sum of their latencies.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Latencies {
    pub(crate) count: u64,
    pub(crate) sum: Duration,
}

/// What a node has done for clients since its start.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ClientWork {
    pub(crate) requests: u64,
    pub(crate) written_bytes: u64,
    pub(crate) proposals: Latencies,
    pub(crate) batches: Latencies,
    /// A sample of the queries.
    pub(crate) queries: Latencies,
    /// Whether committed entries are waiting for the store at this moment.
    pub(crate) has_backlog: bool,
}

#[derive(Debug)]
pub(crate) struct Pacer {
    share: f64,
    /// When the steps so far have been paid for.
    resumes_at: Duration,
    /// Whether any background work has run since the last review.
    has_worked: bool,
    has_clients: bool,
    /// When the store has rested, if the last installation has stopped its writes for long.
    rests_until: Option<Duration>,

    reviewed: ClientWork,
    reviewed_at: Duration,
    /// The proposals, the store's batches and the sampled queries.
    signals: [Signal; 3],

    speed: CopySpeed,
    /// The bytes per second that clients write to this node.
    write_rate: f64,
    /// The highest such rate of the nodes that have sent a chunk since the last review.
    senders_write_rate: f64,
}

/// Follows one kind of latency.
#[derive(Debug, Default)]
struct Signal {
    reviewed: Latencies,
    usual: Option<Duration>,
}

/// Measures how quickly the store reads and writes snapshots.
#[derive(Debug)]
struct CopySpeed {
    bytes: u64,
    time: Duration,
    bytes_per_second: f64,
}

impl Default for Pacer {
    fn default() -> Pacer {
        Pacer {
            share: 1.0,
            resumes_at: Duration::ZERO,
            has_worked: false,
            has_clients: false,
            rests_until: None,
            reviewed: ClientWork::default(),
            reviewed_at: Duration::ZERO,
            signals: Default::default(),
            speed: CopySpeed { bytes: 0, time: Duration::ZERO, bytes_per_second: COPY_RATE_MAX },
            write_rate: 0.0,
            senders_write_rate: 0.0,
        }
    }
}

impl Pacer {
    /// Adapts the share to the latencies since the last review. Returns the limit for snapshots in bytes per second.
    pub(crate) fn review(&mut self, now: Duration, work: ClientWork, is_repairing: bool) -> u64 {
        let before = std::mem::replace(&mut self.reviewed, work);
        let elapsed = now.saturating_sub(std::mem::replace(&mut self.reviewed_at, now));
        let has_worked = std::mem::take(&mut self.has_worked);

        // A store that is blocked completes no request, but its clients have not left.
        let has_served = work.requests > before.requests;
        let is_blocked = self.has_clients && work.has_backlog && !has_served;
        self.has_clients = has_served || is_blocked;

        let mut is_hurting = is_blocked;
        for (signal, latencies) in self.signals.iter_mut().zip([work.proposals, work.batches, work.queries]) {
            if let Some(mean) = signal.take_mean(latencies).filter(|_| has_served) {
                is_hurting |= signal.exceeds_usual(mean, has_worked);
            }
        }

        let share = match (self.has_clients, has_worked, is_hurting) {
            (false, ..) => 1.0,
            (true, false, _) => 0.0,
            (true, true, true) => self.share / 2.0,
            (true, true, false) => self.share * GROWTH,
        };
        self.share = share.clamp(if is_repairing { REPAIR_SHARE_MIN } else { SHARE_MIN }, 1.0);

        self.write_rate = rate_of(work.written_bytes - before.written_bytes, elapsed);
        self.take_copy_rate()
    }

    fn take_copy_rate(&mut self) -> u64 {
        let write_rate = self.write_rate.max(std::mem::take(&mut self.senders_write_rate));
        let rate = (self.share * self.speed.review()).max(COPY_LEAD * write_rate);

        if self.share < 1.0 { rate as u64 } else { u64::MAX }
    }

    pub(crate) const fn write_rate(&self) -> u64 {
        self.write_rate as u64
    }

    /// Returns how long the next step must wait.
    pub(crate) fn pause(&self, now: Duration) -> Duration {
        if self.share < 1.0 { self.resumes_at.saturating_sub(now) } else { Duration::ZERO }
    }

    /// Accounts for a step that has ended. The next step waits at most `pause_max`, because a call may wait for it.
    pub(crate) fn note_step(&mut self, started: Duration, now: Duration, pause_max: Duration) {
        let cost = now.saturating_sub(started).div_f64(self.share);

        self.resumes_at = (self.resumes_at.max(started) + cost).min(now + pause_max);
        self.has_worked = true;
    }

    /// Accounts for a chunk of a snapshot that the store has read or written.
    pub(crate) fn note_chunk(&mut self, bytes: usize, time: Duration, senders_write_rate: u64) {
        self.speed.bytes += bytes as u64;
        self.speed.time += time;

        self.senders_write_rate = self.senders_write_rate.max(senders_write_rate as f64);
        self.has_worked = true;
    }

    /// Accounts for an installation that has excluded all other writes.
    pub(crate) fn note_exclusive_installation(&mut self, time: Duration, now: Duration) {
        self.rests_until = (time > LONG_INSTALLATION).then(|| now + time.min(REST_MAX));
    }

    /// Whether the store may start to receive a snapshot. Long installations in a row would leave no time for writes.
    pub(crate) fn accepts_snapshot(&self, now: Duration, is_receiving: bool) -> bool {
        !self.has_clients || self.rests_until.is_none_or(|until| now >= until && !is_receiving)
    }
}

impl Signal {
    fn take_mean(&mut self, latencies: Latencies) -> Option<Duration> {
        let before = std::mem::replace(&mut self.reviewed, latencies);
        let count = latencies.count.saturating_sub(before.count);

        (count > 0).then(|| latencies.sum.saturating_sub(before.sum).div_f64(count as f64))
    }

    /// Also learns the usual latency. It does not rise during background work, which would then excuse itself.
    fn exceeds_usual(&mut self, mean: Duration, has_worked: bool) -> bool {
        let usual = self.usual.get_or_insert(mean);
        let is_exceeded = mean > usual.mul_f64(LATENCY_FACTOR) + LATENCY_SLACK;

        if mean < *usual {
            *usual -= mean.abs_diff(*usual).mul_f64(FALL_WEIGHT);
        } else if !has_worked {
            *usual += mean.abs_diff(*usual).mul_f64(RISE_WEIGHT);
        }
        is_exceeded
    }
}

impl CopySpeed {
    fn review(&mut self) -> f64 {
        let time = std::mem::take(&mut self.time);
        let bytes = std::mem::take(&mut self.bytes);

        self.bytes_per_second = match bytes >= SPEED_SAMPLE_BYTES {
            true => rate_of(bytes, time),
            // A low speed would otherwise prevent its own correction.
            false => self.bytes_per_second * 2.0,
        }
        .min(COPY_RATE_MAX);
        self.bytes_per_second
    }
}

fn rate_of(bytes: u64, time: Duration) -> f64 {
    bytes as f64 / time.max(Duration::from_micros(1)).as_secs_f64()
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;
    const SECOND: Duration = Duration::from_secs(1);

    const fn millis(count: u64) -> Duration {
        Duration::from_millis(count)
    }

    #[derive(Default)]
    struct Node {
        pacer: Pacer,
        work: ClientWork,
        now: Duration,
        is_repairing: bool,
    }

    impl Node {
        /// A node whose writes usually take 2 ms.
        fn loaded() -> Node {
            let mut node = Node::default();
            node.serve(millis(2));
            node
        }

        /// Lets a second pass, and returns the limit for snapshots.
        fn idle(&mut self) -> u64 {
            self.now += SECOND;
            self.pacer.review(self.now, self.work, self.is_repairing)
        }

        fn serve(&mut self, latency: Duration) -> u64 {
            self.work.requests += 1;
            self.work.proposals.count += 1;
            self.work.proposals.sum += latency;
            self.idle()
        }

        /// Serves clients during a copy by a store that manages 16 MiB per second.
        fn copy(&mut self, seconds: usize, latency: Duration) -> u64 {
            let mut limit = 0;
            for _ in 0..seconds {
                self.pacer.note_chunk(2 << 20, millis(125), 0);
                limit = self.serve(latency);
            }
            limit
        }
    }

    #[test]
    fn a_node_without_clients_is_not_paced() {
        let mut node = Node::loaded();
        node.pacer.note_step(Duration::ZERO, node.now, SECOND * 60);

        assert_eq!(node.idle(), u64::MAX);
        assert_eq!(node.pacer.pause(node.now), Duration::ZERO);
    }

    #[test]
    fn a_copy_speeds_up_only_while_clients_keep_their_latency() {
        let mut node = Node::loaded();

        assert!(node.copy(1, millis(2)) < 3 * MIB);
        assert_eq!(node.copy(10, millis(2)), u64::MAX);
        assert_eq!(node.copy(1, millis(5)), 8 * MIB);
        assert_eq!(node.copy(1000, millis(5)), 2 * MIB, "the higher latency never becomes the usual one");
    }

    #[test]
    fn slower_queries_slow_down_a_copy() {
        let mut node = Node::loaded();
        node.work.queries = Latencies { count: 1, sum: millis(1) };
        node.copy(20, millis(2));

        node.work.queries = Latencies { count: 2, sum: millis(4) };
        assert_eq!(node.copy(1, millis(2)), 8 * MIB);
    }

    #[test]
    fn a_blocked_store_rests_between_long_installations() {
        let mut node = Node::loaded();
        assert!(node.pacer.accepts_snapshot(node.now, true));

        node.work.has_backlog = true;
        assert_ne!(node.idle(), u64::MAX, "the clients are waiting");
        node.pacer.note_exclusive_installation(SECOND, node.now);

        assert!(!node.pacer.accepts_snapshot(node.now, false));
        assert!(!node.pacer.accepts_snapshot(node.now + SECOND, true));
        assert!(node.pacer.accepts_snapshot(node.now + SECOND, false));

        node.work.has_backlog = false;
        node.idle();
        assert!(node.pacer.accepts_snapshot(node.now, true), "the clients have left");
    }

    #[test]
    fn a_repair_keeps_half_of_the_speed() {
        let mut node = Node { is_repairing: true, ..Node::loaded() };

        assert_eq!(node.copy(10, millis(50)), 8 * MIB);
    }

    #[test]
    fn a_copy_stays_ahead_of_the_writes_on_both_nodes() {
        let mut node = Node::loaded();

        node.work.written_bytes += 3 * MIB;
        assert_eq!(node.copy(1, millis(50)), 6 * MIB);

        node.pacer.note_chunk(0, Duration::ZERO, 5 * MIB);
        assert_eq!(node.copy(1, millis(50)), 10 * MIB);
    }

    #[test]
    fn concurrent_steps_pay_for_their_time_up_to_the_longest_pause() {
        let Node { mut pacer, now: started, .. } = Node::loaded();
        let now = started + millis(125);

        let pauses = [(); 3].map(|()| {
            pacer.note_step(started, now, SECOND * 2);
            pacer.pause(now)
        });
        assert_eq!(pauses, [875, 1875, 2000].map(millis));
    }
}
