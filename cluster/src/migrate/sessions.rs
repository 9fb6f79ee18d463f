//! The sessions of format 1: the last command of each client, so that a retry is applied once. Only the logged commands
//! of earlier releases create them.
//!
//! A client has one command in flight, and gives each command a higher stamp than the one before. Unlike the sessions of a single
//! group, this needs no log index, so two tables can be merged.

use crate::partition::{ClientId, Verdict};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LastCommand {
    pub(crate) stamp: u64,
    pub(crate) response: Bytes,
}

#[derive(Debug, Default)]
pub(crate) struct LegacySessions {
    by_client: BTreeMap<ClientId, LastCommand>,
    by_age: BTreeSet<(u64, ClientId)>,
}

impl LegacySessions {
    pub(crate) fn is_empty(&self) -> bool {
        self.by_client.is_empty()
    }

    pub(crate) fn check(&self, client: ClientId, stamp: u64, horizon: u64) -> Verdict {
        match self.by_client.get(&client) {
            Some(last) if last.stamp == stamp => Verdict::Duplicate(last.response.clone()),
            Some(last) if last.stamp > stamp => Verdict::Expired(horizon),
            // After a merge, an older command may be here although a newer one was evicted from the other table.
            _ if stamp <= horizon => Verdict::Expired(horizon),
            _ => Verdict::New,
        }
    }

    /// Remembers a command. Returns false if a later command of its client is known.
    pub(crate) fn insert(&mut self, client: ClientId, last: LastCommand) -> bool {
        if let Some(known) = self.by_client.get(&client) {
            if known.stamp >= last.stamp {
                return false;
            }
            self.by_age.remove(&(known.stamp, client));
        }
        self.by_age.insert((last.stamp, client));
        self.by_client.insert(client, last);
        true
    }

    /// Removes the oldest session if there are too many, and returns its stamp and client.
    pub(crate) fn evict(&mut self, sessions_max: u32) -> Option<(u64, ClientId)> {
        let oldest = (self.by_age.len() > sessions_max as usize).then(|| self.by_age.pop_first())??;
        self.by_client.remove(&oldest.1);
        Some(oldest)
    }

    pub(crate) fn to_vec(&self) -> Vec<(ClientId, LastCommand)> {
        self.by_client.iter().map(|(client, last)| (*client, last.clone())).collect()
    }
}
