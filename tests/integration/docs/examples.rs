//! Runs the library's examples on a new directory, and again on their own data after an exit or a kill.

#[path = "../tools/bench/src/ports.rs"]
mod ports;

use std::io::{Read, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

/// Cargo builds the examples together with the tests, except when a single test target is selected.
fn example(name: &str) -> PathBuf {
    let test = std::env::current_exe().expect("this program");
    let example = test.ancestors().nth(2).expect("a target folder").join("examples").join(name);
    assert!(example.is_file(), "build it first: cargo build --profile test --example {name}");
    example
}

/// Runs an example and returns its standard output.
fn run(command: &mut Command, dir: &Path) -> String {
    let output = command.current_dir(dir).output().expect("it starts");
    let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(output.status.success(), "{stdout}{}", String::from_utf8_lossy(&output.stderr));
    stdout
}

#[test]
fn count_example_resumes_on_its_second_run() {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory on the target's filesystem");
    for printed in ["1 so far\n", "2 so far\n"] {
        assert_eq!(run(&mut Command::new(example("count")), dir.path()), printed);
    }
}

#[test]
fn partitions_example_recovers_after_kills() {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory on the target's filesystem");
    let engine = || {
        let mut engine = Command::new(example("partitions"));
        engine.arg("40");
        engine
    };
    assert_eq!(run(&mut engine(), dir.path()), "run 1: verified 40 of 40 partitions\n");
    for lived in [50, 300, 700, 1_500] {
        let mut killed = engine().current_dir(dir.path()).stdout(Stdio::null()).spawn().expect("it starts");
        std::thread::sleep(Duration::from_millis(lived));
        killed.kill().expect("it can be killed");
        killed.wait().expect("it ends");
    }
    let stdout = run(&mut engine(), dir.path());
    assert!(stdout.ends_with(": verified 40 of 40 partitions\n"), "{stdout}");
    let run: u32 =
        stdout.trim_start_matches("run ").split(':').next().and_then(|run| run.parse().ok()).expect("a number");
    assert!((2..=6).contains(&run), "the first run's writes must survive: {stdout}");
}

/// Returns a base port for which the ports at +1 to +3 and +11 to +13 are free.
fn free_ports() -> u16 {
    ports::free_runs(1, 14).expect("free ports")[0].port()
}

#[test]
fn durable_example_counts_each_run_once_even_if_a_database_is_lost() {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory on the target's filesystem");
    for count in 1..=3 {
        let stdout = run(Command::new(example("durable")).arg(free_ports().to_string()), dir.path());
        assert_eq!(stdout, format!("node 1: {count}\nnode 2: {count}\nnode 3: {count}\n"));
        std::fs::remove_file(dir.path().join("counters/2-1.redb")).expect("it is there");
    }
}

/// A node of the service example. It is killed when the test ends.
struct Service(Child);

impl Drop for Service {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Sends a request, follows redirects, and returns the body of the `200 OK` response.
fn ask(port: u16, request: &str) -> String {
    let started = Instant::now();
    let mut stream = loop {
        match TcpStream::connect((Ipv4Addr::LOCALHOST, port)) {
            Ok(stream) => break stream,
            Err(error) if started.elapsed() > Duration::from_secs(60) => panic!("port {port}: {error}"),
            Err(_) => std::thread::sleep(Duration::from_millis(10)),
        }
    };
    write!(stream, "{request} HTTP/1.1\r\n\r\n").expect("it reads");
    let mut answer = String::new();
    stream.read_to_string(&mut answer).expect("it answers");
    if let Some((_, there)) = answer.split_once("Location: http://127.0.0.1:") {
        let (port, _) = there.split_once('/').expect("a port and a path");
        return ask(port.parse().expect("a port"), request);
    }
    assert!(answer.starts_with("HTTP/1.1 200 OK\r\n"), "{request}: {answer}");
    answer.split_once("\r\n\r\n").expect("a head and a body").1.to_owned()
}

#[test]
fn service_example_serves_on_every_node_and_exits_on_sigint() {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory on the target's filesystem");
    let port = free_ports();
    let start = |node: u16| {
        let mut service = Command::new(example("service"));
        service.args([node, port].map(|number| number.to_string())).current_dir(dir.path());
        Service(service.spawn().expect("it starts"))
    };
    for (before, color) in [("", "red"), ("red", "blue")] {
        let mut nodes = [1, 2, 3].map(start);
        assert_eq!(ask(port + 1, "GET /color"), before);
        for node in 1..=3 {
            assert_eq!(ask(port + node, &format!("PUT /color/{color}-{node}")), "");
            for other in 1..=3 {
                assert_eq!(ask(port + other, "GET /color"), format!("{color}-{node}"));
            }
        }
        ask(port + 2, &format!("PUT /color/{color}"));
        for node in &nodes {
            let pid = rustix::process::Pid::from_child(&node.0);
            rustix::process::kill_process(pid, rustix::process::Signal::INT).expect("it runs");
        }
        for node in &mut nodes {
            assert!(node.0.wait().expect("a child").success());
        }
    }
}

#[test]
fn readme_shows_the_example_word_for_word() {
    let (readme, example) = (include_str!("../README.md"), include_str!("../examples/count.rs"));
    assert!(readme.contains(&format!("```rust,no_run\n{example}```\n")), "README.md and examples/count.rs differ");
}

#[test]
fn tutorial_shows_the_example_word_for_word() {
    let (tutorial, example) = (include_str!("../docs/library/tutorial.md"), include_str!("../examples/durable.rs"));
    let listing = format!("```rust,no_run\n{example}```\n");
    assert!(tutorial.contains(&listing), "docs/library/tutorial.md and examples/durable.rs differ");
}
