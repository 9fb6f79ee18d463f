//! End-to-end tests of `raftyard bench`: short runs, cleanup and invalid arguments.

mod hosts;
mod mock_target;
#[cfg(feature = "serve")]
mod server_target;

use crate::program::{interrupt, raftyard};
use crate::scratch_dir;
use serde_json::Value;
use std::ffi::OsStr;
use std::io::BufRead;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

fn bench(directory: &Path, flags: &[&str]) -> Command {
    let mut command = raftyard(directory, "bench");
    command.args(flags);
    command
}

fn run(directory: &Path, flags: &[&str]) -> Output {
    bench(directory, flags).output().expect("the program starts")
}

fn entries(directory: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(directory).expect("the path exists");
    entries.map(|entry| entry.expect("readable").path()).collect()
}

const SHORT: [&str; 8] = ["--groups", "8", "--concurrency", "8", "--duration", "1s", "--warmup", "200ms"];

#[test]
fn a_short_run_is_verified_reported_and_cleaned_up() {
    let scratch = scratch_dir();
    let json = scratch.path().join("report.json");
    let flags = [&SHORT[..], &["--json", "report.json", "--seed", "7"]].concat();
    let output = run(scratch.path(), &flags);
    let (stdout, stderr) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{}\n{stdout}\n{stderr}", output.status);
    assert!(stdout.contains("operations/s") && stdout.contains("durability"), "{stdout}");
    assert!(!stderr.contains('\u{1b}'), "no progress bar without a terminal: {stderr:?}");

    let report: Value = serde_json::from_slice(&std::fs::read(&json).expect("written")).expect("JSON");
    let number = |path: &str| number(&report, path);
    assert_eq!(report.pointer("/verified/replicas_equal"), Some(&Value::Bool(true)));
    assert_eq!(report.pointer("/verified/acknowledged_applied_once"), Some(&Value::Bool(true)));
    assert!(number("/acknowledged") > 0.0 && number("/throughput_ops_per_s") > 0.0);
    assert!(number("/latency_us/p50") > 0.0 && number("/latency_us/p50") <= number("/latency_us/max"));
    assert!(number("/floor/durable_write_us/p50") > 0.0 && number("/floor/loopback_rtt_us/p50") > 0.0);
    assert!(number("/cpu_us_per_op") > 0.0 && number("/rss_bytes") > 0.0);
    assert!(number("/written/batch_bytes") >= number("/acknowledged") * 128.0 * 2.0, "a majority logs every value");
    assert!(number("/device_bytes_per_batch_byte") > 0.9 && stdout.contains("device bytes per log byte"), "{stdout}");
    assert!(stdout.contains("CPU per operation") && report["paced_floor"].is_null() && report["long_run"].is_null());
    assert_eq!((number("/config/groups"), number("/config/seed")), (8.0, 7.0));
    assert_eq!(entries(scratch.path()), [json], "the data directory is gone");
}

#[test]
fn all_paths_are_verified_and_traced_while_their_logs_are_compacted() {
    for (path, description) in [
        ("engine", "applied by Engine"),
        ("store", "applied by Store"),
        ("cluster", "applied by Cluster"),
        ("forwarded", "forwarded by node 1"),
    ] {
        let scratch = scratch_dir();
        let flags = ["--path", path, "--stages", "--reads", "20", "--retain-bytes", "2000", "--json", "report.json"];
        let output = run(scratch.path(), &[&SHORT[..], &flags].concat());
        assert!(output.status.success() && String::from_utf8_lossy(&output.stdout).contains(description), "{output:?}");
        let report: Value =
            serde_json::from_slice(&std::fs::read(scratch.path().join("report.json")).unwrap()).unwrap();
        assert_eq!(report["verified"]["replicas_equal"], true);
        assert_eq!(report["verified"]["acknowledged_applied_once"], true);
        assert_eq!(number(&report, "/verified/stale_reads"), 0.0);
        assert!(number(&report, "/stages/apply/count") > 0.0, "{report:#}");
    }
}

#[cfg(feature = "lsm")]
#[test]
fn a_mix_reads_preloaded_records_from_the_ready_made_store() {
    let scratch = scratch_dir();
    let report = report_of(scratch.path(), "--mix c --records 300 --groups 4 --nodes 2");

    let settings = ["path", "store", "popularity"].map(|name| report["config"][name].as_str().unwrap());
    assert_eq!(settings, ["cluster", "lsm", "zipfian"]);
    assert_eq!((number(&report, "/config/reads_percent"), number(&report, "/config/value_bytes")), (100.0, 1000.0));
    assert!(report["verified"]["stale_reads"] == 0 && report["verified"]["acknowledged_applied_once"] == true);
    assert_eq!(entries(scratch.path()).len(), 1, "the stores are removed");

    assert!(error_line("--mix a --path store", 2).contains("use --path cluster"));
    assert!(error_line("--mix a --reads 10", 2).contains("--reads"));
    assert!(error_line("--store lsm --records 10", 2).contains("raise --records"));
    assert!(error_line("--records 5000", 2).contains("add --store lsm"));
}

#[test]
fn closed_stdout_does_not_fail_the_run() {
    let scratch = scratch_dir();
    let flags = [&SHORT[..], &["--json", "report.json", "--data-dir", "a/b/c"]].concat();
    let mut child = bench(scratch.path(), &flags)
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("the program starts");
    // Close the pipe before the table is printed, and possibly before the first line.
    drop(child.stdout.take());
    let output = child.wait_with_output().expect("the process exits");
    assert!(output.status.success(), "{}\n{}", output.status, String::from_utf8_lossy(&output.stderr));
    assert_eq!(entries(scratch.path()), [scratch.path().join("report.json")], "the created parents are removed too");
    let json = std::fs::read(scratch.path().join("report.json")).expect("written");
    serde_json::from_slice::<Value>(&json).expect("the report is complete");
}

#[test]
fn run_with_several_cores_and_no_durability_is_verified() {
    let scratch = scratch_dir();
    let flags = [&SHORT[..], &["--cores-per-node", "2", "--durability", "none", "--data-dir", "data"]].concat();
    let output = run(scratch.path(), &flags);
    let (stdout, stderr) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{}\n{stdout}\n{stderr}", output.status);
    assert!(stdout.contains("NONE"), "the report must state that nothing was durable: {stdout}");
    assert_eq!(entries(scratch.path()), Vec::<PathBuf>::new());
}

#[test]
fn invalid_arguments_print_one_line_and_modify_no_files() {
    let scratch = scratch_dir();
    let existing = scratch.path().join("full/existing");
    std::fs::create_dir(scratch.path().join("full")).expect("mkdir");
    std::fs::write(&existing, b"data").expect("write");
    for (flags, expected, code) in [
        (&["--data-dir", "full"][..], "not empty", 1),
        (&["--value-bytes", "7"], "--value-bytes", 2),
        (&["--duration", "forever"], "--duration", 2),
        (&["--value-bytes-max", "9"], "--value-bytes-max", 2),
        (&["--html", "missing/page.html"], "--html", 1),
        (&["--hgrm", "full/existing"], "--hgrm", 1),
        (&["--no-such-flag"], "--no-such-flag", 2),
        (&["--json", "missing/report.json"], "--json", 1),
        (&["--data-dir", "/dev/shm/raftyard-bench-test"], "memory", 1),
    ] {
        let output = run(scratch.path(), &[&SHORT[..], flags].concat());
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(code), "{flags:?}: {stderr}");
        assert_eq!(stderr.lines().count(), 1, "{flags:?}: {stderr}");
        assert!(stderr.contains(expected), "{flags:?}: {stderr}");
    }
    assert_eq!(std::fs::read(&existing).expect("the path exists"), b"data");
    assert_eq!(entries(scratch.path()).len(), 1);
    assert!(!Path::new("/dev/shm/raftyard-bench-test").exists());
}

#[test]
fn an_interrupted_run_cleans_up() {
    let scratch = scratch_dir();
    // Interrupt as soon as the data directory exists. The run may be measuring the baseline, creating groups or applying load.
    let mut command = bench(scratch.path(), &["--groups", "8", "--duration", "60m"]);
    let output = interrupt(&mut command, |_| !entries(scratch.path()).is_empty());
    assert_eq!(output.status.code(), Some(130), "{}", String::from_utf8_lossy(&output.stderr));
    assert_eq!(entries(scratch.path()), Vec::<PathBuf>::new());
}

/// Runs a short benchmark and returns the JSON report.
fn report_of(directory: &Path, flags: &str) -> Value {
    let flags = format!("--duration 400ms --warmup 50ms --json a.json {flags}");
    // A busy host can stall for the whole of such a short measurement.
    let output = raftyard_testkit::eventually("a run that acknowledges an operation", || {
        let output = run(directory, &flags.split(' ').collect::<Vec<_>>());
        (!String::from_utf8_lossy(&output.stderr).contains("no operation was acknowledged")).then_some(output)
    });
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    serde_json::from_slice(&std::fs::read(directory.join("a.json")).expect("written")).expect("JSON")
}

fn number(report: &Value, path: &str) -> f64 {
    report.pointer(path).and_then(Value::as_f64).unwrap_or_else(|| panic!("no number at {path}"))
}

#[test]
fn open_loop_reports_stages_that_add_up_and_hardware_baselines() {
    let scratch = scratch_dir();
    let report = report_of(scratch.path(), "--groups 8 --rate 500 --reads 30 --stages --hgrm h --html a.html");
    assert_eq!(number(&report, "/open_loop/offered"), 200.0);
    assert_eq!(number(&report, "/verified/stale_reads"), 0.0);
    let stages = report["stages"].as_object().expect("stages");
    for (name, stage) in stages {
        assert_eq!(stage["count"], report["write_latency_us"]["count"], "{name}");
        assert!(number(stage, "/mean") > 0.0 || name == "log_write", "{name}");
        assert!(scratch.path().join(format!("h/stage-{name}.hgrm")).exists());
    }
    let sum = stages.values().map(|stage| number(stage, "/mean")).sum::<f64>();
    assert!((sum - number(&report, "/write_latency_us/mean")).abs() < 0.001);
    for way in ["", "/raw", "/contended", "/contended_raw"] {
        for kind in ["durable_write_us", "loopback_rtt_us"] {
            let count = |moment| number(&report, &format!("/floor{moment}{way}/{kind}/count"));
            assert!(count("") > 0.0 && count("") == count("/before") + count("/amid") + count("/after"));
        }
    }
    assert_eq!((number(&report, "/paced_floor/offered_per_s"), number(&report, "/paced_floor/writers")), (350.0, 3.0));
    assert!(number(&report, "/paced_floor/achieved_per_s") < 380.0, "the baseline's writers keep to the pace");
    for percentile in ["p50", "p99"] {
        let base = number(&report, &format!("/paced_floor/latency_us/{percentile}"));
        let expected = number(&report, &format!("/write_latency_us/{percentile}")) / base;
        assert!((number(&report, &format!("/{percentile}_over_paced_floor")) / expected - 1.0).abs() < 1e-9);
    }
    let page = std::fs::read_to_string(scratch.path().join("a.html")).expect("written");
    assert!(page.contains("p99 / paced write") && page.contains("CPU per operation"));
    assert!(page.contains("Latency over time") && page.contains("follower write") && !page.contains("://"));
}

#[test]
fn report_warns_if_the_paced_baseline_cannot_keep_up() {
    let scratch = scratch_dir();
    let flags = "--nodes 1 --groups 2 --rate 5000000 --duration 100ms --warmup 50ms --no-pause";
    let output = run(scratch.path(), &flags.split(' ').collect::<Vec<_>>());
    assert!(String::from_utf8_lossy(&output.stdout).contains("the paced writes did not reach"), "{output:?}");
}

#[test]
fn paced_baseline_reports_its_rate_even_if_it_has_time_for_only_one_write() {
    let scratch = scratch_dir();
    let flags = "--nodes 1 --groups 2 --rate 2 --arrivals fixed --duration 1s --warmup 50ms --no-pause";
    let output = run(scratch.path(), &flags.split(' ').collect::<Vec<_>>());
    for expected in
        ["1 node of 1 core, 2 groups", "write paced at 2.00/s", "from its schedule", "fewer than 100 paced writes"]
    {
        assert!(String::from_utf8_lossy(&output.stdout).contains(expected), "{output:?}");
    }
}

#[test]
fn reads_are_not_compared_with_the_paced_writes() {
    let scratch = scratch_dir();
    let flags = "--nodes 1 --groups 2 --warmup 0s --rate 20 --reads 99 --duration 500ms --no-pause";
    let output = run(scratch.path(), &flags.split(' ').collect::<Vec<_>>());
    let stdout = String::from_utf8_lossy(&output.stdout);
    assert!(stdout.contains("relative to the baseline") && !stdout.contains("/ paced write"), "{output:?}");
}

#[test]
fn long_run_has_a_retention_budget_unless_the_retention_of_groups_is_raised() {
    let scratch = scratch_dir();
    for (retention, has_budget) in [("", true), ("--retain-bytes 4194304", true), ("--retain-bytes 99000000", false)] {
        let flags = format!("--long --groups 2 --duration 200ms --warmup 100ms {retention}");
        let output = run(scratch.path(), &flags.split_whitespace().collect::<Vec<_>>());
        let stdout = String::from_utf8_lossy(&output.stdout);
        assert!(output.status.success(), "{output:?}");
        assert_eq!(stdout.contains("67,108,864 B retained per core"), has_budget, "{stdout}");
    }
}

#[test]
fn long_run_compacts_its_logs_and_compares_the_last_period_with_the_first() {
    let scratch = scratch_dir();
    let flags = "--long --groups 2 --duration 1s --warmup 200ms --retain-bytes 1 --json a.json --html a.html";
    let output = run(scratch.path(), &flags.split(' ').collect::<Vec<_>>());
    let (stdout, stderr) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{}\n{stdout}\n{stderr}", output.status);
    assert!(stdout.contains("last / first") && stderr.contains("0.10 of 1.00 s: "), "{stdout}\n{stderr}");

    let json = std::fs::read(scratch.path().join("a.json")).expect("written");
    let report: Value = serde_json::from_slice(&json).expect("JSON");
    assert!(report["verified"]["replicas_equal"] == true && report["verified"]["acknowledged_applied_once"] == true);
    assert!(number(&report, "/long_run/snapshots") > 0.0 && report["floor"]["amid"].is_null());
    let periods = report["long_run"]["periods"].as_array().expect("periods");
    let memory = number(periods.last().expect("a period"), "/rss_bytes") / number(&periods[0], "/rss_bytes");
    assert!((number(&report, "/long_run/rss_last_over_first") - memory).abs() < 1e-9);
    let page = std::fs::read_to_string(scratch.path().join("a.html")).expect("written");
    assert!(page.contains("Memory and disk") && page.contains("last / first"));
}

#[test]
fn sweep_ends_at_half_the_knee_and_comparison_requires_similar_baselines() {
    let scratch = scratch_dir();
    let mut report =
        report_of(scratch.path(), "--groups 1 --nodes 1 --concurrency 1 --sweep 100,2000000 --step-duration 100ms");
    assert!(number(&report, "/sweep/steps/1/unfinished") > 0.0 && report["sweep"]["saturated"] == true);
    assert_eq!(number(&report, "/open_loop/rate"), 50.0);

    report["floor"]["raw"]["durable_write_us"]["p50"] = 1e9.into();
    std::fs::write(scratch.path().join("b.json"), report.to_string()).expect("written");
    let table = String::from_utf8(run(scratch.path(), &["report", "a.json", "a.json", "b.json"]).stdout)
        .expect("the text is UTF-8");
    assert!(table.contains("B / A") && !table.contains("C / A") && table.contains("C is not compared"), "{table}");

    std::fs::write(scratch.path().join("b.json"), "{}").expect("written");
    for (flags, code) in [(&["report", "b.json"][..], 1), (&["report", "a.json", "--html", "./a.json"], 2)] {
        let output = run(scratch.path(), flags);
        assert_eq!((output.status.code(), output.stderr.lines().count()), (Some(code), 1), "{flags:?}");
    }
}

/// Asserts that the run fails with `code` and a one-line error, and returns that line.
fn error_line(flags: &str, code: i32) -> String {
    let flags = format!("--duration 400ms --warmup 0s {flags}");
    let output = run(scratch_dir().path(), &flags.split(' ').collect::<Vec<_>>());
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!((output.status.code(), stderr.lines().count()), (Some(code), 1), "{flags}: {stderr}");
    stderr
}

#[test]
fn invalid_number_error_states_the_allowed_range() {
    for flags in ["--rate x", "--rate -5", "--rate 0", "--sweep 10,1k", "--stages all", "--seed 1.5", "--reads 5%"] {
        let line = error_line(flags, 2);
        assert!(line.contains("must be a whole number from"), "{line}");
    }
}

#[test]
fn flags_that_would_be_ignored_are_rejected() {
    assert!(error_line("--groups 1 --popularity uniform --zipf-exponent 2", 2).contains("--zipf-exponent"));
    assert!(error_line("--long --target 127.0.0.1:1", 2).contains("--long"));
    assert!(error_line("--groups 1 --password-file p", 2).contains("--target"));
    assert!(error_line("--groups 1 --nodes 1 --reads 50 --read-mode follower", 2).contains("--nodes"));
}

#[test]
fn flags_that_cannot_work_with_a_path_are_rejected() {
    assert!(error_line("--groups 1 --nodes 1 --path forwarded", 2).contains("raise --nodes"));
    assert!(error_line("--groups 1 --path cluster --value-bytes-max 8388608", 2).contains("lower --value-bytes"));
}

#[test]
fn a_file_name_need_not_be_utf8() {
    let scratch = scratch_dir();
    let output =
        bench(scratch.path(), &SHORT).args(["--nodes", "1", "--json"]).arg(OsStr::from_bytes(b"\xff")).output();
    assert!(output.as_ref().is_ok_and(|output| output.status.success()), "{output:?}");
}

/// HdrHistogram's plotter reads the percentiles from the first file only, and matches the other files by row number.
#[test]
fn all_histograms_have_their_percentiles_in_the_same_rows() {
    let scratch = scratch_dir();
    report_of(scratch.path(), "--groups 1 --nodes 1 --rate 500 --stages --hgrm h");
    for path in entries(&scratch.path().join("h")) {
        let text = std::fs::read_to_string(&path).expect("written");
        let column = text.lines().skip(2).filter_map(|line| line.split_whitespace().nth(3));
        assert!(column.take(7).eq(["1.00", "1.11", "1.25", "1.43", "1.67", "2.00", "2.22"]), "{path:?}:\n{text}");
    }
}

#[test]
fn failed_run_removes_histograms_of_an_earlier_run() {
    let scratch = scratch_dir();
    let old = scratch.path().join("stage-apply.hgrm");
    std::fs::write(&old, "old").expect("written");
    assert_eq!(run(scratch.path(), &["--hgrm", ".", "--data-dir", "."]).status.code(), Some(1));
    assert!(!old.exists());
}

#[test]
fn missing_measurements_are_not_reported_as_zero() {
    let scratch = scratch_dir();
    let mut report = report_of(scratch.path(), "--groups 1 --nodes 1 --rate 100 --stages 4000000000");
    assert!(report["stages"].is_null());
    report["acknowledged"] = 0.into();
    std::fs::write(scratch.path().join("b.json"), report.to_string()).expect("written");
    let table =
        String::from_utf8(run(scratch.path(), &["report", "a.json", "b.json"]).stdout).expect("the text is UTF-8");
    assert!(!table.contains("B / A") && table.contains("no operation was acknowledged in B"), "{table}");
}

#[cfg(feature = "serve")]
#[test]
fn run_with_tls_is_verified() {
    assert_eq!(report_of(scratch_dir().path(), "--groups 8 --tls")["config"]["tls"], true);
}
