//! The consistency check of a group.

use crate::GroupHandle;
use crate::delivery::pending::Pending;
use crate::delivery::send_request;
use crate::errors::ControlError;
use crate::status::ConsistencyReport;
use raftyard_runtime::request::Request;
use std::time::Duration;

/// The result of [`GroupHandle::verify`].
pub type Verify = Pending<Result<ConsistencyReport, ControlError>>;

impl GroupHandle {
    /// Compares the state machines of all replicas at one log index, and reports the replicas that differ.
    ///
    /// Call this method on the leader's node. The group keeps serving, and the check writes nothing to the group's log.
    /// Each state machine provides its checksum through [`StateMachine::checksum`](crate::StateMachine::checksum) or
    /// [`Engine::checksum`](crate::machine::Engine::checksum). A replica that does not reply within `timeout` (at most
    /// one day) is reported as not verified.
    ///
    /// The check does not repair anything. To repair a replica that differs, remove it from the group, and then add a
    /// new replica on the same node.
    ///
    /// # Examples
    ///
    /// ```
    /// use raftyard::machine::Checksum;
    /// use raftyard::testing::TestCluster;
    /// use raftyard::{Commands, GroupId, NodeId, Responses, StateMachine};
    /// use std::time::Duration;
    ///
    /// struct Counter(u64);
    ///
    /// impl StateMachine for Counter {
    ///     fn apply(&mut self, commands: Commands<'_>, _: &mut Responses) {
    ///         self.0 += commands.count() as u64;
    ///     }
    ///
    ///     fn checksum(&mut self) -> Option<Checksum> {
    ///         Some(Checksum::ready(self.0))
    ///     }
    /// }
    ///
    /// let cluster = TestCluster::new(1);
    /// let node = cluster.open(NodeId(1), |_| Counter(0));
    /// node.create_group(cluster.group_of_all(GroupId(1))).wait()?;
    /// let group = node.group(GroupId(1));
    /// group.wait_for_leader(Duration::from_secs(10))?;
    ///
    /// let report = group.verify(Duration::from_secs(10)).wait()?;
    /// for replica in report.differing() {
    ///     eprintln!("node {} differs at index {}", replica.node, report.index);
    /// }
    /// assert!(report.is_consistent());
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// Returns an error if this node does not lead the group, or if the group cannot process requests.
    pub fn verify(&self, timeout: Duration) -> Verify {
        let group = self.id();
        send_request(self.cores().mailbox_of(group), |reply| Request::Verify { group, timeout, reply })
    }
}
