//! Limits the work that the scripts of one log entry may do. All replicas must count identically, so changing any cost
//! here or in the callers requires a new [`Operation`](crate::machine::command::Operation).

use super::meter::{Meter, Seen};
use crate::machine::command::Rules;
use crate::reply::answer::{ErrorText, TOO_MUCH};
use mlua::{Error, HookTriggers, Lua, LuaString, Result, Value, VmState};
use std::cell::{Cell, RefCell};
use std::rc::Rc;

/// The step limit. A Lua instruction costs at least one step.
const STEPS_MAX: usize = 2_000_000;
/// Bytes that a script may allocate, garbage included.
const MEMORY_BYTES_MAX: usize = 32 << 20;
/// Maximum number of hash fields that a metered script or transaction may visit.
const FIELDS_MAX: usize = 500_000;
/// Copying this many bytes costs one step.
const STEP_BYTES: usize = 16;
/// Maximum number of bytes that the scripts of one entry can write.
pub(in crate::machine) const WRITTEN_BYTES_MAX: usize = STEPS_MAX * STEP_BYTES;
/// The number of instructions that are charged together, as one round.
const ROUND: usize = 100;
const METERED_ROUND: usize = 10;
/// One instruction can concatenate or parse whole strings. It therefore costs an extra step per this many bytes of the
/// largest possible object. The largest allocation of any round bounds the size of that object.
const OBJECT_BYTES_PER_STEP: usize = 1 << 10;
/// The meter charges for strings separately. The remaining cost is that of traversing a table or an argument list.
const METERED_OBJECT_BYTES_PER_STEP: usize = 3 << 10;
/// Without a meter, each new string is assumed to be compared with all other strings. This many comparisons cost one
/// step.
const STRINGS_PER_STEP: usize = 256;

/// The steps that are left.
#[derive(Clone, Debug)]
pub(crate) struct Budget(Rc<Counts>);

#[derive(Debug, Default)]
struct Counts {
    rules: Rules,
    steps: Cell<usize>,
    /// Bytes that patterns of `HSCAN` have compared.
    compared: Cell<usize>,
    fields: Cell<usize>,
    /// The interpreter's memory use in bytes, as far as it has been accounted for.
    seen: Cell<usize>,
    /// An upper bound on the size of the largest object, in bytes.
    largest: Cell<usize>,
    /// How many strings the script was given.
    strings: Cell<usize>,
    meter: Option<RefCell<Seen>>,
}

impl Budget {
    /// The budget has a [`Meter`], except for entries that earlier versions wrote or have to apply.
    pub(crate) fn new(rules: Rules) -> Budget {
        let meter = (rules >= Rules::Metered).then(RefCell::default);
        Budget(Rc::new(Counts { rules, steps: Cell::new(STEPS_MAX), meter, ..Counts::default() }))
    }

    pub(super) fn rules(&self) -> Rules {
        self.0.rules
    }

    pub(crate) fn is_metered(&self) -> bool {
        self.0.meter.is_some()
    }

    pub(super) fn meter<'a>(&'a self, lua: &'a Lua) -> Option<Meter<'a>> {
        self.0.meter.as_ref().map(|seen| Meter { lua, budget: self, seen })
    }

    /// Calls `charge` with the meter, if there is a meter.
    pub(super) fn metered(&self, lua: &Lua, charge: impl FnOnce(Meter<'_>) -> Result<()>) -> Result<()> {
        self.meter(lua).map_or(Ok(()), charge)
    }

    /// Creates a string and reports it to the meter.
    pub(super) fn create_string(&self, lua: &Lua, bytes: &[u8]) -> Result<LuaString> {
        let string = lua.create_string(bytes)?;
        self.metered(lua, |meter| meter.charge_string(&string)).map(|()| string)
    }

    pub(crate) fn spend(&self, steps: usize) {
        self.0.steps.set(self.0.steps.get().saturating_sub(steps));
    }

    /// Spends a step for each byte that a pattern of `HSCAN` has compared.
    pub(crate) fn spend_compared(&self, bytes: usize) {
        self.0.compared.set(self.compared() + bytes);
        self.spend(bytes);
    }

    pub(crate) fn compared(&self) -> usize {
        self.0.compared.get()
    }

    /// Counts the hash fields that a command visits. An error rolls back the script or transaction.
    pub(crate) fn visit(&self, fields: usize) -> std::result::Result<(), ErrorText> {
        self.0.fields.set(self.0.fields.get() + fields);
        if self.is_metered() && self.0.fields.get() > FIELDS_MAX { Err(TOO_MUCH.into()) } else { Ok(()) }
    }

    /// Spends steps, and fails if none is left.
    pub(super) fn charge(&self, steps: usize) -> Result<()> {
        self.spend(steps);
        if self.0.steps.get() == 0 { Err(Error::runtime("too many steps")) } else { Ok(()) }
    }

    pub(super) fn charge_bytes(&self, bytes: usize) -> Result<()> {
        self.charge(1 + bytes / STEP_BYTES)
    }

    /// Counts the interpreter's instructions and memory from now on.
    pub(super) fn enforce(&self, lua: &Lua) -> Result<()> {
        let (budget, round) = (self.clone(), if self.is_metered() { METERED_ROUND } else { ROUND });
        self.metered(lua, |meter| meter.start())?;
        self.0.seen.set(lua.used_memory());
        self.0.largest.set(0);
        self.0.strings.set(0);
        lua.set_memory_limit(lua.used_memory() + MEMORY_BYTES_MAX)?;
        lua.set_global_hook(HookTriggers::new().every_nth_instruction(round as u32), move |lua, _| {
            budget.note_object(budget.growth(lua));
            budget.metered(lua, |meter| meter.instructions(round))?;
            budget.charge(round * budget.instruction_steps()).map(|()| VmState::Continue)
        })
    }

    /// Creates a string for the script. Its size is known, so many small strings are not mistaken for one large object.
    pub(super) fn string(&self, lua: &Lua, bytes: &[u8]) -> Result<Value> {
        if !self.is_metered() {
            self.charge(self.0.strings.replace(self.0.strings.get() + 1) / STRINGS_PER_STEP)?;
        }
        self.note_object(self.growth(lua).max(bytes.len()));
        let string = self.create_string(lua, bytes)?;
        self.growth(lua);
        Ok(Value::String(string))
    }

    pub(super) fn instruction_steps(&self) -> usize {
        1 + self.0.largest.get() / if self.is_metered() { METERED_OBJECT_BYTES_PER_STEP } else { OBJECT_BYTES_PER_STEP }
    }

    /// Returns an upper bound on the size of the largest object, in bytes.
    pub(super) fn largest(&self, lua: &Lua) -> usize {
        self.note_object(self.growth(lua));
        self.0.largest.get()
    }

    fn growth(&self, lua: &Lua) -> usize {
        lua.used_memory().saturating_sub(self.0.seen.replace(lua.used_memory()))
    }

    fn note_object(&self, bytes: usize) {
        self.0.largest.set(self.0.largest.get().max(bytes));
    }
}
