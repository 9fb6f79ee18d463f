//! Transfers the leadership of all groups before the node shuts down, so that clients do not have to wait for election
//! timeouts. The node keeps serving clients during the transfers. After a restart, the library moves the leadership
//! back.

use super::membership::{Membership, View};
use raftyard_node::status::{GroupStatus, PeerStatus};
use raftyard_node::{Node, NodeId};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

const LOG_TARGET: &str = "raftyard::serve::leave";

/// How long the transfers may take.
const HANDOVER_MAX: Duration = Duration::from_secs(5);
const LOOK_INTERVAL: Duration = Duration::from_millis(20);
/// How long clients are still redirected afterwards, while the other nodes learn who leads.
const LINGER: Duration = Duration::from_millis(400);

pub(super) async fn transfer_leadership(node: &Node, membership: &Arc<Membership>) {
    let led = |view: Arc<View>| view.groups.iter().filter(|group| group.leader == Some(node.id())).count();
    let before = led(membership.view());
    node.set_draining(true);
    let transfers = async {
        while node.statuses().await.is_ok_and(|statuses| can_hand_over(&statuses, &membership.shutting_down())) {
            sleep(LOOK_INTERVAL).await;
        }
        before.saturating_sub(led(membership.fresh_view().await))
    };
    match timeout(HANDOVER_MAX, transfers).await {
        Ok(0) => {}
        Ok(taken) => {
            tracing::info!(
                target: LOG_TARGET,
                "shutting down: transferred the leadership of {taken} groups to other nodes"
            );
            sleep(LINGER).await;
        }
        Err(_) => tracing::warn!(
            target: LOG_TARGET,
            "shutting down before all leadership transfers finished; the remaining groups will elect new leaders"
        ),
    }
}

/// Whether this node leads a group that still has a majority without this node and without the nodes in `ending`.
fn can_hand_over(statuses: &[GroupStatus], ending: &[NodeId]) -> bool {
    let stays = |peer: &PeerStatus| peer.is_healthy() && !ending.contains(&peer.node);
    statuses.iter().any(|GroupStatus { configuration, peers, .. }| {
        configuration.has_quorum(|replica| peers.iter().any(|peer| peer.replica == replica && stays(peer)))
    })
}
