//! Handles the commands that describe the cluster and the node: `CLUSTER`, `INFO` and `CONFIG`.

mod config;
mod info;
mod map;

pub(super) use config::config;
pub(super) use info::info;

use super::commands::client::{Job, Work};
use super::front::Frontend;
use super::reply::Reply;
use super::request::Request;
use super::session::{help, unknown_subcommand};
use super::slots::SLOTS;
use crate::slots::key_slot;
use map::{Endpoint, Map};
use std::str::FromStr;
use std::sync::Arc;

const SUBCOMMANDS: &[&str] =
    &["SLOTS", "SHARDS", "NODES", "INFO", "MYID", "KEYSLOT", "COUNTKEYSINSLOT", "GETKEYSINSLOT"];

/// Plans `CLUSTER`, sent to the port of `core` or else to the node's.
pub(super) fn plan(front: Arc<Frontend>, core: Option<u16>, request: Request<'_>) -> Work {
    let own = Endpoint { node: front.membership.own(), core };
    let slot = || number(request, 2).filter(|slot| *slot < SLOTS);
    match (request.get(1).unwrap_or_default().to_ascii_uppercase().as_slice(), request.len()) {
        (b"SLOTS", 2) => describe(front, |map| map.slots()),
        (b"SHARDS", 2) => describe(front, |map| map.shards()),
        (b"NODES", 2) => describe(front, move |map| map.nodes(own)),
        (b"INFO", 2) => describe(front, move |map| map.state(own)),
        (b"MYID", 2) => Work::Done(Reply::text(own.id())),
        (b"HELP", 2) => Work::Done(help(SUBCOMMANDS)),
        (b"KEYSLOT", 3) => Work::Done(Reply::Integer(key_slot(request.get(2).unwrap_or_default()).into())),
        (b"COUNTKEYSINSLOT", 3) => match slot() {
            Some(slot) => Work::Job(Job::keys_in_slot(slot, None)),
            None => Work::Done(Reply::error("ERR Invalid slot")),
        },
        (b"GETKEYSINSLOT", 4) => match slot().zip(number(request, 3)) {
            Some((slot, count)) => Work::Job(Job::keys_in_slot(slot, Some(count))),
            None => Work::Done(Reply::error("ERR Invalid slot or number of keys")),
        },
        _ => Work::Done(Reply::error(unknown_subcommand(request, SUBCOMMANDS))),
    }
}

/// Uses a view that is newer than the request, because some clients query the cluster only once after a node fails.
fn describe(front: Arc<Frontend>, reply: impl FnOnce(&Map<'_>) -> Reply + Send + 'static) -> Work {
    Work::Question(Box::pin(async move {
        let view = front.membership.fresh_view().await;
        let moved_slots = view.layout.moved_slots(&front.membership.boundary);
        front.groups().map_or_else(|| front.unavailable(), |_| reply(&Map::new(&view, moved_slots)))
    }))
}

fn number<T: FromStr>(request: Request<'_>, index: usize) -> Option<T> {
    str::from_utf8(request.get(index)?).ok()?.parse().ok()
}
