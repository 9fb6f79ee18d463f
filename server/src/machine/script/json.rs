//! `cjson.encode` and `cjson.decode`.

use super::Budget;
use super::redis::{DEPTH_MAX, VALUE_STEPS};
use mlua::{Error, Lua, LuaString, Result, Table, Value};
use serde::de::{self, DeserializeSeed, MapAccess, SeqAccess, Visitor};
use std::cell::Cell;
use std::result::Result as Parsed;

/// An array that is longer than this must be at least half full.
const SPARSE_LENGTH_MAX: i64 = 10;

pub(super) fn encode(lua: &Lua, budget: &Budget, value: Value) -> Result<LuaString> {
    let mut encoder = Encoder { lua, budget, text: Vec::new() };
    encoder.value(value, 0)?;
    budget.create_string(lua, &encoder.text)
}

/// This does not use `serde_json`, because Lua strings are arbitrary bytes and scripts depend on the exact output of
/// cjson.
struct Encoder<'a> {
    lua: &'a Lua,
    budget: &'a Budget,
    text: Vec<u8>,
}

fn refusal(value: &Value, why: &str) -> Error {
    Error::runtime(format!("Cannot serialise {}: {why}", value.type_name()))
}

impl Encoder<'_> {
    fn value(&mut self, value: Value, depth: usize) -> Result<()> {
        self.budget.charge(VALUE_STEPS)?;
        match &value {
            Value::Nil | Value::LightUserData(_) => self.text.extend(b"null"),
            Value::Boolean(truth) => self.text.extend(truth.to_string().bytes()),
            Value::Number(number) if !number.is_finite() => return Err(refusal(&value, "must not be NaN or Inf")),
            Value::Integer(_) | Value::Number(_) => {
                let text: LuaString = self.lua.unpack(value)?;
                self.budget.metered(self.lua, |meter| meter.written(&text))?;
                self.text.extend(&*text.as_bytes());
            }
            Value::String(text) => self.string(&text.as_bytes())?,
            Value::Table(_) if depth == DEPTH_MAX => return Err(refusal(&value, "excessive nesting")),
            Value::Table(table) => self.table(table, depth + 1)?,
            _ => return Err(refusal(&value, "type not supported")),
        }
        Ok(())
    }

    fn table(&mut self, table: &Table, depth: usize) -> Result<()> {
        // Traversing a table takes as long after it has been emptied as before.
        self.budget.charge(self.budget.instruction_steps() / if self.budget.is_metered() { 2 } else { 8 })?;
        let (mut count, mut length) = (0, Some(0));
        table.for_each(|key: Value, _: Value| {
            count += 1;
            length = length.zip(key.as_integer().filter(|index| *index > 0)).map(|(length, index)| index.max(length));
            self.budget.charge(VALUE_STEPS)
        })?;
        let Some(length @ 1..) = length else { return self.object(table, depth) };
        if length > SPARSE_LENGTH_MAX.max(2 * count) {
            return Err(Error::runtime("Cannot serialise table: excessively sparse array"));
        }
        for index in 1..=length {
            self.text.push(if index == 1 { b'[' } else { b',' });
            self.value(table.raw_get(index)?, depth)?;
        }
        self.text.push(b']');
        Ok(())
    }

    fn object(&mut self, table: &Table, depth: usize) -> Result<()> {
        self.text.push(b'{');
        table.for_each(|key: Value, value| {
            let name = self.lua.coerce_string(key.clone())?;
            self.budget.metered(self.lua, |meter| {
                name.iter().try_for_each(|name| meter.written(name).and_then(|()| meter.searched(2)))
            })?;
            self.string(&name.ok_or_else(|| refusal(&key, "table key must be a number or string"))?.as_bytes())?;
            self.text.push(b':');
            self.value(value, depth).map(|()| self.text.push(b','))
        })?;
        self.text.pop_if(|last| *last == b',');
        self.text.push(b'}');
        Ok(())
    }

    fn string(&mut self, bytes: &[u8]) -> Result<()> {
        self.budget.charge(bytes.len() / 4)?;
        self.text.push(b'"');
        for &byte in bytes {
            match byte {
                b'"' | b'\\' | b'/' => self.text.extend([b'\\', byte]),
                b'\t' | b'\n' | b'\r' => self.text.extend(byte.escape_ascii()),
                0x08 => self.text.extend(b"\\b"),
                0x0c => self.text.extend(b"\\f"),
                ..0x20 | 0x7f => self.budget.charge(2).map(|()| self.text.extend(format!("\\u{byte:04x}").bytes()))?,
                _ => self.text.push(byte),
            }
        }
        self.text.push(b'"');
        Ok(())
    }
}

pub(super) fn decode(lua: &Lua, budget: &Budget, text: LuaString) -> Result<Value> {
    budget.metered(lua, |meter| meter.written(&text))?;
    let (text, limit) = (text.as_bytes(), Cell::new(None));
    budget.charge_bytes(text.len())?;
    let mut parser = serde_json::Deserializer::from_slice(&text);
    let value = Decoder { lua, budget, limit: &limit }.deserialize(&mut parser);
    let value = value.and_then(|value| parser.end().map(|()| value));
    value.map_err(|_| limit.take().unwrap_or_else(|| Error::runtime("Expected value but found invalid JSON")))
}

#[derive(Clone, Copy)]
struct Decoder<'a> {
    lua: &'a Lua,
    budget: &'a Budget,
    /// The limit that was reached. The parser's error type cannot carry it.
    limit: &'a Cell<Option<Error>>,
}

impl Decoder<'_> {
    fn check<T, E: de::Error>(self, result: Result<T>) -> Parsed<T, E> {
        result.map_err(|error| self.limit.set(Some(error))).map_err(|()| E::custom("a limit was reached"))
    }
}

impl<'de> DeserializeSeed<'de> for Decoder<'_> {
    type Value = Value;

    fn deserialize<D: de::Deserializer<'de>>(self, parser: D) -> Parsed<Value, D::Error> {
        self.check(self.budget.charge(VALUE_STEPS)).and_then(|()| parser.deserialize_any(self))
    }
}

impl<'de> Visitor<'de> for Decoder<'_> {
    type Value = Value;

    fn expecting(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("JSON")
    }

    fn visit_unit<E>(self) -> Parsed<Value, E> {
        Ok(Value::NULL)
    }

    fn visit_bool<E>(self, truth: bool) -> Parsed<Value, E> {
        Ok(Value::Boolean(truth))
    }

    fn visit_i64<E>(self, number: i64) -> Parsed<Value, E> {
        Ok(Value::Number(number as f64))
    }

    fn visit_u64<E>(self, number: u64) -> Parsed<Value, E> {
        Ok(Value::Number(number as f64))
    }

    fn visit_f64<E>(self, number: f64) -> Parsed<Value, E> {
        Ok(Value::Number(number))
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Parsed<Value, E> {
        self.check(self.budget.string(self.lua, text.as_bytes()))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Parsed<Value, A::Error> {
        let table = self.check(self.lua.create_table())?;
        while let Some(item) = items.next_element_seed(self)? {
            self.check(table.raw_push(item))?;
        }
        Ok(Value::Table(table))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Parsed<Value, A::Error> {
        let table = self.check(self.lua.create_table())?;
        while let Some((name, value)) = entries.next_entry_seed(self, self)? {
            self.check(self.budget.metered(self.lua, |meter| meter.key(&name)))?;
            self.check(table.raw_set(name, value))?;
        }
        Ok(Value::Table(table))
    }
}
