//! Clients that never retry and that record their operations, for the linearizability check.

use crate::linear::{History, Op};
use std::collections::HashMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// Few keys, so that clients contend for them.
const KEYS: u64 = 6;
/// Longer than a node keeps a client waiting.
const SILENCE_MAX: Duration = Duration::from_secs(20);

struct Connection(BufReader<TcpStream>);

impl Connection {
    fn open(address: SocketAddr, reads_anywhere: bool) -> Option<Connection> {
        let socket = TcpStream::connect(address).ok()?;
        socket.set_read_timeout(Some(SILENCE_MAX)).ok()?;
        let mut connection = Connection(BufReader::new(socket));
        if reads_anywhere {
            connection.ask("READONLY")?;
        }
        Some(connection)
    }

    /// Returns the reply's first line, or the value. Returns `None` if the connection broke, in which case the outcome
    /// is unknown.
    fn ask(&mut self, request: &str) -> Option<String> {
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
pub(crate) fn client(nodes: &[SocketAddr], client: u64, history: &Mutex<History>, stop: &AtomicBool) {
    let lock = || -> MutexGuard<'_, History> { history.lock().unwrap_or_else(PoisonError::into_inner) };
    let mut connections: HashMap<SocketAddr, Connection> = HashMap::new();
    let mut leaders: HashMap<u64, SocketAddr> = HashMap::new();
    for turn in 0u64.. {
        if stop.load(Ordering::Relaxed) {
            return;
        }
        // The choices are the same in every run. Only the timing varies.
        let dice = (turn + client * 7919).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 33;
        let (key, reads) = (dice % KEYS, (dice / KEYS).is_multiple_of(2));
        let anywhere = client % 2 == 1;
        let some_node = nodes[(dice / 64) as usize % nodes.len()];
        let node = if reads && anywhere { some_node } else { *leaders.get(&key).unwrap_or(&some_node) };
        let Some(mut connection) = connections.remove(&node).or_else(|| Connection::open(node, anywhere)) else {
            leaders.remove(&key);
            std::thread::sleep(Duration::from_millis(5));
            continue;
        };
        // No two writes have the same value.
        let value = client << 32 | turn;
        let request = if reads { format!("GET judged-{key}") } else { format!("SET judged-{key} {value}") };
        let id = lock().begin(0, client, key, if reads { Op::Read(None) } else { Op::Write(value) });
        let Some(said) = connection.ask(&request) else {
            leaders.remove(&key);
            continue;
        };
        match (said.as_str(), said.parse()) {
            ("+OK", _) => lock().written(0, id),
            ("$-1", _) => lock().read(0, id, None),
            (_, Ok(found)) => lock().read(0, id, Some(found)),
            (error, _) if error.starts_with("-UNKNOWN") => {}
            (error, _) => {
                assert!(["-MOVED", "-TRYAGAIN", "-CLUSTERDOWN"].iter().any(|word| error.starts_with(word)), "{error}");
                lock().refused(0, id);
                match error.strip_prefix("-MOVED ").and_then(|moved| moved.split(' ').nth(1)?.parse().ok()) {
                    Some(leader) => drop(leaders.insert(key, leader)),
                    None => std::thread::sleep(Duration::from_millis(5)),
                }
            }
        }
        connections.insert(node, connection);
    }
}
