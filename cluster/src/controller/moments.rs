//! Serves a backup from one moment, which pauses this node's writes and keeps many snapshots open here.

use super::messages::{MomentCall, StoreReport};
use crate::codec::{Tagged, encode};
use crate::local::{BlockingStore, Storage};
use crate::router::GroupClient;
use bytes::Bytes;
use raftyard_node::calls::Call;

pub(super) async fn serve(groups: &GroupClient, storage: &Storage, request: MomentCall, call: Call) {
    match request {
        MomentCall::Pause(backup) => {
            call.reply(Bytes::new());
            groups.pause_writes(backup).await;
        }
        MomentCall::Resume(backup) => {
            groups.resume_writes(backup);
            call.reply(Bytes::new());
        }
        MomentCall::Keep(captures) => {
            captures.into_iter().for_each(|capture| storage.captures().renew(capture));

            let space = storage.unblock(|store| store.space()).await.ok().flatten();
            let has_cheap_snapshots = storage.store().has_cheap_snapshots();
            call.reply(encode(&Tagged(StoreReport { has_cheap_snapshots, space })));
        }
        MomentCall::Close(captures) => {
            let close = move |store: &BlockingStore| {
                captures.into_iter().for_each(|capture| store.captures().close(capture));
                Ok(())
            };
            let _ = storage.unblock(close).await;
            call.reply(Bytes::new());
        }
        MomentCall::Inspect(capture) => call.reply(encode(&storage.captures().mark_of(capture))),
    }
}
