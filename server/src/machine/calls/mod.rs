//! Runs commands that are given as a name and arguments, as they are in client requests, transactions and scripts.
//!
//! A command that has a dedicated [`Operation`] is converted to that operation. This is its *short form*, which all
//! versions understand. Any other command is logged verbatim.

mod expiry;
mod hashes;
mod keys;
mod strings;
pub(crate) mod table;

use super::command::{Command, Draft, Operation, Tail};
use super::keys::Keys;
use super::number::parse_integer;
use super::{operations, script};
use crate::reply::answer::{ErrorText, Outcome, done, encode_stored, list, status};
use table::{Action, Spec};

/// A command's name and arguments. Their number matches the command's arity.
pub(crate) type Words<'a> = &'a [&'a [u8]];

/// The state on which a command operates.
pub(crate) struct Context<'a> {
    pub(super) keys: &'a mut Keys,
    pub(super) slot: u16,
    /// Shared by all scripts of one log entry.
    pub(super) budget: &'a script::Budget,
}

impl Context<'_> {
    fn run(&mut self, draft: Draft) -> Outcome {
        let command = draft.stamp(self.keys.now, self.keys.lag());
        operations::run(self.keys, Command::decode(&command).expect("written here"), 0)
    }
}

/// A command's short form, if it has one.
pub(crate) fn short_form(spec: &Spec, slot: u16, words: Words<'_>) -> Result<Option<Draft>, ErrorText> {
    let on_key = |operation, tail| Some(Draft::new(operation, slot, [words[1]].into_iter(), Some(tail)));
    Ok(match spec.action {
        Action::Plain(Operation::SetMany | Operation::SetManyNew) if words.len().is_multiple_of(2) => {
            return Err(wrong_arity(spec.name));
        }
        Action::Plain(operation) => Some(Draft::new(operation, slot, words[1..].iter().copied(), None)),
        Action::With(operation, number) => on_key(operation, Tail::Number(number)),
        Action::Add(sign) => {
            let amount = words.get(2).map_or(Ok(1), |amount| parse_integer(amount))?;
            let amount = amount.checked_mul(sign).ok_or("ERR decrement would overflow")?;
            on_key(Operation::Add, Tail::Number(amount as u64))
        }
        Action::Set => {
            let (draft, also_gets) = strings::parse_set(slot, words)?;
            (!also_gets).then_some(draft)
        }
        Action::SetFor(unit) => {
            let expires = unit.parse_positive(words[2], spec.name)?;
            Some(Draft::new(Operation::Set, slot, [words[1], words[3]].into_iter(), Some(expires)))
        }
        Action::Expire(unit) if words.len() == 3 => on_key(Operation::Expire, unit.parse(words[2], spec.name)?),
        _ => None,
    })
}

/// Runs a command whose arity and slot have already been checked.
pub(super) fn run(context: &mut Context<'_>, spec: &Spec, words: Words<'_>) -> Outcome {
    if let Some(draft) = short_form(spec, context.slot, words)? {
        return context.run(draft);
    }
    match spec.action {
        Action::Set => strings::set_and_get(context, words),
        Action::Expire(unit) => expiry::expire_if(context, words, unit, spec.name),
        Action::Run(run) => run(context, words),
        Action::Eval { .. } => script::eval(context, words, spec.writes),
        // A transaction has checked its watches by now.
        Action::Client(table::Control::Unwatch) => Ok(done()),
        _ => Err("ERR This Redis command is not allowed from script".into()),
    }
}

pub(crate) fn wrong_arity(name: &str) -> ErrorText {
    format!("ERR wrong number of arguments for '{name}' command").into()
}

/// Shortens a client's input so that a reply can quote it.
pub(crate) fn truncate_for_reply(text: &[u8]) -> String {
    String::from_utf8_lossy(&text[..text.len().min(64)]).into_owned()
}

fn type_of(context: &mut Context<'_>, words: Words<'_>) -> Outcome {
    Ok(status(context.keys.get(context.slot, words[1]).map_or("none", |stored| stored.value.type_name())))
}

fn ping(_: &mut Context<'_>, words: Words<'_>) -> Outcome {
    match words {
        [_] => Ok(status("PONG")),
        [_, message] => Ok(encode_stored(&[message])),
        _ => Err(wrong_arity("ping")),
    }
}

fn select(_: &mut Context<'_>, words: Words<'_>) -> Outcome {
    if parse_integer(words[1])? == 0 { Ok(done()) } else { Err("ERR SELECT is not allowed in cluster mode".into()) }
}

fn time(context: &mut Context<'_>, _: Words<'_>) -> Outcome {
    let now = context.keys.now.saturating_add_signed(context.keys.lag());
    list([now / 1000, now % 1000 * 1000].map(|part| encode_stored(&[part.to_string().as_bytes()])))
}
