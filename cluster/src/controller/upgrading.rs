//! Establishes the charter and raises its versions, and keeps its settings in step with those of the nodes.
//!
//! Versions rise in three steps. Each node announces what it supports. When all nodes have done so, the catalog's leader asks them to
//! promise the lowest of those versions, and each node fsyncs its promise. Only then does the leader propose the new versions. A node
//! that is down therefore holds the cluster back, and no node can be downgraded after a new command may have been proposed.

use super::calls::{Notes, Presence};
use super::view::ClusterLink;
use crate::catalog::{Amendment, CHARTER_FORMAT, Charter, Command, Head, Versions};
use crate::identity::ClusterId;
use crate::local::{Local, Standing};
use crate::lock::lock;
use crate::settings::SharedSettings;
use raftyard_raft::planted::{Bug, planted};
use std::io;
use std::sync::Arc;

impl ClusterLink {
    /// The settings that are in effect.
    pub(crate) fn settings(&self) -> SharedSettings {
        self.router.local.charter().map_or_else(|| self.config.shared(), |charter| charter.settings)
    }

    /// Returns `None` on a node that imitates the previous release.
    pub(super) fn presence(&self) -> Option<Presence> {
        let has_read = self.view().complete_at.is_some();
        let vitals = self.vitals();
        (self.supported.format >= CHARTER_FORMAT).then(|| Presence {
            identity: self.router.local.identity(),
            release: env!("CARGO_PKG_VERSION").to_owned(),
            supported: self.supported,
            promised: lock(&self.standing).promised,
            settings: self.config.shared(),
            has_read,
            vitals,
        })
    }

    /// Adopts and stores the charter and the promise in a poll's reply. Returns whether the node has stored a new promise.
    pub(super) async fn keep_standing(&self, notes: &Notes) -> bool {
        let (local, stored) = (&self.router.local, lock(&self.standing).clone());
        if let Some(charter) = notes.charter.clone() {
            let differences = charter.settings.differences(self.config.shared());
            if std::mem::replace(&mut self.view().differing_settings, differences) != differences && differences != 0 {
                let (settings, names) = (charter.settings, SharedSettings::names(differences).join(", "));
                tracing::warn!(
                    ?settings,
                    "this node ignores its own values of {names}, because the cluster has other values; call change_settings, or \
                     restart all nodes with the new values"
                );
            }
            let has_differing_changed = local.charter().is_some_and(|known| known.differing != charter.differing);
            let has_new_settings = charter.settings != self.settings();
            local.set_charter(charter);
            if has_new_settings {
                local.activities().note_new_limits();
            }
            if has_new_settings || has_differing_changed {
                local.activities().wake_leaders();
            }
        }
        let promised = stored.promised.highest(notes.promise.lowest(self.supported));
        let standing = Standing { promised, charter: local.charter() };
        if standing == stored || promised.format < CHARTER_FORMAT {
            return false;
        }
        let (label, new, durable) = (self.label.clone(), standing, Arc::clone(&self.standing));
        let unlabelled = new.identity().filter(|_| stored.charter.is_none());
        let has_promised = stored.promised.format >= CHARTER_FORMAT;
        let store = move |local: &Local| {
            if let Some(identity) = unlabelled {
                // A node that was added after the charter has not promised yet. At startup, a used store without a promise counts as
                // foreign to a labelled log directory.
                if !has_promised {
                    store_standing(local, &Standing { promised, charter: None })?;
                }
                label.write(identity.get())?;
            }
            store_standing(local, &new)?;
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
        lock(&self.standing).promised != stored.promised
    }

    /// The lowest of a kind of versions among all nodes, if each of them has reported its versions recently.
    pub(super) fn common_versions(&self, head: &Head, kind: fn(&Presence) -> Versions) -> Option<Versions> {
        let (contacts, now) = (lock(&self.contacts), self.router.environment.now());
        let recent = |node| contacts.get(node).filter(|contact| self.is_recent(contact, now));
        let counted =
            head.nodes.keys().map(recent).filter(|contact| contact.is_some() || !planted(Bug::UpgradeSkipsDownNode));
        let versions = counted.map(|contact| contact?.presence.as_ref().map(kind));
        versions.reduce(|left, right| Some(left?.lowest(right?)))?
    }

    /// The leader's next change to the charter.
    pub(super) fn next_amendment(&self) -> Option<Command> {
        let (head, charter) =
            self.router.local.catalog().as_ref().map(|own| (own.head.clone(), own.charter.clone()))?;
        let promised = self.common_versions(&head, |presence| presence.promised);
        let (promised, nodes) =
            (promised.filter(|promised| promised.format >= CHARTER_FORMAT), head.nodes.keys().copied().collect());
        let Some(charter) = charter else {
            let identity = ClusterId::new(promised.map(|_| self.router.environment.nonce())?)?;
            return Some(Command::Establish(Box::new(Charter::new(identity, promised?, self.config.shared())), nodes));
        };
        if let Some(promised) = promised.filter(|promised| !charter.versions.covers(*promised)) {
            return Some(Command::Amend(Box::new(Amendment::Raise(promised, nodes))));
        }
        // A dead node must not keep the others from changing a setting.
        let contacts = lock(&self.contacts);
        let running = head.nodes.values().filter(|node| !node.is_down);
        let settings = running.map(|node| Some(contacts.get(&node.spec.id)?.presence.as_ref()?.settings));
        let change = charter.configured.unanimous_change(&settings.collect::<Option<Vec<_>>>()?);
        change.iter().any(Option::is_some).then(|| Command::Amend(Box::new(Amendment::Configure(change))))
    }
}

fn store_standing(local: &Local, standing: &Standing) -> io::Result<()> {
    local.write_durably(|transaction| {
        transaction.store_standing(standing);
        Ok(())
    })
}
