//! Rounds of pings, which collect the clocks, the CPU times and the trace events of all hosts. This module does no I/O.
//!
//! A round starts only after all hosts have responded to the previous round. An event that precedes the start of a
//! round therefore arrives in that round at the latest.

use super::messages::Pong;
use crate::stages::TraceBatch;
use raftyard_node::NodeId;
use raftyard_node::status::{TraceEvent, TracePoint};

/// Two clocks are assumed to drift apart by at most one part in this many.
const DRIFT_ONE_IN: u64 = 10_000;

/// All times are nanoseconds on the client's clock, except for those in events and pongs.
#[derive(Default)]
pub(super) struct Rounds {
    hosts: Vec<HostClock>,
    pending: Vec<usize>,
    started_at: u64,
    events: Vec<TraceEvent>,
    previous_started_at: u64,
    /// The events of the previous round, except for proposals. A follower may respond later than its leader, and thus
    /// report an entry whose proposal arrives only in the next round.
    held: Vec<TraceEvent>,
}

/// The client's knowledge of one host's time.
#[derive(Clone)]
pub(super) struct HostClock {
    /// The amount to add to the host's clock to get the client's.
    pub(super) offset: i64,
    /// The maximum error of the offset, at the time at which it was measured.
    error: u64,
    measured_at: u64,
    pub(super) round_trip_min: u64,
    /// The host's clock on the client's scale, and the CPU time that the node had used by then.
    cpu: Vec<(u64, u64)>,
}

impl Rounds {
    pub(super) fn new(hosts: usize) -> Rounds {
        let clock = HostClock { offset: 0, error: u64::MAX, measured_at: 0, round_trip_min: u64::MAX, cpu: Vec::new() };
        Rounds { hosts: vec![clock; hosts], ..Rounds::default() }
    }

    /// The nodes that have not responded in this round.
    pub(super) fn pending(&self) -> &[usize] {
        &self.pending
    }

    pub(super) fn hosts(&self) -> &[HostClock] {
        &self.hosts
    }

    pub(super) fn start(&mut self, now: u64) {
        self.previous_started_at = std::mem::replace(&mut self.started_at, now);
        self.pending = (0..self.hosts.len()).collect();
    }

    /// Returns a batch if this response completes the round.
    pub(super) fn handle_pong(&mut self, node: usize, pong: &Pong, now: u64) -> Option<TraceBatch> {
        self.hosts[node].update(pong, self.started_at, now);
        let id = NodeId(node as u64 + 1);
        self.events.extend(pong.events.iter().filter_map(|event| event.decode(id, self.hosts.len())));

        self.pending.retain(|other| *other != node);
        if !self.pending.is_empty() {
            return None;
        }

        let mut events = self.events.extract_if(.., |event| event.point == TracePoint::Proposed).collect::<Vec<_>>();
        events.append(&mut self.held);
        std::mem::swap(&mut self.held, &mut self.events);

        let offsets = self.hosts.iter().map(|host| host.offset).collect();
        Some(TraceBatch { events, complete_until: self.previous_started_at, offsets })
    }
}

impl HostClock {
    /// Assumes that the host has read its clock halfway through the round trip, and keeps the most exact estimate.
    fn update(&mut self, pong: &Pong, sent_at: u64, now: u64) {
        let round_trip = now - sent_at;
        self.round_trip_min = self.round_trip_min.min(round_trip);

        let drift = (now - self.measured_at) / DRIFT_ONE_IN;
        if round_trip / 2 <= self.error.saturating_add(drift) {
            self.offset = sent_at.midpoint(now).wrapping_sub(pong.clock_nanos).cast_signed();
            self.error = round_trip / 2;
            self.measured_at = now;
        }

        let read_at = pong.clock_nanos.saturating_add_signed(self.offset).clamp(sent_at, now);
        self.cpu.push((read_at, pong.cpu_nanos));
    }

    /// Returns the CPU time that the node has used during `span`.
    pub(super) fn cpu_in(&self, span: &std::ops::Range<u64>) -> u64 {
        self.cpu_at(span.end).saturating_sub(self.cpu_at(span.start))
    }

    /// Interpolates the CPU time that the node had used at `time`.
    fn cpu_at(&self, time: u64) -> u64 {
        let (earlier, later) = self.cpu.split_at(self.cpu.partition_point(|(at, _)| *at <= time));

        match (earlier.last(), later.first()) {
            (Some(&(start, before)), Some(&(end, after))) => {
                let share = (time - start) as f64 / (end - start) as f64;
                before + (after.saturating_sub(before) as f64 * share) as u64
            }
            (first, second) => first.or(second).map_or(0, |(_, cpu)| *cpu),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::hosts::messages::Event;
    use raftyard_node::GroupId;
    use raftyard_node::entries::LogIndex;

    #[test]
    fn the_offset_follows_the_shortest_round_trip_until_the_clock_may_have_drifted() {
        let mut rounds = Rounds::new(1);

        for (sent_at, clock_nanos, now, offset) in
            [(100, 5110, 120, -5000), (200, 5210, 900, -5000), (9_000_000, 9_006_100, 9_000_200, -6000)]
        {
            rounds.start(sent_at);
            let pong = Pong { clock_nanos, cpu_nanos: sent_at * 2, events: Vec::new() };
            assert_eq!(rounds.handle_pong(0, &pong, now).unwrap().offsets, [offset]);
        }

        assert_eq!([0, 160, u64::MAX].map(|time| rounds.hosts()[0].cpu_at(time)), [200, 300, 18_000_000]);
    }

    #[test]
    fn an_event_follows_its_proposal_even_if_it_arrives_one_round_earlier() {
        let event =
            |node, point| TraceEvent { group: GroupId(1), index: LogIndex(2), node: NodeId(node), point, at_nanos: 1 };
        let proposed = event(1, TracePoint::Proposed);
        let received = event(2, TracePoint::Received);
        let pong = |event: Option<TraceEvent>| {
            let events = event.into_iter().filter_map(|event| Event::encode(event, 2)).collect();
            Pong { clock_nanos: 0, cpu_nanos: 0, events }
        };

        let mut rounds = Rounds::new(2);
        rounds.start(10);
        assert!(rounds.handle_pong(0, &pong(None), 11).is_none());
        assert_eq!(rounds.handle_pong(1, &pong(Some(received)), 12).unwrap().events, []);

        rounds.start(20);
        rounds.handle_pong(0, &pong(Some(proposed)), 21);
        let batch = rounds.handle_pong(1, &pong(None), 22).unwrap();
        assert_eq!((batch.events, batch.complete_until), (vec![proposed, received], 10));
    }
}
