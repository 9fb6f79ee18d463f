//! Heartbeat multiplexing. The first core of a node exchanges the heartbeats of all the node's cores with the first core of each
//! peer. It sends one frame per peer node per interval, over a dedicated connection. The other cores submit their heartbeats to
//! the first core, which also dispatches incoming heartbeats to them.
//!
//! The first core keeps multiplexing after its own log has failed, because the leaders on the other cores depend on it. It must
//! never respond on behalf of another core. Only a core that is itself making progress may renew the promises that followers give
//! and leaders rely on.
//!
//! In each interval the first core notifies the other cores that it is alive. If it stalls, for example in a slow state machine,
//! their leaders switch to individual heartbeats over the message connections before the followers time out.

use super::Liveness;
use crate::core::ids::{CoreId, LinkId, MULTIPLEXER};
use crate::core::port::{Aggregate, Output};
use crate::core::transport::error::LinkError;
use crate::wire::{Frame, FrameKind, HeartbeatPart};
use raftyard_raft::{Instant, Sender};
use raftyard_storage::incarnations::LogMark;

impl Liveness<'_> {
    /// Hands this core's heartbeats of an interval to the first core.
    pub(in crate::core) fn submit_heartbeats(&mut self, parts: Vec<HeartbeatPart>) {
        if self.cx.is_multiplexer() {
            self.heartbeats.submitted.extend(parts);
        } else if !parts.is_empty() {
            self.cx.outputs.push_back(Output::Aggregate { core: MULTIPLEXER, aggregate: Aggregate::Submitted(parts) });
        }
    }

    /// Whether the first core is alive and sending this core's heartbeats. The timeout is counted in this core's own intervals,
    /// so that a stall of this core is not mistaken for a stall of the first core.
    pub(super) fn is_multiplexed(&self) -> bool {
        let interval = self.cx.config.heartbeat_interval;
        let patience = (self.cx.settings.election_timeout_min * 2 / 5).max(interval * 3);
        self.cx.is_multiplexer() || interval.saturating_mul(self.heartbeats.unmultiplexed) < patience
    }

    /// Sends one frame to each peer node, with the heartbeats that all cores have submitted.
    pub(in crate::core) fn send_submitted(&mut self, mark: LogMark) {
        if self.cx.is_multiplexer() {
            let others = (0..self.cx.config.cores).map(CoreId).filter(|core| *core != MULTIPLEXER);
            self.cx.outputs.extend(others.map(|core| Output::Aggregate { core, aggregate: Aggregate::Carried }));
        }

        // The sort is stable, so two heartbeats of one pairing keep their order.
        let submitted = &mut self.heartbeats.submitted;
        if !submitted.is_sorted_by_key(|part| part.node) {
            submitted.sort_by_cached_key(|part| part.node);
        }

        for parts in submitted.chunk_by(|one, next| one.node == next.node) {
            self.links.send_heartbeats_to(parts[0].node, mark, parts);
        }
        submitted.clear();
    }

    /// On the first core: takes the heartbeats that another core has submitted.
    pub(in crate::core) fn take_submitted(&mut self, parts: Vec<HeartbeatPart>) {
        self.heartbeats.submitted.extend(parts);
    }

    /// Notes that the first core is alive.
    pub(in crate::core) fn note_multiplexer_alive(&mut self) {
        self.heartbeats.unmultiplexed = 0;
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
        self.links.note_mark(from.node, mark);

        let mut received = HeartbeatPart::read_all(from.node, frame.body)?;
        if !received.is_sorted_by_key(|part| part.to) {
            received.sort_by_cached_key(|part| part.to);
        }

        while let Some(core) = received.last().map(|part| part.to) {
            let parts = match received.partition_point(|part| part.to < core) {
                0 => std::mem::take(&mut received),
                first => received.split_off(first),
            };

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
    fn heartbeats_are_dispatched_to_their_destination_core() {
        let (mut sender, mut host) = (TestHost::new(), TestHost::with(|config| config.cores = 2));
        sender.connect(2);
        let now = sender.cx.now;
        sender.send_heartbeats(now);
        let said = std::mem::take(&mut sender.replicas.heartbeats.submitted).remove(0);
        let mut body = Vec::new();
        for to in [1, 9, 1] {
            HeartbeatPart { to: CoreId(to), ..said.clone() }.write(&mut body);
        }
        let from = Sender { node: said.node, keeps_promises: true };
        let frame = Frame { kind: FrameKind::Heartbeats, payload: &[], body: &body };
        host.liveness().dispatch_heartbeats(now, LinkId::accepted(1), from, &frame).expect("the frame is well-formed");
        let outputs = host.deliver();
        let [Output::Aggregate { core: CoreId(1), aggregate: Aggregate::Heard { parts, .. } }] = &outputs[..] else {
            panic!("{outputs:?}");
        };
        assert_eq!(parts.len(), 2);
    }

    #[test]
    fn core_stops_relying_on_a_stalled_first_core() {
        let mut host = TestHost::with(|config| (config.core, config.cores) = (CoreId(1), 2));
        let timeout = host.cx.settings.election_timeout_min;
        let began = host.cx.now;
        while host.liveness().is_multiplexed() {
            let interval = host.cx.config.heartbeat_interval;
            let now = host.pass(interval);
            host.send_heartbeats(now);
        }
        assert!(host.cx.now.since(began) < timeout, "the followers would time out");
        host.handle_aggregate(Aggregate::Carried);
        assert!(host.liveness().is_multiplexed());
    }
}
