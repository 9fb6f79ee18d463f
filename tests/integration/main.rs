//! The integration tests of the root package: they run the `raftyard` binary and the examples, or they check the
//! documentation. A module is compiled only if the features that it needs are enabled.
//!
//! All tests share this process. A test that needs a resource limit, a seccomp filter, a umask or an environment
//! variable applies it to a child process only.

#[cfg(all(feature = "beacon", feature = "cli"))]
mod beacon;
#[cfg(feature = "cli")]
mod bench;
mod docs;
mod error_types;
#[cfg(feature = "cli")]
mod kernel_restrictions;
#[cfg(all(feature = "cluster", feature = "serve"))]
mod partitions;
#[cfg(feature = "cli")]
mod program;
#[cfg(feature = "serve")]
mod serve;
#[cfg(feature = "cli")]
mod wal;

/// Creates a scratch directory under `target`, because the system's temporary directory is often not on a real disk.
fn scratch_dir() -> tempfile::TempDir {
    tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("the target directory is writable")
}
