//! Sends [`Request`]s to a node.

use super::protocol::{Failure, Request};
use crate::serve::tls::server_name;
use raftyard::beacon::Address;
use rustls::ClientConfig;
use serde::de::DeserializeOwned;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufStream};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::timeout;

const CONNECT_MAX: Duration = Duration::from_secs(3);
/// The next address of a name is tried after this long, beside the earlier ones.
const CONNECT_STAGGER: Duration = Duration::from_millis(100);
const LINE_BYTES_MAX: u64 = 16 << 10;
const ANSWER_BYTES_MAX: usize = 64 << 20;

/// What opens the ports for clients.
#[derive(Clone, Debug, Default)]
pub(in crate::serve) struct Access {
    pub(in crate::serve) password: Option<String>,
    pub(in crate::serve) tls: Option<Arc<ClientConfig>>,
}

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

type Connection = BufStream<Box<dyn Stream>>;

/// A client of one node. It connects when it needs to.
pub(in crate::serve) struct Client {
    pub(in crate::serve) address: Address,
    pub(super) access: Access,
    connection: Option<Connection>,
}

impl Client {
    pub(in crate::serve) fn new(address: Address, access: Access) -> Client {
        Client { address, access, connection: None }
    }

    pub(in crate::serve) async fn ask<T: DeserializeOwned>(
        &mut self,
        request: &Request,
        within: Duration,
    ) -> Result<T, Failure> {
        let answer = self.ask_for_bytes(request, within).await?;
        serde_json::from_slice(&answer)
            .map_err(|error| Failure::Refused(format!("cannot parse the node's reply: {error}")))
    }

    pub(in crate::serve) async fn ask_for_bytes(
        &mut self,
        request: &Request,
        within: Duration,
    ) -> Result<Vec<u8>, Failure> {
        let request = serde_json::to_string(request).expect("plain data");
        let exchange = async {
            let mut connection = match self.connection.take() {
                Some(connection) => connection,
                None => timeout(CONNECT_MAX, connect(&self.address, &self.access)).await??,
            };
            let answer = command(&mut connection, "RAFTYARD", &request).await?;
            if !matches!(answer, Err(Failure::Refused(_) | Failure::Unreachable(_))) {
                self.connection = Some(connection);
            }
            io::Result::Ok(answer)
        };
        let answer = timeout(within, exchange).await.unwrap_or_else(|late| Err(late.into()));
        answer.map_err(|error| Failure::Unreachable(error.to_string()))?
    }
}

async fn connect(address: &Address, access: &Access) -> io::Result<Connection> {
    let socket = dial(address).await?;
    socket.set_nodelay(true)?;
    let mut connection: Connection = BufStream::new(match &access.tls {
        Some(tls) => {
            let connector = tokio_rustls::TlsConnector::from(Arc::clone(tls));
            Box::new(connector.connect(server_name(address.host())?, socket).await?)
        }
        None => Box::new(socket),
    });
    if let Some(password) = &access.password {
        // A node without a password may refuse this. One with another password refuses the request, too.
        drop(command(&mut connection, "AUTH", password).await?);
    }
    Ok(connection)
}

async fn dial(address: &Address) -> io::Result<TcpStream> {
    let mut attempts = JoinSet::new();
    for (earlier, address) in (0..).zip(tokio::net::lookup_host(address.to_string()).await?) {
        attempts.spawn(async move {
            tokio::time::sleep(CONNECT_STAGGER * earlier).await;
            TcpStream::connect(address).await
        });
    }
    let mut result = Err(io::ErrorKind::AddrNotAvailable.into());
    while result.is_err()
        && let Some(attempt) = attempts.join_next().await
    {
        result = attempt?;
    }
    result
}

async fn command(connection: &mut Connection, name: &str, argument: &str) -> io::Result<Result<Vec<u8>, Failure>> {
    let request = format!("*2\r\n${}\r\n{name}\r\n${}\r\n{argument}\r\n", name.len(), argument.len());
    connection.write_all(request.as_bytes()).await?;
    connection.flush().await?;
    let mut line = Vec::new();
    connection.take(LINE_BYTES_MAX).read_until(b'\n', &mut line).await?;
    let strange = || {
        io::Error::other(
            "the reply is not in the Redis protocol; check that this is a client port, and whether it requires TLS",
        )
    };
    match String::from_utf8_lossy(&line).trim_end().split_at_checked(1).ok_or_else(strange)? {
        ("+", _) => Ok(Ok(Vec::new())),
        ("-", error) => Ok(Err(Failure::parse(error))),
        ("$", length) => {
            let length: usize = length.parse().ok().filter(|length| *length <= ANSWER_BYTES_MAX).ok_or_else(strange)?;
            let mut answer = vec![0; length + 2];
            connection.read_exact(&mut answer).await?;
            answer.truncate(length);
            Ok(Ok(answer))
        }
        _ => Err(strange()),
    }
}
