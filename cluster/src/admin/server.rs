//! Serves the handler over HTTP or HTTPS, on a dedicated thread.
//!
//! Neither idle connections nor slow commands may block a probe. A new connection therefore evicts the oldest
//! connection that has no request in the handler, and only a part of the connections can have such a request.

use super::{Admin, BODY_BYTES_MAX, HttpRequest, HttpResponse};
use crate::cluster::Cluster;
use crate::lock::lock;
use http_body_util::{BodyExt, LengthLimitError, Limited};
use hyper::body::Incoming;
use hyper::header::{self, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use std::convert::Infallible;
use std::net::{SocketAddr, TcpListener};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;
use std::{fmt, io};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::sync::{Semaphore, oneshot};
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::{ServerConfig, crypto::ring, version::TLS13};

const CONNECTIONS_MAX: usize = 128;
/// Maximum number of requests in the handler, apart from probes.
const REQUESTS_MAX: usize = 32;
const HEAD_BYTES_MAX: usize = 32 << 10;
/// The time for a TLS handshake, and for the head of each request. It also closes idle connections.
const HEAD_TIMEOUT: Duration = Duration::from_secs(10);
const BODY_TIMEOUT: Duration = Duration::from_secs(60);
/// The pause after a failed `accept`, for example when the process has run out of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// How long a server that stops waits for the requests in the handler.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(15);

/// A running HTTP server, from [`Admin::serve`].
///
/// Dropping it closes its port, and blocks for up to 15 s until the requests in the handler have their responses.
/// Drop it before you shut down the node.
#[must_use = "dropping the server stops it"]
#[derive(Debug)]
pub struct Server {
    address: SocketAddr,
    /// The server runs until this sender is dropped.
    running: Option<oneshot::Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

/// The certificate of a [`Server`], for TLS 1.3. All clones share it, so keep a clone to
/// [`replace`](ServerTls::replace) the certificate.
#[derive(Clone)]
pub struct ServerTls(Arc<Mutex<Arc<ServerConfig>>>);

/// What all connections share.
struct Service {
    admin: Admin,
    cluster: Cluster,
    tls: Option<ServerTls>,
    /// It is closed when the server stops.
    requests: Semaphore,
}

struct Connection {
    task: tokio::task::JoinHandle<()>,
    /// Whether the connection holds one of the [`REQUESTS_MAX`] permits.
    is_busy: Arc<AtomicBool>,
}

impl Admin {
    /// Serves this handler on `listener` until the result is dropped, with HTTPS if `tls` is set. This needs the feature
    /// `admin-server`, but no async executor. `docs/security.md` lists the server's limits.
    ///
    /// The server does not keep the node running, but the node's store is dropped only after the server.
    ///
    /// # Errors
    /// Returns an error if the server's thread or its event loop cannot be created.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// # fn serve(cluster: &raftyard_cluster::Cluster) -> Result<(), Box<dyn std::error::Error>> {
    /// use raftyard_cluster::admin::{Admin, ServerTls};
    /// use std::{fs, net::TcpListener};
    ///
    /// let admin = Admin::with_token(&fs::read_to_string("token")?)?;
    /// let tls = ServerTls::new(&fs::read("tls.crt")?, &fs::read("tls.key")?)?;
    /// let server = admin.serve(cluster, TcpListener::bind("0.0.0.0:7200")?, Some(tls))?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn serve(&self, cluster: &Cluster, listener: TcpListener, tls: Option<ServerTls>) -> io::Result<Server> {
        let address = listener.local_addr()?;
        listener.set_nonblocking(true)?;

        let requests = Semaphore::new(REQUESTS_MAX);
        let service = Arc::new(Service { admin: self.clone(), cluster: cluster.detached(), tls, requests });
        let (running, stopped) = oneshot::channel();
        let (started, has_started) = flume::bounded(1);

        // The event loop exists only on its own thread, because dropping it panics on the thread of another one.
        let run = move || {
            tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
                let listener = tokio::net::TcpListener::from_std(listener)?;
                let _ = started.send(());

                let mut connections = Vec::new();
                let stop = async { stopped.await.unwrap_or_default() };
                futures_lite::future::or(stop, accept(listener, &service, &mut connections)).await;

                service.requests.close();
                let _ = timeout(DRAIN_TIMEOUT, drain(connections)).await;
                io::Result::Ok(())
            })
        };
        let (failed, has_failed) = flume::bounded(1);
        let thread = std::thread::Builder::new().name("raftyard-admin".to_owned());
        let thread = thread.spawn(move || run().unwrap_or_else(|error| drop(failed.send(error))))?;

        match has_started.recv() {
            Ok(()) => Ok(Server { address, running: Some(running), thread: Some(thread) }),
            Err(_) => Err(has_failed.recv().unwrap_or_else(io::Error::other)),
        }
    }
}

impl Server {
    /// Returns the address on which the server listens.
    #[must_use]
    pub const fn address(&self) -> SocketAddr {
        self.address
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.running = None;
        drop(self.thread.take().map(JoinHandle::join));
    }
}

impl ServerTls {
    /// Loads a certificate, followed by any intermediates, and its private key. Both are in PEM format.
    ///
    /// # Errors
    /// Returns an error of the kind [`InvalidData`](io::ErrorKind::InvalidData) if one of them is invalid, or if they
    /// do not belong together.
    pub fn new(certificate: &[u8], key: &[u8]) -> io::Result<ServerTls> {
        Ok(ServerTls(Arc::new(Mutex::new(server_config(certificate, key)?))))
    }

    /// Replaces the certificate for new connections.
    ///
    /// # Errors
    /// Returns the errors of [`new`](ServerTls::new). The old certificate then remains in use.
    pub fn replace(&self, certificate: &[u8], key: &[u8]) -> io::Result<()> {
        let config = server_config(certificate, key)?;
        *lock(&self.0) = config;
        Ok(())
    }
}

impl fmt::Debug for ServerTls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ServerTls").finish_non_exhaustive()
    }
}

fn server_config(certificate: &[u8], key: &[u8]) -> io::Result<Arc<ServerConfig>> {
    let invalid = |problem: &dyn fmt::Display| {
        io::Error::new(io::ErrorKind::InvalidData, format!("the admin server cannot use its certificate: {problem}"))
    };

    // A parser's error may quote the key, even if the two arguments were swapped.
    let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(certificate).collect();
    let chain = chain.ok().filter(|chain| !chain.is_empty()).ok_or_else(|| invalid(&"it is not in PEM format"))?;
    let key = PrivateKeyDer::from_pem_slice(key).map_err(|_| invalid(&"its key is not in PEM format"))?;

    #[allow(deprecated, reason = "ring has no post-quantum key exchange, which docs/security.md says")]
    let builder = ServerConfig::builder_with_provider(Arc::new(ring::default_provider()));
    let builder = builder.with_protocol_versions(&[&TLS13]).expect("ring has TLS 1.3");

    builder.with_no_client_auth().with_single_cert(chain, key).map(Arc::new).map_err(|error| invalid(&error))
}

async fn accept(listener: tokio::net::TcpListener, service: &Arc<Service>, connections: &mut Vec<Connection>) {
    loop {
        let Ok((socket, _)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_PAUSE).await;
            continue;
        };

        connections.retain(|connection| !connection.task.is_finished());
        if connections.len() >= CONNECTIONS_MAX {
            let oldest = connections.iter().position(|connection| !connection.is_busy.load(Ordering::Relaxed));
            connections.remove(oldest.expect("there are more connections than permits")).task.abort();
        }

        let is_busy = Arc::new(AtomicBool::new(false));
        let task = tokio::spawn(Arc::clone(service).serve_socket(socket, Arc::clone(&is_busy)));
        connections.push(Connection { task, is_busy });

        // During a burst of connections, a request that has arrived must be served before its connection is evicted.
        tokio::task::yield_now().await;
    }
}

/// Closes the idle connections, and waits for the others, each of which closes after its response.
async fn drain(connections: Vec<Connection>) {
    let (busy, idle): (Vec<_>, Vec<_>) =
        connections.into_iter().partition(|connection| connection.is_busy.load(Ordering::Relaxed));

    for connection in idle {
        connection.task.abort();
    }
    for connection in busy {
        let _ = connection.task.await;
    }
}

impl Service {
    async fn serve_socket(self: Arc<Service>, socket: TcpStream, is_busy: Arc<AtomicBool>) {
        let _ = socket.set_nodelay(true);
        let Some(tls) = &self.tls else { return self.serve_stream(socket, &is_busy).await };

        let acceptor = TlsAcceptor::from(Arc::clone(&lock(&tls.0)));
        if let Ok(Ok(stream)) = timeout(HEAD_TIMEOUT, acceptor.accept(socket)).await {
            self.serve_stream(stream, &is_busy).await;
        }
    }

    async fn serve_stream(&self, stream: impl AsyncRead + AsyncWrite + Unpin, is_busy: &AtomicBool) {
        let respond = |request| async move {
            let mut response = encode(self.respond(request, is_busy).await);
            if self.requests.is_closed() {
                response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
            }
            Ok::<_, Infallible>(response)
        };

        let mut builder = http1::Builder::new();
        builder.timer(TokioTimer::new()).header_read_timeout(HEAD_TIMEOUT).max_buf_size(HEAD_BYTES_MAX);

        if let Err(error) = builder.serve_connection(TokioIo::new(stream), service_fn(respond)).await {
            tracing::debug!("a connection to the admin server has failed: {error}");
        }
    }

    async fn respond(&self, request: Request<Incoming>, is_busy: &AtomicBool) -> HttpResponse {
        let (head, body) = request.into_parts();
        let body = match timeout(BODY_TIMEOUT, Limited::new(body, BODY_BYTES_MAX).collect()).await {
            Ok(Ok(body)) => body.to_bytes(),
            Ok(Err(error)) if error.is::<LengthLimitError>() => {
                return HttpResponse::text(413, format_args!("a request can have at most {BODY_BYTES_MAX} bytes"));
            }
            _ => return HttpResponse::text(400, "the body of the request has not arrived in time or is invalid"),
        };

        let authorization = head.headers.get(header::AUTHORIZATION).and_then(|value| value.to_str().ok());
        let target = head.uri.path_and_query().map_or("/", |target| target.as_str());
        let request = HttpRequest::new(head.method.as_str(), target, &body);
        let request = request.with_authorization(authorization.unwrap_or_default());

        if matches!(request.route(), "livez" | "readyz") {
            return self.admin.respond(&self.cluster, request).await;
        }
        let Ok(_permit) = self.requests.try_acquire() else {
            return HttpResponse::text(503, "this node serves too many admin requests, and has ignored this request");
        };

        is_busy.store(true, Ordering::Relaxed);
        let response = self.admin.respond(&self.cluster, request).await;
        is_busy.store(false, Ordering::Relaxed);
        response
    }
}

fn encode(HttpResponse { status, content_type, body }: HttpResponse) -> Response<String> {
    let mut response = Response::new(body);
    *response.status_mut() = StatusCode::from_u16(status).expect("the handler's codes are valid");

    let headers = [
        (header::CONTENT_TYPE, content_type),
        (header::CACHE_CONTROL, "no-store"),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    ];
    response.headers_mut().extend(headers.map(|(name, value)| (name, HeaderValue::from_static(value))));
    response
}
