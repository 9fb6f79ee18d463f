//! Members whose node is chosen after they have entered a configuration.
//!
//! A host may run one node per disk, and learn the disk of a replica only after the group has added that replica. The
//! configuration then lists the member on a [placeholder](NodeId::placeholder), and each replica later *binds* the
//! member to a node. A group without placeholders is not affected.
//!
//! # Safety argument
//!
//! Votes, acknowledgements and quorums count replica ids, and a binding changes none of them. A member's node only
//! selects where messages go, and from where they are accepted. No node sends as a placeholder, so an unbound member is
//! like a member whose messages are lost. Replicas may therefore bind at different times, and forget a binding when
//! they restart.
//!
//! Raft also needs each replica id to belong to one log. A bound member is never bound again, and the caller must
//! choose the same node on every replica and after every restart.

use crate::configuration::Configuration;
use crate::raft::Raft;
use crate::types::{Member, NodeId};
use alloc::sync::Arc;

/// The upper half of every placeholder.
const PLACEHOLDER_PREFIX: u64 = 0x7d10_0000;

impl NodeId {
    /// Returns the id that stands for all nodes with the same lower 32 bits, in a member whose node is not known yet.
    #[must_use]
    pub const fn placeholder(self) -> NodeId {
        NodeId(PLACEHOLDER_PREFIX << 32 | self.0 & 0xffff_ffff)
    }

    /// Returns whether this id is a [placeholder](NodeId::placeholder).
    #[must_use]
    pub const fn is_placeholder(self) -> bool {
        self.0 >> 32 == PLACEHOLDER_PREFIX
    }
}

impl Raft {
    /// Moves a member from the [placeholder](NodeId::placeholder) of `member.node` to that node. The call has no effect
    /// on any other member, or if the node already has a member.
    ///
    /// The binding is not persisted. Always bind a replica to the same node, because a second node would vote again.
    pub fn bind(&mut self, member: Member) {
        let former = self.rare.iter_mut().flat_map(|rare| &mut rare.former).map(|(_, configuration)| configuration);

        for configuration in former.chain([&mut self.configuration]) {
            bind_in(configuration, member);
        }
    }

    /// Repeats the current bindings in the next configuration, whose author may not have known them.
    pub(crate) fn keep_bindings(&self, next: &mut Arc<Configuration>) {
        for &member in self.configuration.members() {
            bind_in(next, member);
        }
    }
}

fn bind_in(configuration: &mut Arc<Configuration>, member: Member) {
    let is_unbound = configuration.node_of(member.replica) == Some(member.node.placeholder());

    if is_unbound && member.node.0 != 0 && configuration.member_on(member.node).is_none() {
        Arc::make_mut(configuration).set_node(member);
    }
}
