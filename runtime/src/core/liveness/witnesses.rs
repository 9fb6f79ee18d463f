//! How a leader learns which followers are witnesses, so that it does not transfer leadership to them. A witness identifies
//! itself when it agrees to coalescing. That misses groups that are never idle and leaders that transfer leadership immediately.
//! So a witness also identifies itself in response to a leader's first entry and to each individual heartbeat.
//!
//! Safety must not depend on this information. A witness that receives leadership transfers it back.

use super::Liveness;
use crate::core::ids::CoreId;
use crate::core::transport::accepted::RemoteCore;
use crate::wire::{CoreHeartbeat, FrameKind};
use raftyard_raft::{Body, EntryKind, GroupId, Message, NodeId};

/// Maximum number of witnessed groups that one frame lists.
pub(super) const WITNESSED_MAX: usize = 1 << 14;

impl Liveness<'_> {
    /// Identifies this replica as a witness to the sender of `message`, if the kind of message calls for it.
    pub(in crate::core) fn identify_as_witness(&mut self, remote: RemoteCore, message: &Message<'_>) {
        let due = match message.body {
            Body::Heartbeat { .. } => true,
            // A failed replica probes its peers with this message. It must not expect a witness to re-replicate it.
            Body::PreVote { last, .. } => last.index.0 == 0,
            Body::Append { entries: (left, right), .. } => {
                left.iter().chain(right).any(|entry| entry.kind == EntryKind::Empty)
            }
            _ => false,
        };
        if due {
            self.announce_witness(remote.from.node, remote.core, message.group);
        }
    }

    /// Queues a notice to a leader's core that this node is a witness of `group`. The notice is sent at the end of the turn.
    pub(super) fn announce_witness(&mut self, node: NodeId, core: CoreId, group: GroupId) {
        self.heartbeats.witnessed.entry((node, core)).or_default().push(group);
    }

    /// Sends the queued notices as agreements that belong to no pairing, so that versions without witnesses ignore them.
    pub(super) fn send_witnessed(&mut self) {
        while let Some(((node, core), groups)) = self.heartbeats.witnessed.pop_first() {
            let body = CoreHeartbeat::default().encode();
            for groups in groups.chunks(WITNESSED_MAX) {
                let payload: Vec<u8> = groups.iter().flat_map(|group| group.0.to_le_bytes()).collect();
                self.links.send_to_core(node, core, FrameKind::CoalesceAnswer, &payload, &body);
            }
        }
    }

    /// Records that `node` is a witness of the groups listed in the payload of an agreement.
    pub(super) fn note_witnessed(&mut self, node: NodeId, payload: &[u8]) {
        for group in payload.as_chunks().0 {
            let Some(&row) = self.replicas.index.get(&GroupId(u64::from_le_bytes(*group))) else { continue };
            let replica = &mut self.replicas[row];
            replica.note_witness(node);
            let (group, members) = (replica.raft.group(), replica.raft.configuration());
            let index = members.member_on(node).and_then(|member| members.member_index(member.replica));
            if let Some(index) = index.filter(|_| !replica.runs())
                && let Some(failing) = self.replicas.failing.get_mut(&group)
            {
                failing.witnesses |= 1 << index;
            }
        }
    }
}
