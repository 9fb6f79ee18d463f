//! Transfers the leadership of all groups before the node shuts down, so that clients do not have to wait for election
//! timeouts. The node keeps serving clients during the transfers. After a restart, the library moves the leadership
//! back.

use super::membership::{ServerMembership, View};
use raftyard_node::Node;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout_at};

const LOG_TARGET: &str = "raftyard::serve::leave";

/// How long the transfers may take.
const HANDOVER_MAX: Duration = Duration::from_secs(5);
/// How long clients are still redirected afterwards, while the other nodes learn who leads.
const LINGER: Duration = Duration::from_millis(400);

pub(super) async fn transfer_leadership(node: &Node, membership: &Arc<ServerMembership>) {
    let led = |view: Arc<View>| view.groups.iter().filter(|group| group.leader == Some(node.id())).count();
    let before = led(membership.view());

    let deadline = Instant::now() + HANDOVER_MAX;
    if !node.hand_over(HANDOVER_MAX).await {
        return;
    }

    let Ok(view) = timeout_at(deadline, membership.fresh_view()).await else { return };
    let taken = before.saturating_sub(led(view));
    if taken > 0 {
        tracing::info!(target: LOG_TARGET, "shutting down: transferred the leadership of {taken} groups to other nodes");
        sleep(LINGER).await;
    }
}
