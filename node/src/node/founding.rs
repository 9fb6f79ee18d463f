//! Creating or joining a group without replica ids.

use crate::delivery::pending::Pending;
use crate::errors::{CallError, NoReply, Unavailable};
use crate::requests::CreateOrJoinGroup;
use crate::{GroupId, Node, NodeId};
use asyncband::oneshot;
use raftyard_runtime::founding::{Presence, ask_presence, create_or_join};
use std::sync::Arc;

/// # Groups without replica ids
impl Node {
    /// Gives this node a replica of a group, whether the group is new or exists on other nodes. The result resolves when the
    /// replica is durable, or at once if this node already has a replica, even a closed one.
    ///
    /// `nodes` lists this node and the group's other nodes, in any order. This node asks them about the group, and waits about one
    /// second for those that do not reply. They must be running, but need not have made this call.
    ///
    /// - If one of them has the group, this node joins it. Unless this node is an initial member, add it with
    ///   [`change_membership`](crate::GroupHandle::change_membership) before or after this call.
    /// - If every one of `nodes` replies that it has never had the group, this node creates it. All `nodes` are
    ///   voters, with the replica ids 1, 2, 3 and so on in ascending order of their node ids. Only this case uses `preferred_leader`.
    /// - If all `nodes` have removed the group, this node creates it again, with higher replica ids. A node that has
    ///   already made this call, and whose empty replica waits for the removed group, becomes an initial member too.
    ///
    /// A majority is not enough to create a group, because a node that does not reply may be the one that has it. Nodes
    /// that are new or have lost their disks therefore never create a second group.
    ///
    /// # Errors
    /// If the replies allow no decision, the error [is retryable](crate::errors::CreateOrJoinError::is_retryable). Repeat the call
    /// after a short pause.
    ///
    /// # Examples
    ///
    /// ```
    /// # use raftyard::*;
    /// # use raftyard_testkit::doc_examples as example;
    /// # let (_cluster, node) = example::node();
    /// node.create_or_join_group(GroupId(7), vec![node.id()], None).wait()?;
    /// assert_eq!(node.group(GroupId(7)).status().wait()?.replica, ReplicaId(1));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn create_or_join_group(
        &self,
        group: GroupId,
        nodes: Vec<NodeId>,
        preferred_leader: Option<NodeId>,
    ) -> CreateOrJoinGroup {
        let (reply, receiver) = oneshot::channel();
        create_or_join(Arc::clone(self.router()), self.id(), group, nodes, preferred_leader, reply);
        Pending::sent(receiver, || Err(Unavailable::Stopped.into()))
    }

    /// Asks another node what it knows of a group. This is not part of the supported API.
    #[doc(hidden)]
    pub fn presence_on(&self, node: NodeId, group: GroupId) -> Pending<Result<Presence, CallError>> {
        let (reply, receiver) = oneshot::channel();
        ask_presence(self.router(), group, node, move |report| drop(reply.send(report)));
        Pending::sent(receiver, || Err(NoReply::Stopped.into()))
    }
}
