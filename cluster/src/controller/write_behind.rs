//! Writes the changes of this node's catalog replica to the store. No reply waits for these writes.

use crate::local::{BlockingStore, Storage};

/// The number of poll intervals after which a failed write is repeated.
const RETRY_AFTER: u32 = 2;

pub(super) async fn store_catalog(storage: &Storage) {
    loop {
        storage.catalog_applied().await;

        while let Err(error) = storage.unblock(BlockingStore::store_catalog).await {
            tracing::debug!(%error, "cannot store the catalog yet");
            storage.context().sleep(storage.context().poll_interval() * RETRY_AFTER).await;
        }
    }
}
