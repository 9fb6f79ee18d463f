//! The gRPC services, which run in the beacon's own server or in the application's server.
//!
//! The members' service is available under the names of both Go packages that use this protocol. A vote request that cannot be
//! decoded gets a normal denial, because the Go package treats an error as a member that is down.

use super::callers::{CallKind, Origin};
use super::config::BeaconConfig;
use super::mailbox::Mailbox;
use super::operator::{OperatorEndpoint, WatchedStamp};
use super::watch_body::WatchBody;
use super::wire::operator::operator_server::OperatorServer;
use super::wire::raft::raft_server::{Raft, RaftServer};
use super::wire::raft::{HBeat, HBeatReturn, ReqVote, ReqVoteReturn};
use bytes::Bytes;
use http_body_util::Full;
use std::convert::Infallible;
use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll};
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::codegen::http::{self, Uri, header::CONTENT_TYPE, uri::PathAndQuery};
use tonic::server::NamedService;
use tonic::{Request, Response, Status};

/// Allowance for the parts of a message other than the configuration.
const MESSAGE_OVERHEAD_BYTES: usize = 64 << 10;
/// Maximum size of a received message. It is independent of this member's own limit for publishing.
const MESSAGE_BYTES_MAX: usize = BeaconConfig::CONFIGURATION_BYTES_MAX + MESSAGE_OVERHEAD_BYTES;

const OPERATOR: &str = "/raftyard.beacon.Operator/";
const WATCH: &str = "/raftyard.beacon.Operator/Watch";
const RAFT: &str = "/raft.Raft/";
const TWIN: &str = "/rafts.Raft/";
const VOTE: &str = "/raft.Raft/requestVote";

/// An empty gRPC message frame: uncompressed, with length zero.
const EMPTY_MESSAGE: Bytes = Bytes::from_static(&[0; 5]);

/// All gRPC services of a beacon in one service, which routes each request by its path.
#[derive(Clone, Debug)]
pub struct BeaconService {
    raft: RaftServer<RaftEndpoint>,
    operator: OperatorServer<OperatorEndpoint>,
}

impl BeaconService {
    pub(super) fn new(mailbox: &Mailbox) -> BeaconService {
        let (raft, operator) = (RaftEndpoint(mailbox.clone()), OperatorEndpoint(mailbox.clone()));
        BeaconService {
            raft: RaftServer::new(raft).max_decoding_message_size(MESSAGE_BYTES_MAX),
            operator: OperatorServer::new(operator).max_decoding_message_size(MESSAGE_BYTES_MAX),
        }
    }

    fn answer(&mut self, mut request: http::Request<Body>) -> ResponseFuture {
        if request.uri().path().starts_with(OPERATOR) {
            let answer = self.operator.call(request);
            return Box::pin(async move { Ok(with_configuration(answer.await?)) });
        }
        if let Some(method) = request.uri().path().strip_prefix(TWIN) {
            // If the result is not a valid path, the request is left unchanged and fails as an unknown method.
            if let Ok(path) = format!("{RAFT}{method}").parse::<PathAndQuery>() {
                *request.uri_mut() = Uri::from(path);
            }
        }
        if request.uri().path() != VOTE {
            return self.raft.call(request);
        }
        let mut raft = self.raft.clone();
        Box::pin(async move {
            let answer = raft.call(request).await?;
            // Only a failed call has its status in the headers instead of the trailers.
            if answer.headers().contains_key(Status::GRPC_STATUS) { raft.call(empty_vote()).await } else { Ok(answer) }
        })
    }
}

/// Replaces the body of a watch response with a body that streams the configuration.
fn with_configuration(mut answer: http::Response<Body>) -> http::Response<Body> {
    let Some(WatchedStamp(history, stamp)) = answer.extensions_mut().remove() else { return answer };
    match WatchBody::new(history, stamp) {
        Some(body) => answer.map(|_| Body::new(body)),
        None => Status::aborted("the configuration was replaced during the request; try again").into_http(),
    }
}

/// Classifies a call. The class determines which connections are evicted when there are too many.
fn call_kind(path: &str) -> CallKind {
    match path {
        WATCH => CallKind::Watch,
        path if path.starts_with(RAFT) || path.starts_with(TWIN) => CallKind::Member,
        _ => CallKind::Other,
    }
}

type ResponseFuture = Pin<Box<dyn Future<Output = Result<http::Response<Body>, Infallible>> + Send>>;

impl Service<http::Request<Body>> for BeaconService {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = ResponseFuture;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> ResponseFuture {
        // Calls through the application's server have no `Origin`, because that server manages its own connections.
        let caller = request.extensions().get::<Origin>().map(|origin| &origin.caller);
        let Some(call) = caller.map(|caller| caller.start_call(call_kind(request.uri().path()))) else {
            return self.answer(request);
        };
        let answer = self.answer(request);
        Box::pin(async move {
            let answer = answer.await;
            drop(call);
            answer
        })
    }
}

/// The substitute for a vote request that cannot be decoded. It names no candidate, so the protocol denies it.
fn empty_vote() -> http::Request<Body> {
    http::Request::post(VOTE)
        .header(CONTENT_TYPE, "application/grpc")
        .body(Body::new(Full::new(EMPTY_MESSAGE)))
        .expect("the request is constant")
}

macro_rules! named {
    ($name:ident, $path:literal, $what:literal) => {
        #[doc = $what]
        #[derive(Clone, Debug)]
        pub struct $name(BeaconService);

        impl NamedService for $name {
            const NAME: &'static str = $path;
        }

        impl Service<http::Request<Body>> for $name {
            type Response = http::Response<Body>;
            type Error = Infallible;
            type Future = ResponseFuture;

            fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
                self.0.poll_ready(context)
            }

            fn call(&mut self, request: http::Request<Body>) -> ResponseFuture {
                self.0.call(request)
            }
        }
    };
}

named!(RaftService, "raft.Raft", "The `raft.Raft` service that members use to call each other, for a `tonic` router.");
named!(
    RaftsService,
    "rafts.Raft",
    "The same service as [`RaftService`] under the name `rafts.Raft`, for a `tonic` router."
);
named!(
    OperatorService,
    "raftyard.beacon.Operator",
    "The service that [`Client`](super::Client) and the `raftyard beacon` commands call, for a `tonic` router."
);

/// A beacon's gRPC services, which you can add to your own server.
#[derive(Clone, Debug)]
pub struct Services {
    /// The `raft.Raft` service that members use to call each other.
    pub raft: RaftService,
    /// The same service under the name `rafts.Raft`. You must add this service if any member calls the others under
    /// that name.
    pub rafts: RaftsService,
    /// The service for [`Client`](super::Client) and the command-line tools.
    pub operator: OperatorService,
    /// All three services combined, for a server that serves nothing else.
    pub all: BeaconService,
}

impl From<BeaconService> for Services {
    fn from(all: BeaconService) -> Services {
        Services {
            raft: RaftService(all.clone()),
            rafts: RaftsService(all.clone()),
            operator: OperatorService(all.clone()),
            all,
        }
    }
}

/// Forwards the members' messages to the beacon's thread.
#[derive(Clone, Debug)]
struct RaftEndpoint(Mailbox);

#[tonic::async_trait]
impl Raft for RaftEndpoint {
    async fn heartbeat(&self, request: Request<HBeat>) -> Result<Response<HBeatReturn>, Status> {
        match self.0.heartbeat(request.into_inner()).await {
            Some(Ok(answer)) => Ok(Response::new(answer)),
            Some(Err(error)) => Err(Status::invalid_argument(error.to_string())),
            None => Err(Status::unavailable("the beacon has stopped")),
        }
    }

    async fn request_vote(&self, request: Request<ReqVote>) -> Result<Response<ReqVoteReturn>, Status> {
        let answer = self.0.vote(request.into_inner()).await;
        // A stopped beacon denies every vote.
        let rejection = || ReqVoteReturn { term: self.0.status.borrow().term.get(), vote_granted: false, store: 0 };
        Ok(Response::new(answer.unwrap_or_else(rejection)))
    }
}
