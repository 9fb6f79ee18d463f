//! Lua scripts. Every replica runs them, so their effects must depend only on the log.
//!
//! - Each run gets a new interpreter, with only the functions that `sandbox.lua` lists.
//! - Addresses are never observable, either through `tostring` or through the layout of a table. A value that is hashed
//!   by its address cannot be a key.
//! - The collector never runs, because its pace depends on addresses. So the memory in use is the same everywhere.
//! - Limits count steps and bytes, never time. A script that reaches a limit cannot catch the error, and its writes are
//!   rolled back.

mod budget;
mod json;
mod meter;
mod pattern;
mod redis;
mod source;
mod strings;

pub(super) use budget::{Budget, WRITTEN_BYTES_MAX};

use super::calls::{Context, Words};
use super::command::Rules;
use super::number::parse_integer;
use crate::reply::answer::{ErrorText, Outcome, refused, with_unknown_command};
use mlua::chunk::ChunkMode;
use mlua::debug::Debug;
use mlua::{Error, Function, Lua, LuaOptions, StdLib, Table, Value};
use std::cell::{Cell, RefCell};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::LazyLock;

/// Maximum size of a script in bytes.
const TEXT_BYTES_MAX: usize = 64 << 10;
/// The cost in steps of a new interpreter, and of a caught error.
const START_STEPS: usize = 500;
const ERROR_STEPS: usize = 100;
/// Frames that are searched for the line of an error.
const FRAMES_MAX: usize = 8;
const OVER_LIMIT: &str =
    "ERR the script needs too many steps or too much memory, and changed nothing: do less at a time";

/// The name of a script in errors.
const NAME: &str = "@user_script";

/// Compiled once.
static SANDBOX: LazyLock<Vec<u8>> = LazyLock::new(|| precompile(include_str!("sandbox.lua")));

/// The name by which clients call a script.
pub(crate) fn digest(text: &[u8]) -> String {
    sha1_smol::Sha1::from(text).digest().to_string()
}

/// Rejects a script that cannot run. Only scripts that pass this check may be proposed.
pub(crate) fn check(text: &[u8]) -> Result<(), ErrorText> {
    if text.len() > TEXT_BYTES_MAX {
        return Err(format!("ERR a script has at most {TEXT_BYTES_MAX} bytes: pass data as arguments").into());
    }
    let (lua, budget) = (interpreter(), Budget::new(Rules::Metered));
    if budget.metered(&lua, |meter| meter.compile(text)).is_err() {
        return Err("ERR the script takes too long to compile: split it, or pass data as arguments".into());
    }
    let compiled = compile(&lua, text).and_then(|_| compile_guarded(&lua, &budget, text));
    compiled.map(drop).map_err(|error| format!("ERR Error compiling script (new function): {}", message(&error)).into())
}

/// The keys and the other arguments of `EVAL`.
pub(super) fn split(words: Words<'_>) -> Result<(Words<'_>, Words<'_>), ErrorText> {
    let count = usize::try_from(parse_integer(words[2])?).map_err(|_| "ERR Number of keys can't be negative")?;
    words[3..].split_at_checked(count).ok_or("ERR Number of keys can't be greater than number of args".into())
}

pub(super) fn eval(context: &mut Context<'_>, words: Words<'_>, writes: bool) -> Outcome {
    let (text, arguments, slot, budget) = (words[1], split(words)?, context.slot, context.budget);
    let mut unknown = None;
    let attempt = context.keys.atomically(|keys| {
        let caller =
            RefCell::new(redis::Caller { context: Context { keys, slot, budget }, writes, unknown: &mut unknown });
        // mlua panics when it reaches its internal limits. Such a panic must not stop the group on all replicas.
        let ended = catch_unwind(AssertUnwindSafe(|| run(&caller, budget, text, arguments)));
        ended.ok().and_then(Result::ok).ok_or(OVER_LIMIT)
    });
    if attempt.is_err() && budget.is_metered() {
        // The script has not been charged for its last operation.
        budget.spend(usize::MAX);
    }
    match unknown {
        Some(name) => Ok(with_unknown_command(&name, &attempt?.unwrap_or_else(refused))),
        None => attempt?,
    }
}

fn interpreter() -> Lua {
    let lua = Lua::new_with(StdLib::STRING | StdLib::TABLE | StdLib::MATH, LuaOptions::new())
        .expect("these libraries are safe");
    lua.gc_stop();
    lua
}

fn precompile(text: &str) -> Vec<u8> {
    let lua = interpreter();
    lua.load(text).set_name("=sandbox").into_function().expect("it is valid Lua").dump(true)
}

/// Compiles a script with the checks that are added to its text.
fn compile_guarded(lua: &Lua, budget: &Budget, text: &[u8]) -> mlua::Result<Function> {
    let guarded = source::guard(text)?;
    if budget.is_metered() { meter::install(lua, budget, &guarded) } else { compile(lua, &guarded) }
}

fn compile(lua: &Lua, text: &[u8]) -> mlua::Result<Function> {
    lua.load(text).set_name(NAME).set_mode(ChunkMode::Text).into_function()
}

/// The outer error means that a limit was reached. The inner error comes from the script.
fn run(
    caller: &RefCell<redis::Caller<'_>>,
    budget: &Budget,
    text: &[u8],
    (keys, arguments): (Words<'_>, Words<'_>),
) -> mlua::Result<Outcome> {
    budget.charge(START_STEPS + text.len() / 8)?;
    let lua = &interpreter();
    budget.metered(lua, |meter| meter.compile(text))?;
    let line = Cell::new(0);
    lua.scope(|scope| {
        let host = lua.create_table()?;
        host.raw_set("call", scope.create_function(|lua, words| caller.borrow_mut().call(lua, words, true))?)?;
        host.raw_set("pcall", scope.create_function(|lua, words| caller.borrow_mut().call(lua, words, false))?)?;
        host.raw_set("catch", scope.create_function(|lua, error| catch(lua, budget, error))?)?;
        host.raw_set("charge", scope.create_function(|_, steps: f64| budget.charge(steps as usize))?)?;
        host.raw_set("sha1hex", scope.create_function(|lua, text| redis::sha1hex(lua, budget, text))?)?;
        host.raw_set("encode", scope.create_function(|lua, value| json::encode(lua, budget, value))?)?;
        host.raw_set("decode", scope.create_function(|lua, text| json::decode(lua, budget, text))?)?;
        host.raw_set("find", scope.create_function(|lua, given| strings::find(lua, budget, given))?)?;
        host.raw_set("gsub", scope.create_function(|lua, given| strings::replace(lua, budget, given))?)?;
        host.raw_set("null", Value::NULL)?;
        let note_line = scope.create_function(|lua, error: Value| {
            let own_line =
                |frame: &Debug<'_>| frame.current_line().filter(|_| frame.source().source.as_deref() == Some(NAME));
            let at = |level| lua.inspect_stack(level, own_line)?;
            line.set((0..FRAMES_MAX).find_map(at).unwrap_or(1));
            Ok(error)
        })?;
        let script = compile_guarded(lua, budget, text)?;
        let start: Function = lua.load(&SANDBOX[..]).set_mode(ChunkMode::Binary).call((host, script, note_line))?;
        budget.enforce(lua)?;
        let (done, value): (bool, Value) =
            start.call((sequence(lua, budget, keys)?, sequence(lua, budget, arguments)?))?;
        if done {
            return redis::answer(budget, value, 0).map(Ok);
        }
        let has_code = value.is_table() || value.as_error().is_some_and(redis::is_command_error);
        let error_text = lua.coerce_string(catch(lua, budget, value)?)?.map(|error_text| error_text.to_string_lossy());
        let code = if has_code && error_text.is_some() { "" } else { "ERR " };
        let error_text = error_text.as_deref().unwrap_or("unknown error");
        // Lua reports no source location if the sandbox called the function on behalf of the script.
        let location = if error_text.starts_with("bad argument #") {
            format!("{}:{}: ", &NAME[1..], line.get())
        } else {
            String::new()
        };
        Ok(Err(format!("{code}{location}{error_text} script: {}, on {NAME}:{}.", digest(text), line.get()).into()))
    })
}

fn sequence(lua: &Lua, budget: &Budget, words: Words<'_>) -> mlua::Result<Table> {
    let table = lua.create_table_with_capacity(words.len(), 0)?;
    words.iter().try_for_each(|word| table.raw_push(budget.string(lua, word)?))?;
    Ok(table)
}

/// Converts a caught error to the value that the script sees. Raises the error again if a limit was reached.
fn catch(lua: &Lua, budget: &Budget, error: Value) -> mlua::Result<Value> {
    let error = match error {
        Value::Error(error) => Value::String(lua.create_string(message(&error))?),
        Value::Table(table) => Some(table.raw_get("err")?).filter(Value::is_string).unwrap_or(Value::Table(table)),
        // Line numbers in the sandbox are meaningless to a script, and they change when that file is edited.
        Value::String(text) if text.as_bytes().starts_with(b"sandbox:") => Value::String(
            lua.create_string(text.as_bytes().splitn(2, |byte| *byte == b' ').last().unwrap_or_default())?,
        ),
        other => other,
    };
    let out_of_memory = error.as_string().is_some_and(|text| text.as_bytes().starts_with(b"not enough memory"));
    budget.charge(if out_of_memory { usize::MAX } else { ERROR_STEPS })?;
    budget.metered(lua, |meter| meter.error(&error))?;
    Ok(error)
}

/// Returns an error's message without the traceback and without text from mlua, which may change between its versions.
fn message(error: &Error) -> String {
    match error {
        Error::CallbackError { cause, .. } => message(cause),
        Error::RuntimeError(text) | Error::MemoryError(text) | Error::SyntaxError { message: text, .. } => {
            text.split("\nstack traceback:").next().unwrap_or_default().to_owned()
        }
        Error::ExternalError(refusal) => refusal.to_string(),
        Error::BadArgument { pos, .. } => format!("bad argument #{pos}"),
        _ => "unknown error".to_owned(),
    }
}
