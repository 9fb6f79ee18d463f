//! Writes the changes of this node's catalog replica to the store. No reply waits for these writes.

use crate::local::Local;
use crate::router::Router;

/// The number of poll intervals after which a failed write is repeated.
const RETRY_AFTER: u32 = 2;

pub(super) async fn store_catalog(router: &Router) {
    loop {
        router.local().catalog_applied().await;

        while let Err(error) = router.unblock(Local::store_catalog).await {
            tracing::debug!(%error, "cannot store the catalog yet");
            router.sleep(router.poll_interval() * RETRY_AFTER).await;
        }
    }
}
