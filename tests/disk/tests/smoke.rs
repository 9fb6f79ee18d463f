//! Runs the workload on a healthy disk. It must find its writes after an abrupt exit, and it must detect missing writes.

use std::io::Write;
use std::path::PathBuf;
use std::process::Command;
use tempfile::TempDir;

struct Workload {
    directory: TempDir,
    nodes: usize,
}

impl Workload {
    fn new(nodes: usize) -> Workload {
        // Use the target directory, because the system's temporary directory is often not on a real disk.
        Workload { directory: tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory"), nodes }
    }

    fn ledger(&self) -> PathBuf {
        self.directory.path().join("ledger")
    }

    /// Runs the program to completion. Returns whether it succeeded, and its output.
    fn run(&self, run: &str, arguments: &[&str]) -> (bool, String) {
        let dirs = (1..=self.nodes).map(|n| self.directory.path().join(format!("node-{n}")).display().to_string());
        let output = Command::new(env!("CARGO_BIN_EXE_raftyard-disk"))
            .args(["--dirs", &dirs.collect::<Vec<_>>().join(",")])
            .arg("--ledger")
            .arg(self.ledger())
            .args(["--run", run])
            .args(arguments)
            .output()
            .expect("the program starts");
        let output_text = String::from_utf8_lossy(&output.stdout).into_owned();
        (output.status.success(), output_text + &String::from_utf8_lossy(&output.stderr))
    }

    fn acknowledged(&self) -> usize {
        std::fs::read_to_string(self.ledger()).expect("a ledger").lines().count()
    }
}

#[test]
fn acknowledged_values_survive_repeated_runs() {
    for nodes in [1, 3] {
        let workload = Workload::new(nodes);
        let mut before = 0;
        for run in ["0", "1"] {
            let (succeeded, output_text) = workload.run(run, &["load", "--seconds", "1"]);
            assert!(succeeded && output_text.contains("log_failed=false"), "{nodes} nodes: {output_text}");
            let (succeeded, output_text) = workload.run("0", &["verify"]);
            let acknowledged = workload.acknowledged();
            assert!(
                succeeded && output_text.contains(&format!("acknowledged={acknowledged} lost=0 ")),
                "{nodes} nodes: {output_text}"
            );
            assert!(acknowledged > before, "run {run} acknowledged something");
            before = acknowledged;
        }
    }
}

#[test]
fn missing_or_misplaced_values_are_detected() {
    let workload = Workload::new(1);
    let (succeeded, output_text) = workload.run("0", &["load", "--seconds", "0.5"]);
    assert!(succeeded, "{output_text}");
    let mut ledger = std::fs::OpenOptions::new().append(true).open(workload.ledger()).expect("a ledger");
    // Append two false entries: a value that was never proposed, and the first value at an index that does not exist.
    let text = std::fs::read_to_string(workload.ledger()).expect("a ledger");
    let first = text.lines().next().expect("something was acknowledged");
    let (value, _) = first.rsplit_once(' ').expect("three numbers");
    writeln!(ledger, "1 {} 1000000\n{value} 1000001", u64::MAX).expect("the ledger is writable");
    let (succeeded, output_text) = workload.run("0", &["verify"]);
    assert!(!succeeded && output_text.contains("FAIL") && output_text.contains("lost=2 "), "{output_text}");
}

#[test]
fn wiped_directory_reports_all_values_as_lost() {
    let workload = Workload::new(1);
    let (succeeded, output_text) = workload.run("0", &["load", "--seconds", "0.5"]);
    assert!(succeeded, "{output_text}");
    std::fs::remove_dir_all(workload.directory.path().join("node-1")).expect("the directory is unused");
    let (succeeded, output_text) = workload.run("0", &["verify"]);
    assert!(!succeeded && output_text.contains(&format!("lost={} ", workload.acknowledged())), "{output_text}");
}
