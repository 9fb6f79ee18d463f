//! End-to-end tests of `raftyard wal probe`: its output, its cleanup and invalid arguments.

use crate::program::{interrupt, raftyard};
use crate::scratch_dir;
use raftyard_testkit::skip_without_io_uring;
use serde_json::Value;
use std::path::Path;
use std::process::Output;

fn run(directory: &Path, flags: &[&str]) -> Output {
    raftyard(directory, "wal probe").args(flags).output().expect("the program starts")
}

fn is_empty(directory: &Path) -> bool {
    std::fs::read_dir(directory).expect("the path exists").next().is_none()
}

#[test]
fn probe_measures_every_combination_and_recommends_settings() {
    if skip_without_io_uring() {
        return;
    }

    let scratch = scratch_dir();
    let output = run(scratch.path(), &["--seconds", "2", "--json"]);
    let (stdout, stderr) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{}\n{stdout}\n{stderr}", output.status);
    assert!(!stderr.contains('\u{1b}'), "no progress bar without a terminal: {stderr:?}");
    let report: Value = serde_json::from_str(&stdout).expect("JSON");
    let cells = report.pointer("/cells").and_then(Value::as_array).expect("cells");
    // 3 sizes, 2 modes and 3 depths, each with and without registration, polling and load. Registration may be forbidden.
    let allowed = report.pointer("/registration_allowed") == Some(&Value::Bool(true));
    assert_eq!(cells.len(), if allowed { 144 } else { 72 });
    for cell in cells {
        let number = |name: &str| cell.get(name).and_then(Value::as_f64).expect("a number");
        assert!(number("p50_us") > 0.0 && number("p50_us") <= number("p99_us"), "{cell}");
        assert!(number("writes_per_s") > 0.0, "{cell}");
    }
    let mode = report.pointer("/advice/write_mode").and_then(Value::as_str);
    assert!(matches!(mode, Some("Dsync" | "LinkedSync" | "Adaptive")), "{mode:?}");
    let depth = report.pointer("/advice/wal_depth").and_then(Value::as_u64);
    assert!(matches!(depth, Some(1 | 2 | 4)), "{depth:?}");
    assert!(is_empty(scratch.path()));
}

#[test]
fn the_table_names_the_settings() {
    if skip_without_io_uring() {
        return;
    }

    let scratch = scratch_dir();
    let output = run(scratch.path(), &["--seconds", "2", "--dir", "."]);
    let stdout = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{}\n{stdout}", output.status);
    for expected in ["256 KiB LinkedSync depth 4", "writes/s", "write_mode = ", "wal_depth = ", "durability = Sync"] {
        assert!(stdout.contains(expected), "{expected} in\n{stdout}");
    }
}

#[test]
fn invalid_arguments_print_one_line_and_modify_no_files() {
    if skip_without_io_uring() {
        return;
    }

    let scratch = scratch_dir();
    std::fs::write(scratch.path().join("file"), b"data").expect("write");
    for (flags, expected, code) in [
        (&["--dir", "missing"][..], "--dir missing: ", 1),
        (&["--dir", "file"], "--dir file: ", 1),
        (&["--dir", "/dev/shm"], "--dir /dev/shm: the directory is in memory (tmpfs)", 1),
        // Not even root can create a file there.
        (&["--dir", "/proc/self"], "--dir /proc/self: ", 1),
        (&["--seconds", "1"], "--seconds", 2),
        (&["--seconds", "soon"], "--seconds", 2),
        (&["--no-such-flag"], "--no-such-flag", 2),
    ] {
        if expected.contains("tmpfs") && !Path::new("/dev/shm").exists() {
            raftyard_testkit::skip("/dev/shm does not exist");
            continue;
        }
        let output = run(scratch.path(), flags);
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(code), "{flags:?}: {stderr}");
        assert_eq!(stderr.lines().count(), 1, "{flags:?}: {stderr}");
        assert!(stderr.contains(expected), "{flags:?}: {stderr}");
    }
    assert_eq!(std::fs::read_dir(scratch.path()).expect("the path exists").count(), 1);
}

#[test]
fn an_interrupted_run_leaves_no_files() {
    if skip_without_io_uring() {
        return;
    }

    let scratch = scratch_dir();
    // Wait until the probe has opened and unlinked its file.
    let output = interrupt(&mut raftyard(&scratch, "wal probe --seconds 3600"), |pid| {
        let links = std::fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
        let mut targets = links.filter_map(|link| std::fs::read_link(link.path()).ok());
        targets.any(|target| target.to_string_lossy().ends_with(" (deleted)"))
    });
    assert_eq!(output.status.code(), Some(130), "{}", String::from_utf8_lossy(&output.stderr));
    assert!(is_empty(scratch.path()));
}
