//! How much the scripts of one entry of the log may do. All replicas must count alike, so a change of any cost here or
//! at the callers needs a new [`Operation`](crate::serve::machine::command::Operation).

use mlua::{Error, HookTriggers, Lua, Result, VmState};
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
/// One instruction can compare or join whole strings. So it costs a further step for this many bytes of the largest
/// object there may be, which is the most that a round has allocated.
const OBJECT_BYTES_PER_STEP: usize = 4 << 10;

/// The steps that are left.
#[derive(Clone, Debug)]
pub(in crate::serve) struct Budget(Rc<Cell<usize>>);

impl Budget {
    pub(in crate::serve) fn new() -> Budget {
        Budget(Rc::new(Cell::new(STEPS_MAX)))
    }

    pub(in crate::serve) fn spend(&self, steps: usize) {
        self.0.set(self.0.get().saturating_sub(steps));
    }

    /// Spends steps, and fails if none is left.
    pub(super) fn charge(&self, steps: usize) -> Result<()> {
        self.spend(steps);
        if self.0.get() == 0 { Err(Error::runtime("too many steps")) } else { Ok(()) }
    }

    pub(super) fn charge_bytes(&self, bytes: usize) -> Result<()> {
        self.charge(1 + bytes / STEP_BYTES)
    }

    /// Counts the interpreter's instructions and memory from now on.
    pub(super) fn enforce(&self, lua: &Lua) -> Result<()> {
        let (budget, used, largest) = (self.clone(), Cell::new(lua.used_memory()), Cell::new(0));
        lua.set_memory_limit(used.get() + MEMORY_BYTES_MAX)?;
        lua.set_global_hook(HookTriggers::new().every_nth_instruction(ROUND as u32), move |lua, _| {
            let now = lua.used_memory();
            largest.set(now.saturating_sub(used.replace(now)).max(largest.get()));
            budget.charge(ROUND * (1 + largest.get() / OBJECT_BYTES_PER_STEP)).map(|()| VmState::Continue)
        })
    }
}
