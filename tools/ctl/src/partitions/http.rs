//! Posts to an admin handler over HTTP or HTTPS, and keeps the connection open.

use futures_lite::FutureExt;
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Bytes;
use hyper::client::conn::http1::{self, SendRequest};
use hyper::header::{self, HeaderValue};
use hyper::{Request, StatusCode};
use hyper_util::rt::TokioIo;
use raftyard_cluster::admin::client::{Response, UNAVAILABLE_CONTENT_TYPE};
use raftyard_node::settings::HostPort;
use raftyard_terminal::{tls, value};
use std::fmt::Display;
use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::time::{Duration, Instant};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::runtime::Runtime;
use tokio_rustls::TlsConnector;

/// The list of a million partitions fits into this size.
const REPLY_BYTES_MAX: usize = 512 << 20;
const INTERRUPT_INTERVAL: Duration = Duration::from_millis(50);

type Sender = SendRequest<Full<Bytes>>;

pub(super) struct Endpoint {
    address: HostPort,
    path: String,
    needs_tls: bool,
}

pub(super) struct HttpClient {
    endpoint: Endpoint,
    tls: Option<TlsConnector>,
    idle: Option<Sender>,
    /// Whether the node is known to mark its own plain responses with status 503.
    pub(super) has_marked_responses: bool,
    /// This is `None` only during the drop.
    runtime: Option<Runtime>,
}

/// When the client gives up a request.
#[derive(Clone, Copy)]
pub(super) struct Limit<'a> {
    pub(super) timeout: Duration,
    pub(super) is_interrupted: &'a dyn Fn() -> bool,
}

impl Endpoint {
    pub(super) fn parse(text: &str) -> Result<Endpoint, &'static str> {
        let text = value::bare(text);
        let (scheme, rest) = text.split_once("://").unwrap_or(("", text));
        let (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));

        let needs_tls = scheme.eq_ignore_ascii_case("https");
        let address = match parse_address(authority) {
            Err(_) if !scheme.is_empty() => parse_address(&format!("{authority}:{}", if needs_tls { 443 } else { 80 })),
            result => result,
        };

        Ok(Endpoint {
            address: address.map_err(|_| "write the node's admin address first, as a port, HOST:PORT or a URL")?,
            path: path.trim_end_matches('/').trim_end_matches("/command").to_owned(),
            needs_tls,
        })
    }

    fn host(&self) -> String {
        let address = self.address.to_string();
        address.rsplit_once(':').map_or(&*address, |(host, _)| host).to_owned()
    }
}

/// Parses `HOST:PORT`, or a port on this host.
fn parse_address(text: &str) -> io::Result<HostPort> {
    match text.trim().parse::<u16>() {
        Ok(port) => Ok(SocketAddr::from((Ipv4Addr::LOCALHOST, port)).into()),
        Err(_) => text.parse(),
    }
}

impl HttpClient {
    pub(super) fn new(endpoint: Endpoint, ca: Option<&Path>) -> io::Result<HttpClient> {
        let ca = match ca {
            None if endpoint.needs_tls => {
                let missing = || io::Error::other("this system has no file of trusted CAs; pass --tls-ca");
                Some(openssl_probe::probe().cert_file.ok_or_else(missing)?)
            }
            ca => ca.map(Path::to_owned),
        };
        let config = ca.as_deref().map(tls::client_config).transpose().map_err(io::Error::other)?;

        Ok(HttpClient {
            endpoint,
            has_marked_responses: false,
            tls: config.map(TlsConnector::from),
            idle: None,
            runtime: Some(tokio::runtime::Builder::new_current_thread().enable_all().build()?),
        })
    }

    /// Sends a request with a bearer credential. The error has the kind `NotConnected` if the node may only be down for
    /// the moment, and the kind `TimedOut` if the request may have had an effect.
    pub(super) fn post(
        &mut self,
        body: &[u8],
        credential: Option<&str>,
        is_repeatable: bool,
        Limit { timeout, is_interrupted }: Limit<'_>,
    ) -> io::Result<Response> {
        // The server may be closing an idle connection.
        let idle = self.idle.take().filter(|_| is_repeatable);
        let request = self.request(body, credential)?;
        let started = Instant::now();

        let watch = async {
            while started.elapsed() < timeout && !is_interrupted() {
                tokio::time::sleep(INTERRUPT_INTERVAL).await;
            }
            Err(if is_interrupted() { ErrorKind::Interrupted.into() } else { self.no_reply(&"the time is up") })
        };
        let runtime = self.runtime.as_ref().expect("the client has not been dropped");
        let (response, sender) = runtime.block_on(watch.or(self.exchange(idle, request)))?;

        self.idle = Some(sender);
        Ok(response)
    }

    async fn exchange(
        &self,
        mut idle: Option<Sender>,
        request: Request<Full<Bytes>>,
    ) -> io::Result<(Response, Sender)> {
        if let Some(sender) = &mut idle
            && sender.ready().await.is_err()
        {
            idle = None;
        }
        let mut sender = match idle {
            Some(sender) => sender,
            None => self.connect().await?,
        };

        let failed = |error: hyper::Error| if error.is_parse() { self.no_handler() } else { self.no_reply(&error) };
        let (head, body) = sender.send_request(request).await.map_err(failed)?.into_parts();
        let body = Limited::new(body, REPLY_BYTES_MAX).collect().await.map_err(|error| self.no_reply(&error))?;
        let body = body.to_bytes();

        let kind = head.headers.get(header::CONTENT_TYPE).map_or(&[][..], HeaderValue::as_bytes);
        let is_text = kind.starts_with(b"text/plain") || kind.starts_with(b"application/json");
        let is_marked = kind == UNAVAILABLE_CONTENT_TYPE.as_bytes() || kind.starts_with(b"application/json");
        let may_be_own = if self.has_marked_responses { is_marked } else { is_text } && body.ends_with(b"\n");
        if is_from_proxy(head.status, may_be_own) {
            return Err(self.no_reply(&head.status));
        } else if !is_text || [StatusCode::NOT_FOUND, StatusCode::METHOD_NOT_ALLOWED].contains(&head.status) {
            return Err(self.no_handler());
        }

        let text = String::from_utf8_lossy(&body).into_owned();
        Ok((Response::new(head.status.as_u16(), text), sender))
    }

    fn request(&self, body: &[u8], credential: Option<&str>) -> io::Result<Request<Full<Bytes>>> {
        let mut request = Request::post(format!("{}/command", self.endpoint.path))
            .header(header::HOST, self.endpoint.address.to_string())
            .header(header::CONTENT_TYPE, "application/octet-stream");
        if let Some(credential) = credential {
            request = request.header(header::AUTHORIZATION, format!("Bearer {credential}"));
        }

        request.body(Full::new(Bytes::copy_from_slice(body))).map_err(|_| self.no_handler())
    }

    async fn connect(&self) -> io::Result<Sender> {
        let address = &self.endpoint.address;
        let socket = TcpStream::connect(address.to_string()).await.map_err(|error| {
            let text =
                format!("cannot reach {address}: {error}; specify the address of a running node's admin handler");
            io::Error::new(ErrorKind::NotConnected, text)
        })?;
        socket.set_nodelay(true)?;

        let Some(tls) = &self.tls else { return handshake(socket).await };
        let stream = tls.connect(tls::server_name(&self.endpoint.host())?, socket).await.map_err(|error| {
            let advice = "check that the port serves TLS 1.3, and pass its CA with --tls-ca";
            io::Error::other(format!("the TLS handshake with {address} failed: {error}; {advice}"))
        })?;
        handshake(stream).await
    }

    fn no_reply(&self, cause: &dyn Display) -> io::Error {
        let address = &self.endpoint.address;
        io::Error::new(ErrorKind::TimedOut, format!("the node at {address} has not replied ({cause})"))
    }

    pub(super) fn no_handler(&self) -> io::Error {
        let address = &self.endpoint.address;
        io::Error::other(format!(
            "{address} did not reply like Raftyard's admin handler; check the port, the path and --tls-ca, and upgrade \
             a node that runs a release before 0.1.5"
        ))
    }
}

impl Drop for HttpClient {
    fn drop(&mut self) {
        // Don't wait for a name lookup that hangs.
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

/// Whether a proxy reports that it has given up on the node, which may still run the command. Of these codes, the
/// handler uses only 503.
fn is_from_proxy(status: StatusCode, may_be_own: bool) -> bool {
    match status {
        StatusCode::SERVICE_UNAVAILABLE => !may_be_own,
        status => status.is_server_error() || status == StatusCode::REQUEST_TIMEOUT,
    }
}

async fn handshake(stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static) -> io::Result<Sender> {
    let (sender, connection) = http1::handshake(TokioIo::new(stream)).await.map_err(io::Error::other)?;
    tokio::spawn(connection);
    Ok(sender)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_url_may_omit_its_port() {
        let parse = |text| Endpoint::parse(text).map(|endpoint| format!("{}{}", endpoint.address, endpoint.path));

        assert_eq!(parse("HTTPS://db.test/raft/").unwrap(), "db.test:443/raft");
        assert_eq!(parse("http://[::1]").unwrap(), "[::1]:80");
        assert_eq!(parse(" '7201'").unwrap(), "127.0.0.1:7201");
        assert!(parse("status").is_err());
    }
}
