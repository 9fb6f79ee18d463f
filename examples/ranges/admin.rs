//! Serves Raftyard's admin handler over HTTP. The handler provides the status page, the metrics and all commands for operators.

use crate::shared::SharedCluster;
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use hyper::{Request, Response, header, service::service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use raftyard_cluster::admin::{Admin, BODY_BYTES_MAX, HttpRequest};
use std::io;
use std::net::TcpListener;
use std::time::Duration;

/// The pause after a failed `accept`, for example when the process has run out of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Serves until the process exits.
pub fn serve(listener: TcpListener, admin: &Admin, cluster: &SharedCluster) -> io::Result<()> {
    listener.set_nonblocking(true)?;
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        let listener = tokio::net::TcpListener::from_std(listener)?;
        loop {
            let Ok((socket, _)) = listener.accept().await else {
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            };
            let _ = socket.set_nodelay(true);

            let admin = admin.clone();
            let cluster = cluster.clone();
            let service = service_fn(move |request| respond(admin.clone(), cluster.clone(), request));
            let mut server = hyper::server::conn::http1::Builder::new();
            tokio::spawn(server.timer(TokioTimer::new()).serve_connection(TokioIo::new(socket), service));
        }
    })
}

async fn respond(
    admin: Admin,
    cluster: SharedCluster,
    request: Request<Incoming>,
) -> hyper::http::Result<Response<String>> {
    let (head, body) = request.into_parts();
    let Ok(body) = Limited::new(body, BODY_BYTES_MAX).collect().await.map(|body| body.to_bytes()) else {
        let text = format!("a request can have at most {BODY_BYTES_MAX} bytes\n");
        return Response::builder().status(413).header(header::CONTENT_TYPE, "text/plain").body(text);
    };
    let cluster = match cluster.get() {
        Ok(cluster) => cluster,
        Err(reason) => return Response::builder().status(503).body(format!("{reason}\n")),
    };

    let authorization = head.headers.get(header::AUTHORIZATION).and_then(|value| value.to_str().ok());
    let target = head.uri.path_and_query().map_or("/", |target| target.as_str());
    let request = HttpRequest::new(head.method.as_str(), target, &body);
    let response = admin.respond(&cluster, request.with_authorization(authorization.unwrap_or_default())).await;
    Response::builder().status(response.status).header(header::CONTENT_TYPE, response.content_type).body(response.body)
}
