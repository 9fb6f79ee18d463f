//! A replicated key-value service over HTTP, built on tokio. Its request handlers await proposals and reads.
//! Each node runs as a separate process:
//!
//! ```sh
//! for node in 1 2 3; do cargo run --example service -- $node & done
//! curl --request PUT 127.0.0.1:8001/color/red
//! curl 127.0.0.1:8002/color
//! ```

use raftyard::errors::{CreateGroupError, ForwardError, ProposeError};
use raftyard::{Bytes, Commands, Configuration, GroupConfig, GroupHandle, GroupId, Member, Node, NodeId, ReadMode};
use raftyard::{ReplicaId, Responses, StateMachine};
use std::collections::HashMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::process::ExitCode;
use std::time::{Duration, Instant};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

/// How long a request is retried. This leaves time for an election if a majority of the nodes is running.
const RETRY_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_DELAY: Duration = Duration::from_millis(20);
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(5);
const REQUEST_BYTES_MAX: u64 = 16 << 10;

#[derive(Default)]
struct Values(HashMap<String, String>);

impl StateMachine for Values {
    /// A command has the form `KEY/VALUE`.
    fn apply(&mut self, commands: Commands<'_>, _: &mut Responses) {
        for command in commands {
            let text = String::from_utf8_lossy(command.data);
            let (key, value) = text.split_once('/').unwrap_or((&text, ""));
            self.0.insert(key.to_owned(), value.to_owned());
        }
    }

    fn read(&mut self, key: &Bytes) -> Bytes {
        self.0.get(&*String::from_utf8_lossy(key)).cloned().unwrap_or_default().into()
    }
}

/// Any node can serve a read from its own replica.
async fn get(group: &GroupHandle, key: &str) -> String {
    let started = Instant::now();
    loop {
        match group.read(ReadMode::Follower, key.to_owned()).await {
            Ok(answer) => return http("200 OK", &String::from_utf8_lossy(&answer.response)),
            Err(error) if error.is_retryable() && started.elapsed() < RETRY_TIMEOUT => sleep(RETRY_DELAY).await,
            Err(error) => return http("503 Service Unavailable", &error.to_string()),
        }
    }
}

/// Any node can accept a write, because it forwards the command to the leader.
async fn put(group: &GroupHandle, pair: &str) -> String {
    let started = Instant::now();
    loop {
        match group.propose_on_leader(pair.to_owned()).await {
            Ok(_) => return http("200 OK", ""),
            // For example, there is no leader yet, or a queue is full. This attempt will never be applied.
            Err(error) if error.is_retryable() && started.elapsed() < RETRY_TIMEOUT => {
                sleep(error.retry_after().unwrap_or(RETRY_DELAY)).await;
            }
            // The command may have been applied. A retry could overwrite another client's newer value, so let the
            // client decide.
            Err(error @ (ForwardError::NoReply(_) | ForwardError::Failed { error: ProposeError::Unknown(_), .. })) => {
                return http("504 Gateway Timeout", &error.to_string());
            }
            Err(error) => return http("503 Service Unavailable", &error.to_string()),
        }
    }
}

fn http(status: &str, body: &str) -> String {
    format!("HTTP/1.1 {status}\r\nContent-Length: {}\r\nConnection: close\r\n\r\n{body}", body.len())
}

async fn serve(mut stream: TcpStream, group: GroupHandle) -> std::io::Result<()> {
    let (reader, mut writer) = stream.split();
    let mut lines = BufReader::new(reader.take(REQUEST_BYTES_MAX)).lines();
    let request = lines.next_line().await?.unwrap_or_default();
    while lines.next_line().await?.is_some_and(|header| !header.is_empty()) {}
    let response = match request.split([' ', '/']).collect::<Vec<_>>()[..] {
        ["GET", "", key, "HTTP", _] => get(&group, key).await,
        ["PUT", "", key, value, "HTTP", _] => put(&group, &format!("{key}/{value}")).await,
        _ => http("400 Bad Request", "expected GET /key or PUT /key/value\n"),
    };
    writer.write_all(response.as_bytes()).await
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    run().await.inspect_err(|error| eprintln!("error: {error}")).map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS)
}

async fn run() -> Result<(), Box<dyn std::error::Error>> {
    let mut arguments = std::env::args().skip(1);
    let node: u16 = arguments.next().ok_or("usage: service NODE [BASE_PORT], where NODE is 1, 2 or 3")?.parse()?;
    let port: u16 = arguments.next().map_or(Ok(8000), |port| port.parse())?;

    let peers =
        (1..=3_u16).map(|peer| (NodeId(peer.into()), SocketAddr::from((Ipv4Addr::LOCALHOST, port + 10 + peer))));
    let (id, listen) = (NodeId(node.into()), (Ipv4Addr::LOCALHOST, port + 10 + node).into());
    let builder = Node::builder(id, format!("data/service-{node}")).listen(listen).peers(peers);
    // `open` blocks until the log is recovered. That is harmless here, because no other task is running yet.
    let node = builder.open(|_group| Values::default())?;

    let members = [1, 2, 3].map(|member| Member { replica: ReplicaId(member), node: NodeId(member) });
    let configuration = Configuration::new(members.to_vec())?;
    match node.create_group(GroupConfig { group: GroupId(1), configuration, preferred_leader: None }).await {
        Ok(()) | Err(CreateGroupError::Exists(_)) => {}
        Err(error) => return Err(error.into()),
    }

    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port + id.0 as u16)).await?;
    let mut requests = JoinSet::new();
    let mut interrupted = std::pin::pin!(tokio::signal::ctrl_c());
    let mut terminated = signal(SignalKind::terminate())?;
    loop {
        tokio::select! {
            accepted = listener.accept() => {
                requests.spawn(serve(accepted?.0, node.group(GroupId(1))));
            }
            Some(_) = requests.join_next() => {}
            _ = &mut interrupted => break,
            _ = terminated.recv() => break,
        }
    }

    // Finish the requests in flight.
    drop(listener);
    let _ = timeout(RETRY_TIMEOUT, async { while requests.join_next().await.is_some() {} }).await;

    // Spare the other nodes an election. Unlike `shutdown_gracefully`, these two calls do not block.
    node.hand_over(HANDOVER_TIMEOUT).await;
    node.begin_shutdown().await?;
    Ok(())
}
