//! One TCP connection from each node to each other node, shared by all groups. Queued messages are sent as one batch.
//!
//! There is no reconnection, because a broken loopback link within one process invalidates the run.

use crate::{Raft, Types};
use openraft::alias::{SnapshotOf, VoteOf};
use openraft::errors::{RPCError, ReplicationClosed, StreamingError};
use openraft::network::{RPCOption, RaftNetworkFactory, v2::RaftNetworkV2};
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse};
use openraft::raft::{VoteRequest, VoteResponse};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, oneshot};

const BATCH_MESSAGES_MAX: usize = 1024;
const BATCH_BYTES_MAX: usize = 64 << 20;
const LINK_WORKS: &str = "links last as long as the run";

type CallId = u64;

#[derive(Serialize, Deserialize)]
enum Request {
    Append(AppendEntriesRequest<Types>),
    Vote(VoteRequest<Types>),
}

#[derive(Serialize, Deserialize)]
enum Response {
    Append(AppendEntriesResponse<Types>),
    Vote(VoteResponse<Types>),
}

/// The client side of a connection.
pub(crate) struct Link {
    requests: mpsc::UnboundedSender<(CallId, usize, Request)>,
    next_call: AtomicU64,
    waiting: Mutex<HashMap<CallId, oneshot::Sender<Response>>>,
}

/// Returns a link for each address.
pub(crate) async fn connect(addresses: &[SocketAddr]) -> io::Result<Vec<Arc<Link>>> {
    let mut links = Vec::new();
    for address in addresses {
        let (incoming, requests) = split(TcpStream::connect(address).await?)?;
        let link = Arc::new(Link { requests, next_call: AtomicU64::new(0), waiting: Mutex::default() });
        links.push(link.clone());
        tokio::spawn(receive(incoming, move |(call, response): (CallId, Response)| {
            let caller = link.waiting.lock().expect(LINK_WORKS).remove(&call);
            // openraft may have stopped waiting.
            let _ = caller.expect("one response for each call").send(response);
        }));
    }
    Ok(links)
}

/// Serves the requests to one node's replicas.
pub(crate) async fn serve(listener: TcpListener, replicas: Arc<[Raft]>) {
    loop {
        let (incoming, responses) = listener.accept().await.and_then(|(stream, _)| split(stream)).expect(LINK_WORKS);
        let replicas = replicas.clone();
        tokio::spawn(receive(incoming, move |(call, group, request): (CallId, usize, Request)| {
            let (replica, responses) = (replicas[group].clone(), responses.clone());
            tokio::spawn(async move { responses.send((call, handle(&replica, request).await)).expect(LINK_WORKS) });
        }));
    }
}

async fn handle(replica: &Raft, request: Request) -> Response {
    let response = match request {
        Request::Append(append) => replica.append_entries(append).await.map(Response::Append),
        Request::Vote(vote) => replica.vote(vote).await.map(Response::Vote),
    };
    response.expect("no replica stops during a run")
}

fn split<T: Serialize + Send + 'static>(stream: TcpStream) -> io::Result<(OwnedReadHalf, mpsc::UnboundedSender<T>)> {
    stream.set_nodelay(true)?;
    let (incoming, outgoing) = stream.into_split();
    let (sender, queue) = mpsc::unbounded_channel();
    tokio::spawn(send(outgoing, queue));
    Ok((incoming, sender))
}

async fn send<T: Serialize>(mut socket: OwnedWriteHalf, mut queue: mpsc::UnboundedReceiver<T>) {
    let mut frame = Vec::new();
    while let Some(first) = queue.recv().await {
        // tokio runs a woken task next. Yield, so that the other groups can add their messages to the batch.
        tokio::task::yield_now().await;
        let rest = std::iter::from_fn(|| queue.try_recv().ok());
        let batch: Vec<T> = std::iter::once(first).chain(rest).take(BATCH_MESSAGES_MAX).collect();
        frame.resize(4, 0);
        postcard::to_io(&batch, &mut frame).expect("a vector takes any message");
        let size = frame.len() as u32 - 4;
        frame[..4].copy_from_slice(&size.to_le_bytes());
        socket.write_all(&frame).await.expect(LINK_WORKS);
    }
}

async fn receive<T: DeserializeOwned>(socket: OwnedReadHalf, mut deliver: impl FnMut(T)) {
    let mut socket = BufReader::with_capacity(256 << 10, socket);
    let mut frame = Vec::new();
    loop {
        let size = socket.read_u32_le().await.expect(LINK_WORKS) as usize;
        assert!(size <= BATCH_BYTES_MAX, "a frame of {size} bytes");
        frame.resize(size, 0);
        socket.read_exact(&mut frame).await.expect(LINK_WORKS);
        postcard::from_bytes::<Vec<T>>(&frame).expect("`send` wrote it").into_iter().for_each(&mut deliver);
    }
}

/// One replica's links to all nodes.
pub(crate) struct Peers {
    pub(crate) group: usize,
    pub(crate) links: Vec<Arc<Link>>,
}

impl RaftNetworkFactory<Types> for Peers {
    type Network = Peer;

    async fn new_client(&mut self, node: u64, _: &openraft::EmptyNode) -> Peer {
        Peer { group: self.group, link: self.links[node as usize].clone() }
    }
}

pub(crate) struct Peer {
    group: usize,
    link: Arc<Link>,
}

impl Peer {
    async fn call(&self, request: Request) -> Response {
        let call = self.link.next_call.fetch_add(1, Ordering::Relaxed);
        let (sender, response) = oneshot::channel();
        self.link.waiting.lock().expect(LINK_WORKS).insert(call, sender);
        self.link.requests.send((call, self.group, request)).expect(LINK_WORKS);
        response.await.expect(LINK_WORKS)
    }
}

impl RaftNetworkV2<Types> for Peer {
    type SnapshotData = ();

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        _: RPCOption,
    ) -> Result<AppendEntriesResponse<Types>, RPCError<Types>> {
        match self.call(Request::Append(request)).await {
            Response::Append(response) => Ok(response),
            Response::Vote(_) => unreachable!("a response is of its request's kind"),
        }
    }

    async fn vote(
        &mut self,
        request: VoteRequest<Types>,
        _: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        match self.call(Request::Vote(request)).await {
            Response::Vote(response) => Ok(response),
            Response::Append(_) => unreachable!("a response is of its request's kind"),
        }
    }

    async fn full_snapshot(
        &mut self,
        _: VoteOf<Types>,
        _: SnapshotOf<Types, ()>,
        _: impl Future<Output = ReplicationClosed> + Send + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        unreachable!("no log is ever purged")
    }
}
