//! The examples of the library: on a new directory, and again on what they left, also when they were killed.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

/// Cargo builds the examples with the tests, unless it is asked for one of these alone.
fn example(name: &str) -> PathBuf {
    let test = std::env::current_exe().expect("this program");
    let example = test.ancestors().nth(2).expect("a target folder").join("examples").join(name);
    assert!(example.is_file(), "build it first: cargo build --profile test --example {name}");
    example
}

/// What an example prints.
fn run(command: &mut Command, dir: &Path) -> String {
    let output = command.current_dir(dir).output().expect("it starts");
    let told = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(output.status.success(), "{told}{}", String::from_utf8_lossy(&output.stderr));
    told
}

#[test]
fn the_example_works_the_first_time_and_the_second() {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory on the target's filesystem");
    for printed in ["1 so far\n", "2 so far\n"] {
        assert_eq!(run(&mut Command::new(example("count")), dir.path()), printed);
    }
}

#[test]
fn a_storage_engine_that_is_killed_at_any_moment_goes_on() {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory on the target's filesystem");
    let engine = || {
        let mut engine = Command::new(example("partitions"));
        engine.arg("40");
        engine
    };
    assert_eq!(run(&mut engine(), dir.path()), "run 1: 40 of 40 partitions know it\n");
    for lived in [50, 300, 700, 1_500] {
        let mut killed = engine().current_dir(dir.path()).stdout(Stdio::null()).spawn().expect("it starts");
        std::thread::sleep(Duration::from_millis(lived));
        killed.kill().expect("it can be killed");
        killed.wait().expect("it ends");
    }
    let told = run(&mut engine(), dir.path());
    assert!(told.ends_with(": 40 of 40 partitions know it\n"), "{told}");
    let run: u32 =
        told.trim_start_matches("run ").split(':').next().and_then(|run| run.parse().ok()).expect("a number");
    assert!((2..=6).contains(&run), "what the first run wrote is there: {told}");
}

/// A port with free ones 1 to 3 and 11 to 13 above it. Tests that run side by side differ in `offset`.
fn free_ports(offset: u16) -> u16 {
    let is_free = |port: u16| TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok();
    // Below those that the system gives to whoever asks for any.
    let mut ports = (10_000 + offset..32_000).step_by(20).cycle().skip(std::process::id() as usize % 1_000);
    let port = ports.find(|port| (1..=3).all(|node| is_free(port + node) && is_free(port + 10 + node)));
    port.expect("it looks for ever")
}

#[test]
fn the_engine_of_the_guide_counts_each_run_once_also_where_its_file_was_lost() {
    let (guide, text) = (include_str!("../docs/library.md"), include_str!("../examples/durable.rs"));
    assert!(guide.contains(&format!("```rust\n{text}```\n")), "docs/library.md and examples/durable.rs differ");
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory on the target's filesystem");
    for count in 1..=3 {
        let told = run(Command::new(example("durable")).arg(free_ports(5).to_string()), dir.path());
        assert_eq!(told, format!("node 1: {count}\nnode 2: {count}\nnode 3: {count}\n"));
        std::fs::remove_file(dir.path().join("counters/2-1.redb")).expect("it is there");
    }
}

/// A node of the service, which ends with its test.
struct Service(Child);

impl Drop for Service {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// What is answered with `200 OK`, here or where this node sends its client.
fn ask(port: u16, request: &str) -> String {
    let began = Instant::now();
    let mut stream = loop {
        match TcpStream::connect((Ipv4Addr::LOCALHOST, port)) {
            Ok(stream) => break stream,
            Err(error) if began.elapsed() > Duration::from_secs(60) => panic!("port {port}: {error}"),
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
fn a_service_takes_requests_on_every_node_and_ends_when_it_is_told_to() {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory on the target's filesystem");
    let port = free_ports(0);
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
