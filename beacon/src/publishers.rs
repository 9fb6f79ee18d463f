//! Decides which callers may publish. TLS authenticates the callers before they reach this module.
//!
//! Without TLS, only the member's own host may publish. The exception is a member's [announcement](super::Directory) of
//! a node's address, which reaches the leader through the same service as an operator's publication.

use super::config::BeaconConfig;
use super::member::Address;
use std::net::IpAddr;
use tokio::net::lookup_host;
use tokio::task::JoinSet;

/// The reply to a caller that may not publish.
pub(super) const NOT_ALLOWED: &str = "without TLS, the beacon accepts a publication only from loopback: publish on the \
                                      leader's host through 127.0.0.1, enable TLS, or set \
                                      RAFTYARD_ALLOW_UNAUTHENTICATED=true on all members";

/// The callers that may publish.
#[derive(Debug)]
pub(super) struct Publishers {
    allows_any_host: bool,
    members: Vec<Address>,
}

impl Publishers {
    pub(super) fn new(config: &BeaconConfig) -> Publishers {
        Publishers {
            allows_any_host: config.tls.is_some() || config.allow_unauthenticated,
            members: config.members.values().chain([&config.address]).cloned().collect(),
        }
    }

    /// `source` is `None` if the application's server does not provide the caller's address.
    pub(super) fn may_publish(&self, source: Option<IpAddr>) -> bool {
        self.allows_any_host || source.is_some_and(|source| source.to_canonical().is_loopback())
    }

    /// Whether a caller is on a member's host. Names are resolved for each call, because a restarted pod has a new
    /// address.
    pub(super) async fn may_announce(&self, source: Option<IpAddr>) -> bool {
        let Some(source) = source.map(|source| source.to_canonical()) else { return false };

        // The name of a member that is down can take long to fail.
        let mut lookups = JoinSet::new();
        for member in self.members.iter().map(Address::to_string) {
            lookups.spawn(async move {
                let found = lookup_host(member).await;
                found.is_ok_and(|mut found| found.any(|address| address.ip().to_canonical() == source))
            });
        }

        while let Some(is_member) = lookups.join_next().await {
            if is_member.unwrap_or(false) {
                return true;
            }
        }
        false
    }
}
