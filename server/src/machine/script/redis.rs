//! `redis.call`, and the conversions between replies and Lua values.

use super::{Budget, digest};
use crate::machine::calls::table::{Action, find};
use crate::machine::calls::{self, Context, truncate_for_reply};
use crate::machine::command::{NO_SLOT, Rules};
use crate::reply::Reply;
use crate::reply::answer::{
    ErrorText, OUT_OF_MEMORY, Outcome, TOO_MUCH, UNKNOWN_COMMAND, encode_stored, integer, list, refused, reply, status,
};
use bytes::Bytes;
use mlua::{Error, Lua, LuaString, MultiValue, Result, Value};

/// The fixed cost of a command, in addition to the cost of its bytes.
const CALL_STEPS: usize = 50;
/// The fixed cost of converting a value, in addition to the cost of its bytes.
pub(super) const VALUE_STEPS: usize = 8;
/// How deep the tables of a reply or of JSON may be nested.
pub(super) const DEPTH_MAX: usize = 100;

/// A command's error, which starts with the error code.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct CommandError(ErrorText);

pub(super) fn is_command_error(error: &Error) -> bool {
    match error {
        Error::CallbackError { cause, .. } => is_command_error(cause),
        error => matches!(error, Error::ExternalError(_)),
    }
}

/// Gives a script access to the keys.
pub(super) struct Caller<'a> {
    pub(super) context: Context<'a>,
    pub(super) writes: bool,
    /// The name of the last unknown command that the script called.
    pub(super) unknown: &'a mut Option<String>,
}

impl Caller<'_> {
    /// Runs a command. An error is raised if `raises` is set, and otherwise returned as a table.
    pub(super) fn call(&mut self, lua: &Lua, values: MultiValue, raises: bool) -> Result<Value> {
        let (budget, before) = (self.context.budget, self.context.keys.written_bytes);
        budget.charge(CALL_STEPS + VALUE_STEPS * values.len())?;
        budget.charge_bytes(values.iter().filter_map(Value::as_string).map(|word| word.as_bytes().len()).sum())?;
        let answer = self.run(values).unwrap_or_else(refused);
        budget.charge_bytes(answer.len() + self.context.keys.written_bytes.wrapping_sub(before))?;
        match reply(answer) {
            // The command copied data up to the limit before it failed.
            Reply::Error(refusal) if refusal == TOO_MUCH => budget.charge(usize::MAX).map(|()| Value::Nil),
            Reply::Error(refusal) if raises => Err(Error::external(CommandError(refusal))),
            reply => value(lua, budget, reply),
        }
    }

    fn run(&mut self, values: MultiValue) -> Outcome {
        let words: Option<Vec<_>> = values.into_iter().map(word).collect();
        let words = words.ok_or("ERR Lua redis lib command arguments must be strings or integers")?;
        let words: Vec<_> = words.iter().map(Vec::as_slice).collect();
        let name = words.first().ok_or("ERR Please specify at least one argument for this redis lib call")?;
        let rules = self.context.budget.rules();
        let Some(spec) = find(name).filter(|spec| spec.since <= rules) else {
            *self.unknown = Some(truncate_for_reply(name));
            return Err(UNKNOWN_COMMAND.into());
        };
        let refusal = if !spec.takes(words.len()) {
            "ERR Wrong number of args calling Redis command from script"
        } else if matches!(spec.action, Action::Eval { .. } | Action::Client(_) | Action::Node(_)) {
            "ERR This Redis command is not allowed from script"
        } else if spec.writes && !self.writes {
            "ERR Write commands are not allowed from read-only scripts."
        } else if rules == Rules::Restricted && spec.adds_data(&words) {
            OUT_OF_MEMORY
        } else if spec.slot(&words).is_ok_and(|slot| slot == NO_SLOT || slot == self.context.slot) {
            return calls::run(&mut self.context, spec, &words);
        } else if self.context.slot == NO_SLOT {
            "ERR Script attempted to access a key without naming any: pass one of that slot in KEYS"
        } else {
            "ERR Script attempted to access keys that do not hash to the same slot"
        };
        Err(refusal.into())
    }
}

fn word(value: Value) -> Option<Vec<u8>> {
    match value {
        Value::String(text) => Some(text.as_bytes().to_vec()),
        Value::Integer(number) => Some(number.to_string().into()),
        Value::Number(number) => Some(number.to_string().into()),
        _ => None,
    }
}

pub(super) fn sha1hex(lua: &Lua, budget: &Budget, text: LuaString) -> Result<String> {
    budget.charge(CALL_STEPS + text.as_bytes().len() / 4)?;
    let digest = digest(&text.as_bytes());
    budget
        .metered(lua, |meter| meter.written(&text).and_then(|()| meter.charge_string(&lua.create_string(&digest)?)))?;
    Ok(digest)
}

/// A reply as a script sees it.
fn value(lua: &Lua, budget: &Budget, reply: Reply) -> Result<Value> {
    budget.charge(VALUE_STEPS)?;
    let named =
        |name: &str, text: &[u8]| lua.create_table_from([(name, budget.create_string(lua, text)?)]).map(Value::Table);
    match reply {
        Reply::Word(word) => named("ok", word.as_bytes()),
        Reply::Status(text) => named("ok", &text),
        Reply::Error(text) => named("err", text.as_bytes()),
        Reply::Integer(number) => Ok(Value::Number(number as f64)),
        Reply::Value(text) => budget.string(lua, &text),
        Reply::Pairs(pairs) => value(lua, budget, Reply::List(pairs.into_iter().flat_map(<[_; 2]>::from).collect())),
        Reply::List(items) => {
            let table = lua.create_table_with_capacity(items.len(), 0)?;
            items.into_iter().try_for_each(|item| table.raw_push(value(lua, budget, item)?))?;
            Ok(Value::Table(table))
        }
        _ => Ok(Value::Boolean(false)),
    }
}

/// Converts a script's return value to an answer. Fails if the value is too large or too deeply nested.
pub(super) fn answer(budget: &Budget, value: Value, depth: usize) -> Result<Bytes> {
    budget.charge(if depth > DEPTH_MAX { usize::MAX } else { VALUE_STEPS })?;
    let bytes = match value {
        Value::Boolean(true) => integer(1),
        Value::Integer(number) if number < i64::MAX => integer(number),
        Value::Number(number) if number < i64::MAX as f64 => integer(number as i64),
        // Redis returns this value for a number that is out of range.
        Value::Integer(_) | Value::Number(_) => integer(i64::MIN),
        Value::String(text) => encode_stored(&[&text.as_bytes()]),
        Value::Table(table) => match (table.raw_get("err")?, table.raw_get("ok")?) {
            (Value::String(text), _) => refused(text.to_string_lossy().into()),
            (_, Value::String(text)) => status(&*text.as_bytes()),
            _ => {
                let items = table.sequence_values().map(|item| answer(budget, item?, depth + 1));
                list(items.collect::<Result<Vec<_>>>()?).map_err(Error::runtime)?
            }
        },
        _ => Bytes::new(),
    };
    budget.charge_bytes(bytes.len()).map(|()| bytes)
}
