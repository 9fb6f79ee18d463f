//! Implements the storage traits with the application's callbacks.

pub mod conformance;
pub mod engine;
pub mod output;
pub mod partitions;
pub mod recovery;
pub(crate) mod release;
pub mod snapshots;
pub mod store;
pub mod stream;
pub mod visitor;

use crate::error::{Error, Result, required};
use release::InUse;
use std::ffi::c_void;
use std::sync::Arc;

/// No version's table is larger, so a larger size is probably uninitialised.
const TABLE_BYTES_MAX: usize = 4096;

/// Calls a callback with the arguments and an output. Returns `Ok(None)` if the callback is null or declines.
macro_rules! invoke {
    ($table:expr, $name:ident($($argument:expr),*)) => {
        $crate::storage::invoke!($table, $name($($argument),*), Default::default())
    };
    ($table:expr, $name:ident($($argument:expr),*), $output:expr) => {
        $crate::storage::output::Output::collect(stringify!($name), $output, |output| {
            // SAFETY: the application guarantees that its callbacks accept their state. The other arguments outlive the
            // call.
            $table.$name.map(|callback| unsafe { callback($($argument,)* output) })
        })
    };
}

/// Like `invoke`, for a callback that must not decline.
macro_rules! demand {
    ($table:expr, $name:ident $($rest:tt)*) => {
        $crate::storage::invoke!($table, $name $($rest)*).and_then(|output| {
            output.ok_or_else(|| std::io::Error::other(concat!("the required callback ", stringify!($name), " is null or has declined")))
        })
    };
}

/// Calls an optional callback that has no result.
macro_rules! notify {
    ($callback:expr, $($argument:expr),*) => {
        if let Some(callback) = $callback {
            // SAFETY: as in `invoke`.
            unsafe { callback($($argument),*) }
        }
    };
}

/// Implements `Callbacks`, given the names of the required callbacks and a function that checks the rest.
macro_rules! table {
    ($table:ty: $($name:ident),*; $check:expr) => {
        // SAFETY: each table starts with its size, and has only integers and optional function pointers.
        unsafe impl $crate::storage::Callbacks for $table {
            fn check(&self) -> $crate::error::Result<()> {
                $($crate::error::required(concat!("the callback ", stringify!($name)), self.$name)?;)*
                $check(self)
            }

            fn release(&self) -> Option<unsafe extern "C" fn(*mut c_void)> {
                self.release
            }
        }
    };
}

use {demand, invoke, notify, table};

/// A table of callbacks.
///
/// # Safety
/// The type must start with its size as a `usize`, and every bit pattern must be valid.
pub(crate) unsafe trait Callbacks: Default + 'static {
    fn check(&self) -> Result<()>;
    fn release(&self) -> Option<unsafe extern "C" fn(*mut c_void)>;
}

/// A later release can give the other bits a meaning only if no program sets them.
fn check_flags(flags: u64) -> Result<()> {
    let known =
        store::RAFTYARD_CONCURRENT_BATCHES | partitions::RAFTYARD_SERIAL_READS | partitions::RAFTYARD_CHEAP_SNAPSHOTS;
    if flags & !known != 0 {
        return Err(Error::argument(format!(
            "callbacks->flags is {flags:#x}, which has unknown bits; zero the table first"
        )));
    }
    Ok(())
}

/// The application's pointer to one of its objects.
#[derive(Clone, Copy, Default)]
struct State(*mut c_void);

// SAFETY: the header states that callbacks run on any thread, and which of them run concurrently.
unsafe impl Send for State {}
// SAFETY: as above.
unsafe impl Sync for State {}

/// The application's storage. Every object that has a callback holds a reference, so `release` is the last callback.
pub(crate) struct Foreign<T: Callbacks> {
    table: T,
    state: State,
    in_use: Option<InUse>,
}

impl<T: Callbacks> Foreign<T> {
    /// Copies a table of any version. The callbacks that it lacks are null.
    ///
    /// # Safety
    /// `callbacks` must be null, or must point to as many bytes as its first field states.
    pub(crate) unsafe fn new(callbacks: *const T, state: *mut c_void, in_use: InUse) -> Result<Arc<Foreign<T>>> {
        // SAFETY: the caller guarantees this.
        let size = *required("callbacks", unsafe { callbacks.cast::<usize>().as_ref() })?;
        if !(1..=TABLE_BYTES_MAX).contains(&size) || !size.is_multiple_of(size_of::<usize>()) {
            return Err(Error::argument(format!("callbacks->size is {size}; set it to the sizeof of the table")));
        }
        let mut table = T::default();
        // SAFETY: both tables have at least this many bytes, and every bit pattern is valid.
        unsafe { callbacks.cast::<u8>().copy_to_nonoverlapping((&raw mut table).cast(), size.min(size_of::<T>())) };
        let foreign = Arc::new(Foreign { table, state: State(state), in_use: Some(in_use) });
        foreign.table.check()?;
        Ok(foreign)
    }
}

impl<T: Callbacks> Drop for Foreign<T> {
    fn drop(&mut self) {
        if let Some(in_use) = self.in_use.take() {
            in_use.end(self.table.release(), self.state);
        }
    }
}
