//! A connection to a node process. Each request and each response is one line.

use std::io::{self, BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;

pub(crate) struct Connection(BufReader<TcpStream>);

impl Connection {
    pub(crate) fn open(address: SocketAddr) -> io::Result<Connection> {
        let stream = TcpStream::connect(address)?;
        stream.set_nodelay(true)?;
        Ok(Connection(BufReader::new(stream)))
    }

    /// Sends a request and waits for the response. After an error, the node may or may not have received the request.
    pub(crate) fn call(&mut self, request: &str) -> io::Result<String> {
        self.send(request)?;
        self.receive()
    }

    /// Sends a request without waiting. Call [`receive`](Self::receive) for the response.
    pub(crate) fn send(&mut self, request: &str) -> io::Result<()> {
        self.0.get_mut().write_all(format!("{request}\n").as_bytes())
    }

    pub(crate) fn receive(&mut self) -> io::Result<String> {
        let mut response = String::new();
        self.0.read_line(&mut response)?;
        match response.pop() {
            Some('\n') => Ok(response),
            // Treat a truncated response as no response.
            _ => Err(io::ErrorKind::UnexpectedEof.into()),
        }
    }
}

/// The server side: replies to each line with one line, using a thread per connection.
pub(crate) fn serve(control: SocketAddr, respond: impl Fn(&str) -> String + Send + Sync + 'static) -> ! {
    let listener = TcpListener::bind(control).expect("the control port is free");
    let respond = Arc::new(respond);
    for connection in listener.incoming() {
        let (connection, respond) = (connection.expect("loopback accepts"), Arc::clone(&respond));
        std::thread::spawn(move || {
            let _ = connection.set_nodelay(true);
            let mut writer = &connection;
            for line in BufReader::new(&connection).lines() {
                let Ok(line) = line else { return };
                if writer.write_all((respond(&line) + "\n").as_bytes()).is_err() {
                    return;
                }
            }
        });
    }
    unreachable!("the iterator over connections is infinite");
}
