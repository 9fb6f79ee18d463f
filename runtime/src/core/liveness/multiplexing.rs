//! Heartbeat multiplexing. The first core of a node exchanges the heartbeats of all its cores with the first cores of
//! its peers: one frame per peer node and interval, over a connection of its own. The other cores submit theirs to it,
//! and it dispatches those that arrive.
//!
//! It goes on when its own log has failed, because the leaders of the other cores depend on it. It must never answer
//! for another core: only a core that makes progress itself may renew what followers have promised and leaders rely on.
//!
//! In each interval it notifies the other cores that it is alive. If it stalls, for instance in a slow state machine,
//! their leaders send individual heartbeats, with the messages, before their followers miss them.

use crate::core::context::Phase;
use crate::core::host::Host;
use crate::core::port::{Aggregate, CoreId, LinkId, Output};
use crate::core::transport::links::{LinkError, MULTIPLEXER};
use crate::wire::{Frame, FrameKind, HeartbeatPart};
use raftyard_raft::{Instant, Sender};
use raftyard_storage::starts::LogMark;
use std::collections::BTreeMap;

impl Host {
    fn is_multiplexer(&self) -> bool {
        self.cx.config.core == MULTIPLEXER
    }

    /// Whether this core has stopped for good. With a failed log, the first core still multiplexes for the others.
    pub(in crate::core) fn is_over(&self) -> bool {
        match self.cx.phase {
            Phase::Running | Phase::Stopping => false,
            Phase::Failed => !(self.is_multiplexer() && self.cx.config.cores > 1),
            Phase::Closing => true,
        }
    }

    /// When the next heartbeat is due: on all cores of a node at the same moment, and on the first core a little later,
    /// when the others have submitted theirs.
    pub(in crate::core) fn heartbeat_after(&self, now: Instant) -> Instant {
        let interval = u64::try_from(self.cx.config.heartbeat_interval.as_nanos()).unwrap_or(u64::MAX).max(1);
        let late = if self.is_multiplexer() && self.cx.config.cores > 1 { interval / 16 } else { 0 };
        Instant((now.0.saturating_sub(late) / interval + 1).saturating_mul(interval).saturating_add(late))
    }

    /// Hands this core's heartbeats of an interval to the first core.
    pub(super) fn submit_heartbeats(&mut self, parts: Vec<HeartbeatPart>) {
        self.advance_mark();
        if self.is_multiplexer() {
            self.heartbeats.submitted.extend(parts);
        } else if !parts.is_empty() {
            self.cx.outputs.push_back(Output::Aggregate { core: MULTIPLEXER, aggregate: Aggregate::Said(parts) });
        }
    }

    /// Whether the first core is alive and sends this core's heartbeats. Counted in this core's own intervals, so that
    /// a stall of this core is not taken for one of the first.
    pub(super) fn is_multiplexed(&self) -> bool {
        let interval = self.cx.config.heartbeat_interval;
        let patience = (self.cx.settings.election_timeout_min * 2 / 5).max(interval * 3);
        self.is_multiplexer() || interval.saturating_mul(self.heartbeats.unmultiplexed) < patience
    }

    /// Sends one frame to each peer node, with the heartbeats that all cores have submitted.
    pub(in crate::core) fn flush_heartbeats(&mut self) {
        if self.is_multiplexer() {
            let others = (0..self.cx.config.cores).map(CoreId).filter(|core| *core != MULTIPLEXER);
            self.cx.outputs.extend(others.map(|core| Output::Aggregate { core, aggregate: Aggregate::Carried }));
        }
        let mut by_node = BTreeMap::<_, Vec<HeartbeatPart>>::new();
        for part in self.heartbeats.submitted.drain(..) {
            by_node.entry(part.node).or_default().push(part);
        }
        for (node, parts) in by_node {
            self.links.send_heartbeats_to(node, self.log_mark(), &parts);
        }
    }

    pub(in crate::core) fn handle_aggregate(&mut self, now: Instant, aggregate: Aggregate) {
        match aggregate {
            Aggregate::Said(parts) => self.heartbeats.submitted.extend(parts),
            Aggregate::Heard { link, from, parts, mark, .. } => {
                self.note_mark(from.node, mark);
                self.receive_heartbeats(now, link, from, parts);
            }
            Aggregate::Carried => self.heartbeats.unmultiplexed = 0,
            Aggregate::Wrote(batches) => self.note_other_log(batches),
        }
    }

    /// Dispatches the heartbeats in a peer node's frame to the cores that they are for.
    pub(in crate::core) fn dispatch_heartbeats(
        &mut self,
        now: Instant,
        link: LinkId,
        from: Sender,
        frame: &Frame<'_>,
    ) -> Result<(), LinkError> {
        if frame.kind != FrameKind::Heartbeats {
            return Err(LinkError::OutOfPlace(frame.kind));
        }
        let mark = LogMark::decode(frame.payload);
        self.note_mark(from.node, mark);
        let mut by_core = BTreeMap::<CoreId, Vec<HeartbeatPart>>::new();
        for part in HeartbeatPart::read_all(from.node, frame.body)? {
            by_core.entry(part.to).or_default().push(part);
        }
        for (core, parts) in by_core {
            if core == self.cx.config.core {
                self.receive_heartbeats(now, link, from, parts);
            } else if core.0 < self.cx.config.cores {
                let aggregate = Aggregate::Heard { link, from, parts, mark, at: now };
                self.cx.outputs.push_back(Output::Aggregate { core, aggregate });
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::testing::TestHost;

    #[test]
    fn each_core_of_a_node_gets_what_is_meant_for_it() {
        let (mut sender, mut host) = (TestHost::new(), TestHost::with(|config| config.cores = 2));
        sender.connect(2);
        let now = sender.cx.now;
        sender.send_heartbeats(now);
        let said = std::mem::take(&mut sender.heartbeats.submitted).remove(0);
        let mut body = Vec::new();
        for to in [1, 9, 1] {
            HeartbeatPart { to: CoreId(to), ..said.clone() }.write(&mut body);
        }
        let from = Sender { node: said.node, keeps_promises: true };
        let frame = Frame { kind: FrameKind::Heartbeats, payload: &[], body: &body };
        host.dispatch_heartbeats(now, LinkId::accepted(1), from, &frame).expect("it can be read");
        let outputs = host.deliver();
        let [Output::Aggregate { core: CoreId(1), aggregate: Aggregate::Heard { parts, .. } }] = &outputs[..] else {
            panic!("{outputs:?}");
        };
        assert_eq!(parts.len(), 2);
    }

    #[test]
    fn a_core_speaks_for_itself_when_the_first_one_stands_still() {
        let mut host = TestHost::with(|config| (config.core, config.cores) = (CoreId(1), 2));
        let timeout = host.cx.settings.election_timeout_min;
        let began = host.cx.now;
        while host.is_multiplexed() {
            let interval = host.cx.config.heartbeat_interval;
            let now = host.pass(interval);
            host.send_heartbeats(now);
        }
        assert!(host.cx.now.since(began) < timeout, "its followers would miss it");
        let now = host.cx.now;
        host.handle_aggregate(now, Aggregate::Carried);
        assert!(host.is_multiplexed());
    }
}
