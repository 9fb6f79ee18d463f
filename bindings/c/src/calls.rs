//! The application's own messages between nodes.

use crate::codes::Code;
use crate::error::{Error, guard, required};
use crate::lock;
use crate::node::Node;
use crate::outcome::Outcome;
use crate::queue::Queue;
use crate::reply::{Reply, subscribe};
use crate::values::Slice;
use raftyard_node::NodeId;
use raftyard_node::calls::Call;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// Maximum number of calls that wait for a response. The oldest call is dropped beyond it.
const OPEN_CALLS_MAX: usize = 1 << 16;

/// The number of the last call, and the calls that the application has received and not responded to.
#[derive(Default)]
pub(crate) struct OpenCalls(Mutex<(u64, BTreeMap<u64, Call>)>);

/// Sends a message to your program on another node, over Raftyard's connections. Sets `data` to the response. A timeout
/// of 0 selects `proposal_timeout`.
#[unsafe(no_mangle)]
pub extern "C" fn raftyard_node_call(
    node: Option<&Node>,
    peer: u64,
    data: Slice,
    timeout_us: u64,
    reply: Reply,
) -> Code {
    reply.deliver(node, |node| {
        let (node, peer, data) = (node.groups()?, NodeId(peer), data.copy("data")?);
        Ok(if timeout_us == 0 {
            node.call(peer, data)
        } else {
            node.call_within(Duration::from_micros(timeout_us), peer, data)
        })
    })
}

/// Subscribes to the messages of `raftyard_node_call`. Each item sets `node` to the sender, `data`, and the `number`
/// for `raftyard_node_respond`. Respond to every call. If 65,536 calls are waiting for you, the oldest one fails.
#[unsafe(no_mangle)]
pub extern "C" fn raftyard_node_subscribe_calls(node: Option<&Node>, queue: Option<&Queue>, token: u64) -> Code {
    subscribe(queue, token, || {
        let node = required("node", node)?;
        let groups = node.groups()?;
        let calls = node.if_running(|| groups.calls())?;
        Ok(futures_util::stream::unfold((calls, Arc::clone(&node.calls)), |(calls, open)| async {
            let call = calls.next().await?;
            Some((open.add(call), (calls, open)))
        }))
    })
}

/// Responds to the call with this `number`.
#[unsafe(no_mangle)]
pub extern "C" fn raftyard_node_respond(node: Option<&Node>, number: u64, data: Slice) -> Code {
    guard(|| {
        let data = data.copy("data")?;
        let call = lock(&required("node", node)?.calls.0).1.remove(&number);
        call.map(|call| call.reply(data))
            .ok_or_else(|| Error::argument(format!("call {number} is not waiting for a response")))
    })
}

impl OpenCalls {
    fn add(&self, call: Call) -> Outcome {
        let (last, calls) = &mut *lock(&self.0);
        *last += 1;
        let outcome = Outcome::from(call.data().clone())
            .with(|fields, _| (fields.node, fields.number) = (call.sender().0, *last));
        calls.insert(*last, call);
        if calls.len() > OPEN_CALLS_MAX {
            calls.pop_first();
        }
        outcome
    }
}
