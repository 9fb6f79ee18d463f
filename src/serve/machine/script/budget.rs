//! How much the scripts of one entry of the log may do. All replicas must count alike, so a change of any cost here or
//! at the callers needs a new [`Operation`](crate::serve::machine::command::Operation).

use mlua::{Error, HookTriggers, Lua, Result, Value, VmState};
use std::cell::Cell;
use std::rc::Rc;

/// A step is about one instruction of Lua.
const STEPS_MAX: usize = 2_000_000;
/// Bytes that a script may allocate, garbage included.
const MEMORY_BYTES_MAX: usize = 32 << 20;
/// Bytes that are copied for one step.
const STEP_BYTES: usize = 16;
/// Instructions that are counted together.
const ROUND: usize = 100;
/// One instruction can join or parse whole strings. So it costs a further step for this many bytes of the largest
/// object there may be, which is the most that a round has allocated.
const OBJECT_BYTES_PER_STEP: usize = 1 << 10;
/// Lua hashes only some bytes of a long string, so it may compare a new one with all others: this many for a step.
const STRINGS_PER_STEP: usize = 256;

/// The steps that are left.
#[derive(Clone, Debug)]
pub(in crate::serve) struct Budget(Rc<Counts>);

#[derive(Debug, Default)]
struct Counts {
    steps: Cell<usize>,
    /// Bytes that patterns of `HSCAN` have compared.
    compared: Cell<usize>,
    /// Bytes of the interpreter's memory that were looked at.
    seen: Cell<usize>,
    /// Bytes of the largest object there may be.
    largest: Cell<usize>,
    /// How many strings the script was given.
    strings: Cell<usize>,
}

impl Budget {
    pub(in crate::serve) fn new() -> Budget {
        Budget(Rc::new(Counts { steps: Cell::new(STEPS_MAX), ..Counts::default() }))
    }

    pub(in crate::serve) fn spend(&self, steps: usize) {
        self.0.steps.set(self.0.steps.get().saturating_sub(steps));
    }

    /// Spends a step for each byte that a pattern of `HSCAN` has compared.
    pub(in crate::serve) fn spend_compared(&self, bytes: usize) {
        self.0.compared.set(self.compared() + bytes);
        self.spend(bytes);
    }

    pub(in crate::serve) fn compared(&self) -> usize {
        self.0.compared.get()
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
        let budget = self.clone();
        self.0.seen.set(lua.used_memory());
        self.0.largest.set(0);
        self.0.strings.set(0);
        lua.set_memory_limit(lua.used_memory() + MEMORY_BYTES_MAX)?;
        lua.set_global_hook(HookTriggers::new().every_nth_instruction(ROUND as u32), move |lua, _| {
            budget.note_object(budget.growth(lua));
            budget.charge(ROUND * budget.instruction_steps()).map(|()| VmState::Continue)
        })
    }

    /// Makes a string for the script. Its size is known, so many small ones don't count as one large object.
    pub(super) fn string(&self, lua: &Lua, bytes: &[u8]) -> Result<Value> {
        self.charge(self.0.strings.replace(self.0.strings.get() + 1) / STRINGS_PER_STEP)?;
        self.note_object(self.growth(lua).max(bytes.len()));
        let string = lua.create_string(bytes)?;
        self.growth(lua);
        Ok(Value::String(string))
    }

    pub(super) fn instruction_steps(&self) -> usize {
        1 + self.0.largest.get() / OBJECT_BYTES_PER_STEP
    }

    fn growth(&self, lua: &Lua) -> usize {
        lua.used_memory().saturating_sub(self.0.seen.replace(lua.used_memory()))
    }

    fn note_object(&self, bytes: usize) {
        self.0.largest.set(self.0.largest.get().max(bytes));
    }
}
