//! Runs the `raftyard` binary, and reads its output.

use raftyard_testkit::processes::Signal;
use raftyard_testkit::wait_until;
use rustix::process::{Pid, kill_process};
use std::path::Path;
use std::process::{Command, Output, Stdio};

pub(crate) const PROGRAM: &str = env!("CARGO_BIN_EXE_raftyard");

/// Builds a `raftyard` command that runs in `dir`. The arguments in `line` are separated by whitespace.
pub(crate) fn raftyard(dir: impl AsRef<Path>, line: &str) -> Command {
    let mut command = Command::new(PROGRAM);
    command.args(line.split_whitespace()).current_dir(dir).stdin(Stdio::null());
    command
}

/// Runs a command to completion. Returns its exit code, standard output and standard error.
pub(crate) fn capture(command: &mut Command) -> (Option<i32>, String, String) {
    let output = command.output().expect("the program starts");
    let text = |bytes| String::from_utf8(bytes).expect("the output is UTF-8");
    (output.status.code(), text(output.stdout), text(output.stderr))
}

/// Starts a command, and sends it SIGINT as soon as `is_ready` returns true for its process id. Returns its output.
pub(crate) fn interrupt(command: &mut Command, is_ready: impl Fn(u32) -> bool) -> Output {
    let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("the program starts");
    wait_until("the program is ready for the signal", || {
        assert_eq!(child.try_wait().expect("the process is a child"), None, "the program exited unexpectedly");
        is_ready(child.id())
    });
    kill_process(Pid::from_child(&child), Signal::INT).expect("the process exists");
    child.wait_with_output().expect("the process is a child")
}
