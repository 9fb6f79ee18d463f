//! Follows the progress of a resharding, as this node sees it.

use super::status::{Resharding, Stage};
use crate::membership::View;
use crate::slots::{SLOTS, Slots};
use std::time::Instant;

#[derive(Debug, Default)]
pub(super) struct ReshardingTracker {
    active: Option<Active>,
}

#[derive(Debug)]
struct Active {
    next: Slots,
    /// The stage, and how far it has come. The value only grows, so repeated elections do not count as progress.
    progress: (Stage, u64),
    advanced_at: Instant,
}

impl ReshardingTracker {
    /// Returns the log messages for the reshardings that have ended or started since the last call.
    pub(super) fn update(&mut self, view: &View, moved_slots: u16, now: Instant) -> Vec<String> {
        let (layout, mut messages) = (view.layout, Vec::new());
        if let Some(Active { next, .. }) = self.active.take_if(|active| Some(active.next) != layout.next) {
            let result = if layout.current == next { "has finished" } else { "was cancelled" };
            messages.push(format!("the resharding to {} groups {result}", next.groups()));
        }
        let Some(next) = layout.next else { return messages };
        let progress = match stage(view, moved_slots) {
            Stage::Creating => {
                let new = view.groups.iter().skip(layout.current.groups().into());
                let voters = new.filter(|group| group.leader.is_some()).map(|group| group.members.len() as u64);
                (Stage::Creating, voters.sum())
            }
            stage => (stage, u64::from(moved_slots) + u64::from(view.pieces)),
        };
        let active = self.active.get_or_insert_with(|| {
            messages.push(format!("resharding from {} to {} groups", layout.current.groups(), next.groups()));
            Active { next, progress, advanced_at: now }
        });
        if progress > active.progress {
            (active.progress, active.advanced_at) = (progress, now);
        }
        messages
    }

    pub(super) fn status(&self, view: &View, moved_slots: u16, now: Instant) -> Option<Resharding> {
        let Active { next, advanced_at, .. } = self.active.as_ref()?;
        let old_groups = view.layout.current.groups();
        let (old, new) = view.groups.split_at_checked(old_groups.into()).unwrap_or_default();
        let [old_without_leader, new_without_leader] =
            [old, new].map(|groups| groups.iter().filter(|group| group.leader.is_none()).count() as u64);
        Some(Resharding {
            groups: next.groups(),
            moved_slots,
            stalled_seconds: now.saturating_duration_since(*advanced_at).as_secs(),
            stage: Some(stage(view, moved_slots)),
            old_groups,
            old_without_leader,
            new_without_leader,
        })
    }
}

fn stage(view: &View, moved_slots: u16) -> Stage {
    match moved_slots {
        _ if !view.moves_slots => Stage::Creating,
        SLOTS.. => Stage::Finishing,
        _ => Stage::Moving,
    }
}

#[cfg(test)]
mod tests {
    use super::super::problems;
    use super::super::status::{Phase, Status};
    use super::*;
    use crate::layout::Layout;
    use raftyard_node::NodeId;
    use std::time::Duration;

    fn to_seven() -> Layout {
        Layout::new(Slots::new(4)).with_next(7).expect("a generation is left")
    }

    #[test]
    fn the_start_and_the_result_are_logged_once() {
        for (after, result) in [(to_seven().finished(), "has finished"), (to_seven().without_next(), "was cancelled")] {
            let mut tracker = ReshardingTracker::default();
            let layouts = [Layout::new(Slots::new(4)), to_seven(), to_seven(), after, after];
            let update = |layout| tracker.update(&View { layout, ..View::default() }, 0, Instant::now());
            let messages = layouts.map(update).concat();
            assert_eq!(messages, ["resharding from 4 to 7 groups", &format!("the resharding to 7 groups {result}")]);
        }
    }

    #[test]
    fn the_pieces_of_a_large_slot_count_as_progress() {
        let (mut tracker, start) = (ReshardingTracker::default(), Instant::now());
        for (second, pieces, stalled_seconds) in [(0, 0, 0), (40, 1, 0), (80, 1, 40)] {
            let view = View { layout: to_seven(), moves_slots: true, pieces, ..View::default() };
            let now = start + Duration::from_secs(second);
            tracker.update(&view, 5, now);
            assert_eq!(tracker.status(&view, 5, now).unwrap().stalled_seconds, stalled_seconds);
        }
    }

    #[test]
    fn a_resharding_is_stalled_after_thirty_seconds_without_progress_in_any_stage() {
        let (mut tracker, start) = (ReshardingTracker::default(), Instant::now());
        for (second, leaders, moved_slots, is_stalled) in [
            (0, 4, None, false),
            (40, 6, None, false),
            (69, 5, None, false),
            (70, 6, None, true),
            (101, 11, Some(0), false),
            (130, 11, Some(0), false),
            (131, 11, Some(0), true),
            (132, 11, Some(6), false),
            (140, 10, Some(SLOTS), false),
            (170, 10, Some(SLOTS), true),
        ] {
            let mut view = View { layout: to_seven(), moves_slots: moved_slots.is_some(), ..View::default() };
            view.groups.resize_with(11, Default::default);
            for group in &mut view.groups[..leaders] {
                (group.leader, group.members) = (Some(NodeId(1)), vec![(NodeId(1), 0)]);
            }
            let (now, moved_slots) = (start + Duration::from_secs(second), moved_slots.unwrap_or(0));
            tracker.update(&view, moved_slots, now);
            let resharding = tracker.status(&view, moved_slots, now);
            let status = Status { phase: Phase::Serving, resharding, ..Status::default() };
            let found = problems::find(&status, Duration::ZERO);
            assert_eq!(found.iter().any(|problem| problem.kind == "resharding_stalled"), is_stalled, "second {second}");
        }
    }
}
