//! Engines that await I/O, block, stall or hang.

#[cfg(feature = "executor")]
mod async_io;
mod blocking;
mod hangs;
mod off_core;
mod opening;
mod stalls;
mod threads;
