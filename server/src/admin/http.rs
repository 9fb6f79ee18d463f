//! The admin port. It is read-only and serves one request per connection.

use super::monitor::Monitor;
use super::{metrics, page};
use crate::tls::Tls;
use hyper::header::{self, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use std::collections::VecDeque;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;
use tokio_rustls::TlsAcceptor;

const LOG_TARGET: &str = "raftyard::serve::admin::http";

/// A connection beyond this limit closes the oldest connection, so that idle connections cannot block a probe.
const CONNECTIONS_MAX: usize = 32;
const CONNECTION_TIME_MAX: Duration = Duration::from_secs(10);
const REQUEST_BYTES_MAX: usize = 32 << 10;
/// The pause after an error such as a lack of file descriptors.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

const TEXT: &str = "text/plain; charset=utf-8";
const PROMETHEUS_TEXT: &str = "text/plain; version=0.0.4; charset=utf-8";
const OPENMETRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// Never returns.
pub(super) async fn serve(listener: TcpListener, tls: Option<Tls>, monitor: Arc<Monitor>) {
    let mut open = VecDeque::<JoinHandle<_>>::new();
    loop {
        match listener.accept().await {
            Ok((socket, _)) => {
                let served = serve_connection(socket, tls.clone(), Arc::clone(&monitor));
                open.retain(|task| !task.is_finished());
                open.push_back(tokio::spawn(tokio::time::timeout(CONNECTION_TIME_MAX, served)));
                open.drain(..open.len().saturating_sub(CONNECTIONS_MAX)).for_each(|oldest| oldest.abort());
                // During a burst of connections, this lets a request that has arrived be served before its connection
                // is evicted.
                tokio::task::yield_now().await;
            }
            Err(error) => {
                tracing::warn!(target: LOG_TARGET, "failed to accept a connection on the admin port: {error}");
                tokio::time::sleep(ACCEPT_BACKOFF).await;
            }
        }
    }
}

async fn serve_connection(socket: TcpStream, tls: Option<Tls>, monitor: Arc<Monitor>) {
    let Some(tls) = tls else { return serve_request(socket, &monitor).await };
    match TlsAcceptor::from(tls.server_config()).accept(socket).await {
        Ok(stream) => serve_request(stream, &monitor).await,
        Err(error) => tracing::debug!(target: LOG_TARGET, "a TLS handshake on the admin port failed: {error}"),
    }
}

async fn serve_request(stream: impl AsyncRead + AsyncWrite + Unpin, monitor: &Monitor) {
    let service = service_fn(|request| std::future::ready(Ok::<_, Infallible>(route(&request, monitor))));
    let mut builder = http1::Builder::new();
    builder.keep_alive(false).half_close(true).max_buf_size(REQUEST_BYTES_MAX);
    if let Err(error) = builder.serve_connection(TokioIo::new(stream), service).await {
        tracing::debug!(target: LOG_TARGET, "a request to the admin port failed: {error}");
    }
}

fn route<B>(request: &Request<B>, monitor: &Monitor) -> Response<String> {
    let (method, path) = (request.method(), request.uri().path());
    let ok = |content_type, body: String| response(StatusCode::OK, content_type, body);
    let line = |code, text: &str| response(code, TEXT, format!("{text}\n"));
    if method != Method::GET && method != Method::HEAD {
        return line(StatusCode::METHOD_NOT_ALLOWED, "the admin port is read-only: use GET");
    }
    match path {
        "/" => ok("text/html; charset=utf-8", page::Page(&monitor.status()).to_string()),
        "/page.css" => ok("text/css", page::STYLE.to_owned()),
        "/page.js" => ok("text/javascript", page::SCRIPT.to_owned()),
        "/metrics" => {
            let encoded = metrics::encode(monitor.status(), monitor.sample());
            let mut accepted = request.headers().get_all(header::ACCEPT).iter().filter_map(|types| types.to_str().ok());
            if accepted.any(|types| types.contains("application/openmetrics-text")) {
                ok(OPENMETRICS, encoded)
            } else {
                ok(PROMETHEUS_TEXT, metrics::to_prometheus_text(&encoded))
            }
        }
        "/status.json" => {
            ok("application/json", serde_json::to_string(&monitor.status()).expect("it has no maps") + "\n")
        }
        "/livez" => match monitor.check_live() {
            Ok(()) => line(StatusCode::OK, "ok"),
            Err(why) => line(StatusCode::SERVICE_UNAVAILABLE, why),
        },
        "/readyz" if monitor.is_ready() => line(StatusCode::OK, "ok"),
        "/readyz" => line(StatusCode::SERVICE_UNAVAILABLE, &monitor.status().summary()),
        _ => line(
            StatusCode::NOT_FOUND,
            "not found: the available paths are /, /status.json, /metrics, /livez and /readyz",
        ),
    }
}

fn response(code: StatusCode, content_type: &'static str, body: String) -> Response<String> {
    let mut response = Response::new(body);
    *response.status_mut() = code;
    let headers = [
        (header::CONTENT_TYPE, content_type),
        (header::ALLOW, "GET, HEAD"),
        (header::CACHE_CONTROL, "no-store"),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::CONTENT_SECURITY_POLICY, "default-src 'self'; img-src data:"),
    ];
    response.headers_mut().extend(headers.map(|(name, value)| (name, HeaderValue::from_static(value))));
    response
}
