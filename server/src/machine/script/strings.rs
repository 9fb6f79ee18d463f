//! `string.find` and `string.gsub`, on [patterns](super::pattern) that count their steps.

use super::Budget;
use super::pattern::{Capture, Pattern};
use super::redis::VALUE_STEPS;
use mlua::{Error, IntoLuaMulti, Lua, LuaString, MultiValue, Nil, Result, Value};

pub(super) fn find(
    lua: &Lua,
    budget: &Budget,
    (text, pattern, from, plain): (LuaString, LuaString, Option<f64>, bool),
) -> Result<MultiValue> {
    budget.charge(VALUE_STEPS)?;
    budget.metered(lua, |meter| meter.written(&text).and_then(|()| meter.written(&pattern)))?;
    let (text, pattern) = (text.as_bytes(), pattern.as_bytes());
    let from = from.map_or(0.0, |from| from.trunc() + if from < 0.0 { text.len() as f64 } else { -1.0 });
    let from = text.len().min(from as usize);
    if plain || !pattern.iter().any(|byte| b"^$*+?.([%-".contains(byte)) {
        for begin in from..=text.len() {
            budget.charge_bytes(pattern.len())?;
            if text[begin..].starts_with(&pattern) {
                return (begin + 1, begin + pattern.len()).into_lua_multi(lua);
            }
        }
        return Nil.into_lua_multi(lua);
    }
    let mut pattern = Pattern::parse(budget, &pattern)?;
    let Some(found) = pattern.find(&text, from)? else { return Nil.into_lua_multi(lua) };
    (found.start + 1, found.end, values(lua, budget, &text, &pattern.captures)?).into_lua_multi(lua)
}

pub(super) fn replace(
    lua: &Lua,
    budget: &Budget,
    (text, pattern, by, count_max): (LuaString, LuaString, Value, Option<f64>),
) -> Result<(LuaString, usize)> {
    budget.metered(lua, |meter| meter.written(&text).and_then(|()| meter.written(&pattern)))?;
    let (text, pattern) = (text.as_bytes(), pattern.as_bytes());
    budget.charge_bytes(text.len())?;
    let mut pattern = Pattern::parse(budget, &pattern)?;
    let count_max = count_max.map_or(usize::MAX, |max| max as usize).min(if pattern.anchored { 1 } else { usize::MAX });
    let (mut result, mut copied, mut from, mut count) = (Vec::new(), 0, 0, 0);
    while count < count_max
        && let Some(found) = pattern.find(&text, from)?
    {
        let whole = [Capture { range: found.clone(), is_position: false }];
        let captures =
            values(lua, budget, &text, if pattern.captures.is_empty() { &whole } else { &pattern.captures })?;
        result.extend_from_slice(&text[copied..found.start]);
        let append = |part: &[u8]| budget.charge_bytes(part.len()).map(|()| result.extend_from_slice(part));
        substitute(lua, budget, &by, &text[found.clone()], captures, append)?;
        (copied, from, count) = (found.end, found.end + usize::from(found.is_empty()), count + 1);
    }
    result.extend_from_slice(&text[copied..]);
    Ok((budget.create_string(lua, &result)?, count))
}

fn values(lua: &Lua, budget: &Budget, text: &[u8], captures: &[Capture]) -> Result<MultiValue> {
    let value = |Capture { range, is_position }: &Capture| {
        budget.charge(VALUE_STEPS)?;
        if *is_position {
            lua.pack(range.start + 1)
        } else {
            budget.create_string(lua, &text[range.clone()]).map(Value::String)
        }
    };
    captures.iter().map(value).collect()
}

/// Appends the replacement for one match.
fn substitute(
    lua: &Lua,
    budget: &Budget,
    by: &Value,
    whole: &[u8],
    captures: MultiValue,
    mut append: impl FnMut(&[u8]) -> Result<()>,
) -> Result<()> {
    let text = |value: &Value| {
        let invalid = || Error::runtime(format!("invalid replacement value (a {})", value.type_name()));
        let text = lua.coerce_string(value.clone())?.ok_or_else(invalid)?;
        budget.metered(lua, |meter| meter.written(&text)).map(|()| text)
    };
    // The sandbox wraps a table in a function. It also catches errors, because mlua would include addresses in their
    // messages.
    if let Value::Function(function) = by {
        return match function.call(captures)? {
            (false, error) => Err(Error::runtime(text(&error)?.to_string_lossy())),
            (true, Nil | Value::Boolean(false)) => append(whole),
            (true, value) => append(&text(&value)?.as_bytes()),
        };
    }
    let template = text(by)?.as_bytes();
    let mut rest = &template[..];
    loop {
        rest = match rest {
            [] => return Ok(()),
            [b'%', b'0', rest @ ..] => append(whole).map(|()| rest)?,
            [b'%', digit @ b'1'..=b'9', rest @ ..] => {
                let capture = captures.get(usize::from(digit - b'1'));
                append(&text(capture.ok_or_else(|| Error::runtime("invalid capture index"))?)?.as_bytes())?;
                rest
            }
            [b'%', byte, rest @ ..] | [byte, rest @ ..] => append(&[*byte]).map(|()| rest)?,
        };
    }
}
