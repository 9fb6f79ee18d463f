//! Withdraws the promise of a node that has returned to an earlier application version during an upgrade.
//!
//! The catalog may have raised its version without this node's knowledge, or may be about to. The node's partitions
//! stay closed until the catalog's log has excluded both cases.

use super::client::CatalogClient;
use super::view::View;
use crate::catalog::{Amendment, Command};
use crate::router::MembershipTracker;

pub(super) async fn withdraw_promise(catalog: &CatalogClient, membership: &MembershipTracker) {
    let context = catalog.context();
    if !membership.is_withdrawing() {
        return;
    }

    let own = catalog.supported().application;
    tracing::warn!("returning to application_version {own}; the partitions start when the catalog has confirmed that");

    let required = loop {
        match try_withdrawal(catalog).await {
            Some(required) => break required,
            None => context.sleep(context.poll_interval()).await,
        }
    };

    if own >= required {
        membership.set_withdrawing(false);
    } else {
        tracing::error!("the cluster requires application_version {required}; upgrade this node");
    }
}

/// Returns the cluster's application version after the withdrawal.
async fn try_withdrawal(catalog: &CatalogClient) -> Option<u64> {
    let timeout = catalog.context().request_timeout();

    let version = catalog.command(&Command::Amend(Box::new(Amendment::Withdraw)), timeout).await.ok()?;
    catalog.wait_for(timeout, |view: &View| (view.version >= version).then_some(())).await?;

    Some(catalog.manifest()?.versions.application)
}
