//! Owns the state that several components use, and lends parts of it to them (`views`). The few methods of [`Host`] are the
//! operations that involve the replicas, the log, the connections and the heartbeats together. Only the event loop may name
//! `Host`.

mod engines;
pub(super) mod fetches;
mod heartbeats;
mod messages;
mod routing;
mod views;

use crate::core::apply::ApplyTracker;
use crate::core::apply::batching::FollowerBatching;
use crate::core::context::Context;
use crate::core::liveness::replicas::Replicas;
use crate::core::log::Log;
use crate::core::readers::Readers;
use crate::core::transport::Links;
use raftyard_storage::wal::{Recovered, Wal};

/// The state that several components use.
pub(super) struct Host {
    pub(super) cx: Context,
    pub(super) replicas: Replicas,
    pub(super) log: Log,
    pub(super) links: Links,
    pub(super) watch: ApplyTracker,
    pub(super) batching: FollowerBatching,
    pub(super) readers: Readers,
}

impl Host {
    pub(super) fn new(cx: Context, wal: Wal, recovered: &Recovered) -> Host {
        let mut links = Links::new(&cx.config, &recovered.peers, recovered.first_log_end);
        links.affiliation = cx.machines.apply_threads().and_then(|threads| threads.store()?.store.affiliation());
        links.affiliation.iter().for_each(|affiliation| affiliation.set_directory(cx.config.store));

        Host {
            replicas: Replicas::new(recovered.groups.len(), cx.config.boot),
            log: Log::new(wal, cx.now),
            links,
            watch: ApplyTracker::default(),
            batching: FollowerBatching::default(),
            readers: Readers::default(),
            cx,
        }
    }
}
