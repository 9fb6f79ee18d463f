//! The peer of a single node, whose part the test plays.

use super::frames;
use super::single_core::SingleCore;
use raftyard_raft::ReplicaId;
use raftyard_runtime::core::port::{Input, LinkId};
use raftyard_runtime::wire::Purpose;

/// The result of a core's attempts to connect to the scripted peer.
#[derive(Clone, Copy)]
pub(crate) enum DialResponse {
    Accept,
    Reject,
    /// The attempt stays pending.
    Ignore,
}

/// Records what the node does with its connections.
pub(crate) struct ScriptedPeer {
    pub(crate) dial_response: DialResponse,
    /// The connections that the node has dialled and the peer has accepted.
    pub(crate) dialled: Vec<LinkId>,
    /// The connections that the node has closed.
    pub(crate) closed: Vec<LinkId>,
    /// The buffers that the node has sent.
    pub(crate) received: Vec<Vec<u8>>,
}

impl ScriptedPeer {
    pub(super) fn new(dial_response: DialResponse) -> ScriptedPeer {
        ScriptedPeer { dial_response, dialled: Vec::new(), closed: Vec::new(), received: Vec::new() }
    }

    /// Returns the input for the core that dialled.
    pub(super) fn handle_dial(&mut self, link: LinkId) -> Option<Input<'static>> {
        match self.dial_response {
            DialResponse::Accept => {
                self.dialled.push(link);
                Some(Input::LinkUp(link))
            }
            DialResponse::Reject => Some(Input::LinkDown(link)),
            DialResponse::Ignore => None,
        }
    }
}

/// The leader of group 1 in term 5. It runs on node 2 and has a snapshot up to index 70.
pub(crate) struct ScriptedLeader {
    pub(crate) link: LinkId,
    /// The replica that the leader sends to. The leader's configuration has replica 1 on that node.
    pub(crate) to: ReplicaId,
}

impl ScriptedLeader {
    /// The contents of the snapshot.
    pub(crate) const SNAPSHOT: &[u8] = b"one\ntwo\nthree";

    pub(crate) fn connect(sim: &mut SingleCore) -> ScriptedLeader {
        ScriptedLeader { link: sim.connect_peer(Purpose::Snapshots), to: ReplicaId(1) }
    }

    /// Sends the whole snapshot, in two chunks.
    pub(crate) fn send_snapshot(&self, sim: &mut SingleCore) {
        self.send_begin(sim);
        self.send_chunk(sim, 0, &Self::SNAPSHOT[..5]);
        self.send_chunk(sim, 5, &Self::SNAPSHOT[5..]);
        self.send_end(sim, crc32c::crc32c(Self::SNAPSHOT));
    }

    pub(crate) fn send_begin(&self, sim: &mut SingleCore) {
        sim.receive(self.link, &frames::snapshot_begin(self.to));
    }

    pub(crate) fn send_chunk(&self, sim: &mut SingleCore, offset: u64, data: &[u8]) {
        sim.receive(self.link, &frames::snapshot_chunk(offset, data));
    }

    pub(crate) fn send_end(&self, sim: &mut SingleCore, checksum: u32) {
        sim.receive(self.link, &frames::snapshot_end(Self::SNAPSHOT.len(), checksum));
    }
}
