//! Checks the library's documentation, examples and error types. A test is compiled only if the features that it needs
//! are enabled. The tests of the `raftyard` binary are in `tools/cli/tests`.

#[cfg(feature = "lsm")]
mod backup_pause;
mod docs;
mod error_types;

/// Creates a scratch directory under `target`, because the system's temporary directory is often not on a real disk.
fn scratch_dir() -> tempfile::TempDir {
    tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("the target directory is writable")
}
