//! Stores what the node needs for its next start: its promise, the manifest, and the addresses of the nodes.
//!
//! The writes run in a separate task, because a node must keep polling while its store is busy or hangs. A write that
//! fails is repeated after the next poll.

use crate::addresses::names::NameTexts;
use crate::catalog::{Head, MANIFEST_FORMAT, Manifest, Versions};
use crate::context::NodeContext;
use crate::controller::warnings::Warnings;
use crate::local::{BlockingStore, NodeMetadata, Storage};
use crate::lock::lock;
use crate::router::{MembershipTracker, NodeViews};
use raftyard_node::label::Label;
use std::io;
use std::sync::{Arc, Mutex};

pub(crate) struct MetadataWriter {
    context: NodeContext,
    membership: Arc<MembershipTracker>,
    storage: Storage,
    label: Label,
    supported: Versions,
    /// What the store has durably.
    durable: Mutex<NodeMetadata>,
    requested_promise: Mutex<Versions>,
    unstored_head: Mutex<Option<(Head, NameTexts)>>,
    /// A message means that a poll has been handled.
    polled: (flume::Sender<()>, flume::Receiver<()>),
}

impl MetadataWriter {
    pub(crate) fn new(views: &NodeViews, label: Label, supported: Versions, stored: NodeMetadata) -> MetadataWriter {
        MetadataWriter {
            context: views.context.clone(),
            membership: Arc::clone(&views.membership),
            storage: views.storage.clone(),
            label,
            supported,
            durable: Mutex::new(stored),
            requested_promise: Mutex::default(),
            unstored_head: Mutex::default(),
            polled: flume::bounded(1),
        }
    }

    pub(in crate::controller) async fn run(&self, warnings: &Warnings) {
        while self.polled.1.recv_async().await.is_ok() {
            let promise = *lock(&self.requested_promise);
            if let Err(error) = self.store_promise(promise).await {
                warnings.log(&format!("cannot store the cluster's identity and versions: {error}"));
            }

            if let Err(error) = self.store_head().await {
                tracing::debug!(%error, "cannot store the addresses of the nodes");
            }
        }
    }

    /// The versions that this node has durably promised.
    pub(super) fn promised(&self) -> Versions {
        lock(&self.durable).promised
    }

    pub(super) fn queue_head(&self, head: Head, names: NameTexts) {
        *lock(&self.unstored_head) = Some((head, names));
    }

    /// Starts to store a promise, the node's current manifest and the last queued head.
    pub(super) fn start_writes(&self, promise: Versions) {
        *lock(&self.requested_promise) = promise;

        // If the channel is full, the writes are about to start.
        let _ = self.polled.0.try_send(());
    }

    /// Waits briefly for the node's first manifest, so that a node which reports an identity has normally stored it.
    pub(super) async fn wait_for_identity(&self) {
        let is_stored = || lock(&self.durable).manifest.is_some() && lock(&self.unstored_head).is_none();
        let mut backoff = self.context.backoff(self.context.call_timeout());

        while !is_stored() && backoff.pause().await {}
    }

    /// Stores a promise and the node's current manifest, if either is new.
    async fn store_promise(&self, promise: Versions) -> io::Result<()> {
        let stored = lock(&self.durable).clone();

        // A promise beyond the supported versions must stay until it has been withdrawn.
        let ceiling =
            if self.membership.is_withdrawing() { self.supported.highest(stored.promised) } else { self.supported };
        let Some(new) = next_metadata(&stored, promise, ceiling, self.membership.manifest()) else { return Ok(()) };

        let promised = new.promised;
        let unlabelled = new.identity().filter(|_| stored.manifest.is_none());
        let has_promised = stored.promised.format >= MANIFEST_FORMAT;
        let label = self.label.clone();

        let write = move |store: &BlockingStore| {
            if let Some(identity) = unlabelled {
                // A node that was added after the manifest has not promised yet. At startup, a used store without a
                // promise counts as foreign to a labelled log directory.
                if !has_promised {
                    store_metadata(store, &NodeMetadata { promised, manifest: None })?;
                }
                label.write(identity.get())?;
            }
            store_metadata(store, &new).map(|()| new)
        };
        let written = self.storage.unblock(write).await?;
        *lock(&self.durable) = written;

        let format = promised.format;
        if stored.manifest.is_some() && format > stored.promised.format {
            tracing::warn!("all nodes support format {format}, and this node can no longer be downgraded");
        }

        // The leader waits for the promise before it counts this node as alive.
        if promised != stored.promised {
            self.membership.request_refresh();
        }
        Ok(())
    }

    /// Stores the last queued head, unless the store already has it.
    async fn store_head(&self) -> io::Result<()> {
        let Some((head, names)) = lock(&self.unstored_head).clone() else { return Ok(()) };

        let write = move |store: &BlockingStore| {
            store.write_durably(|transaction| {
                transaction.store_seen_head(&head, &names);
                Ok(())
            })?;
            Ok(head)
        };
        let written = self.storage.unblock(write).await?;

        lock(&self.unstored_head).take_if(|(newest, _)| *newest == written);
        Ok(())
    }
}

/// Returns the record that must be written. A node of format 1 cannot open a store that has such a record.
fn next_metadata(
    stored: &NodeMetadata,
    promise: Versions,
    ceiling: Versions,
    manifest: Option<Arc<Manifest>>,
) -> Option<NodeMetadata> {
    let new = NodeMetadata { promised: stored.promised.highest(promise).lowest(ceiling), manifest };
    (new != *stored && new.promised.format >= MANIFEST_FORMAT).then_some(new)
}

fn store_metadata(store: &BlockingStore, metadata: &NodeMetadata) -> io::Result<()> {
    store.write_durably(|transaction| {
        transaction.store_metadata(metadata);
        Ok(())
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::controller::fixtures::{manifest, versions};

    #[test]
    fn a_promise_is_stored_only_from_format_2_on_and_no_request_lowers_it() {
        let cases = [
            ("format 1", 0, 1, None, None),
            ("first promise", 0, 2, None, Some(2)),
            ("upgrade", 2, 3, None, Some(3)),
            ("lower request", 3, 2, None, None),
            ("new manifest", 3, 2, Some(manifest(7, 2)), Some(3)),
        ];

        for (name, stored, requested, manifest, expected) in cases {
            let stored = NodeMetadata { promised: versions(stored), manifest: None };
            let new = next_metadata(&stored, versions(requested), versions(3), manifest.map(Arc::new));
            assert_eq!(new.map(|new| new.promised.format), expected, "{name}");
        }
    }
}
