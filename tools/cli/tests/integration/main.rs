//! Runs the `raftyard` binary. A module is compiled only if the binary has its commands.
//!
//! All tests share this process. A test that needs a resource limit, a seccomp filter, a umask or an environment
//! variable applies it to a child process only.
#![cfg(feature = "cli")]

#[cfg(feature = "beacon")]
mod beacon;
mod bench;
mod kernel_restrictions;
#[cfg(feature = "partitions")]
mod partitions;
mod program;
#[cfg(feature = "serve")]
mod serve;
mod wal;

/// Creates a scratch directory under `target`, because the system's temporary directory is often not on a real disk.
fn scratch_dir() -> tempfile::TempDir {
    tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("the target directory is writable")
}
