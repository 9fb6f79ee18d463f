//! The tables with which a partition of format 3 recognises a repeated command. Nothing here depends on a clock.
//!
//! Each entry has the key of its command, and follows that key through splits and merges. All replicas must have equal
//! tables, so the constants of this module and its parts belong to the format.

mod clients;
mod page_queue;
mod request_ids;

pub(crate) use clients::Stamp;
pub(crate) use page_queue::{PAGE_BYTES, PageQueue};

use super::{Fence, KEY_BYTES_MAX, SessionId, Verdict};
use crate::range::KeyRange;
use clients::ClientTable;
use request_ids::{IdTable, Period};
use serde::{Deserialize, Serialize};
use std::borrow::Cow;
use std::io;

/// Identifies the attempts of one command. The limits travel with the command, so that all replicas apply the same
/// limits while the settings change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Token {
    Client(Stamp),
    /// An id from the application. An unknown id is applied only if `fence` is current.
    Id {
        id: SessionId,
        fence: Fence,
        bytes_max: u64,
    },
    /// Replaces `Id` in format 4. The partition rejects a different command with the same id.
    Named {
        id: SessionId,
        fence: Fence,
        bytes_max: u64,
        command: Fingerprint,
    },
}

/// A hash of a command's data. Only commands with the same id and key are compared, so a few bytes are enough.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Fingerprint([u8; 4]);

impl Fingerprint {
    pub(crate) fn of(data: &[u8]) -> Fingerprint {
        Fingerprint((xxhash_rust::xxh3::xxh3_64(data) as u32).to_le_bytes())
    }
}

impl Token {
    /// Lowers the generation of a fence to at most `generation`.
    pub(crate) fn with_generation_max(mut self, generation: u64) -> Token {
        if let Token::Id { fence, .. } | Token::Named { fence, .. } = &mut self {
            fence.generation = fence.generation.min(generation);
        }
        self
    }

    const fn fingerprint(&self) -> Option<Fingerprint> {
        match self {
            Token::Named { command, .. } => Some(*command),
            Token::Client(_) | Token::Id { .. } => None,
        }
    }
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Dedup {
    clients: ClientTable,
    ids: IdTable,
}

/// The contents of the tables, except for their [pages](Dedup::pages).
#[derive(Serialize, Deserialize)]
pub(crate) struct Summary<'a> {
    clients: Cow<'a, ClientTable>,
    periods: Vec<Period>,
}

impl Dedup {
    pub(crate) fn from_parts(summary: Summary<'_>, pages: [PageQueue; 2]) -> io::Result<Dedup> {
        Ok(Dedup { clients: summary.clients.into_owned(), ids: IdTable::from_parts(&summary.periods, pages)? })
    }

    pub(crate) fn summary(&self) -> Summary<'_> {
        Summary { clients: Cow::Borrowed(&self.clients), periods: self.ids.periods() }
    }

    /// An estimate of the size of the encoded summary.
    pub(crate) const fn summary_bytes(&self) -> usize {
        self.clients.bytes() as usize
    }

    /// The request ids, and their long responses.
    pub(crate) const fn pages(&self) -> [&PageQueue; 2] {
        self.ids.pages()
    }

    /// Whether nothing is left to expire.
    pub(crate) fn is_empty(&self) -> bool {
        self.clients.is_empty() && self.ids.is_empty()
    }

    /// Whether the tables have not even a horizon.
    pub(crate) fn is_unused(&self) -> bool {
        self.clients.is_unused() && self.ids.is_empty()
    }

    #[inline]
    pub(crate) fn check(&self, token: &Token, current: Fence) -> Verdict {
        match token {
            Token::Client(stamp) => self.clients.check(stamp),
            Token::Id { id, fence, bytes_max } | Token::Named { id, fence, bytes_max, .. } => {
                match self.ids.find(id, token.fingerprint()) {
                    Some(verdict) => verdict,
                    None if *fence != current => Verdict::Fenced(current),
                    None if self.ids.is_full(*bytes_max) => Verdict::Full,
                    None => Verdict::New,
                }
            }
        }
    }

    /// Returns the verdict on a request id if it is known.
    pub(crate) fn find_id(&self, id: &SessionId) -> Option<Verdict> {
        self.ids.find(id, None)
    }

    /// Remembers the response to a new command.
    #[inline]
    pub(crate) fn record(&mut self, token: &Token, key: &[u8], response: &[u8], epoch: u64) {
        let key = key_prefix(key);

        match token {
            Token::Client(stamp) => self.clients.record(stamp, key, response, epoch),
            Token::Id { id, bytes_max, .. } | Token::Named { id, bytes_max, .. } => {
                self.ids.insert(id, token.fingerprint(), key, Some(response), epoch);
                self.ids.limit_responses(*bytes_max);
            }
        }
    }

    /// Forgets the commands of the epochs before `first_kept`.
    pub(crate) fn expire(&mut self, first_kept: u64) {
        self.clients.expire(first_kept);
        self.ids.expire(first_kept);
    }

    /// Removes the entries whose keys are in `range`, and returns them as the tables of a new partition.
    pub(crate) fn split_off(&mut self, range: &KeyRange) -> Dedup {
        Dedup { clients: self.clients.split_off(range), ids: self.ids.split_off(range) }
    }

    /// Adds the entries of a merge's source to `epoch`, because the epochs of two partitions cannot be compared.
    pub(crate) fn absorb(&mut self, source: &Dedup, epoch: u64) {
        self.clients.absorb(&source.clients, epoch);
        self.ids.absorb(&source.ids, epoch);
    }
}

/// The part of a key that is needed to compare it with any split key.
pub(crate) fn key_prefix(key: &[u8]) -> &[u8] {
    &key[..key.len().min(KEY_BYTES_MAX)]
}

#[cfg(test)]
mod tests;
