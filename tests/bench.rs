//! `raftyard bench` as its users run it: a short run, what it leaves behind, and what it refuses.

use serde_json::Value;
use std::collections::HashMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// A directory of this test on a real file system, unlike many a temporary directory.
fn scratch() -> tempfile::TempDir {
    tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("the target directory takes a directory")
}

fn bench(directory: &Path, flags: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_raftyard"));
    command.current_dir(directory).arg("bench").args(flags).stdin(Stdio::null());
    command
}

fn run(directory: &Path, flags: &[&str]) -> Output {
    bench(directory, flags).output().expect("the program starts")
}

fn entries(directory: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(directory).expect("it is there");
    entries.map(|entry| entry.expect("readable").path()).collect()
}

const SHORT: [&str; 8] = ["--groups", "8", "--concurrency", "8", "--duration", "1s", "--warmup", "200ms"];

#[test]
fn a_short_run_is_verified_reported_and_cleaned_up() {
    let scratch = scratch();
    let json = scratch.path().join("report.json");
    let flags = [&SHORT[..], &["--json", "report.json", "--seed", "7"]].concat();
    let output = run(scratch.path(), &flags);
    let (stdout, stderr) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{}\n{stdout}\n{stderr}", output.status);
    assert!(stdout.contains("operations/s") && stdout.contains("durability"), "{stdout}");
    assert!(!stderr.contains('\u{1b}'), "no progress bar where nobody watches: {stderr:?}");

    let report: Value = serde_json::from_slice(&std::fs::read(&json).expect("written")).expect("JSON");
    let number = |path: &str| number(&report, path);
    assert_eq!(report.pointer("/verified/replicas_equal"), Some(&Value::Bool(true)));
    assert_eq!(report.pointer("/verified/acknowledged_applied_once"), Some(&Value::Bool(true)));
    assert!(number("/acknowledged") > 0.0 && number("/throughput_ops_per_s") > 0.0);
    assert!(number("/latency_us/p50") > 0.0 && number("/latency_us/p50") <= number("/latency_us/max"));
    assert!(number("/floor/durable_write_us/p50") > 0.0 && number("/floor/loopback_rtt_us/p50") > 0.0);
    assert!(number("/cpu_us_per_op") > 0.0 && number("/rss_bytes") > 0.0);
    assert_eq!((number("/config/groups"), number("/config/seed")), (8.0, 7.0));
    assert_eq!(entries(scratch.path()), [json], "the data directory is gone");
}

#[test]
fn a_reader_of_the_table_that_leaves_is_no_failure() {
    let scratch = scratch();
    let flags = [&SHORT[..], &["--json", "report.json", "--data-dir", "a/b/c"]].concat();
    let mut child = bench(scratch.path(), &flags)
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("the program starts");
    // Before the table is printed, and maybe before the first line.
    drop(child.stdout.take());
    let output = child.wait_with_output().expect("it ends");
    assert!(output.status.success(), "{}\n{}", output.status, String::from_utf8_lossy(&output.stderr));
    assert_eq!(entries(scratch.path()), [scratch.path().join("report.json")], "made parents are gone, too");
    let json = std::fs::read(scratch.path().join("report.json")).expect("written");
    serde_json::from_slice::<Value>(&json).expect("whole");
}

#[test]
fn several_cores_and_no_durability_are_verified_as_well() {
    let scratch = scratch();
    let flags = [&SHORT[..], &["--cores-per-node", "2", "--durability", "none", "--data-dir", "data"]].concat();
    let output = run(scratch.path(), &flags);
    let (stdout, stderr) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{}\n{stdout}\n{stderr}", output.status);
    assert!(stdout.contains("NONE"), "it says that nothing was durable: {stdout}");
    assert_eq!(entries(scratch.path()), Vec::<PathBuf>::new());
}

#[test]
fn refusals_are_one_line_and_leave_everything_alone() {
    let scratch = scratch();
    let precious = scratch.path().join("full/precious");
    std::fs::create_dir(scratch.path().join("full")).expect("mkdir");
    std::fs::write(&precious, b"data").expect("write");
    for (flags, words, code) in [
        (&["--data-dir", "full"][..], "not empty", 1),
        (&["--value-bytes", "7"], "--value-bytes", 2),
        (&["--duration", "forever"], "--duration", 2),
        (&["--value-bytes-max", "9"], "--value-bytes-max", 2),
        (&["--html", "missing/page.html"], "--html", 1),
        (&["--hgrm", "full/precious"], "--hgrm", 1),
        (&["--no-such-flag"], "--no-such-flag", 2),
        (&["--json", "missing/report.json"], "--json", 1),
        (&["--data-dir", "/dev/shm/raftyard-bench-test"], "memory", 1),
    ] {
        let output = run(scratch.path(), &[&SHORT[..], flags].concat());
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(code), "{flags:?}: {stderr}");
        assert_eq!(stderr.lines().count(), 1, "{flags:?}: {stderr}");
        assert!(stderr.contains(words), "{flags:?}: {stderr}");
    }
    assert_eq!(std::fs::read(&precious).expect("still there"), b"data");
    assert_eq!(entries(scratch.path()).len(), 1);
    assert!(!Path::new("/dev/shm/raftyard-bench-test").exists());
}

#[test]
fn an_interrupted_run_cleans_up() {
    let scratch = scratch();
    let mut child = bench(scratch.path(), &["--groups", "8", "--duration", "60m"])
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("the program starts");
    // As soon as its directory is there: in the midst of the floor, of the creation, or of the load.
    while entries(scratch.path()).is_empty() {
        assert_eq!(child.try_wait().expect("a child"), None, "it ended by itself");
        std::thread::sleep(Duration::from_millis(1));
    }
    let pid = rustix::process::Pid::from_child(&child);
    rustix::process::kill_process(pid, rustix::process::Signal::INT).expect("it runs");
    let output = child.wait_with_output().expect("it ends");
    assert_eq!(output.status.code(), Some(130), "{}", String::from_utf8_lossy(&output.stderr));
    assert_eq!(entries(scratch.path()), Vec::<PathBuf>::new());
}

/// Runs for a moment, and returns the JSON report.
fn report_of(directory: &Path, flags: &str) -> Value {
    let flags = format!("--duration 400ms --warmup 50ms --json a.json {flags}");
    let output = run(directory, &flags.split(' ').collect::<Vec<_>>());
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    serde_json::from_slice(&std::fs::read(directory.join("a.json")).expect("written")).expect("JSON")
}

fn number(report: &Value, path: &str) -> f64 {
    report.pointer(path).and_then(Value::as_f64).unwrap_or_else(|| panic!("no number at {path}"))
}

#[test]
fn an_open_loop_has_stages_that_add_up_and_floors_around_it() {
    let scratch = scratch();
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
    let page = std::fs::read_to_string(scratch.path().join("a.html")).expect("written");
    assert!(page.contains("Latency over time") && page.contains("follower write") && !page.contains("://"));
}

#[test]
fn a_sweep_ends_at_half_the_knee_and_reports_are_compared_on_like_floors_only() {
    let scratch = scratch();
    let mut report =
        report_of(scratch.path(), "--groups 1 --nodes 1 --concurrency 1 --sweep 100,2000000 --step-duration 100ms");
    assert!(number(&report, "/sweep/steps/1/unfinished") > 0.0 && report["sweep"]["saturated"] == true);
    assert_eq!(number(&report, "/open_loop/rate"), 50.0);

    report["floor"]["raw"]["durable_write_us"]["p50"] = 1e9.into();
    std::fs::write(scratch.path().join("b.json"), report.to_string()).expect("written");
    let table = String::from_utf8(run(scratch.path(), &["report", "a.json", "a.json", "b.json"]).stdout).expect("text");
    assert!(table.contains("B / A") && !table.contains("C / A") && table.contains("C is not compared"), "{table}");

    std::fs::write(scratch.path().join("b.json"), "{}").expect("written");
    for (flags, code) in [(&["report", "b.json"][..], 1), (&["report", "a.json", "--html", "./a.json"], 2)] {
        let output = run(scratch.path(), flags);
        assert_eq!((output.status.code(), output.stderr.lines().count()), (Some(code), 1), "{flags:?}");
    }
}

type Keys = Arc<Mutex<HashMap<Vec<u8>, Vec<u8>>>>;

/// Two nodes that speak like `raftyard serve`. The first claims to lead, and sends everybody on to the second.
fn mock_nodes(loses_writes: bool) -> (String, Keys) {
    let listeners = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").expect("a port"));
    let ports = listeners.each_ref().map(|listener| listener.local_addr().expect("bound").port());
    let keys = Keys::default();
    for (listener, keys) in listeners.into_iter().zip([None, Some(keys.clone())]) {
        std::thread::spawn(move || {
            for socket in listener.incoming().map_while(Result::ok) {
                let keys = keys.clone();
                std::thread::spawn(move || mock_connection(socket, ports, keys, loses_writes));
            }
        });
    }
    (format!("127.0.0.1:{}", ports[0]), keys)
}

fn mock_connection(socket: TcpStream, ports: [u16; 2], keys: Option<Keys>, loses_writes: bool) -> Option<()> {
    let length = |socket: &mut BufReader<TcpStream>| socket.lines().next()?.ok()?[1..].parse::<usize>().ok();
    let bulk = |bytes: &[u8]| [format!("${}\r\n", bytes.len()).as_bytes(), bytes, b"\r\n"].concat();
    let nodes = ports.map(|port| format!("*2\r\n+127.0.0.1\r\n:{port}\r\n")).concat();
    let mut socket = BufReader::new(socket);
    loop {
        let mut words = vec![Vec::new(); length(&mut socket)?];
        for word in &mut words {
            word.resize(length(&mut socket)?, 0);
            socket.read_exact(word).and_then(|()| socket.read_exact(&mut [0; 2])).ok()?;
        }
        let reply = match (&words[0][..], keys.as_ref().and_then(|keys| keys.lock().ok())) {
            (b"INFO", _) => bulk(b"raftyard_version:0\r\ngroups:5\r\n"),
            (b"CLUSTER", _) => format!("*1\r\n*4\r\n:0\r\n:16383\r\n{nodes}").into(),
            (_, None) => format!("-MOVED 0 127.0.0.1:{}\r\n", ports[1]).into(),
            (b"GET", Some(keys)) => keys.get(&words[1]).map_or(b"$-1\r\n".into(), |value| bulk(value)),
            (b"DEL", Some(mut keys)) => format!(":{}\r\n", u8::from(keys.remove(&words[1]).is_some())).into(),
            (_, Some(mut keys)) => {
                keys.extend((!loses_writes).then(|| (words[1].clone(), words[2].clone())));
                b"+OK\r\n".into()
            }
        };
        socket.get_mut().write_all(&reply).ok()?;
    }
}

#[test]
fn running_nodes_are_found_followed_and_left_without_keys() {
    let (address, keys) = mock_nodes(false);
    let report = report_of(scratch().path(), &format!("--target {address} --reads 50 --concurrency 4"));
    assert_eq!(["/config/nodes", "/config/groups"].map(|path| number(&report, path)), [2.0, 5.0]);
    assert!(number(&report, "/errors/not_leader") <= 5.0 * 4.0);
    assert!(report["verified"]["replicas_equal"].is_null(), "it can't know that");
    assert!(keys.lock().expect("not poisoned").is_empty());
}

#[test]
fn running_nodes_that_lose_writes_are_not_verified() {
    let output = run(scratch().path(), &["--target", &mock_nodes(true).0, "--duration", "400ms", "--warmup", "0s"]);
    assert_eq!(output.status.code(), Some(3), "{}", String::from_utf8_lossy(&output.stderr));
}
