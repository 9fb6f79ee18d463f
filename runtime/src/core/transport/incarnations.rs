//! Detects peers that run on an older copy of their data directory, such as a virtual machine that was restored from
//! last week's backup.
//!
//! Such a node has unknowingly lost everything that it acknowledged since the copy was made, including votes. To detect this,
//! each incarnation (start) of a node has a random name and a number higher than all earlier numbers. The number is on disk
//! before the node contacts a peer ([`raftyard_storage::incarnations`]). A core records the name and the number, as it does the store
//! id, after it has [confirmed](super::confirmation) that node and before it accepts its messages. It also shares them
//! with the other cores of its own node. A core whose disk has no space for the record accepts the node
//! [provisionally](super::provisional).
//!
//! A peer that later connects with a lower number, or with a different name for the recorded incarnation, is rejected with that
//! reason. The peer records the rejection and stops. On its next start it discards all replicas that it shares with other nodes
//! ([`raftyard_storage::redistribute::forget`]), and their leaders replace them (`recreation`).
//!
//! A copy of a running node contains that node's latest incarnation, so it is detected through the first core's log instead
//! ([`LogMark`]). Heartbeats report how far that log is durable, and the handshake reports where the log ended at startup. A
//! durable batch survives every crash, so this check rejects only nodes that have lost writes. While only other cores are
//! writing, the first core writes a small batch with each heartbeat.
//!
//! **The following cases are not detected:**
//!
//! - A copy of a running node, if the node has written only a few batches since the copy, or wrote only during its last second,
//!   or if all its peers restarted after their last contact with it.
//! - Starts on a full disk on which every write needs new space (btrfs, or ext4 with data journaling). Such starts have no
//!   number.
//! - A copy that was started [`BootIds::MAX`](raftyard_storage::incarnations::BootIds) times before it connects to a node that has seen a
//!   later incarnation.
//!
//! A group whose only replica was on the node when the copy was made is kept, even if other nodes joined it later, because its
//! data may exist on no other node.

use super::Links;
use super::confirmation::Process;
use super::peers::Peer;
use super::provisional::UNRECORDED;
use crate::core::context::Context;
use crate::core::ids::CoreId;
use crate::core::port::Output;
use crate::request::Request;
use crate::wire::{Introduction, Refusal};
use raftyard_raft::NodeId;
use raftyard_storage::incarnations::{Incarnation, Lineage, LogMark};
use raftyard_storage::wal::{BatchSeq, Wal};

impl Links {
    pub(in crate::core) fn note_mark(&mut self, node: NodeId, mark: LogMark) {
        if let Some(peer) = self.peers.get_mut(&node) {
            peer.mark = peer.mark.max(mark);
        }
    }

    /// Compares a peer's process with the data directory, the incarnation and the log mark that this core knows for its
    /// node.
    pub(in crate::core) fn compare_with_record(
        &self,
        node: NodeId,
        process: Process,
        introduction: Introduction,
    ) -> Result<(), Refusal> {
        let lineage = introduction.of(process.boot);
        self.check_identity(node, process.store, lineage)?;

        let found = LogMark { start: introduction.start, batch: introduction.opened_at };
        let is_behind =
            |peer: &Peer| peer.store.is_some_and(|(known, _)| known == process.store) && found.lacks(peer.mark);
        if self.peers.get(&node).is_some_and(is_behind) {
            return Err(Refusal::Outdated(found.start));
        }
        Ok(())
    }

    /// If a node runs on an older copy of its data directory, returns the highest start number to which that applies.
    pub(super) fn outdated(&self, node: NodeId, lineage: Option<Lineage>) -> Option<u64> {
        let (seen, _) = self.peers.get(&node)?.start?;
        let lineage = lineage?;
        lineage.lacks(seen).then_some(seen.number.max(lineage.start.number))
    }

    /// Records a node's incarnation unless it is already recorded. Returns the batch that holds the record, or `None` if the
    /// current batch has no space.
    pub(super) fn record_incarnation(&mut self, wal: &mut Wal, node: NodeId, start: Incarnation) -> Option<BatchSeq> {
        // The record must not overwrite the record of a retired node with a large id.
        let record = start.record(node).filter(|(id, _)| !self.retired.contains(*id));
        let Some((id, store)) = record else { return Some(BatchSeq(0)) };
        let peer = self.peers.get_mut(&node)?;
        if let Some((seen, seq)) = peer.start
            && seen == start
            && seq != UNRECORDED
        {
            return Some(seq);
        }
        if !wal.has_room_for(0) {
            return None;
        }
        let seq = wal.record_peer(id, store);
        peer.start = Some((start, seq));
        Some(seq)
    }
}

/// Shares a peer's incarnation with the other cores of this node. The peer may be restored from a copy before it connects to
/// them.
pub(super) fn share_incarnation(cx: &mut Context, node: NodeId, lineage: Lineage) {
    for core in (0..cx.config.cores).map(CoreId).filter(|core| *core != cx.config.core) {
        cx.outputs.push_back(Output::ToCore { core, mail: Request::Met { node, lineage: Box::new(lineage) } });
    }
}

impl Links {
    /// Records a peer's incarnation that another core of this node has seen.
    pub(in crate::core) fn learn_incarnation(
        &mut self,
        cx: &mut Context,
        wal: &mut Wal,
        node: NodeId,
        lineage: Lineage,
    ) {
        // This core may have forgotten the node while that node was down.
        self.add_peer_if_known(cx, node);
        if self.outdated(node, Some(lineage)).is_none() {
            // If the batch has no space, the incarnation is recorded when the peer connects to this core.
            self.record_incarnation(wal, node, lineage.start);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::ids::LinkId;
    use crate::core::log::mark::MARK_LAG;
    use crate::core::testing::TestHost;
    use crate::core::transport::handshake::PeerCheck;
    use raftyard_storage::incarnations::BootIds;
    use raftyard_storage::wal::StoreId;

    fn handshake(host: &mut TestHost, number: u64, boot: u64) -> PeerCheck {
        let lineage = Lineage::new(number, boot, BootIds::UNKNOWN);
        host.parts.links.identify(
            &mut host.parts.cx,
            &mut host.parts.log,
            NodeId(2),
            StoreId(5),
            lineage,
            LinkId::accepted(1),
        )
    }

    #[test]
    fn older_copy_of_a_directory_is_rejected_with_the_recorded_incarnation() {
        let mut host = TestHost::new();
        handshake(&mut host, 7, 70);
        assert!(matches!(handshake(&mut host, 6, 60), PeerCheck::Refused(Refusal::Outdated(7))));
        assert!(
            matches!(handshake(&mut host, 7, 71), PeerCheck::Refused(Refusal::Outdated(7))),
            "a copy that was started in its place"
        );
        assert!(!matches!(handshake(&mut host, 8, 80), PeerCheck::Refused(_)));
        assert!(matches!(handshake(&mut host, 7, 70), PeerCheck::Refused(Refusal::Outdated(8))));
    }

    #[test]
    fn log_mark_advances_with_other_cores_logs_and_then_stops() {
        let mut host = TestHost::new();
        handshake(&mut host, 7, 70);
        let beat = |host: &mut TestHost| {
            for _ in 0..3 * MARK_LAG {
                host.parts.log.advance_mark(&mut host.parts.cx);
                host.write();
            }
            host.log.wal.last_stable()
        };
        let copied = beat(&mut host);
        host.log.note_other_log(100);
        let grown = beat(&mut host);
        assert!(host.parts.log.mark(&host.parts.cx).batch > copied);
        assert_eq!(beat(&mut host), grown);
    }

    #[test]
    fn peer_incarnation_is_shared_with_all_cores() {
        let mut host = TestHost::with(|config| config.cores = 3);
        handshake(&mut host, 7, 70);
        let told: Vec<_> = host
            .deliver()
            .into_iter()
            .map(|output| match output {
                Output::ToCore { core, mail: Request::Met { node, lineage } } => (core, node, *lineage),
                other => panic!("{other:?}"),
            })
            .collect();
        assert_eq!(told.iter().map(|(core, ..)| core.0).collect::<Vec<_>>(), [1, 2]);
        let mut other = TestHost::new();
        other.parts.links.learn_incarnation(&mut other.parts.cx, &mut other.parts.log.wal, told[0].1, told[0].2);
        assert!(matches!(handshake(&mut other, 6, 60), PeerCheck::Refused(Refusal::Outdated(7))));
    }
}
