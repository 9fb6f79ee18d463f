//! Decides how to process each request of a connection.

pub(crate) use super::job::{Access, Failure, Job, Running};
pub(crate) use super::set_batch::SetBatch;
pub(crate) use super::store::Store;
pub(crate) use crate::machine::calls::table::Topic;

use super::job::Route;
use super::long_form::LongForm;
use super::scripts::run_throttled;
use super::transaction::{Transaction, Watches};
use super::{describe, keyspace};
use crate::machine::Machine;
use crate::machine::calls::table::{Action, Control, Spec, find};
use crate::machine::calls::{Words, short_form, wrong_arity};
use crate::machine::clock::wall;
use crate::machine::command::{Draft, NO_SLOT, Operation};
use crate::reply::answer::{ErrorText, reply};
use crate::reply::{OK, Reply};
use crate::request::Request;
use futures_lite::future::Boxed;
use raftyard_node::ReadMode;

/// The work that produces the reply to a request.
pub(crate) enum Work {
    Done(Reply),
    Job(Job),
    /// A query about the node or the cluster. No other request of the connection runs concurrently.
    Question(Boxed<Reply>),
}

/// A request with up to this many words keeps its word list on the stack.
const FEW_WORDS: usize = 8;
/// The name that Redis shows for an unknown command.
const NO_COMMAND: &str = "NULL";

/// How to process a request.
pub(crate) enum Plan {
    Reply(Reply),
    /// The connection handles the request itself.
    Topic(Topic),
    Job(Job),
    Failed(Failure),
}

impl Plan {
    /// Sends a command to its group. A command without keys needs no group and runs on this thread.
    pub(super) fn run(store: &Store, draft: Draft, route: Route, gathers: bool) -> Plan {
        let run = |draft: Draft| reply(Machine::new().change(&draft.stamp(wall(), 0), 0));
        match draft.slot {
            NO_SLOT if gathers => {
                Plan::Job(Job::exclusive(draft.bytes(), move |_| async move { Ok(run_throttled(|| run(draft)).await) }))
            }
            NO_SLOT => Plan::Reply(run(draft)),
            _ => Plan::Job(Job::new(store, draft, route, gathers)),
        }
    }
}

/// The state that a connection's earlier commands leave for its later commands.
#[derive(Debug)]
pub(crate) struct Client {
    /// The core whose port the client has connected to.
    core: Option<u16>,
    bytes_max: usize,
    mode: ReadMode,
    transaction: Option<Transaction>,
    watches: Watches,
    last_command: &'static str,
    /// Whether the client has tried to select another database. If so, its commands must not run on database 0.
    other_database: bool,
    /// Whether the client may have read a string since it last modified part of a string.
    has_read: bool,
}

impl Client {
    /// `bytes_max` bounds a transaction together with its watched keys.
    pub(crate) fn new(core: Option<u16>, bytes_max: usize) -> Client {
        let watches = Watches::default();
        Client {
            core,
            bytes_max,
            mode: ReadMode::Index,
            transaction: None,
            watches,
            last_command: NO_COMMAND,
            other_database: false,
            has_read: false,
        }
    }

    /// Plans the connection's next request.
    pub(crate) fn plan(&mut self, store: &Store, request: Request<'_>) -> Plan {
        let plan = if request.len() <= FEW_WORDS {
            let words: [_; FEW_WORDS] = std::array::from_fn(|index| request.get(index).unwrap_or_default());
            self.plan_words(store, &words[..request.len()])
        } else {
            self.plan_words(store, &request.from(0).collect::<Vec<_>>())
        };
        plan.unwrap_or_else(|refusal| {
            match &mut self.transaction {
                // The `DISCARD` had arguments and is invalid. As in Redis, the following commands still belong to the
                // transaction.
                Some(transaction) if self.last_command == "discard" => transaction.abort(),
                _ => self.reject(request.name()),
            }
            Plan::Reply(Reply::error(refusal))
        })
    }

    /// Records that a request was rejected. This aborts the request's transaction, regardless of what the client has
    /// pipelined after the request.
    pub(crate) fn reject(&mut self, name: &[u8]) {
        let action = find(name).map(|spec| spec.action);
        if matches!(action, Some(Action::Client(Control::Watch))) {
            self.watches.fail();
        }
        match (action, &mut self.transaction) {
            (Some(Action::Client(Control::Exec | Control::Discard)), Some(_)) => drop(self.end_transaction()),
            (Some(Action::Client(Control::Multi)), None) => self.transaction = Some(Transaction::refused()),
            (_, Some(transaction)) => transaction.abort(),
            _ => {}
        }
    }

    /// The bytes that the connection holds for a transaction.
    pub(crate) fn bytes(&self) -> usize {
        self.watches.bytes() + self.transaction.as_ref().map_or(0, Transaction::bytes)
    }

    /// The number of queued commands, if a transaction is open.
    pub(crate) fn queued(&self) -> Option<usize> {
        self.transaction.as_ref().map(Transaction::len)
    }

    /// Whether followers may serve the client's reads.
    pub(crate) fn reads_anywhere(&self) -> bool {
        self.mode == ReadMode::Follower
    }

    pub(crate) fn last_command(&self) -> &'static str {
        self.last_command
    }

    fn plan_words(&mut self, store: &Store, words: Words<'_>) -> Result<Plan, ErrorText> {
        let spec = find(words[0]);
        self.last_command = spec.map_or(NO_COMMAND, |spec| spec.name);
        let spec = spec.ok_or_else(|| describe::unknown(words))?;
        if !spec.takes(words.len()) {
            return Err(wrong_arity(spec.name));
        }
        self.check_database(spec, words)?;
        let room = self.bytes_max.saturating_sub(self.bytes());
        match (spec.action, &mut self.transaction) {
            (Action::Node(Topic::Reset), _) => {
                *self = Client {
                    last_command: spec.name,
                    has_read: self.has_read,
                    ..Client::new(self.core, self.bytes_max)
                };
                Ok(Plan::Topic(Topic::Reset))
            }
            (Action::Node(topic @ Topic::Quit), _) | (Action::Node(topic), None) => Ok(Plan::Topic(topic)),
            (Action::Client(control @ (Control::Exec | Control::Discard)), _) | (Action::Client(control), None) => {
                self.control(store, control, spec, words, room)
            }
            (_, Some(transaction)) => transaction.queue(store, spec, words, self.mode, room),
            (_, None) => self.call(store, spec, words),
        }
    }

    fn check_database(&mut self, spec: &Spec, words: Words<'_>) -> Result<(), ErrorText> {
        if spec.name == "select" {
            self.other_database = words[1] != b"0";
        } else if self.other_database && (spec.writes || spec.keys_in(words).next().is_some()) {
            return Err(
                "ERR the last SELECT was rejected because only database 0 exists: send SELECT 0 to continue".into()
            );
        }
        Ok(())
    }

    fn call(&mut self, store: &Store, spec: &Spec, words: Words<'_>) -> Result<Plan, ErrorText> {
        let slot = spec.slot(words)?;
        let draft = match short_form(spec, slot, words)? {
            Some(draft) => draft,
            None => {
                let call = LongForm::new(store, spec, words)?;
                call.draft(Operation::call(call.rules()), slot)
            }
        };
        let route = if spec.writes { Route::Write } else { Route::Read(self.mode) };
        Ok(Plan::run(store, draft, route, spec.gathers || self.copies_reply(spec)))
    }

    /// Whether a command may copy a string that an unread reply still references. Even a short command then uses as
    /// much memory as a command that builds a large reply.
    fn copies_reply(&mut self, spec: &Spec) -> bool {
        match spec.name {
            "append" | "setrange" => return std::mem::take(&mut self.has_read),
            "get" | "getex" | "getdel" | "getset" | "set" => self.has_read = true,
            _ => {}
        }
        false
    }

    fn control(
        &mut self,
        store: &Store,
        control: Control,
        spec: &Spec,
        words: Words<'_>,
        room: usize,
    ) -> Result<Plan, ErrorText> {
        match control {
            Control::Multi => self.transaction = Some(Transaction::default()),
            Control::Discard => drop(self.end_transaction().ok_or("ERR DISCARD without MULTI")?),
            Control::Unwatch => self.watches = Watches::default(),
            Control::ReadsAnywhere(true) => self.mode = ReadMode::Follower,
            Control::ReadsAnywhere(false) => self.mode = ReadMode::Index,
            Control::Asking => {}
            Control::Exec => {
                let (transaction, watches) = self.end_transaction().ok_or("ERR EXEC without MULTI")?;
                return transaction.execute(store, &watches, self.mode);
            }
            Control::Watch => return self.watches.add(spec.slot(words)?, &words[1..], room).map(Plan::Job),
            Control::Command => return describe::answer(words).map(Plan::Reply),
            Control::Script => return store.scripts.answer(words).map(Plan::Reply),
            Control::Size => return Ok(Plan::Job(keyspace::size(self.core))),
            Control::Keys => return Ok(Plan::Job(keyspace::keys(self.core, words[1]))),
            Control::Scan => return keyspace::scan(self.core, words).map(Plan::Job),
            Control::Wait => return keyspace::wait(self.core, words).map(Plan::Job),
            Control::Flush => return keyspace::flush(self.core, words).map(|job| Plan::Job(job.writing())),
        }
        Ok(Plan::Reply(OK))
    }

    fn end_transaction(&mut self) -> Option<(Transaction, Watches)> {
        Some((self.transaction.take()?, std::mem::take(&mut self.watches)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Client libraries do not retry `DISCARD`, and would mistake `QUEUED` for the replies to their next commands.
    #[test]
    fn a_discard_rejected_for_overload_still_closes_the_transaction() {
        let mut client = Client { transaction: Some(Transaction::default()), ..Client::new(None, 0) };
        client.reject(b"discard");
        assert_eq!(client.queued(), None);
    }
}
