//! A cluster of child processes.
//!
//! The cluster owns the processes, their working directory and their output. It knows nothing about the program that
//! they run: the test builds each [`Command`], with ports from [`free_addresses`](crate::free_addresses).

use crate::wait::{TIMEOUT, holds_within, poll_within};
use rustix::process::{Pid, kill_process};
use std::collections::BTreeMap;
use std::fs::OpenOptions;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use tempfile::TempDir;

pub use rustix::process::Signal;

/// The number of log lines that a failure message shows for each process.
const TAIL_LINES: usize = 40;

/// Child processes that share a temporary directory. The test identifies each process by an index of its choice.
///
/// Dropping the cluster kills and reaps the processes, and removes the directory. If the test is failing, the cluster
/// prints the end of each log and keeps the directory instead.
///
/// All methods panic on failure, including when they need a running process and the index has none.
///
/// # Examples
///
/// ```no_run
/// use raftyard_testkit::processes::{ProcessCluster, Signal};
///
/// let mut cluster = ProcessCluster::new();
/// cluster.spawn(0, std::process::Command::new("server"));
/// cluster.wait_for_log(0, "ready");
/// cluster.kill(0);
/// cluster.restart(0);
/// cluster.signal(0, Signal::TERM);
/// assert!(cluster.wait_for_exit(0).success());
/// ```
#[derive(Debug)]
pub struct ProcessCluster {
    dir: TempDir,
    slots: BTreeMap<usize, Slot>,
}

#[derive(Debug)]
struct Slot {
    command: Command,
    /// `None` after the test has killed the process or has waited for its exit.
    child: Option<Child>,
}

impl ProcessCluster {
    /// Creates an empty cluster in the system's temporary directory.
    #[must_use]
    pub fn new() -> ProcessCluster {
        ProcessCluster::new_in(std::env::temp_dir())
    }

    /// Creates an empty cluster in a new directory under `parent`. Pass `env!("CARGO_TARGET_TMPDIR")` if the test needs
    /// a real disk, because the system's temporary directory is often in memory.
    #[must_use]
    pub fn new_in(parent: impl AsRef<Path>) -> ProcessCluster {
        std::fs::create_dir_all(&parent).expect("the parent directory can be created");
        let dir = TempDir::with_prefix_in("raftyard-", parent).expect("the directory can be created");
        ProcessCluster { dir, slots: BTreeMap::new() }
    }

    /// Returns the cluster's directory.
    #[must_use]
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Starts `command` as process `index`.
    ///
    /// The process runs in the cluster's directory, unless `command` specifies another directory. Its stdout and stderr
    /// are appended to the [log](Self::log) of `index`. Its stdin is a pipe that stays open and empty, so a process can
    /// detect that the test itself was killed by reading the pipe to its end.
    #[track_caller]
    pub fn spawn(&mut self, index: usize, mut command: Command) {
        assert!(!self.is_started(index), "process {index} is already running");
        let log = OpenOptions::new().create(true).append(true).open(self.log_path(index)).expect("the log opens");
        command.stdin(Stdio::piped()).stdout(log.try_clone().expect("the log can be shared")).stderr(log);
        if command.get_current_dir().is_none() {
            command.current_dir(self.dir());
        }
        let child = command.spawn().unwrap_or_else(|error| panic!("cannot start {command:?}: {error}"));
        self.slots.insert(index, Slot { command, child: Some(child) });
    }

    /// Starts a stopped process again with its previous command.
    #[track_caller]
    pub fn restart(&mut self, index: usize) {
        assert!(!self.is_started(index), "process {index} is still running");
        let slot = self.slots.remove(&index).expect("the process has been started before");
        self.spawn(index, slot.command);
    }

    /// Returns whether the process has been started, and the test has neither killed it nor waited for its exit since.
    #[must_use]
    pub fn is_started(&self, index: usize) -> bool {
        self.slots.get(&index).is_some_and(|slot| slot.child.is_some())
    }

    /// Panics with the end of the log if the process has exited.
    #[track_caller]
    pub fn assert_running(&mut self, index: usize) {
        if let Some(status) = self.child_mut(index).try_wait().expect("the process is a child") {
            panic!("process {index} exited unexpectedly with {status}:\n{}", self.log_tail(index));
        }
    }

    /// Returns the process id.
    #[must_use]
    #[track_caller]
    pub fn pid(&self, index: usize) -> u32 {
        self.child(index).id()
    }

    /// Sends a signal to the process.
    #[track_caller]
    pub fn signal(&self, index: usize, signal: Signal) {
        kill_process(Pid::from_child(self.child(index)), signal).expect("the process exists");
    }

    /// Kills the process with SIGKILL and reaps it. Panics if the process had already exited.
    #[track_caller]
    pub fn kill(&mut self, index: usize) {
        self.kill_together(&[index]);
    }

    /// Like [`kill`](Self::kill), but signals all the given processes before it waits for any of them.
    #[track_caller]
    pub fn kill_together(&mut self, indexes: &[usize]) {
        for &index in indexes {
            self.child_mut(index).kill().expect("the process is a child");
        }
        for &index in indexes {
            let status = self.child_mut(index).wait().expect("the process is a child");
            self.forget_child(index);
            let killed = status.signal() == Some(Signal::KILL.as_raw());
            assert!(killed, "process {index} exited unexpectedly with {status}:\n{}", self.log_tail(index));
        }
    }

    /// Waits until the process exits, and reaps it. Panics after [`TIMEOUT`].
    #[track_caller]
    pub fn wait_for_exit(&mut self, index: usize) -> ExitStatus {
        let child = self.child_mut(index);
        let Some(status) = poll_within(TIMEOUT, || child.try_wait().expect("the process is a child")) else {
            panic!("process {index} did not exit within {TIMEOUT:?}");
        };
        self.forget_child(index);
        status
    }

    /// Returns the output of all processes that have run as `index`.
    #[must_use]
    pub fn log(&self, index: usize) -> String {
        String::from_utf8_lossy(&std::fs::read(self.log_path(index)).unwrap_or_default()).into_owned()
    }

    /// Empties the log, so that the test sees only later output.
    pub fn clear_log(&self, index: usize) {
        std::fs::write(self.log_path(index), "").expect("the log is writable");
    }

    /// Waits until the log contains `text`. Panics after [`TIMEOUT`].
    #[track_caller]
    pub fn wait_for_log(&self, index: usize, text: &str) {
        let logged = holds_within(TIMEOUT, || self.log(index).contains(text));
        assert!(logged, "process {index} did not log {text:?} within {TIMEOUT:?}");
    }

    /// Returns the last lines of the log, for a failure message.
    #[must_use]
    pub fn log_tail(&self, index: usize) -> String {
        let log = self.log(index);
        let lines: Vec<_> = log.lines().collect();
        lines[lines.len().saturating_sub(TAIL_LINES)..].join("\n") + "\n"
    }

    /// Returns the last lines of all logs, for a failure message.
    #[must_use]
    pub fn log_tails(&self) -> String {
        self.slots.keys().map(|&index| format!("process {index}:\n{}", self.log_tail(index))).collect()
    }

    fn log_path(&self, index: usize) -> PathBuf {
        self.dir().join(format!("process-{index}.log"))
    }

    #[track_caller]
    fn child(&self, index: usize) -> &Child {
        self.slots.get(&index).and_then(|slot| slot.child.as_ref()).expect("the process is running")
    }

    #[track_caller]
    fn child_mut(&mut self, index: usize) -> &mut Child {
        self.slots.get_mut(&index).and_then(|slot| slot.child.as_mut()).expect("the process is running")
    }

    /// The system may reuse the id of a reaped process, so the cluster must never signal that id again.
    fn forget_child(&mut self, index: usize) {
        self.slots.entry(index).and_modify(|slot| slot.child = None);
    }
}

impl Default for ProcessCluster {
    fn default() -> ProcessCluster {
        ProcessCluster::new()
    }
}

impl Drop for ProcessCluster {
    fn drop(&mut self) {
        let mut children: Vec<_> = self.slots.values_mut().filter_map(|slot| slot.child.take()).collect();
        for child in &mut children {
            let _ = child.kill();
        }
        for child in &mut children {
            let _ = child.wait();
        }
        if std::thread::panicking() {
            self.dir.disable_cleanup(true);
            eprintln!("{}the files of the processes are kept in {}", self.log_tails(), self.dir().display());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::panic::{AssertUnwindSafe, catch_unwind};

    fn shell(script: &str) -> Command {
        let mut command = Command::new("sh");
        command.args(["-c", script]);
        command
    }

    #[test]
    fn restart_runs_the_same_command_and_appends_to_the_log() {
        let mut cluster = ProcessCluster::new();
        cluster.spawn(4, shell("echo out; echo err >&2; touch file; exit 3"));
        assert_eq!(cluster.wait_for_exit(4).code(), Some(3));
        assert!(cluster.dir().join("file").exists());
        cluster.restart(4);
        cluster.wait_for_exit(4);
        assert_eq!(cluster.log(4), "out\nerr\nout\nerr\n");
        cluster.clear_log(4);
        assert_eq!(cluster.log(4), "");
    }

    #[test]
    fn signals_reach_only_the_given_process() {
        let mut cluster = ProcessCluster::new();
        (0..3).for_each(|index| cluster.spawn(index, Command::new("cat")));
        cluster.signal(0, Signal::TERM);
        assert_eq!(cluster.wait_for_exit(0).signal(), Some(Signal::TERM.as_raw()));
        cluster.assert_running(1);
        cluster.kill_together(&[1, 2]);
        assert!(!cluster.is_started(1));
    }

    #[test]
    fn kill_panics_if_the_process_had_already_exited() {
        let mut cluster = ProcessCluster::new();
        cluster.spawn(0, shell("exit 0"));
        crate::wait_until("the exit", || cluster.child_mut(0).try_wait().unwrap().is_some());
        assert!(catch_unwind(AssertUnwindSafe(|| cluster.kill(0))).is_err());
    }

    #[test]
    fn drop_reaps_the_processes_and_removes_the_directory() {
        let mut cluster = ProcessCluster::new();
        cluster.spawn(0, shell("exec sleep 600"));
        let (pid, dir) = (cluster.pid(0), cluster.dir().to_owned());
        drop(cluster);
        assert!(!Path::new(&format!("/proc/{pid}")).exists() && !dir.exists());
    }
}
