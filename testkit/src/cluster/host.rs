//! What in-process nodes need from the host: directories on a disk, and protection from child processes.

use std::sync::{Mutex, PoisonError};
use tempfile::TempDir;

/// Creates a temporary directory under cargo's target directory. The system's temporary directory is often in memory,
/// and a node does not start there.
///
/// A documentation test runs outside the target directory, so it gets the system's temporary directory.
///
/// # Panics
///
/// Panics if the directory cannot be created.
#[must_use]
pub fn temp_dir() -> TempDir {
    let test = std::env::current_exe().expect("the test binary has a path");
    // Cargo puts an integration test somewhere below its target directory, and creates `TARGET/tmp` for it.
    let on_disk = test.ancestors().map(|directory| directory.join("tmp")).find(|tmp| tmp.is_dir());
    tempfile::tempdir_in(on_disk.unwrap_or_else(std::env::temp_dir)).expect("the directory can be created")
}

/// Runs `spawn`, which starts a child process but does not wait for its exit. No [`Cluster`](super::Cluster) starts a
/// node in the meantime.
///
/// Between `fork` and `exec`, a child holds copies of all descriptors of the test process. Those include the directory
/// locks and sockets of other tests' nodes. A node that restarts during that time would fail with an "in use" error.
pub fn guard_spawn<T>(spawn: impl FnOnce() -> T) -> T {
    static SPAWNING: Mutex<()> = Mutex::new(());
    let _guard = SPAWNING.lock().unwrap_or_else(PoisonError::into_inner);
    spawn()
}
