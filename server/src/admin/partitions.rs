//! `raftyard partitions`: sends a command to the admin handler of a program that is built on `Cluster`. The handler parses the
//! command, so this client works with every release of it.

use super::command::{address, exchange};
use crate::tls::{self, TlsError};
use hyper::{Request, StatusCode, header};
use raftyard_beacon::Address;
use raftyard_terminal::exit::{self, CommandError};
use raftyard_terminal::stdout::print;
use raftyard_terminal::text_file;
use std::io;
use std::path::PathBuf;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

/// A change can take two times the default `request_timeout` of a cluster.
const TIMEOUT: Duration = Duration::from_secs(90);
/// The list of a million partitions fits into this size.
const REPLY_BYTES_MAX: usize = 512 << 20;

/// `raftyard partitions`.
#[derive(Debug, clap::Args)]
pub struct PartitionsArgs {
    /// Where the program serves Raftyard's admin handler: a port on this host, HOST:PORT, or a URL with a path.
    #[arg(value_name = "ADMIN", value_parser = endpoint)]
    admin: Endpoint,
    /// The command, such as `status`, `may-stop 3` or `drain 3`. The command `help` lists them all.
    #[arg(value_name = "COMMAND", default_value = "status")]
    command: Vec<String>,
    /// A file with the node's token. Every command that changes the cluster needs it.
    #[arg(long, value_name = "FILE")]
    token_file: Option<PathBuf>,
    /// Connect with TLS and trust this CA: a certificate file, or a directory that contains ca.crt.
    #[arg(long, value_name = "PATH")]
    tls_ca: Option<PathBuf>,
}

#[derive(Clone, Debug)]
struct Endpoint {
    address: Address,
    path: String,
    needs_tls: bool,
}

#[derive(Debug, thiserror::Error)]
enum PartitionsError {
    #[error("cannot reach {0}: {1}; specify the address of a running node's admin handler")]
    Unreachable(Address, io::Error),
    #[error("{0} did not reply like Raftyard's admin handler; check the port, the path and --tls-ca")]
    NoHandler(Address),
    #[error("{0} has not replied within {TIMEOUT:?}; check with the command status whether a change has taken effect")]
    TimedOut(Address),
    #[error("cannot read the token from {}: {}", .0.display(), .1)]
    Token(PathBuf, io::Error),
    #[error("the token file must contain one line of printable ASCII characters")]
    InvalidToken,
    #[error("an https address needs --tls-ca")]
    NoCa,
    #[error(transparent)]
    Tls(#[from] TlsError),
    #[error(transparent)]
    System(#[from] io::Error),
}

pub(crate) fn run(args: &PartitionsArgs) -> Result<(), CommandError> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(CommandError::failed)?;
    let timed_out = |_| Err(PartitionsError::TimedOut(args.admin.address.clone()));
    let result = runtime.block_on(async { timeout(TIMEOUT, send(args)).await.unwrap_or_else(timed_out) });
    // Don't wait for a name lookup that hangs.
    runtime.shutdown_background();
    let (status, text) = result.map_err(CommandError::failed)?;
    if !status.is_success() && text.lines().count() == 1 {
        let code = if status == StatusCode::BAD_REQUEST { exit::USAGE } else { exit::FAILED };
        return Err(CommandError::new(text.trim_end(), code));
    }
    print(&text).map_err(CommandError::failed)?;
    let problem = || CommandError::failed("the cluster needs attention; see docs/runbooks/partitions.md");
    status.is_success().then_some(()).ok_or_else(problem)
}

async fn send(args: &PartitionsArgs) -> Result<(StatusCode, String), PartitionsError> {
    let Endpoint { address, path, needs_tls } = &args.admin;
    let config = args.tls_ca.as_deref().map(tls::client_config).transpose()?;
    if *needs_tls && config.is_none() {
        return Err(PartitionsError::NoCa);
    }
    let mut request = Request::post(format!("{path}/command")).header(header::HOST, address.to_string());
    if let Some(file) = &args.token_file {
        let token = text_file::read(file).map_err(|error| PartitionsError::Token(file.clone(), error))?;
        let value = header::HeaderValue::from_str(&format!("Bearer {}", token.trim()));
        request = request.header(header::AUTHORIZATION, value.map_err(|_| PartitionsError::InvalidToken)?);
    }
    let no_handler = || PartitionsError::NoHandler(address.clone());
    let unreachable = |error| PartitionsError::Unreachable(address.clone(), error);
    let request = request.body(args.command.join(" ")).map_err(|_| no_handler())?;
    let socket = TcpStream::connect(address.to_string()).await.map_err(unreachable)?;
    let reply = match config {
        None => exchange(socket, request, TIMEOUT, REPLY_BYTES_MAX).await,
        Some(config) => {
            let stream = TlsConnector::from(config).connect(tls::server_name(address.host())?, socket).await;
            exchange(stream.map_err(unreachable)?, request, TIMEOUT, REPLY_BYTES_MAX).await
        }
    };
    let (head, body) = reply.ok_or_else(no_handler)?;
    let is_text = head.headers.get(header::CONTENT_TYPE).is_some_and(|kind| kind.as_bytes().starts_with(b"text/plain"));
    let is_from_handler = is_text && ![StatusCode::NOT_FOUND, StatusCode::METHOD_NOT_ALLOWED].contains(&head.status);
    is_from_handler.then(|| (head.status, String::from_utf8_lossy(&body).into_owned())).ok_or_else(no_handler)
}

fn endpoint(text: &str) -> Result<Endpoint, &'static str> {
    let (scheme, rest) = text.trim().split_once("://").unwrap_or(("", text.trim()));
    let path = rest.find('/').map_or("", |start| rest[start..].trim_end_matches('/').trim_end_matches("/command"));
    Ok(Endpoint { address: address(text)?, path: path.to_owned(), needs_tls: scheme.eq_ignore_ascii_case("https") })
}
