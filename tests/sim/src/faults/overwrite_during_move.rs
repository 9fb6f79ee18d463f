//! Moves a group while its log changes. A new leader's entries overwrite some of a follower's entries after those have been
//! copied to the target core.

use crate::network::find_message;
use crate::world::{Event, World};
use raftyard_raft::{Body, GroupId, Message};
use raftyard_runtime::core::port::Input;
use raftyard_runtime::request::Request;
use std::time::Duration;

/// A frame that is held back until most of a group is copied.
#[derive(Debug)]
pub(crate) struct HeldAppend {
    node: usize,
    core: usize,
    /// The number of messages that the group's core has sent to other cores since.
    messages_sent: u32,
    connection: usize,
    side: usize,
    bytes: Vec<u8>,
}

/// The source core first announces the group and then sends its log, which takes this many messages.
const COPY_MESSAGES: u32 = 2;
/// Maximum time that a frame is held back, in case the move is rejected.
const HOLD_MAX: Duration = Duration::from_millis(10);

impl World {
    /// If the frame would overwrite entries on its receiver, sometimes starts a move of that group and holds the frame back.
    /// Returns whether it did.
    pub(crate) fn move_before_replacement(&mut self, connection: usize, side: usize, frame: &[u8]) -> bool {
        let end = self.net.connections[connection].ends[side];
        let several = self.nodes[end.node].options.cores > 1;
        if !self.in_storm || !several || !self.is_running(end.node, end.incarnation) {
            return false;
        }
        let Some(group) = self.replaced_in(end.node, frame) else { return false };
        if !self.rng.chance(80) || !self.move_group(end.node, group) {
            return false;
        }
        let bytes = frame.to_vec();
        // The frame is delivered even if the copy is late or never happens.
        self.after(HOLD_MAX, Event::LateFrame { connection, side, bytes: bytes.clone() });
        let (node, core) = (end.node, end.core);
        self.held_append = Some(HeldAppend { node, core, messages_sent: 0, connection, side, bytes });
        true
    }

    /// Called when a core sends a message to another core. Delivers the held frame once the log has been copied.
    pub(crate) fn deliver_held_append(&mut self, node: usize, core: usize, request: &Request) {
        let Some(held) = &mut self.held_append else { return };
        if (held.node, held.core) != (node, core) || !matches!(request, Request::Core(_)) {
            return;
        }
        held.messages_sent += 1;
        if held.messages_sent == COPY_MESSAGES {
            self.coverage.record("overwrite during a move");
            let HeldAppend { connection, side, bytes, .. } = self.held_append.take().expect("checked above");
            self.deliver_to_end(connection, side, |link| Input::Bytes { link, bytes: &bytes });
        }
    }

    /// Returns a group for which the frame contains entries that conflict with the node's log.
    fn replaced_in(&self, node: usize, frame: &[u8]) -> Option<GroupId> {
        let cores = self.nodes[node].core.as_ref()?;
        find_message(frame, |&Message { group, term, body, .. }| {
            let Body::Append { entries, .. } = body else { return None };
            let raft = cores.replica(group).filter(|raft| raft.term() <= term)?;
            let mut entries = entries.0.iter().chain(entries.1);
            entries.any(|entry| raft.entry_term(entry.index).is_some_and(|known| known != entry.term)).then_some(group)
        })
    }
}
