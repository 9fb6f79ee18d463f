//! Tests of `--target` against mock nodes, some of which misbehave.

use super::{error_line, number, report_of, run};
use crate::scratch_dir;
use std::collections::HashMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};

type Keys = Arc<Mutex<HashMap<Vec<u8>, Vec<u8>>>>;

#[derive(Clone, Copy, PartialEq)]
enum Behavior {
    Correct,
    LosesWrites,
    DoesNotSync,
    TruncatesValues,
    /// The second node joins after the client has fetched the slot map.
    Grows,
    RejectsReads,
}

/// Starts two mocks of `raftyard serve`. The first claims to be the leader, but redirects every data command to the second.
fn mock_nodes(behavior: Behavior) -> (String, Keys) {
    let listeners = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").expect("a port"));
    let ports = listeners.each_ref().map(|listener| listener.local_addr().expect("bound").port());
    let keys = Keys::default();
    for (listener, keys) in listeners.into_iter().zip([None, Some(keys.clone())]) {
        std::thread::spawn(move || {
            for socket in listener.incoming().map_while(Result::ok) {
                let keys = keys.clone();
                std::thread::spawn(move || mock_connection(socket, ports, keys, behavior));
            }
        });
    }
    (format!("127.0.0.1:{}", ports[0]), keys)
}

fn mock_connection(socket: TcpStream, ports: [u16; 2], keys: Option<Keys>, behavior: Behavior) -> Option<()> {
    let length = |socket: &mut BufReader<TcpStream>| socket.lines().next()?.ok()?[1..].parse::<usize>().ok();
    let bulk = |bytes: &[u8]| [format!("${}\r\n", bytes.len()).as_bytes(), bytes, b"\r\n"].concat();
    let known = if behavior == Behavior::Grows { [ports[0]; 2] } else { ports };
    let nodes = known.map(|port| format!("*2\r\n+127.0.0.1\r\n:{port}\r\n")).concat();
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
            (b"CONFIG", _) if behavior == Behavior::DoesNotSync => b"*2\r\n+appendfsync\r\n+no\r\n".into(),
            (b"CONFIG", _) => b"-ERR unknown command\r\n".into(),
            (_, None) => format!("-MOVED 0 127.0.0.1:{}\r\n", ports[1]).into(),
            (b"GET", _) if behavior == Behavior::RejectsReads => b"-CLUSTERDOWN no leader\r\n".into(),
            (b"GET", Some(keys)) => keys.get(&words[1]).map_or(b"$-1\r\n".into(), |value| bulk(value)),
            (b"DEL", Some(mut keys)) => format!(":{}\r\n", u8::from(keys.remove(&words[1]).is_some())).into(),
            (_, Some(mut keys)) => {
                if behavior == Behavior::TruncatesValues {
                    words[2].pop();
                }
                keys.extend((behavior != Behavior::LosesWrites).then(|| (words[1].clone(), words[2].clone())));
                b"+OK\r\n".into()
            }
        };
        socket.get_mut().write_all(&reply).ok()?;
    }
}

#[test]
fn target_run_discovers_nodes_follows_redirects_and_deletes_its_keys() {
    let (address, keys) = mock_nodes(Behavior::Correct);
    let report = report_of(scratch_dir().path(), &format!("--target {address} --reads 50 --concurrency 4"));
    assert_eq!(["/config/nodes", "/config/groups"].map(|path| number(&report, path)), [2.0, 5.0]);
    assert!(number(&report, "/errors/not_leader") <= 5.0 * 4.0);
    assert!(report["verified"]["replicas_equal"].is_null(), "a client cannot compare the replicas");
    assert!(keys.lock().expect("not poisoned").is_empty());
}

#[test]
fn target_that_loses_writes_fails_verification() {
    let output = run(
        scratch_dir().path(),
        &["--target", &mock_nodes(Behavior::LosesWrites).0, "--duration", "400ms", "--warmup", "0s"],
    );
    assert_eq!(output.status.code(), Some(3), "{}", String::from_utf8_lossy(&output.stderr));
}

#[test]
fn target_is_not_reported_as_durable_unless_it_confirms_fsync() {
    for (behavior, durability) in [(Behavior::DoesNotSync, "none"), (Behavior::Correct, "unknown")] {
        let report = report_of(scratch_dir().path(), &format!("--target {} --rate 100", mock_nodes(behavior).0));
        assert_eq!(report["config"]["durability"], durability);
    }
}

#[test]
fn target_that_corrupts_values_fails_verification() {
    error_line(&format!("--target {} --rate 100", mock_nodes(Behavior::TruncatesValues).0), 3);
}

#[test]
fn redirect_to_a_node_that_joins_during_the_run_is_followed() {
    report_of(scratch_dir().path(), &format!("--target {} --rate 100", mock_nodes(Behavior::Grows).0));
}

#[test]
fn report_and_cleanup_complete_when_groups_fail_at_the_end() {
    let (address, keys) = mock_nodes(Behavior::RejectsReads);
    let output =
        run(scratch_dir().path(), &["--target", &address, "--rate", "100", "--duration", "400ms", "--warmup", "0s"]);
    let table = String::from_utf8_lossy(&output.stdout);
    assert!(table.contains("operations/s") && table.contains("5 groups stopped responding"), "{table}");
    assert!(table.contains("CLUSTERDOWN no leader"), "{table}");
    assert_eq!((output.status.code(), keys.lock().expect("not poisoned").len()), (Some(1), 0));
}
