//! Asks one node which groups it leads.

use super::Page;
use crate::codec::{decode, encode};
use crate::controller::messages::Message;
use crate::router::Network;
use raftyard_node::errors::{CallError, NoReply};
use raftyard_node::{GroupId, NodeId};

/// The call never passes through a peer, because entries cannot take that detour.
pub(in crate::controller) async fn groups_led_by(network: &Network, node: NodeId) -> Result<Vec<GroupId>, CallError> {
    let timeout = network.context().call_timeout() * 2;
    let mut groups = Vec::new();

    loop {
        let call = encode(&Message::Led { after: groups.last().copied().unwrap_or(GroupId(0)) });
        let reply = network.begin_call(timeout, node, call).await?;
        let ((rows, has_more), _) = decode::<(Page, super::Extension)>(&reply).map_err(|_| NoReply::Dropped(node))?;

        groups.extend(rows.into_iter().map(|(group, _)| group));
        if !has_more {
            return Ok(groups);
        }
    }
}
