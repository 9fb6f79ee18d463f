//! The functions through which `library.lua` and an [instrumented](super::instrument) script are charged.

use super::{Meter, NUMBER_STEPS, instrument};
use crate::machine::script::{Budget, compile, precompile};
use mlua::chunk::ChunkMode;
use mlua::{FromLuaMulti, Function, IntoLuaMulti, Lua, LuaString, MultiValue, Nil, Result, Table, Value};
use std::sync::LazyLock;

/// The maximum output size of `string.format` for one number, and the cost of that in steps.
const FORMATTED_BYTES_MAX: usize = 512;
const FORMATTED_STEPS: usize = 2 * NUMBER_STEPS;

static LIBRARY: LazyLock<Vec<u8>> = LazyLock::new(|| precompile(include_str!("library.lua")));

/// Compiles a guarded script, and enables metering for the script and for the interpreter's libraries.
pub(in crate::machine::script) fn install(lua: &Lua, budget: &Budget, guarded: &[u8]) -> Result<Function> {
    let exports = Exports { lua, budget, table: lua.create_table()? };
    exports.add("charge", |meter, steps: f64| meter.budget.charge(steps as usize))?;
    exports.add("parsed", |meter, count| meter.parsed(count))?;
    exports.add("made", |meter, text: LuaString| meter.charge_string(&text).map(|()| text))?;
    exports.add("written", |meter, text: LuaString| meter.written(&text).map(|()| text))?;
    exports.add("built", |meter, text: LuaString| {
        meter.pieces(text.as_bytes().len())?;
        meter.charge_string(&text).map(|()| text)
    })?;
    exports.add("join", |meter, count| meter.join(count))?;
    exports.add("joined", |meter, (_, value): (Value, Value)| {
        value.as_string().map_or(Ok(()), |text| meter.charge_string(text)).map(|()| value)
    })?;
    exports.add("store", |meter, key: Value| meter.store(&key).map(|()| key))?;
    exports.add("metatable", |meter, ()| {
        meter.seen.borrow_mut().metatables += 1;
        Ok(())
    })?;
    exports.add("format", format)?;
    exports.add("concat", concat)?;
    exports.add("shift", shift)?;
    let join: Function = lua.load(&LIBRARY[..]).set_mode(ChunkMode::Binary).call(&exports.table)?;
    compile(lua, &instrument::instrument(guarded))?.call((exports.table.raw_get::<Function>("store")?, join))
}

/// Call this after the sandbox has captured the libraries. Otherwise mlua would search them on every error, and a
/// script can make them large.
pub(super) fn hide(lua: &Lua) -> Result<()> {
    lua.named_registry_value::<Table>("_LOADED")?.clear()?;
    ["_G", "math", "string", "table"].into_iter().try_for_each(|name| lua.globals().raw_set(name, Nil))
}

struct Exports<'a> {
    lua: &'a Lua,
    budget: &'a Budget,
    table: Table,
}

impl Exports<'_> {
    fn add<A, R>(&self, name: &str, pay: fn(Meter<'_>, A) -> Result<R>) -> Result<()>
    where
        A: FromLuaMulti + 'static,
        R: IntoLuaMulti + 'static,
    {
        let budget = self.budget.clone();
        let call = move |lua: &Lua, given| pay(budget.meter(lua).expect("it is installed for a meter"), given);
        self.table.raw_set(name, self.lua.create_function(call)?)
    }
}

/// `string.format` and `table.concat` are charged in advance, because they can fail after doing their work.
fn format(meter: Meter<'_>, values: MultiValue) -> Result<()> {
    meter.parsed(values.len())?;
    let mut bytes = 0;
    for value in values {
        meter.budget.charge(FORMATTED_STEPS)?;
        bytes += length(meter, value)?.unwrap_or(0).max(FORMATTED_BYTES_MAX);
    }
    meter.pieces(bytes)
}

fn concat(meter: Meter<'_>, (list, separator, first, last): (Value, Value, Value, Value)) -> Result<()> {
    let Value::Table(list) = list else { return Ok(()) };
    let (separator, mut bytes) = (length(meter, separator)?.unwrap_or(0), 0);
    for index in index(meter, first)?.unwrap_or(1)..=index(meter, last)?.unwrap_or(list.raw_len() as i64) {
        let Some(length) = length(meter, list.raw_get(index)?)? else { break };
        bytes += length + separator;
    }
    meter.pieces(bytes)
}

/// `table.insert` and `table.remove` assign to every index from a given position on. An index that was empty becomes a
/// new key.
fn shift(meter: Meter<'_>, (list, position): (Value, Value)) -> Result<()> {
    let (Value::Table(list), Some(position)) = (list, index(meter, position)?) else { return Ok(()) };
    for index in position..=position.max(list.raw_len() as i64) {
        meter.budget.charge(1)?;
        if list.raw_get::<Value>(index)?.is_nil() {
            meter.store(&Value::Integer(index))?;
        }
    }
    Ok(())
}

fn index(meter: Meter<'_>, value: Value) -> Result<Option<i64>> {
    Ok(meter.lua.coerce_number(value)?.map(|number| number as i64))
}

/// The length in bytes of a string or a number.
fn length(meter: Meter<'_>, value: Value) -> Result<Option<usize>> {
    let is_string = value.is_string();
    let Some(text) = meter.lua.coerce_string(value)? else { return Ok(None) };
    if is_string { meter.budget.charge(1) } else { meter.written(&text) }?;
    Ok(Some(text.as_bytes().len()))
}
