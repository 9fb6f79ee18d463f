//! Follows the progress of a resharding, as this node sees it.

use super::status::Resharding;
use crate::layout::Layout;
use crate::slots::Slots;
use std::time::Instant;

#[derive(Debug, Default)]
pub(super) struct ReshardingTracker {
    active: Option<Active>,
}

#[derive(Debug)]
struct Active {
    next: Slots,
    moved_slots: u16,
    /// When a slot last moved. Creating the new groups can take minutes, so that stage counts as progress.
    advanced_at: Instant,
}

impl ReshardingTracker {
    /// Returns the log messages for the reshardings that have ended or started since the last call.
    pub(super) fn update(&mut self, layout: Layout, moves_slots: bool, moved_slots: u16, now: Instant) -> Vec<String> {
        let mut messages = Vec::new();
        if let Some(Active { next, .. }) = self.active.take_if(|active| Some(active.next) != layout.next) {
            let result = if layout.current == next { "has finished" } else { "was cancelled" };
            messages.push(format!("the resharding to {} groups {result}", next.groups()));
        }
        let Some(next) = layout.next else { return messages };
        let active = self.active.get_or_insert_with(|| {
            messages.push(format!("resharding from {} to {} groups", layout.current.groups(), next.groups()));
            Active { next, moved_slots, advanced_at: now }
        });
        if !moves_slots || active.moved_slots != moved_slots {
            (active.moved_slots, active.advanced_at) = (moved_slots, now);
        }
        messages
    }

    pub(super) fn status(&self, now: Instant) -> Option<Resharding> {
        let Active { next, moved_slots, advanced_at } = *self.active.as_ref()?;
        let stalled_seconds = now.saturating_duration_since(advanced_at).as_secs();
        Some(Resharding { groups: next.groups(), moved_slots, stalled_seconds })
    }
}

#[cfg(test)]
mod tests {
    use super::super::problems;
    use super::super::status::{Phase, Status};
    use super::*;
    use std::time::Duration;

    fn to_seven() -> Layout {
        Layout::new(Slots::new(4)).with_next(7).expect("a generation is left")
    }

    #[test]
    fn the_start_and_the_result_are_logged_once() {
        for (after, result) in [(to_seven().finished(), "has finished"), (to_seven().without_next(), "was cancelled")] {
            let mut tracker = ReshardingTracker::default();
            let layouts = [Layout::new(Slots::new(4)), to_seven(), to_seven(), after, after];
            let messages = layouts.map(|layout| tracker.update(layout, false, 0, Instant::now())).concat();
            assert_eq!(messages, ["resharding from 4 to 7 groups", &format!("the resharding to 7 groups {result}")]);
        }
    }

    #[test]
    fn a_resharding_is_stalled_only_if_slots_should_move_and_do_not() {
        let (mut tracker, start) = (ReshardingTracker::default(), Instant::now());
        let steps = [(0, false, 0), (100, false, 0), (101, true, 5), (130, true, 5), (131, true, 5), (132, true, 6)];
        let is_stalled = steps.map(|(second, moves_slots, moved_slots)| {
            let now = start + Duration::from_secs(second);
            tracker.update(to_seven(), moves_slots, moved_slots, now);
            let status = Status { phase: Phase::Serving, resharding: tracker.status(now), ..Status::default() };
            problems::find(&status, Duration::ZERO).iter().any(|problem| problem.kind == "resharding_stalled")
        });
        assert_eq!(is_stalled, [false, false, false, false, true, false]);
    }
}
