//! Establishes the manifest and raises its versions, and keeps its settings in step with those of the nodes.
//!
//! Versions rise in three steps. Each node announces what it supports. When all nodes have done so, the catalog's leader asks them to
//! promise the lowest of those versions, and each node fsyncs its promise. Only then does the leader propose the new versions. A node
//! that is down therefore holds the cluster back, and no node can be downgraded after a new command may have been proposed.

use super::calls::{Notes, Presence};
use super::view::ClusterLink;
use crate::catalog::{Amendment, Command, Head, MANIFEST_FORMAT, Manifest, Versions};
use crate::identity::ClusterId;
use crate::local::{Local, NodeMetadata};
use crate::lock::lock;
use crate::settings::SharedSettings;
use raftyard_raft::planted::{Bug, planted};
use std::io;
use std::sync::Arc;

impl ClusterLink {
    /// The settings that are in effect.
    pub(crate) fn settings(&self) -> SharedSettings {
        self.router.local().manifest().map_or_else(|| self.config.shared(), |manifest| manifest.settings)
    }

    /// Returns `None` on a node that imitates the previous release.
    pub(super) fn presence(&self) -> Option<Presence> {
        let has_read = self.view().complete_at.is_some();
        let vitals = self.vitals();
        (self.supported.format >= MANIFEST_FORMAT).then(|| Presence {
            identity: self.router.local().identity(),
            release: env!("CARGO_PKG_VERSION").to_owned(),
            supported: self.supported,
            promised: lock(&self.metadata).promised,
            settings: self.config.shared(),
            has_read,
            vitals,
        })
    }

    /// Adopts and stores the manifest and the promise in a poll's reply. Returns whether the node has stored a new promise.
    pub(super) async fn keep_metadata(&self, notes: &Notes) -> bool {
        let (local, stored) = (self.router.local(), lock(&self.metadata).clone());
        if let Some(manifest) = notes.manifest.clone() {
            let differences = manifest.settings.differences(self.config.shared());
            if std::mem::replace(&mut self.view().differing_settings, differences) != differences && differences != 0 {
                let (settings, names) = (manifest.settings, SharedSettings::names(differences).join(", "));
                tracing::warn!(
                    ?settings,
                    "this node ignores its own values of {names}, because the cluster has other values; call change_settings, or \
                     restart all nodes with the new values"
                );
            }
            let has_differing_changed = local.manifest().is_some_and(|known| known.differing != manifest.differing);
            let has_new_settings = manifest.settings != self.settings();
            local.set_manifest(manifest);
            if has_new_settings {
                local.activities().note_new_limits();
            }
            if has_new_settings || has_differing_changed {
                local.activities().wake_leaders();
            }
        }
        let promised = stored.promised.highest(notes.promise.lowest(self.supported));
        let metadata = NodeMetadata { promised, manifest: local.manifest() };
        if metadata == stored || promised.format < MANIFEST_FORMAT {
            return false;
        }
        let (label, new, durable) = (self.label.clone(), metadata, Arc::clone(&self.metadata));
        let unlabelled = new.identity().filter(|_| stored.manifest.is_none());
        let has_promised = stored.promised.format >= MANIFEST_FORMAT;
        let store = move |local: &Local| {
            if let Some(identity) = unlabelled {
                // A node that was added after the manifest has not promised yet. At startup, a used store without a promise counts as
                // foreign to a labelled log directory.
                if !has_promised {
                    store_metadata(local, &NodeMetadata { promised, manifest: None })?;
                }
                label.write(identity.get())?;
            }
            store_metadata(local, &new)?;
            if has_promised && promised.format > lock(&durable).promised.format {
                tracing::warn!(
                    "all nodes support format {}, and this node can no longer be downgraded",
                    promised.format
                );
            }
            *lock(&durable) = new;
            Ok(())
        };
        if let Some(Err(error)) = self.store_durably(store).await {
            self.warn_once(&format!("cannot store the cluster's identity and versions: {error}"));
        }
        lock(&self.metadata).promised != stored.promised
    }

    /// The lowest of a kind of versions among all nodes, if each of them has reported its versions recently.
    pub(super) fn common_versions(&self, head: &Head, kind: fn(&Presence) -> Versions) -> Option<Versions> {
        let (contacts, now) = (lock(&self.contacts), self.router.now());
        let recent = |node| contacts.get(node).filter(|contact| self.is_recent(contact, now));
        let counted =
            head.nodes.keys().map(recent).filter(|contact| contact.is_some() || !planted(Bug::UpgradeSkipsDownNode));
        let versions = counted.map(|contact| contact?.presence.as_ref().map(kind));
        versions.reduce(|left, right| Some(left?.lowest(right?)))?
    }

    /// The leader's next change to the manifest.
    pub(super) fn next_amendment(&self) -> Option<Command> {
        let (head, manifest) =
            self.router.local().catalog().as_ref().map(|own| (own.head.clone(), own.manifest.clone()))?;
        let promised = self.common_versions(&head, |presence| presence.promised);
        let (promised, nodes) =
            (promised.filter(|promised| promised.format >= MANIFEST_FORMAT), head.nodes.keys().copied().collect());
        let Some(manifest) = manifest else {
            let identity = ClusterId::new(promised.map(|_| self.router.environment().nonce())?)?;
            return Some(Command::Establish(Box::new(Manifest::new(identity, promised?, self.config.shared())), nodes));
        };
        if let Some(promised) = promised.filter(|promised| !manifest.versions.covers(*promised)) {
            return Some(Command::Amend(Box::new(Amendment::Raise(promised, nodes))));
        }
        // A dead node must not keep the others from changing a setting.
        let contacts = lock(&self.contacts);
        let running = head.nodes.values().filter(|node| !node.is_down);
        let settings = running.map(|node| Some(contacts.get(&node.spec.id)?.presence.as_ref()?.settings));
        let change = manifest.configured.unanimous_change(&settings.collect::<Option<Vec<_>>>()?);
        change.iter().any(Option::is_some).then(|| Command::Amend(Box::new(Amendment::Configure(change))))
    }
}

fn store_metadata(local: &Local, metadata: &NodeMetadata) -> io::Result<()> {
    local.write_durably(|transaction| {
        transaction.store_metadata(metadata);
        Ok(())
    })
}
