//! The rate limit for snapshot bytes in one direction. It keeps a large snapshot from taking the disk and the network
//! away from the other groups.
//!
//! The limit is a token bucket whose tokens are divided equally among the transfers in progress. Tokens that one
//! transfer does not use go to the others. The limit must never cause a timeout, so a transfer that has waited for a
//! quarter of `snapshot_timeout` may always move one byte.
//!
//! A service can set a lower *pace*. It does not apply while a voter receives a snapshot, because that voter's group
//! tolerates fewer failures until then. The pace also spreads out the steps in which a source prepares its data, such
//! as a table file. Those steps move no bytes, and would otherwise run back to back.

use crate::core::context::Context;
use crate::wire::SnapshotBegin;
use raftyard_raft::Instant;
use std::time::Duration;

/// Interval at which the bucket is refilled.
pub(super) const TICK: Duration = Duration::from_millis(10);
/// The bucket holds the tokens of this much time, and at least [`BURST_BYTES_MIN`].
const BURST: Duration = Duration::from_millis(100);
const BURST_BYTES_MIN: u64 = 64 << 10;
/// A transfer waits until it may move this many bytes. Smaller chunks would each cost a frame and a log record.
const GRAIN_BYTES: u64 = 4 << 10;
/// Minimum number of times per `snapshot_timeout` that a throttled transfer makes progress.
const KEEP_ALIVES: u32 = 4;
/// Consecutive steps of preparation are as far apart as the pace needs for this many bytes, up to the following time.
const STEP_BYTES: u64 = 256 << 10;
const STEP_INTERVAL_MAX: Duration = Duration::from_millis(20);
const NANOS_PER_SECOND: u128 = 1_000_000_000;

/// The token bucket.
#[derive(Debug, Default)]
pub(super) struct Budget {
    /// Tokens in the bucket, including those that are assigned to a [`Share`].
    bytes: u64,
    /// Bytes that were moved without tokens. New tokens pay for them first.
    debt: u64,
    /// The fraction of a token that the last refill left over, in billionths.
    fraction: u128,
    refilled_at: Option<Instant>,
    /// A transfer waits for the next refill.
    waits: bool,
    /// Whether one of the transfers is for a voter.
    is_urgent: bool,
}

/// One transfer's part of a [`Budget`]. The tokens of a share that is dropped return to the bucket.
#[derive(Debug)]
pub(super) struct Share {
    credit: u64,
    used_at: Instant,
    next_step_at: Instant,
    is_for_voter: bool,
}

impl Share {
    const fn new(now: Instant) -> Share {
        Share { credit: 0, used_at: now, next_step_at: now, is_for_voter: false }
    }

    pub(super) fn of(begin: &SnapshotBegin, now: Instant) -> Share {
        Share { is_for_voter: begin.base.configuration.is_voter(begin.to), ..Share::new(now) }
    }

    /// Whether a longer wait could cause a timeout.
    fn is_overdue(&self, cx: &Context) -> bool {
        self.used_at.after(cx.config.snapshot_timeout / KEEP_ALIVES) <= cx.now
    }
}

impl Budget {
    /// Refills the bucket and divides it among all transfers in progress. Call this once per turn, before
    /// [`take`](Budget::take).
    pub(super) fn distribute<'a>(&mut self, cx: &Context, shares: impl Iterator<Item = &'a mut Share>) {
        let mut shares: Vec<&mut Share> = shares.collect();
        self.waits = false;
        if shares.is_empty() && self.debt == 0 {
            return;
        }
        self.is_urgent = shares.iter().any(|share| share.is_for_voter);

        let count = shares.len().max(1) as u64;
        let burst = self.refill(cx, count);
        let (credit_max, mut unassigned) = (burst / count, self.bytes);
        for share in &mut shares {
            share.credit = share.credit.min(credit_max).min(unassigned);
            unassigned -= share.credit;
        }
        // Each round fills at least one share, or leaves less than one token per share.
        loop {
            shares.retain(|share| share.credit < credit_max);
            let Some(each) = unassigned.checked_div(shares.len() as u64).filter(|each| *each > 0) else { return };
            for share in &mut shares {
                let added = each.min(credit_max - share.credit);
                share.credit += added;
                unassigned -= added;
            }
        }
    }

    /// Adds the tokens that were earned since the last refill. Returns the bucket's capacity for this many transfers.
    fn refill(&mut self, cx: &Context, transfers: u64) -> u64 {
        let now = cx.now;
        let rate = cx.config.snapshot_bytes_per_second.min(self.pace(cx));

        let burst = whole_bytes(BURST.as_nanos() * u128::from(rate)).max(BURST_BYTES_MIN).max(transfers * GRAIN_BYTES);
        let earned = match self.refilled_at {
            None => Some(burst),
            Some(at) if now < at.after(TICK) => None,
            Some(at) => {
                let earned = now.since(at).as_nanos().saturating_mul(u128::from(rate)).saturating_add(self.fraction);
                self.fraction = earned % NANOS_PER_SECOND;
                Some(whole_bytes(earned))
            }
        };
        if let Some(earned) = earned {
            let repaid = earned.min(self.debt);
            self.debt -= repaid;
            (self.bytes, self.refilled_at) = (self.bytes.saturating_add(earned - repaid), Some(now));
        }
        // The limit may have been lowered since the last refill.
        self.bytes = self.bytes.min(burst);
        burst
    }

    const fn pace(&self, cx: &Context) -> u64 {
        if self.is_urgent { u64::MAX } else { cx.snapshot_pace }
    }

    /// Returns how many of `wanted` bytes a transfer may move now, and deducts them.
    pub(in crate::core) fn take(&mut self, cx: &Context, share: &mut Share, wanted: u64) -> u64 {
        let paid = wanted.min(share.credit).min(self.bytes);
        self.waits |= paid < wanted;
        if paid < wanted.min(GRAIN_BYTES) && !share.is_overdue(cx) {
            return 0;
        }
        (share.credit, share.used_at) = (share.credit - paid, cx.now);
        self.bytes -= paid;
        paid.max(1).min(wanted)
    }

    /// Returns whether a transfer's source may run another step of its preparation now, and accounts for that step.
    pub(in crate::core) fn take_step(&mut self, cx: &Context, share: &mut Share) -> bool {
        if cx.now < share.next_step_at && !share.is_overdue(cx) {
            self.waits = true;
            return false;
        }

        let nanos = NANOS_PER_SECOND as u64 * STEP_BYTES / self.pace(cx).max(1);
        share.next_step_at = cx.now.after(Duration::from_nanos(nanos).min(STEP_INTERVAL_MAX));
        true
    }

    /// Accounts for bytes that were moved without [`take`](Budget::take).
    pub(super) fn charge(&mut self, cx: &Context, bytes: u64) {
        self.refill(cx, 1);
        let paid = bytes.min(self.bytes);
        self.bytes -= paid;
        self.debt = self.debt.saturating_add(bytes - paid);
    }

    /// Whether more bytes were moved than the limit allows.
    pub(super) const fn is_overdrawn(&self) -> bool {
        self.debt > 0
    }

    /// The time of the next refill, if a transfer waits for it.
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.refilled_at.filter(|_| self.waits).map(|at| at.after(TICK))
    }
}

fn whole_bytes(billionths: u128) -> u64 {
    u64::try_from(billionths / NANOS_PER_SECOND).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::testing::TestHost;

    /// Returns the bytes that each transfer moves in ten seconds, if it wants the given number per millisecond.
    fn moved<const N: usize>(rate: u64, wanted: [u64; N]) -> [u64; N] {
        let mut host = TestHost::with(|config| config.snapshot_bytes_per_second = rate);
        let (mut budget, mut shares, mut moved) = (Budget::default(), wanted.map(|_| Share::new(host.cx.now)), [0; N]);
        for _ in 0..10_000 {
            host.pass(Duration::from_millis(1));
            budget.distribute(&host.cx, shares.iter_mut());
            for ((share, wanted), moved) in shares.iter_mut().zip(wanted).zip(&mut moved) {
                *moved += budget.take(&host.cx, share, wanted);
            }
        }
        moved
    }

    #[test]
    fn transfers_share_the_limit_equally() {
        let [first, second] = moved(1_000_000, [1 << 20, 8 << 10]);
        assert!((9_900_000..=10_100_000).contains(&(first + second)), "{first} + {second}");
        assert!(first.abs_diff(second) < 20_000, "{first} and {second}");
    }

    #[test]
    fn tokens_that_one_transfer_does_not_use_go_to_the_others() {
        let [slow, fast] = moved(1_000_000, [100, 1 << 20]);
        assert_eq!(slow, 1_000_000);
        assert!((8_900_000..=9_100_000).contains(&fast), "{fast}");
    }

    #[test]
    fn the_pace_of_a_service_does_not_delay_a_voter() {
        let mut host = TestHost::with(|config| config.snapshot_bytes_per_second = 8_000_000);
        host.cx.snapshot_pace = 1_000_000;

        let bursts = [false, true].map(|is_for_voter| {
            let mut budget = Budget::default();
            let mut share = Share { is_for_voter, ..Share::new(host.cx.now) };
            budget.distribute(&host.cx, std::iter::once(&mut share));
            budget.take(&host.cx, &mut share, u64::MAX)
        });
        assert_eq!(bursts, [100_000, 800_000]);
    }

    #[test]
    fn a_tiny_limit_is_not_lost_to_rounding() {
        let [moved] = moved(50, [1 << 20]);
        assert!((370..=500).contains(&(moved - BURST_BYTES_MIN)), "{moved}");
    }

    #[test]
    fn debt_is_paid_before_any_transfer_continues() {
        let mut host = TestHost::with(|config| config.snapshot_bytes_per_second = 100_000);
        let (mut budget, mut share) = (Budget::default(), Share::new(host.cx.now));
        budget.distribute(&host.cx, std::iter::once(&mut share));
        budget.charge(&host.cx, BURST_BYTES_MIN + 100_000);
        let moved = [900, 200].map(|millis| {
            host.pass(Duration::from_millis(millis));
            budget.distribute(&host.cx, std::iter::once(&mut share));
            (budget.take(&host.cx, &mut share, 1 << 20), budget.is_overdrawn())
        });
        assert_eq!(moved, [(0, true), (10_000, false)]);
    }
}
