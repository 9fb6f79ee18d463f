//! Clients that never retry and that record their operations, for the linearizability check.

use raftyard_testkit::Rng;
use raftyard_testkit::linearizability::{History, Op};
use std::collections::HashMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// Few keys, so that clients contend for them.
const KEYS: u64 = 6;
/// Longer than a node keeps a client waiting.
const READ_TIMEOUT: Duration = Duration::from_secs(20);

struct FallibleConnection(BufReader<TcpStream>);

impl FallibleConnection {
    fn open(address: SocketAddr, reads_anywhere: bool) -> Option<FallibleConnection> {
        let socket = TcpStream::connect(address).ok()?;
        socket.set_read_timeout(Some(READ_TIMEOUT)).ok()?;
        let mut connection = FallibleConnection(BufReader::new(socket));
        if reads_anywhere {
            connection.request("READONLY")?;
        }
        Some(connection)
    }

    /// Returns the reply's first line, or the value. Returns `None` if the connection broke, in which case the outcome
    /// is unknown.
    fn request(&mut self, request: &str) -> Option<String> {
        self.0.get_mut().write_all(format!("{request}\r\n").as_bytes()).ok()?;
        let mut line = String::new();
        self.0.read_line(&mut line).ok().filter(|_| line.ends_with("\r\n"))?;
        let Some(length) = line.strip_prefix('$').and_then(|length| length.trim().parse::<usize>().ok()) else {
            return Some(line.trim_end().to_owned());
        };
        let mut value = vec![0; length + 2];
        self.0.read_exact(&mut value).ok()?;
        String::from_utf8(value).ok().map(|value| value.trim_end().to_owned())
    }
}

/// Reads and writes until `stop` is set. Odd-numbered clients read from any replica.
pub(super) fn record_operations(nodes: &[SocketAddr], client: u64, history: &Mutex<History>, stop: &AtomicBool) {
    let lock = || -> MutexGuard<'_, History> { history.lock().unwrap_or_else(PoisonError::into_inner) };
    let mut connections: HashMap<SocketAddr, FallibleConnection> = HashMap::new();
    let mut leaders: HashMap<u64, SocketAddr> = HashMap::new();
    // The choices are the same in every run. Only the timing varies.
    let mut random = Rng::new(client);
    for turn in 0u64.. {
        if stop.load(Ordering::Relaxed) {
            return;
        }
        let (key, reads) = (random.below(KEYS), random.one_in(2));
        let anywhere = client % 2 == 1;
        let some_node = nodes[random.index(nodes.len())];
        let node = if reads && anywhere { some_node } else { *leaders.get(&key).unwrap_or(&some_node) };
        let Some(mut connection) = connections.remove(&node).or_else(|| FallibleConnection::open(node, anywhere))
        else {
            leaders.remove(&key);
            std::thread::sleep(Duration::from_millis(5));
            continue;
        };
        // No two writes have the same value.
        let value = client << 32 | turn;
        let request = if reads { format!("GET history-{key}") } else { format!("SET history-{key} {value}") };
        let id = lock().begin(0, client, key, if reads { Op::Read(None) } else { Op::Write(value) });
        let Some(response) = connection.request(&request) else {
            leaders.remove(&key);
            continue;
        };
        match (response.as_str(), response.parse()) {
            ("+OK", _) => lock().written(0, id),
            ("$-1", _) => lock().read(0, id, None),
            (_, Ok(found)) => lock().read(0, id, Some(found)),
            (error, _) if error.starts_with("-UNKNOWN") => {}
            (error, _) => {
                assert!(["-MOVED", "-TRYAGAIN", "-CLUSTERDOWN"].iter().any(|word| error.starts_with(word)), "{error}");
                lock().rejected(0, id);
                match error.strip_prefix("-MOVED ").and_then(|moved| moved.split(' ').nth(1)?.parse().ok()) {
                    Some(leader) => drop(leaders.insert(key, leader)),
                    None => std::thread::sleep(Duration::from_millis(5)),
                }
            }
        }
        connections.insert(node, connection);
    }
}
