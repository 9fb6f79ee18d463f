//! Runs the library's examples on a new directory, and again on their own data.

use crate::scratch_dir;
use raftyard_testkit::processes::{ProcessCluster, Signal};
use raftyard_testkit::{eventually, free_port_ranges};
use std::io::{Read, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;

/// Cargo builds the examples together with the tests, except when a single test target is selected.
fn example(name: &str) -> PathBuf {
    let test = std::env::current_exe().expect("the test binary has a path");
    let mut candidates = test.ancestors().map(|directory| directory.join("examples").join(name));

    let example = candidates.find(|path| path.is_file());
    example.unwrap_or_else(|| panic!("build it first: cargo build --profile test --example {name}"))
}

/// Runs an example and returns its standard output.
fn run(command: &mut Command, dir: &Path) -> String {
    let output = command.current_dir(dir).output().expect("the program starts");
    let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(output.status.success(), "{stdout}{}", String::from_utf8_lossy(&output.stderr));
    stdout
}

#[test]
fn count_example_resumes_on_its_second_run() {
    let dir = scratch_dir();
    for printed in ["1 so far\n", "2 so far\n"] {
        assert_eq!(run(&mut Command::new(example("count")), dir.path()), printed);
    }
}

/// Returns a base port for which the ports at +1 to +3 and +11 to +13 are free.
fn free_base_port() -> u16 {
    free_port_ranges(1, 14)[0].port()
}

#[test]
fn durable_example_counts_each_run_once_even_if_a_database_is_lost() {
    let dir = scratch_dir();
    for count in 1..=3 {
        let stdout = run(Command::new(example("durable")).arg(free_base_port().to_string()), dir.path());
        assert_eq!(stdout, format!("node 1: {count}\nnode 2: {count}\nnode 3: {count}\n"));
        std::fs::remove_file(dir.path().join("durable/2-1.redb")).expect("the path exists");
    }
}

#[cfg(feature = "lsm")]
#[test]
fn words_example_keeps_its_counts_between_runs() {
    let dir = scratch_dir();
    let port = free_base_port().to_string();

    for printed in ["be: 2\n", "be: 4\n"] {
        assert_eq!(run(Command::new(example("words")).arg(&port), dir.path()), printed);
    }
}

#[cfg(feature = "cluster")]
#[test]
fn counters_example_splits_once_and_counts_each_run_once() {
    let (dir, port) = (scratch_dir(), free_base_port().to_string());
    for printed in ["split the partition at m\napples: 1\npears: 1\n", "apples: 2\npears: 2\n"] {
        assert_eq!(run(Command::new(example("counters")).arg(&port), dir.path()), printed);
    }
}

#[cfg(feature = "cluster")]
#[test]
fn counters_example_prints_the_text_of_an_error() {
    let (dir, port) = (scratch_dir(), free_base_port());
    let _taken = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, port + 1)).expect("the port is free");
    let output = Command::new(example("counters")).arg(port.to_string()).current_dir(dir.path()).output();
    let output = output.expect("the program starts");
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && stderr.contains("is in use by another process"), "{stderr}");
}

#[cfg(feature = "cluster")]
#[test]
fn counters_example_follows_the_storage_contract() {
    let fixture = raftyard::cluster::conformance::Fixture::partition_store(|directory| {
        super::counters::Counters::open(&format!("{}/store.redb", directory.display())).map_err(std::io::Error::other)
    });

    fixture.check(1).expect("the store follows the contract");
}

/// Sends a request, and returns the body of the `200 OK` response.
fn http_request(port: u16, request: &str) -> String {
    let mut stream = eventually("the port is open", || TcpStream::connect((Ipv4Addr::LOCALHOST, port)).ok());
    write!(stream, "{request} HTTP/1.1\r\n\r\n").expect("the request is sent");
    let mut response = String::new();
    stream.read_to_string(&mut response).expect("the response is read");
    assert!(response.starts_with("HTTP/1.1 200 OK\r\n"), "{request}: {response}");
    response.split_once("\r\n\r\n").expect("a head and a body").1.to_owned()
}

#[test]
fn service_example_serves_on_every_node_and_exits_on_sigint() {
    let (mut nodes, port) = (ProcessCluster::new_in(env!("CARGO_TARGET_TMPDIR")), free_base_port());
    for (before, color) in [("", "red"), ("red", "blue")] {
        for node in 1..=3 {
            let mut service = Command::new(example("service"));
            service.args([node.to_string(), port.to_string()]);
            nodes.spawn(node, service);
        }
        assert_eq!(http_request(port + 1, "GET /color"), before);
        for node in 1..=3 {
            assert_eq!(http_request(port + node, &format!("PUT /color/{color}-{node}")), "");
            for other in 1..=3 {
                assert_eq!(http_request(port + other, "GET /color"), format!("{color}-{node}"));
            }
        }
        http_request(port + 2, &format!("PUT /color/{color}"));
        (1..=3).for_each(|node| nodes.signal(node, Signal::INT));
        (1..=3).for_each(|node| assert!(nodes.wait_for_exit(node).success()));
    }
}

#[test]
fn pages_show_their_examples_word_for_word() {
    let read =
        |path| std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(path)).expect("the file exists");

    for (page, example) in [
        ("README.md", "examples/words.rs"),
        ("docs/library/tutorial.md", "examples/words.rs"),
        ("docs/library/own-store.md", "examples/counters.rs"),
    ] {
        let listing = format!("```rust,no_run\n{}```\n", read(example));
        assert!(read(page).contains(&listing), "{page} and {example} differ");
    }
}
