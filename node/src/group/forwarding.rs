//! Proposals and reads that this node forwards to another node.

use crate::requests::{ForwardProposal, ForwardRead};
use crate::{Bytes, GroupHandle, NodeId, ReadMode};
use raftyard_runtime::call::{ForwardError, NoReply, Target};
use raftyard_runtime::request::Request;

/// # Requests from any node
impl GroupHandle {
    /// Proposes a command on the group's leader, which may be this node or another node.
    ///
    /// This node must have a replica of the group, because the replica knows the leader. Otherwise, use
    /// [`propose_on`](GroupHandle::propose_on). The result resolves when the **leader** has applied the command. This node's
    /// replica may apply it later.
    ///
    /// The command is sent immediately and at most once. Commands that are in flight together may be applied in any order.
    ///
    /// # Errors
    /// If [`is_retryable`](crate::errors::ForwardError::is_retryable) returns true, the command was not applied and you can
    /// propose it again. [`ForwardError::NoReply`](crate::errors::ForwardError::NoReply) and a
    /// [`ProposeError::Unknown`](crate::errors::ProposeError::Unknown) from the leader mean that the command may have
    /// been applied. Use [`SessionClient::forwarding`](crate::sessions::SessionClient::forwarding) to retry safely in
    /// those cases.
    ///
    /// # Examples
    ///
    /// ```
    /// # use raftyard::*;
    /// # use raftyard_testkit::doc_examples as example;
    /// # let (_cluster, node) = example::leader();
    /// # let group = node.group(GroupId(1));
    /// let applied = loop {
    ///     match group.propose_on_leader("increment").wait() {
    ///         Err(error) if error.is_retryable() => {
    ///             std::thread::sleep(error.retry_after().unwrap_or(std::time::Duration::from_millis(20)));
    ///         }
    ///         result => break result?,
    ///     }
    /// };
    /// assert_eq!(applied.response, "1");
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn propose_on_leader(&self, command: impl Into<Bytes>) -> ForwardProposal {
        self.forward_proposal(Target::Leader, command.into())
    }

    /// Proposes a command on `node`, like [`propose_on_leader`](GroupHandle::propose_on_leader). This node does not need a
    /// replica of the group.
    ///
    /// # Errors
    /// `node` never forwards the command further. If it is not the leader, the error's
    /// [`leader`](crate::errors::ForwardError::leader) names the node to try next.
    ///
    /// # Examples
    ///
    /// ```
    /// # use raftyard::*;
    /// # use raftyard_testkit::doc_examples as example;
    /// # let (cluster, _node_1) = example::leader();
    /// # let node_2 = example::open(&cluster, NodeId(2));
    /// // The group's only replica is on node 1.
    /// let applied = node_2.group(GroupId(1)).propose_on(NodeId(1), "increment").wait()?;
    /// assert_eq!(applied.response, "1");
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn propose_on(&self, node: NodeId, command: impl Into<Bytes>) -> ForwardProposal {
        self.forward_proposal(Target::Node(node), command.into())
    }

    /// Performs a linearizable [`read`](GroupHandle::read) on the group's leader, which may be this node or another node.
    ///
    /// This node must have a replica of the group, which may be a witness. Otherwise, use [`read_on`](GroupHandle::read_on).
    ///
    /// # Errors
    /// It is always safe to retry a read. The response must not be larger than the leader's `entry_bytes_max`.
    ///
    /// # Examples
    ///
    /// ```
    /// # use raftyard::*;
    /// # use raftyard_testkit::doc_examples as example;
    /// # let (_cluster, node) = example::leader();
    /// # let group = node.group(GroupId(1));
    /// group.propose_on_leader("increment").wait()?;
    /// assert_eq!(group.read_on_leader(ReadMode::Index, "count").wait()?.response, "1");
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn read_on_leader(&self, mode: ReadMode, query: impl Into<Bytes>) -> ForwardRead {
        self.forward_read(Target::Leader, mode, query.into())
    }

    /// Performs a linearizable [`read`](GroupHandle::read) on `node`. This node does not need a replica of the group.
    ///
    /// # Errors
    /// `node` must be the leader, unless `mode` is [`ReadMode::Follower`]. If it is not, the error's
    /// [`leader`](crate::errors::ForwardError::leader) names the node to try next.
    pub fn read_on(&self, node: NodeId, mode: ReadMode, query: impl Into<Bytes>) -> ForwardRead {
        self.forward_read(Target::Node(node), mode, query.into())
    }

    fn forward_proposal(&self, target: Target, command: Bytes) -> ForwardProposal {
        let group = self.id();
        self.send_or(|| timed_out(target), |reply| Request::forward_proposal(group, target, command, reply))
    }

    fn forward_read(&self, target: Target, mode: ReadMode, query: Bytes) -> ForwardRead {
        let group = self.id();
        self.send_or(|| timed_out(target), |reply| Request::forward_read(group, target, mode, query, reply))
    }
}

/// Only the core knows which node leads, so the error then has the node id zero.
const fn timed_out<E>(target: Target) -> ForwardError<E> {
    let node = match target {
        Target::Node(node) => node,
        Target::Leader => NodeId(0),
    };
    ForwardError::NoReply(NoReply::TimedOut(node))
}
