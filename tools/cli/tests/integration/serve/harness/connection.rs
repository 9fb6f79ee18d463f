//! Redis clients: raw exchanges, a connection that parses replies, and a cluster client.

use raftyard_testkit::{TIMEOUT, eventually};
use redis::RedisResult;
use redis::cluster::{ClusterClient, ClusterConnection};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream, ToSocketAddrs};

/// Sends `bytes` and closes the write side. Then reads until the node closes the connection.
pub(crate) fn exchange(mut socket: TcpStream, bytes: &[u8]) -> String {
    socket.set_read_timeout(Some(TIMEOUT)).expect("a timeout");
    // A node that rejects the request may close the connection during this write.
    let _ = socket.write_all(bytes);
    let _ = socket.shutdown(Shutdown::Write);
    let mut replies = Vec::new();
    let _ = socket.read_to_end(&mut replies);
    String::from_utf8(replies).expect("the text is UTF-8")
}

/// Performs an [`exchange`] on a new connection. Returns an empty string if the connection fails.
pub(crate) fn send_to(address: impl ToSocketAddrs, requests: &str) -> String {
    TcpStream::connect(address).map(|socket| exchange(socket, requests.as_bytes())).unwrap_or_default()
}

/// Creates a cluster client that follows redirects automatically. The client does not notice that a leader is permanently
/// gone, so the caller must then create a new client.
pub(crate) fn cluster_client(nodes: &[SocketAddr]) -> RedisResult<ClusterConnection> {
    let urls = nodes.iter().map(|address| format!("redis://{address}"));
    // The client's retries are limited. Allow enough of them to outlast an election.
    let client = ClusterClient::builder(urls).retries(60).min_retry_wait(20).max_retry_wait(200).build();
    client.expect("valid addresses").get_connection()
}

/// A connection that stays open, and that returns each reply as text.
pub(crate) struct Connection(BufReader<TcpStream>);

impl Connection {
    /// Waits until the port is open, and connects to it.
    pub(crate) fn open(address: SocketAddr) -> Connection {
        let socket = eventually("the port is open", || TcpStream::connect(address).ok());
        socket.set_read_timeout(Some(TIMEOUT)).expect("a timeout");
        Connection(BufReader::new(socket))
    }

    /// Sends an inline request. Returns the reply, with its lines joined by spaces.
    pub(crate) fn request(&mut self, request: &str) -> String {
        self.request_all(&[request]).remove(0)
    }

    pub(crate) fn request_all(&mut self, requests: &[impl AsRef<str>]) -> Vec<String> {
        self.send(requests);
        requests.iter().map(|_| self.reply()).collect()
    }

    pub(crate) fn send(&mut self, requests: &[impl AsRef<str>]) {
        let lines: String = requests.iter().flat_map(|request| [request.as_ref(), "\r\n"]).collect();
        self.0.get_mut().write_all(lines.as_bytes()).expect("the request is sent");
    }

    pub(crate) fn reply(&mut self) -> String {
        let mut line = String::new();
        assert_ne!(self.0.read_line(&mut line).expect("a reply"), 0, "the connection was closed");
        let mut parts = vec![line.trim_end().to_owned()];
        match (&line[..1], line[1..].trim_end().parse::<usize>()) {
            ("$" | "=", Ok(length)) => {
                let mut value = vec![0; length + 2];
                self.0.read_exact(&mut value).expect("a value");
                parts.extend((length > 0).then(|| String::from_utf8_lossy(&value[..length]).replace('\0', "\\0")));
            }
            ("*" | "~", Ok(count)) => parts.extend((0..count).map(|_| self.reply())),
            ("%", Ok(count)) => parts.extend((0..2 * count).map(|_| self.reply())),
            _ => {}
        }
        parts.join(" ")
    }
}
