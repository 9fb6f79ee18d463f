//! Passes the timeout of one request to the handles of the Rust library.

use crate::error::Result;
use crate::node::Node;
use raftyard_cluster::{Cluster, Requests};
use raftyard_node::{GroupHandle, GroupId};
use std::cell::Cell;
use std::ops::Deref;
use std::time::Duration;

/// A node, as one request uses it.
pub(crate) struct Sender<'a> {
    node: &'a Node,
    /// `Duration::MAX` if the request can only be cancelled.
    timeout: Option<Duration>,
    is_timed: Cell<bool>,
}

impl Sender<'_> {
    pub(crate) const fn new(node: &Node, timeout: Option<Duration>) -> Sender<'_> {
        Sender { node, timeout, is_timed: Cell::new(false) }
    }

    /// Whether the request resolves at its deadline, and therefore needs no other timer.
    pub(crate) fn is_timed(&self) -> bool {
        self.is_timed.get()
    }

    #[inline]
    pub(crate) fn group(&self, group: u64) -> Result<GroupHandle> {
        let group = self.node.groups()?.group(GroupId(group));

        Ok(match self.timeout {
            Some(timeout) => group.with_timeout(timeout),
            None => group,
        })
    }

    /// Like `group`, for a proposal or a read. These report their own timeouts.
    #[inline]
    pub(crate) fn timed_group(&self, group: u64) -> Result<GroupHandle> {
        self.is_timed.set(true);
        self.group(group)
    }

    /// Returns the handle for a command or a query, or `None` if `request_timeout` ends it first.
    #[inline]
    pub(crate) fn timed_requests(&self, cluster: &Cluster) -> Option<Requests> {
        self.is_timed.set(true);

        let timeout = self.timeout.filter(|timeout| *timeout < self.node.request_timeout)?;
        Some(cluster.with_timeout(timeout))
    }

    /// Like `timed_requests`, for a request in which each step has its own `request_timeout`. Without a handle, such a
    /// request can outlast its deadline, and so needs another timer.
    pub(crate) fn timed_steps(&self, cluster: &Cluster) -> Option<Requests> {
        let requests = self.timed_requests(cluster);
        self.is_timed.set(requests.is_some());
        requests
    }
}

impl Deref for Sender<'_> {
    type Target = Node;

    fn deref(&self) -> &Node {
        self.node
    }
}
