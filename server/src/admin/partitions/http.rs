//! Posts to an admin handler over HTTP or HTTPS, and keeps the connection open.

use crate::admin::command::address;
use crate::tls;
use futures_lite::FutureExt;
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Bytes;
use hyper::client::conn::http1::{self, SendRequest};
use hyper::header::{self, HeaderValue};
use hyper::{Request, StatusCode};
use hyper_util::rt::TokioIo;
use raftyard_beacon::Address;
use raftyard_cluster::admin::client::Response;
use raftyard_terminal::{text_file, value};
use std::fmt::Display;
use std::io::{self, ErrorKind};
use std::path::Path;
use std::time::{Duration, Instant};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::runtime::Runtime;
use tokio_rustls::TlsConnector;

/// The list of a million partitions fits into this size.
const REPLY_BYTES_MAX: usize = 512 << 20;
const INTERRUPT_INTERVAL: Duration = Duration::from_millis(50);
/// A command that needs no token, and whose reply identifies the handler.
const PROBE: &[u8] = b"--json help";

type Sender = SendRequest<Full<Bytes>>;

pub(super) struct Endpoint {
    address: Address,
    path: String,
    needs_tls: bool,
}

pub(super) struct HttpClient {
    endpoint: Endpoint,
    tls: Option<TlsConnector>,
    authorization: Option<HeaderValue>,
    /// Whether the token may be sent. The operator's own CA or a reply to [`PROBE`] must first identify the server,
    /// because the address may be mistyped.
    is_identified: bool,
    idle: Option<Sender>,
    /// This is `None` only during the drop.
    runtime: Option<Runtime>,
}

impl Endpoint {
    pub(super) fn parse(text: &str) -> Result<Endpoint, &'static str> {
        let text = value::bare(text);
        let (scheme, rest) = text.split_once("://").unwrap_or(("", text));
        let (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));

        let needs_tls = scheme.eq_ignore_ascii_case("https");
        let address = match address(authority) {
            Err(_) if !scheme.is_empty() => address(&format!("{authority}:{}", if needs_tls { 443 } else { 80 })),
            result => result,
        };

        Ok(Endpoint {
            address: address.map_err(|_| "write the node's admin address first, as a port, HOST:PORT or a URL")?,
            path: path.trim_end_matches('/').trim_end_matches("/command").to_owned(),
            needs_tls,
        })
    }
}

impl HttpClient {
    pub(super) fn new(endpoint: Endpoint, ca: Option<&Path>, token_file: Option<&Path>) -> io::Result<HttpClient> {
        let is_identified = ca.is_some();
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
            tls: config.map(TlsConnector::from),
            authorization: token_file.map(read_authorization).transpose()?,
            is_identified,
            idle: None,
            runtime: Some(tokio::runtime::Builder::new_current_thread().enable_all().build()?),
        })
    }

    pub(super) fn disconnect(&mut self) {
        self.idle = None;
    }

    /// The error has the kind `NotConnected` if the node may only be down for the moment.
    pub(super) fn post(
        &mut self,
        body: &[u8],
        timeout: Duration,
        is_interrupted: &dyn Fn() -> bool,
    ) -> io::Result<Response> {
        if self.authorization.is_some() && !self.is_identified {
            let response = self.send(PROBE, timeout, is_interrupted)?;
            // The server may be closing the connection, and the command may not be repeatable.
            self.disconnect();

            // The program may still be starting.
            if response.status == StatusCode::SERVICE_UNAVAILABLE {
                return Ok(response);
            }
            if !lists_commands(&response) {
                return Err(self.no_handler());
            }
            self.is_identified = true;
        }

        self.send(body, timeout, is_interrupted)
    }

    fn send(&mut self, body: &[u8], timeout: Duration, is_interrupted: &dyn Fn() -> bool) -> io::Result<Response> {
        let idle = self.idle.take();
        let started = Instant::now();

        let watch = async {
            while started.elapsed() < timeout && !is_interrupted() {
                tokio::time::sleep(INTERRUPT_INTERVAL).await;
            }
            Err(if is_interrupted() { ErrorKind::Interrupted.into() } else { self.no_reply(&"the time is up") })
        };
        let runtime = self.runtime.as_ref().expect("the client has not been dropped");
        let (response, sender) = runtime.block_on(watch.or(self.exchange(idle, body)))?;

        self.idle = Some(sender);
        Ok(response)
    }

    async fn exchange(&self, mut idle: Option<Sender>, body: &[u8]) -> io::Result<(Response, Sender)> {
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
        let (head, body) = sender.send_request(self.request(body)?).await.map_err(failed)?.into_parts();
        let body = Limited::new(body, REPLY_BYTES_MAX).collect().await.map_err(|error| self.no_reply(&error))?;

        let kind = head.headers.get(header::CONTENT_TYPE).map_or(&[][..], HeaderValue::as_bytes);
        let is_text = kind.starts_with(b"text/plain") || kind.starts_with(b"application/json");
        if !is_text && head.status.is_server_error() {
            return Err(self.no_reply(&head.status));
        } else if !is_text || [StatusCode::NOT_FOUND, StatusCode::METHOD_NOT_ALLOWED].contains(&head.status) {
            return Err(self.no_handler());
        }

        let text = String::from_utf8_lossy(&body.to_bytes()).into_owned();
        Ok((Response::new(head.status.as_u16(), text), sender))
    }

    fn request(&self, body: &[u8]) -> io::Result<Request<Full<Bytes>>> {
        let mut request = Request::post(format!("{}/command", self.endpoint.path))
            .header(header::HOST, self.endpoint.address.to_string())
            .header(header::CONTENT_TYPE, "application/octet-stream");
        if let Some(authorization) = self.authorization.as_ref().filter(|_| self.is_identified) {
            request = request.header(header::AUTHORIZATION, authorization);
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
        let stream = tls.connect(tls::server_name(address.host())?, socket).await.map_err(|error| {
            let advice = "check that the port serves TLS 1.3, and pass its CA with --tls-ca";
            io::Error::other(format!("the TLS handshake with {address} failed: {error}; {advice}"))
        })?;
        handshake(stream).await
    }

    fn no_reply(&self, cause: &dyn Display) -> io::Error {
        let address = &self.endpoint.address;
        let advice = "check the port and --tls-ca, and check with the command status whether a change has taken effect";
        io::Error::new(ErrorKind::NotConnected, format!("{address} has not replied ({cause}); {advice}"))
    }

    fn no_handler(&self) -> io::Error {
        let address = &self.endpoint.address;
        io::Error::other(format!(
            "{address} did not reply like Raftyard's admin handler; check the port, the path and --tls-ca"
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

/// Whether a response is the admin handler's reply to [`PROBE`].
fn lists_commands(response: &Response) -> bool {
    let reply: serde_json::Value = serde_json::from_str(&response.body).unwrap_or_default();
    ["usage", "purpose"].iter().all(|field| reply["commands"][0][field].is_string())
}

async fn handshake(stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static) -> io::Result<Sender> {
    let (sender, connection) = http1::handshake(TokioIo::new(stream)).await.map_err(io::Error::other)?;
    tokio::spawn(connection);
    Ok(sender)
}

fn read_authorization(file: &Path) -> io::Result<HeaderValue> {
    let unreadable = |error| io::Error::other(format!("cannot read the token from {}: {error}", file.display()));
    let token = text_file::read(file).map_err(unreadable)?;

    HeaderValue::from_str(&format!("Bearer {}", token.trim()))
        .map_err(|_| io::Error::other("the token file must contain one line of printable ASCII characters"))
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

    /// Posts a command with a token to a server that gives this reply to every request. Returns the requests' headers.
    fn headers_received(status: u16, body: &'static str) -> Vec<String> {
        use std::io::{BufRead, BufReader, Read, Write};

        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let endpoint = Endpoint::parse(&listener.local_addr().unwrap().to_string()).unwrap();
        let (sender, requests) = std::sync::mpsc::channel();
        std::thread::spawn(move || {
            for socket in listener.incoming().take(2) {
                let mut stream = BufReader::new(socket.unwrap());
                let lines = stream.by_ref().lines().map_while(Result::ok);
                let head: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
                let length = head.iter().find_map(|line| line.strip_prefix("content-length: ")).unwrap();
                stream.read_exact(&mut vec![0; length.parse().unwrap()]).unwrap();
                sender.send(head.concat()).unwrap();

                let headers = format!("content-type: application/json\r\ncontent-length: {}", body.len());
                write!(stream.get_mut(), "HTTP/1.1 {status} Status\r\n{headers}\r\n\r\n{body}").unwrap();
            }
        });

        let token = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&token, "s3cret").unwrap();
        let mut client = HttpClient::new(endpoint, None, Some(token.path())).unwrap();
        drop(client.post(b"drain 1", Duration::from_secs(60), &|| false));
        requests.try_iter().collect()
    }

    #[test]
    fn the_token_goes_only_to_a_server_that_has_replied_like_the_admin_handler() {
        let with_token = |status, body| {
            Vec::from_iter(headers_received(status, body).iter().map(|headers| headers.contains("s3cret")))
        };

        for status in [200, 401, 503] {
            assert_eq!(with_token(status, r#"{"ok":true}"#), [false], "{status}");
        }
        assert_eq!(with_token(200, r#"{"commands":[{"usage":"status","purpose":""}]}"#), [false, true]);
    }
}
