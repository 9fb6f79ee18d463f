//! Stores what the node needs for its next start: its promise, the manifest, and the addresses of the nodes.
//!
//! A node whose store hangs must keep polling, so that it can report that. The follower therefore does not wait long
//! for a write, and each write records its own success. A write that fails is repeated after the next poll.

use crate::catalog::{Head, MANIFEST_FORMAT, Manifest, Versions};
use crate::local::{Local, NodeMetadata};
use crate::lock::lock;
use crate::names::NameTexts;
use crate::router::Router;
use futures_lite::FutureExt;
use raftyard_node::label::Label;
use std::io;
use std::sync::{Arc, Mutex, Weak};

pub(crate) struct MetadataWriter {
    router: Arc<Router>,
    label: Label,
    /// What the store has durably.
    durable: Arc<Mutex<NodeMetadata>>,
    unstored_head: Arc<Mutex<Option<(Head, NameTexts)>>>,
    /// It is alive while a write is in flight.
    in_flight: Weak<()>,
}

impl MetadataWriter {
    pub(crate) fn new(router: &Arc<Router>, label: Label, stored: NodeMetadata) -> MetadataWriter {
        MetadataWriter {
            router: Arc::clone(router),
            label,
            durable: Arc::new(Mutex::new(stored)),
            unstored_head: Arc::default(),
            in_flight: Weak::new(),
        }
    }

    /// The versions that this node has durably promised.
    pub(super) fn promised(&self) -> Versions {
        lock(&self.durable).promised
    }

    /// Stores a promise and the node's current manifest, if either is new.
    pub(super) async fn store_promise(&mut self, promise: Versions) -> io::Result<()> {
        let stored = lock(&self.durable).clone();
        let Some(new) = next_metadata(&stored, promise, self.router.local().manifest()) else { return Ok(()) };

        let promised = new.promised;
        let unlabelled = new.identity().filter(|_| stored.manifest.is_none());
        let has_promised = stored.promised.format >= MANIFEST_FORMAT;
        let label = self.label.clone();
        let durable = Arc::clone(&self.durable);

        let write = move |local: &Local| {
            if let Some(identity) = unlabelled {
                // A node that was added after the manifest has not promised yet. At startup, a used store without a
                // promise counts as foreign to a labelled log directory.
                if !has_promised {
                    store_metadata(local, &NodeMetadata { promised, manifest: None })?;
                }
                label.write(identity.get())?;
            }
            store_metadata(local, &new)?;

            let format = promised.format;
            if has_promised && format > lock(&durable).promised.format {
                tracing::warn!("all nodes support format {format}, and this node can no longer be downgraded");
            }
            *lock(&durable) = new;
            Ok(())
        };
        self.try_write(write).await
    }

    pub(super) fn queue_head(&self, head: Head, names: NameTexts) {
        *lock(&self.unstored_head) = Some((head, names));
    }

    /// Stores the last queued head, unless the store already has it.
    pub(super) async fn store_head(&mut self) -> io::Result<()> {
        let Some((head, names)) = lock(&self.unstored_head).clone() else { return Ok(()) };
        let unstored = Arc::clone(&self.unstored_head);

        let write = move |local: &Local| {
            local.write_durably(|transaction| {
                transaction.store_seen_head(&head, &names);
                Ok(())
            })?;

            lock(&unstored).take_if(|(newest, _)| *newest == head);
            Ok(())
        };
        self.try_write(write).await
    }

    /// Returns an error only if the write has failed in time. The write is skipped while an earlier write is in
    /// flight, so an old write cannot overtake a new one.
    async fn try_write(&mut self, write: impl FnOnce(&Local) -> io::Result<()> + Send + 'static) -> io::Result<()> {
        if self.in_flight.strong_count() > 0 {
            return Ok(());
        }
        let token = Arc::new(());
        self.in_flight = Arc::downgrade(&token);

        let router = &*self.router;
        let written = router.unblock(move |local| {
            let _token = token;
            write(local)
        });
        let timeout = async {
            router.sleep(router.call_timeout()).await;
            Ok(())
        };
        written.or(timeout).await
    }
}

/// Returns the record that must be written. A node of format 1 cannot open a store that has such a record.
fn next_metadata(stored: &NodeMetadata, promise: Versions, manifest: Option<Arc<Manifest>>) -> Option<NodeMetadata> {
    let new = NodeMetadata { promised: stored.promised.highest(promise), manifest };
    (new != *stored && new.promised.format >= MANIFEST_FORMAT).then_some(new)
}

fn store_metadata(local: &Local, metadata: &NodeMetadata) -> io::Result<()> {
    local.write_durably(|transaction| {
        transaction.store_metadata(metadata);
        Ok(())
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::controller::fixtures::{manifest, versions};

    #[test]
    fn a_promise_is_stored_only_from_format_2_on_and_never_lowered() {
        let cases = [
            ("format 1", 0, 1, None, None),
            ("first promise", 0, 2, None, Some(2)),
            ("upgrade", 2, 3, None, Some(3)),
            ("lower request", 3, 2, None, None),
            ("new manifest", 3, 2, Some(manifest(7, 2)), Some(3)),
        ];

        for (name, stored, requested, manifest, expected) in cases {
            let stored = NodeMetadata { promised: versions(stored), manifest: None };
            let new = next_metadata(&stored, versions(requested), manifest.map(Arc::new));
            assert_eq!(new.map(|new| new.promised.format), expected, "{name}");
        }
    }
}
