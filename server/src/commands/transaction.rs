//! `MULTI` and `WATCH`. The connection queues the commands, and `EXEC` proposes them as one log entry.

use super::client::Plan;
use super::job::{self, Failure, Job, Route};
use super::long_form::LongForm;
use super::store::Store;
use crate::machine::calls::Words;
use crate::machine::calls::table::{Action, CROSS_SLOT, Control, Spec};
use crate::machine::clock::Role;
use crate::machine::command::{Draft, NO_SLOT, Operation, Rules};
use crate::reply::answer::{ErrorText, items, reply};
use crate::reply::{OK, Reply};
use bytes::Bytes;
use raftyard_node::ReadMode;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};

/// The overhead that is counted for each queued command and each watched key.
const OVERHEAD_BYTES: usize = 64;
const TOO_LARGE: &str = "ERR the transaction is larger than request_bytes_max: split it";

/// The commands since `MULTI`.
#[derive(Debug, Default)]
pub(super) struct Transaction {
    commands: Vec<Bytes>,
    slots: BTreeSet<u16>,
    bytes: usize,
    writes: bool,
    /// The rules that its commands should run under.
    rules: Rules,
    aborted: bool,
    /// Whether the `MULTI` was rejected. If so, the client may not know that a transaction is open.
    refused: bool,
}

impl Transaction {
    pub(super) fn refused() -> Transaction {
        Transaction { aborted: true, refused: true, ..Transaction::default() }
    }

    pub(super) fn len(&self) -> usize {
        self.commands.len()
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn abort(&mut self) {
        *self = Transaction { aborted: true, refused: self.refused, ..Transaction::default() };
    }

    /// Adds a command of at most `room` bytes.
    pub(super) fn queue(
        &mut self,
        store: &Store,
        spec: &Spec,
        words: Words<'_>,
        mode: ReadMode,
        room: usize,
    ) -> Result<Plan, ErrorText> {
        let ignored = |why: &'static str| Ok(Plan::Reply(Reply::error(why)));
        match spec.action {
            Action::Client(Control::Multi) if self.refused => {
                *self = Transaction::default();
                return Ok(Plan::Reply(OK));
            }
            _ if self.refused => {
                return Err("ERR MULTI was rejected, so the commands after it are rejected too: send DISCARD".into());
            }
            Action::Client(Control::Multi) => return ignored("ERR MULTI calls can not be nested"),
            Action::Client(Control::Watch) => return ignored("ERR WATCH inside MULTI is not allowed"),
            Action::Client(Control::Unwatch) => {}
            Action::Client(_) | Action::Node(_) => return Err("ERR Command not allowed inside a transaction".into()),
            _ => {}
        }
        let slot = spec.slot(words)?;
        if slot != NO_SLOT {
            if let Role::Follower(leader) = store.group(slot).role()
                && (spec.writes || mode != ReadMode::Follower)
            {
                self.abort();
                return Ok(Plan::Failed(Failure::moved(slot, leader)));
            }
            self.slots.insert(slot);
        }
        if !self.aborted {
            let call = LongForm::new(store, spec, words)?;
            let command = call.draft(Operation::Call, NO_SLOT).stamp(0, 0);
            self.rules = self.rules.max(call.rules());
            self.bytes += Some(command.len() + OVERHEAD_BYTES).filter(|bytes| *bytes <= room).ok_or(TOO_LARGE)?;
            self.writes |= spec.writes;
            self.commands.push(command);
        }
        Ok(Plan::Reply(Reply::Word("QUEUED")))
    }

    pub(super) fn execute(mut self, store: &Store, watches: &Watches, mode: ReadMode) -> Result<Plan, ErrorText> {
        if self.aborted {
            return Err("EXECABORT Transaction discarded because of previous errors.".into());
        }
        self.slots.extend(watches.keys.values().filter(|watch| watch.token().is_some()).map(|watch| watch.slot));
        if self.slots.len() > 1 {
            return Err(CROSS_SLOT.into());
        }
        let slot = self.slots.first().copied().unwrap_or(NO_SLOT);
        let logged = slot != NO_SLOT && (self.writes || !watches.keys.is_empty());
        let Some(tokens) = watches.tokens(slot) else { return Ok(Plan::Reply(Reply::MissingList)) };
        let count = (tokens.len() as u64).to_le_bytes();
        let commands = self.commands.iter().map(|command| &command[..]);
        let arguments = [&count[..]].into_iter().chain(tokens.iter().flatten().copied()).chain(commands);
        let operation = Operation::transaction(self.rules.max(Rules::Metered));
        let draft = Draft::new(operation, slot, arguments, None);
        Ok(Plan::run(store, draft, if logged { Route::Write } else { Route::Read(mode) }, true))
    }
}

/// The keys that a connection watches.
#[derive(Debug, Default)]
pub(super) struct Watches {
    keys: BTreeMap<Box<[u8]>, Watch>,
    bytes: usize,
    /// Whether a `WATCH` was rejected. If so, the next transaction must not run.
    failed: bool,
}

#[derive(Debug)]
struct Watch {
    slot: u16,
    /// Stays empty if the group did not reply.
    token: Arc<OnceLock<Box<[u8]>>>,
}

impl Watch {
    fn token(&self) -> Option<&[u8]> {
        self.token.get().map(|token| &**token)
    }
}

impl Watches {
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn fail(&mut self) {
        self.failed = true;
    }

    /// Watches keys of at most `room` bytes.
    pub(super) fn add(&mut self, slot: u16, keys: Words<'_>, room: usize) -> Result<Job, ErrorText> {
        if keys.iter().map(|key| key.len() + OVERHEAD_BYTES).sum::<usize>() > room {
            return Err(TOO_LARGE.into());
        }
        let mut cells = Vec::new();
        for &key in keys {
            let watch = self.keys.entry(key.into()).or_insert_with(|| {
                self.bytes += key.len() + OVERHEAD_BYTES;
                Watch { slot, token: Arc::default() }
            });
            cells.push(Arc::clone(&watch.token));
        }
        let draft = Draft::new(Operation::Watch, slot, keys.iter().copied(), None);
        Ok(Job::exclusive(draft.bytes(), |store| async move {
            let tokens = match job::run(store, draft, Route::Logged).await? {
                Reply::List(tokens) => tokens,
                Reply::Packed(tokens) => items(&tokens).map(|token| reply(tokens.slice_ref(token))).collect(),
                refusal => return Ok(refusal),
            };
            for (cell, token) in cells.iter().zip(tokens) {
                if let Reply::Value(token) = token {
                    // A key that is watched twice keeps its first token.
                    cell.get_or_init(|| token[..].into());
                }
            }
            Ok(OK)
        }))
    }

    /// Returns the watched keys of a slot with their tokens, or `None` if a key could not be watched. A redirected
    /// `WATCH` of another slot is ignored, because the client has sent that transaction to the other node.
    fn tokens(&self, slot: u16) -> Option<Vec<[&[u8]; 2]>> {
        let watched = self.keys.iter().filter(|(_, watch)| watch.slot == slot);
        watched.map(|(key, watch)| Some([&**key, watch.token()?])).collect::<Option<_>>().filter(|_| !self.failed)
    }
}
