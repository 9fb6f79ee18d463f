//! The newest manifest that this node has seen, and the credentials and restrictions that follow from it.

use super::Local;
use crate::catalog::Manifest;
use crate::identity::ClusterId;
use raftyard_node::service::{Affiliation, Credentials};
use raftyard_node::{Configuration, GroupId, NodeId};
use std::sync::Arc;
use std::sync::atomic::Ordering;

impl Local {
    pub(crate) fn manifest(&self) -> Option<Arc<Manifest>> {
        Option::clone(&self.manifest.load())
    }

    /// Reads the manifest without changing its reference count, which all cores share.
    #[inline]
    pub(crate) fn with_manifest<T>(&self, read: impl FnOnce(Option<&Manifest>) -> T) -> T {
        read(self.manifest.load().as_deref())
    }

    /// Adopts a manifest from the catalog, and rejects the nodes that it excludes from now on.
    pub(crate) fn set_manifest(&self, manifest: Arc<Manifest>) {
        self.set_identity(&manifest);
        self.is_restoring.store(manifest.is_restoring(), Ordering::Relaxed);
        self.has_checked_commands.fetch_or(manifest.has_checked_commands(), Ordering::Relaxed);
        self.integrity.follow_manifest(&manifest);
        let old = self.manifest.update(|known| known.replace(Arc::clone(&manifest)));
        self.is_established.fetch_or(manifest.is_established(), Ordering::Release);

        // The marked replicas may now have something to report.
        if old.is_none_or(|old| old.versions != manifest.versions || old.differing != manifest.differing) {
            let listed = manifest.differing.iter().map(|(group, _)| *group);
            for group in listed.chain(self.marked_partitions()) {
                self.activities().wake(group);
            }
        }
    }

    /// Rejects the nodes that a manifest excludes from now on.
    pub(crate) fn set_identity(&self, manifest: &Manifest) {
        if let Some(affiliation) = self.affiliation.get() {
            let identity = manifest.identity.get();
            let version_min = manifest.versions.application;
            affiliation.set_credentials(Credentials { identity, version_min, ..affiliation.credentials() });
        }
    }

    /// Whether this node knows that its cluster has an identity, and a format in which this release serves requests.
    /// It is false on a node without a catalog.
    #[inline]
    pub(crate) fn is_established(&self) -> bool {
        self.is_established.load(Ordering::Acquire)
    }

    /// See [`Manifest::has_checked_commands`].
    #[inline]
    pub(crate) fn has_checked_commands(&self) -> bool {
        self.has_checked_commands.load(Ordering::Relaxed)
    }

    /// Whether the node has promised a higher application version than it runs. It opens no partition meanwhile.
    pub(crate) fn is_withdrawing(&self) -> bool {
        self.is_withdrawing.load(Ordering::SeqCst)
    }

    pub(crate) fn set_withdrawing(&self, is_withdrawing: bool) {
        self.is_withdrawing.store(is_withdrawing, Ordering::SeqCst);
    }

    pub(crate) fn is_restoring(&self) -> bool {
        self.is_restoring.load(Ordering::Relaxed)
    }

    /// The identity from the manifest, the genesis, the log directory or the settings.
    pub(crate) fn identity(&self) -> Option<ClusterId> {
        ClusterId::new(self.affiliation.get()?.identity())
    }

    /// The state of the handshakes. Only a `Cluster` has it.
    pub(crate) fn affiliation(&self) -> Option<&Affiliation> {
        self.affiliation.get().map(Arc::as_ref)
    }

    /// Sets the credentials for the handshakes. Call this before the node starts.
    pub(crate) fn set_credentials(&self, credentials: Credentials) {
        self.affiliation.get_or_init(Arc::default).set_credentials(credentials);
    }

    /// The nodes whose replica has differed in a comparison before format 3.
    pub(crate) fn differing_nodes(&self, group: GroupId, members: &Configuration) -> Vec<NodeId> {
        self.manifest().map(|manifest| manifest.differing_nodes(group, members)).unwrap_or_default()
    }
}
