//! Opens connections to running nodes, with TLS and a password if the nodes require them.

use super::TargetError;
use super::resp::{self, Reply};
use crate::options::BenchArgs;
use raftyard_terminal::password;
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

/// A connection, plain or encrypted.
pub(super) trait Stream: Read + Write {
    fn socket(&self) -> &TcpStream;
}

impl Stream for TcpStream {
    fn socket(&self) -> &TcpStream {
        self
    }
}

/// The password and TLS settings for connecting to the nodes.
#[derive(Clone, Default)]
pub(super) struct Access {
    password: Option<String>,
    #[cfg(feature = "tls")]
    tls: Option<std::sync::Arc<rustls::ClientConfig>>,
}

impl Access {
    pub(super) fn load(args: &BenchArgs) -> Result<Access, TargetError> {
        let login = password::for_login("password", args.password_file.as_deref()).map_err(TargetError::Password)?;
        Ok(Access {
            password: login.map(|login| login.password),
            #[cfg(feature = "tls")]
            tls: args.tls_ca.as_deref().map(raftyard_terminal::tls::client_config).transpose()?,
        })
    }

    /// Opens a blocking connection to the node named `HOST:PORT`. `timeout` applies to each step.
    #[cfg_attr(not(feature = "tls"), expect(unused_variables, reason = "only TLS checks the name"))]
    pub(super) fn open(&self, name: &str, addresses: &[SocketAddr], timeout: Duration) -> io::Result<Box<dyn Stream>> {
        let socket = connect(addresses, timeout)?;
        socket.set_nodelay(true)?;
        socket.set_read_timeout(Some(timeout))?;
        #[cfg(feature = "tls")]
        if let Some(config) = &self.tls {
            return self.log_in(Box::new(super::tls::TlsStream::open(socket, name, config)?));
        }
        self.log_in(Box::new(socket))
    }

    fn log_in(&self, mut stream: Box<dyn Stream>) -> io::Result<Box<dyn Stream>> {
        if let Some(password) = &self.password {
            prove_password(&mut stream, password)?;
        }
        Ok(stream)
    }
}

/// Logs in without sending the password, because the address may be mistyped.
#[cfg(feature = "tls")]
fn prove_password(stream: &mut Box<dyn Stream>, password: &str) -> io::Result<()> {
    raftyard_server::log_in(password, |user, argument| {
        call(stream, &[b"AUTH", user.as_bytes(), argument.as_bytes()], |reply| match reply {
            Reply::Text(text) => Ok(text.to_vec()),
            _ => Err(super::topology::not_raftyard()),
        })
    })
}

#[cfg(not(feature = "tls"))]
fn prove_password(_: &mut Box<dyn Stream>, _: &str) -> io::Result<()> {
    Err(io::Error::other("this program was built without the feature `serve`, which a password needs"))
}

/// Connects to the first address that accepts.
fn connect(addresses: &[SocketAddr], timeout: Duration) -> io::Result<TcpStream> {
    let mut result = Err(io::ErrorKind::AddrNotAvailable.into());
    for address in addresses {
        result = result.or_else(|_| TcpStream::connect_timeout(address, timeout));
    }
    result
}

/// Sends one command and waits for its reply.
pub(super) fn call<T>(
    socket: &mut (impl Read + Write),
    command: &[&[u8]],
    take: impl FnOnce(Reply<'_>) -> io::Result<T>,
) -> io::Result<T> {
    let (mut bytes, mut chunk) = (Vec::new(), vec![0; 1 << 20]);
    resp::encode(command, &mut bytes);
    socket.write_all(&bytes)?;
    socket.flush()?;
    bytes.clear();
    loop {
        match socket.read(&mut chunk) {
            Ok(0) => return Err(io::Error::other("the server closed the connection")),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Err(io::ErrorKind::TimedOut.into()),
            read => bytes.extend_from_slice(&chunk[..read?]),
        }
        match resp::decode(&mut &bytes[..])? {
            Some(Reply::Error(error)) => return Err(io::Error::other(format!("the server replied {error:?}"))),
            Some(reply) => return take(reply),
            None => {}
        }
    }
}
