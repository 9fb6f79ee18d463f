//! Isolation between tests: child processes that run this test binary, and a lock for tests that saturate the host.

use raftyard_testkit::cluster::guard_spawn;
use std::io;
use std::process::{Command, Output, Stdio};
use std::sync::{Mutex, MutexGuard, PoisonError};

/// Set in the child process of [`run_in_own_process`].
const ISOLATED: &str = "RAFTYARD_TEST_ISOLATED";

/// Returns a command that runs one test of this binary, even if the test is ignored. `test` includes the module path.
pub(crate) fn test_command(test: &str) -> Command {
    let mut command = Command::new(std::env::current_exe().expect("the test binary has a path"));
    command.args([test, "--exact", "--include-ignored", "--nocapture"]);
    command
}

/// Like [`Command::output`], but safe while other tests restart their nodes.
pub(crate) fn output_of(command: &mut Command) -> io::Result<Output> {
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    guard_spawn(|| command.spawn())?.wait_with_output()
}

/// Runs `body` in a process in which no other test runs. `test` is the name of the calling test, with its module path.
pub(crate) fn run_in_own_process(test: &str, body: fn()) {
    if std::env::var_os(ISOLATED).is_some() {
        return body();
    }
    let output = output_of(test_command(test).env(ISOLATED, "1")).expect("the test binary starts");
    let stdout = String::from_utf8_lossy(&output.stdout);
    print!("{stdout}");
    eprint!("{}", String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "the test failed in its own process: {}", output.status);
    assert!(stdout.contains(" 1 passed;"), "no test is named {test}");
}

/// Allows only one test at a time to saturate the host. A node that is starved of CPU may be mistaken for a dead node.
pub(crate) fn heavy_load_lock() -> MutexGuard<'static, ()> {
    static HEAVY_LOAD: Mutex<()> = Mutex::new(());
    HEAVY_LOAD.lock().unwrap_or_else(PoisonError::into_inner)
}
