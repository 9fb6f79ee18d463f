//! The conformance kit.

use super::engine::{EngineCallbacks, Engines};
use super::output::{Output, update};
use super::partitions::{ForeignPartitions, PartitionCallbacks};
use super::store::{ForeignStore, StoreCallbacks};
use super::{Callbacks, Foreign, demand, release, table};
use crate::codes::{Code, RAFTYARD_MACHINE_FAILED};
use crate::error::{Error, Result, guard, required};
use crate::outcome::{Fields, Outcome, give_result};
use crate::values::{Arena, Slice, Text};
use raftyard_cluster::conformance::{Fixture, Storage};
use raftyard_node::Bytes;
use std::ffi::c_void;
use std::io;
use std::mem::MaybeUninit;
use std::os::unix::ffi::OsStrExt;
use std::panic::resume_unwind;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// A flag of a fixture whose store always opens empty, so that `raftyard_check_storage` does not restart it.
pub const RAFTYARD_FIXTURE_IN_MEMORY: u64 = 1;

/// Describes your storage to `raftyard_check_storage`. Only `open` is required. The calls never overlap.
#[derive(Debug, Default)]
#[repr(C)]
pub struct FixtureCallbacks {
    /// Set this to `sizeof(raftyard_fixture)`.
    size: usize,
    /// 0, or `RAFTYARD_FIXTURE_IN_MEMORY`.
    flags: u64,
    /// The time in microseconds after which one step counts as hanging, or 0 for 60 seconds.
    timeout_us: u64,
    /// The last callback. It runs before the check returns, unless your storage hangs.
    release: Option<unsafe extern "C" fn(state: *mut c_void)>,
    /// Opens your storage in an existing directory, and passes it to `raftyard_output_partition_store`,
    /// `raftyard_output_store` or `raftyard_output_engines`. Several instances are open at once. The storage's own
    /// `release` must close it, because the same directory may then be opened again.
    open: Option<unsafe extern "C" fn(state: *mut c_void, directory: Text, output: *mut Output) -> Code>,
    /// Writes a command for `key` to `output`. Use `number`, which is random and below one million, to choose among all
    /// your kinds of command. The default is the number as decimal text.
    command: Option<unsafe extern "C" fn(state: *mut c_void, key: Slice, number: u64, output: *mut Output) -> Code>,
    /// Writes a query that shows the effects of the commands for `key` to `output`. The default is the empty query.
    query: Option<unsafe extern "C" fn(state: *mut c_void, key: Slice, output: *mut Output) -> Code>,
    /// Writes a key for any number to `output`. The default keys are binary, and include the empty key.
    key: Option<unsafe extern "C" fn(state: *mut c_void, number: u64, output: *mut Output) -> Code>,
    /// Simulates a power failure of the open, idle instance in `directory`. That instance is then released and opened
    /// again, and should lack some or all of the writes that were not fsynced before this call.
    lose_power: Option<unsafe extern "C" fn(state: *mut c_void, directory: Text, output: *mut Output) -> Code>,
}

table!(FixtureCallbacks: open; |table: &Self| match table.flags & !RAFTYARD_FIXTURE_IN_MEMORY {
    0 => Ok(()),
    _ => Err(Error::argument("fixture->flags has unknown bits; zero the table first")),
});

/// Checks your storage against the storage contract, in directories under `$TMPDIR`. It needs no node, and blocks for a
/// few seconds. See docs/library/testing.md.
///
/// After `RAFTYARD_MACHINE_FAILED`, `raftyard_last_error` has the broken rule, the seed and the steps. Unless `report`
/// is null, it receives null after an error, and otherwise a result that you free with `raftyard_result_free`. Its
/// `message` lists the skipped checks, and its `number` counts them.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftyard_check_storage(
    fixture: *const FixtureCallbacks,
    state: *mut c_void,
    seed: u64,
    report: Option<&mut MaybeUninit<*mut Fields>>,
) -> Code {
    let check = || {
        // SAFETY: the caller passes a valid table.
        let foreign = unsafe { adopt(required("fixture", (!fixture.is_null()).then_some(fixture))?, state) }?;
        let passed = convert(&foreign).check(seed).map_err(|broken| Error::new(RAFTYARD_MACHINE_FAILED, broken))?;

        Ok(Outcome::new(|fields, arena| {
            fields.message = arena.text(passed.to_string());
            fields.number = passed.skipped.len() as u64;
        }))
    };
    guard(|| give_result(report, check))
}

/// Returns a partition store from the `open` of a fixture or of `raftyard_recover`. The arguments are those of
/// `raftyard_open_cluster`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftyard_output_partition_store(
    output: Option<&mut Output>,
    callbacks: *const PartitionCallbacks,
    state: *mut c_void,
) -> Code {
    // SAFETY: the caller passes a valid table.
    let foreign = unsafe { adopt(callbacks, state) };
    update(output, |output| foreign.map(|foreign| output.rare().partition_store = Some(ForeignPartitions(foreign))))
}

/// Returns a store from a fixture's `open`. The arguments are those of `raftyard_open_store`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftyard_output_store(
    output: Option<&mut Output>,
    callbacks: *const StoreCallbacks,
    state: *mut c_void,
) -> Code {
    // SAFETY: the caller passes a valid table.
    let foreign = unsafe { adopt(callbacks, state) };
    provide(output, foreign.map(|foreign| Storage::Store(Arc::new(ForeignStore(foreign)))))
}

/// Returns a factory of engines from a fixture's `open`. The arguments are those of `raftyard_open_engines`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftyard_output_engines(
    output: Option<&mut Output>,
    callbacks: *const EngineCallbacks,
    state: *mut c_void,
) -> Code {
    // SAFETY: the caller passes a valid table.
    let foreign = unsafe { adopt(callbacks, state) };
    provide(output, foreign.map(|foreign| Storage::Engines(Arc::new(Engines(foreign)))))
}

/// Like `Foreign::new`. There is no node, so the thread that drops the last reference calls `release`.
unsafe fn adopt<T: Callbacks>(callbacks: *const T, state: *mut c_void) -> Result<Arc<Foreign<T>>> {
    let (in_use, ..) = release::channel();
    // SAFETY: the caller passes null or a valid table.
    unsafe { Foreign::new(callbacks, state, in_use) }
}

fn provide(output: Option<&mut Output>, storage: Result<Storage>) -> Code {
    update(output, |output| storage.map(|storage| output.rare().storage = Some(storage)))
}

fn convert(foreign: &Arc<Foreign<FixtureCallbacks>>) -> Fixture {
    let table = &foreign.table;
    let own = Arc::clone(foreign);
    let mut fixture = Fixture::new(Arc::new(move |directory| {
        let mut output = with_path(directory, |path| demand!(own.table, open(own.state.0, path)))?;
        let partitions = output.rare().partition_store.take().map(|store| Storage::Partitions(Arc::new(store)));
        let storage = partitions.or(output.rare().storage.take());

        storage.ok_or_else(|| io::Error::other("the callback open has returned no storage"))
    }));

    if table.command.is_some() {
        let own = Arc::clone(foreign);
        fixture = fixture
            .commands(move |key, number| bytes_of(demand!(own.table, command(own.state.0, Slice::lend(key), number))));
    }
    if table.query.is_some() {
        let own = Arc::clone(foreign);
        fixture = fixture.queries(move |key| bytes_of(demand!(own.table, query(own.state.0, Slice::lend(key)))));
    }
    if table.key.is_some() {
        let own = Arc::clone(foreign);
        fixture = fixture.keys(move |number| bytes_of(demand!(own.table, key(own.state.0, number))));
    }
    if table.lose_power.is_some() {
        let own = Arc::clone(foreign);
        fixture = fixture.lose_power(move |directory| {
            with_path(directory, |path| demand!(own.table, lose_power(own.state.0, path))).map(drop)
        });
    }

    if table.timeout_us > 0 {
        fixture = fixture.timeout(Duration::from_micros(table.timeout_us));
    }
    if table.flags & RAFTYARD_FIXTURE_IN_MEMORY != 0 { fixture.in_memory() } else { fixture }
}

fn with_path<T>(path: &Path, call: impl FnOnce(Text) -> T) -> T {
    let mut arena = Arena::default();
    call(arena.text(path.as_os_str().as_bytes()))
}

/// The encoders of a Rust fixture cannot fail, so an error unwinds to the kit, which reports it.
fn bytes_of(result: io::Result<Output>) -> Bytes {
    result.map_or_else(|error| resume_unwind(Box::new(error)), Output::into_bytes)
}
