//! Calls between the applications on two nodes.
//!
//! A call carries the application's own bytes over Raftyard's connections, with the same TLS settings and limits. Use calls for
//! control messages, such as asking another node to create a replica. [`Node::call`] sends a call, and [`Node::calls`]
//! receives them.

use crate::cores::CoreId;
use crate::delivery::send_request;
use crate::requests::CallReply;
use crate::{Bytes, Node, NodeId};
use raftyard_runtime::request::Request;
use std::time::Duration;

pub use raftyard_runtime::call::{Call, Calls};

/// # Calls between nodes
impl Node {
    /// Sends `data` to the application on `node`, and returns that application's reply. `node` may be this node.
    ///
    /// The call is sent immediately and at most once. It fails if no reply arrives within
    /// [`proposal_timeout`](crate::NodeBuilder::proposal_timeout). The data and the reply may each have up to
    /// [`entry_bytes_max`](crate::NodeBuilder::entry_bytes_max) bytes.
    ///
    /// # Errors
    /// - [`CallError::NotHandled`](crate::errors::CallError::NotHandled) means that the other application did not receive the
    ///   call, and never will.
    /// - [`CallError::NoReply`](crate::errors::CallError::NoReply) means that it may have received the call, or may receive it
    ///   later.
    ///
    /// # Examples
    ///
    /// ```
    /// # use raftyard::*;
    /// # use raftyard_testkit::doc_examples as example;
    /// # let (cluster, node_1) = example::leader();
    /// # let node_2 = example::open(&cluster, NodeId(2));
    /// let calls = node_1.calls();
    /// std::thread::spawn(move || {
    ///     while let Some(call) = calls.wait() {
    ///         let greeting = format!("hello, node {}", call.sender());
    ///         call.reply(greeting);
    ///     }
    /// });
    ///
    /// assert_eq!(node_2.call(NodeId(1), "hello").wait()?, "hello, node 2");
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn call(&self, node: NodeId, data: impl Into<Bytes>) -> CallReply {
        self.send_call(node, data.into(), None)
    }

    /// Sends a call like [`call`](Node::call), but with a timeout that may be shorter or longer than `proposal_timeout`. The node
    /// checks the timeout once per heartbeat interval.
    pub fn call_within(&self, timeout: Duration, node: NodeId, data: impl Into<Bytes>) -> CallReply {
        self.send_call(node, data.into(), Some(timeout))
    }

    /// Returns the receiver of the calls that are sent to this node. While no receiver exists, the node rejects calls with
    /// [`NotHandled::NoReceiver`](crate::errors::NotHandled::NoReceiver).
    ///
    /// A node has one queue of calls, so calling this method again is the same as cloning the receiver.
    #[must_use]
    pub fn calls(&self) -> Calls {
        self.router().calls()
    }

    fn send_call(&self, node: NodeId, data: Bytes, timeout: Option<Duration>) -> CallReply {
        send_request(self.router().mailbox(CoreId(0)), |reply| Request::call(node, data, timeout, reply))
    }
}
