//! Sends [`Request`]s to a node. It never sends a password, because another process may be listening at the address.

use super::protocol::{Failure, Request};
use crate::credentials::proof::{self, CHALLENGE_USER, Challenge, PROOF_USER, Side};
use crate::credentials::{Credentials, Password, Passwords};
use raftyard_beacon::Address;
use raftyard_terminal::tls::server_name;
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
/// The delay before the next IP address of a host name is tried, concurrently with the earlier attempts.
const CONNECT_STAGGER: Duration = Duration::from_millis(100);
const LINE_BYTES_MAX: u64 = 16 << 10;
const ANSWER_BYTES_MAX: usize = 64 << 20;
const UNPROVEN: &str = "the peer did not prove that it knows the password: check the address, and that the node there has \
                        the same password and runs release 0.1.5 or later";

/// The credentials and the policy for connecting to a node's client port.
#[derive(Clone, Debug, Default)]
pub(crate) struct Access {
    pub(crate) credentials: Credentials,
    pub(crate) tls: Option<Arc<ClientConfig>>,
    pub(crate) trust: Trust,
}

/// What the caller knows about the peer at an address before that peer has authenticated.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Trust {
    /// Anyone may have published the address. The peer must prove a password, and it must advertise this address, so
    /// that it cannot relay the login to a real node.
    #[default]
    Unverified,
    /// The operator has named the address, but another process may be listening there. The peer must prove a password.
    /// It may advertise a different address, as a node behind a proxy does.
    Known,
    /// As `Known`, but the peer may also have no passwords. Its replies are then accepted without a proof.
    Exempt,
}

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

type Connection = BufStream<Box<dyn Stream>>;

/// A client of one node. It connects on demand.
pub(crate) struct Client {
    pub(crate) address: Address,
    access: Access,
    connection: Option<Connection>,
}

impl Client {
    pub(crate) fn new(address: Address, access: Access) -> Client {
        Client { address, access, connection: None }
    }

    /// Uses `access` from now on. If the admin passwords have changed, the next request logs in again to get the admin role.
    pub(crate) fn set_access(&mut self, access: Access) {
        if access.credentials.admin != self.access.credentials.admin {
            self.connection = None;
        }
        self.access = access;
    }

    pub(crate) async fn ask<T: DeserializeOwned>(&mut self, request: &Request, within: Duration) -> Result<T, Failure> {
        let answer = self.ask_for_bytes(request, within).await?;
        serde_json::from_slice(&answer)
            .map_err(|error| Failure::Refused(format!("cannot parse the node's reply: {error}")))
    }

    pub(crate) async fn ask_for_bytes(&mut self, request: &Request, within: Duration) -> Result<Vec<u8>, Failure> {
        let request = serde_json::to_string(request).expect("plain data");
        let exchange = async {
            let mut connection = match self.connection.take() {
                Some(connection) => connection,
                None => match timeout(CONNECT_MAX, connect(&self.address, &self.access)).await?? {
                    Ok(connection) => connection,
                    Err(failure) => return Ok(Err(failure)),
                },
            };
            let answer = command(&mut connection, &["RAFTYARD", &request]).await?;
            if !matches!(answer, Err(Failure::Refused(_) | Failure::Unreachable(_))) {
                self.connection = Some(connection);
            }
            io::Result::Ok(answer)
        };
        let answer = timeout(within, exchange).await.unwrap_or_else(|late| Err(late.into()));
        answer.map_err(|error| Failure::Unreachable(error.to_string()))?
    }
}

async fn connect(address: &Address, access: &Access) -> io::Result<Result<Connection, Failure>> {
    let socket = dial(address).await?;
    socket.set_nodelay(true)?;
    let mut connection: Connection = BufStream::new(match &access.tls {
        Some(tls) => {
            let connector = tokio_rustls::TlsConnector::from(Arc::clone(tls));
            Box::new(connector.connect(server_name(address.host())?, socket).await?)
        }
        None => Box::new(socket),
    });
    if access.credentials.is_empty() {
        return Ok(Ok(connection));
    }
    Ok(log_in(&mut AsyncPeer(&mut connection), Some(address), access).await?.map(|()| connection))
}

/// Logs in to a node on a blocking connection, without sending the password. A node without passwords is accepted.
///
/// `auth` sends `AUTH` with the given two arguments, and returns the text of a successful reply.
///
/// # Errors
///
/// Fails if `auth` fails, if the password is empty, or if the peer does not prove that it knows the password.
pub fn log_in_blocking(password: &str, auth: impl FnMut(&str, &str) -> io::Result<Vec<u8>>) -> io::Result<()> {
    let current = Some(Password::new(password).ok_or(io::ErrorKind::InvalidInput)?);
    let credentials = Credentials { client: Passwords { current, alternate: None }, ..Credentials::default() };
    let access = Access { credentials, tls: None, trust: Trust::Exempt };

    futures_lite::future::block_on(log_in(&mut BlockingPeer(auth), None, &access))?.map_err(io::Error::other)
}

/// The other side of a login.
trait Peer {
    /// Sends `AUTH` with two arguments.
    async fn auth(&mut self, user: &str, argument: &str) -> io::Result<Result<Vec<u8>, Failure>>;
}

struct AsyncPeer<'a>(&'a mut Connection);

struct BlockingPeer<F>(F);

impl Peer for AsyncPeer<'_> {
    async fn auth(&mut self, user: &str, argument: &str) -> io::Result<Result<Vec<u8>, Failure>> {
        command(self.0, &["AUTH", user, argument]).await
    }
}

impl<F: FnMut(&str, &str) -> io::Result<Vec<u8>>> Peer for BlockingPeer<F> {
    async fn auth(&mut self, user: &str, argument: &str) -> io::Result<Result<Vec<u8>, Failure>> {
        self.0(user, argument).map(Ok)
    }
}

/// Authenticates both sides with the [challenge-response login](proof). An unverified peer must advertise `address`.
async fn log_in(peer: &mut impl Peer, address: Option<&Address>, access: &Access) -> io::Result<Result<(), Failure>> {
    let Access { credentials, trust, .. } = access;

    let nonce = proof::nonce();
    let reply = peer.auth(CHALLENGE_USER, &nonce).await?;
    let Some(challenge) = reply.as_ref().ok().and_then(|reply| Challenge::parse(reply, &nonce)) else {
        // A node without passwords accepts every `AUTH`.
        let is_accepted = *trust == Trust::Exempt && reply.is_ok();
        return Ok(if is_accepted { Ok(()) } else { Err(Failure::refused(UNPROVEN)) });
    };
    if *trust == Trust::Unverified && Some(&challenge.address) != address {
        return Ok(Err(Failure::Refused(format!("the node at this address advertises {}", challenge.address))));
    }

    let proofs: Vec<_> = credentials.iter().map(|(_, password)| challenge.prove(Side::Caller, password)).collect();
    Ok(match peer.auth(PROOF_USER, &proofs.join(" ")).await? {
        Ok(proof) if credentials.iter().any(|(_, password)| challenge.verify(Side::Node, password, &proof)) => Ok(()),
        Ok(_) => Err(Failure::refused(UNPROVEN)),
        Err(_) if credentials.admin.is_set() => Err(Failure::refused(
            "the admin password is wrong, or the node has no admin password (--admin-password-file)",
        )),
        Err(_) => Err(Failure::parse("NOAUTH")),
    })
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

async fn command(connection: &mut Connection, words: &[&str]) -> io::Result<Result<Vec<u8>, Failure>> {
    let bulks: String = words.iter().map(|word| format!("${}\r\n{word}\r\n", word.len())).collect();
    let request = format!("*{}\r\n{bulks}", words.len());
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
