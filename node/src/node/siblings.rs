//! Several nodes in one process that share a port, such as one node per disk.

use crate::delivery::send_request;
use crate::requests::BindMember;
use crate::{GroupId, Member, Node};
use raftyard_runtime::core::port::CoreId;
use raftyard_runtime::request::Request;
use std::net::TcpStream;

/// # One node per disk
impl Node {
    /// Passes a peer's connection to a core of a node with an
    /// [`external_listener`](crate::NodeBuilder::external_listener). You may have peeked at the connection, but must
    /// not have read from it. Core 0 passes a connection on to the core that the peer has dialled. The connection
    /// is closed if the core does not exist or has stopped.
    pub fn accept(&self, core: CoreId, connection: TcpStream) {
        if core.0 < self.router().count() {
            drop(self.router().mailbox(core).post(Request::Accept(connection.into())));
        }
    }

    /// Tells this node's replica of a group which node hosts a member that is listed on a
    /// [placeholder](crate::NodeId::placeholder). Until then, the replica treats that member as down. The call has no
    /// effect unless the member is on the placeholder of `member.node`.
    ///
    /// Store the binding durably first, and repeat the call whenever the group's status shows the placeholder again.
    /// **Binding one replica id to two nodes can lose acknowledged writes,** because each of the nodes would vote.
    ///
    /// # Errors
    /// Returns an error if the group is not running on this node.
    pub fn bind_member(&self, group: GroupId, member: Member) -> BindMember {
        send_request(self.router().mailbox_of(group), |reply| Request::BindMember { group, member, reply })
    }
}
