//! Manages node processes and their log output in a dedicated directory. Each slot runs one process at a time.

use std::fs::OpenOptions;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

/// Number of log lines to show per process.
const LINES: usize = 40;

pub(crate) struct Processes {
    root: PathBuf,
    children: Vec<Option<Child>>,
}

impl Processes {
    /// Creates the directory, and `places` empty process slots.
    pub(crate) fn new(name: &str, places: usize) -> Processes {
        // Use the target directory, because the system's temporary directory is often not on a real disk.
        let root = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("kill-{name}-{}", std::process::id()));
        let _ = std::fs::remove_dir_all(&root);
        std::fs::create_dir_all(&root).expect("the target directory takes a directory");
        Processes { root, children: (0..places).map(|_| None).collect() }
    }

    pub(crate) fn root(&self) -> &Path {
        &self.root
    }

    /// Re-executes this binary as a node, and passes its settings in an environment variable.
    pub(crate) fn spawn(&mut self, place: usize, variable: &str, settings: &str) {
        assert!(self.children[place].is_none(), "it runs");
        let log = OpenOptions::new().append(true).create(true).open(self.log_path(place)).expect("a log file");
        let child = Command::new(std::env::current_exe().expect("this program"))
            .args(["node_process", "--exact", "--nocapture"])
            .env(variable, settings)
            .stdin(Stdio::piped())
            .stdout(log.try_clone().expect("a file"))
            .stderr(log)
            .spawn()
            .expect("this program starts");
        self.children[place] = Some(child);
    }

    /// Panics if the process has exited unexpectedly.
    pub(crate) fn check(&mut self, place: usize) {
        let ended = self.children[place].as_mut().expect("just started").try_wait().expect("a child");
        if let Some(status) = ended {
            panic!("the node ended with {status}:\n{}", self.log_of(place));
        }
    }

    /// Sends SIGKILL to all the given processes before waiting for any of them.
    pub(crate) fn kill(&mut self, places: &[usize]) {
        for &place in places {
            let child = self.children[place].as_mut().expect("it runs");
            child.kill().expect("a child that was not waited for");
        }
        for &place in places {
            let status = self.children[place].take().expect("it ran").wait().expect("a child");
            // It is a failure if the node exited before it received the signal.
            assert!(status.signal() == Some(9), "a node ended with {status}:\n{}", self.log_of(place));
        }
    }

    /// Returns the tail of the log output of a slot's processes.
    pub(crate) fn log_of(&self, place: usize) -> String {
        let text = std::fs::read_to_string(self.log_path(place)).unwrap_or_default();
        let lines = text.lines().collect::<Vec<_>>();
        lines[lines.len().saturating_sub(LINES)..].join("\n") + "\n"
    }

    /// Returns the log tails of all slots.
    pub(crate) fn logs(&self) -> String {
        (0..self.children.len()).map(|place| format!("place {}:\n{}", place + 1, self.log_of(place))).collect()
    }

    fn log_path(&self, place: usize) -> PathBuf {
        self.root.join(format!("place-{}.log", place + 1))
    }
}

impl Drop for Processes {
    fn drop(&mut self) {
        for mut child in self.children.iter_mut().filter_map(Option::take) {
            let _ = child.kill();
            let _ = child.wait();
        }
        if std::thread::panicking() {
            eprintln!("what the nodes left is in {}", self.root.display());
        } else {
            let _ = std::fs::remove_dir_all(&self.root);
        }
    }
}
