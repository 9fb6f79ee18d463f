//! `raftyard status`: the status page in a terminal.

use super::PORT_OFFSET;
use super::status::Status;
use http_body_util::{BodyExt, Limited};
use hyper::{Request, header};
use hyper_util::rt::TokioIo;
use raftyard_beacon::Address;
use raftyard_terminal::interrupt::Interrupt;
use raftyard_terminal::stdout::print;
use raftyard_terminal::tls::{self, FileError};
use rustls::ClientConfig;
use serde::Deserialize;
use serde_json::Value;
use std::io::{self, IsTerminal, Write};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsConnector;

const TIMEOUT: Duration = Duration::from_secs(5);
const WATCH_INTERVAL: Duration = Duration::from_secs(1);
const INTERRUPT_INTERVAL: Duration = Duration::from_millis(50);
const STATUS_BYTES_MAX: usize = 4 << 20;

/// Switches a terminal to its alternate screen, hides the cursor, and disables line wrapping.
const ENTER_SCREEN: &str = "\x1b[?1049h\x1b[?25l\x1b[?7l";
const LEAVE_SCREEN: &str = "\x1b[?7h\x1b[?25h\x1b[?1049l";
const CLEAR_SCREEN: &str = "\x1b[H\x1b[J";
/// Moves to the next line, and clears it. It never scrolls, so a small terminal shows the top of the status.
const NEXT_LINE: &str = "\x1b[E\x1b[K";

/// `raftyard status`.
#[derive(Debug, clap::Args)]
pub struct StatusArgs {
    /// The node's admin address: a port on this host, HOST:PORT, or a URL.
    #[arg(value_name = "ADMIN", default_value = "127.0.0.1:26379", value_parser = address)]
    admin: Address,
    /// Refresh the output every second until Ctrl-C.
    #[arg(long, short)]
    watch: bool,
    /// Print the node's /status.json on one line.
    #[arg(long)]
    json: bool,
    /// Connect with TLS and trust this CA: a certificate file, or a directory that contains ca.crt.
    #[arg(long, visible_alias = "tls-dir", value_name = "PATH")]
    tls_ca: Option<PathBuf>,
}

/// Why `raftyard status` failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StatusError {
    #[error(
        "cannot reach {0}: {1}; specify the admin port of a running node (by default, its client port + {PORT_OFFSET})"
    )]
    Unreachable(Address, io::Error),
    #[error(
        "{0} did not return a status; specify the admin port (by default, the client port + {PORT_OFFSET}), and add \
         --tls-ca if that port uses TLS"
    )]
    NoStatus(Address),
    #[error("the TLS handshake with {0} failed: {1}; check --tls-ca, and check that tls_admin is enabled on the node")]
    Handshake(Address, io::Error),
    #[error("the node is not ready")]
    NotReady,
    #[error(transparent)]
    Tls(#[from] FileError),
    #[error(transparent)]
    System(#[from] io::Error),
}

pub(crate) fn run(args: &StatusArgs) -> Result<(), StatusError> {
    let client = Client { args, tls: args.tls_ca.as_deref().map(tls::client_config).transpose()? };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let result = runtime.block_on(async {
        if args.watch {
            return Ok(client.watch().await?);
        }
        let (text, ready) = client.render_status().await?;
        print(&text)?;
        if ready { Ok(()) } else { Err(StatusError::NotReady) }
    });
    // Don't wait for a name lookup that hangs.
    runtime.shutdown_background();
    result
}

fn address(text: &str) -> Result<Address, &'static str> {
    let text = text.split_once("://").map_or(text, |(_, rest)| rest);
    let text = text.split_once('/').map_or(text, |(authority, _)| authority).trim();
    let address = text.parse().map_or_else(|_| text.parse(), |port| Address::new("127.0.0.1", port));
    address.map_err(|_| "expected a port or HOST:PORT, such as 127.0.0.1:26379")
}

struct Client<'a> {
    args: &'a StatusArgs,
    tls: Option<Arc<ClientConfig>>,
}

impl Client<'_> {
    async fn watch(&self) -> io::Result<()> {
        let interrupt = Interrupt::listen()?;
        let interrupted = async {
            while !interrupt.is_set() {
                sleep(INTERRUPT_INTERVAL).await;
            }
            Ok(())
        };
        let on_screen = io::stdout().is_terminal() && !self.args.json;
        let (enter, leave) = if on_screen { (ENTER_SCREEN, LEAVE_SCREEN) } else { ("", "") };
        print(&enter)?;
        match futures_lite::future::or(interrupted, self.repeat(on_screen)).await.and(print(&leave)) {
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
            result => result,
        }
    }

    /// Keeps refreshing, even while the node is unreachable, until writing the output fails.
    async fn repeat(&self, on_screen: bool) -> io::Result<()> {
        let mut out = io::stdout();
        loop {
            let text = match self.render_status().await {
                Ok((text, _)) => text,
                Err(error) if self.args.json => format!("{}\n", serde_json::json!({ "error": error.to_string() })),
                Err(error) => format!("{error}\n"),
            };
            match (on_screen, self.args.json) {
                (true, _) => write!(out, "{CLEAR_SCREEN}{}", text.replace('\n', NEXT_LINE))?,
                (false, true) => write!(out, "{text}")?,
                (false, false) => writeln!(out, "{text}")?,
            }
            out.flush()?;
            sleep(WATCH_INTERVAL).await;
        }
    }

    /// Returns the text to print, and whether the node is ready.
    async fn render_status(&self) -> Result<(String, bool), StatusError> {
        let admin = || self.args.admin.clone();
        let timed_out = |_| StatusError::Unreachable(admin(), io::ErrorKind::TimedOut.into());
        let json = timeout(TIMEOUT, self.fetch()).await.map_err(timed_out)??.unwrap_or_default();
        let status = Status::deserialize(&json).ok().filter(|_| json["phase"].is_string());
        let status = status.ok_or_else(|| StatusError::NoStatus(admin()))?;
        Ok((if self.args.json { format!("{json}\n") } else { status.to_string() }, status.ready))
    }

    async fn fetch(&self) -> Result<Option<Value>, StatusError> {
        let admin = &self.args.admin;
        let socket = TcpStream::connect(admin.to_string()).await;
        let socket = socket.map_err(|error| StatusError::Unreachable(admin.clone(), error))?;
        let Some(config) = self.tls.clone() else { return Ok(get_status(socket, admin).await) };
        let stream = TlsConnector::from(config).connect(tls::server_name(admin.host())?, socket).await;
        Ok(get_status(stream.map_err(|error| StatusError::Handshake(admin.clone(), error))?, admin).await)
    }
}

/// Returns `None` if the response is not JSON over HTTP.
async fn get_status(stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static, host: &Address) -> Option<Value> {
    let request = Request::get("/status.json").header(header::HOST, host.to_string()).body(String::new()).ok()?;
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await.ok()?;
    tokio::spawn(timeout(TIMEOUT, connection));

    let body = sender.send_request(request).await.ok()?.into_body();
    serde_json::from_slice(&Limited::new(body, STATUS_BYTES_MAX).collect().await.ok()?.to_bytes()).ok()
}
