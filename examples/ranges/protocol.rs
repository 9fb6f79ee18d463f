//! The text protocol. A request is one line, and its reply is one line that starts with `ok`, `error` or `unknown`. The last means
//! that the request may have taken effect, or still may.
//!
//! | Request | Reply after `ok` |
//! |---|---|
//! | `put KEY VALUE`, `append KEY VALUE`, `delete KEY` | Nothing |
//! | `get KEY` | The value |
//! | `scan [KEY] COUNT` | Up to `COUNT` pairs from `KEY` on, as `KEY=VALUE`, separated by tabs |
//! | `split KEY` | The range of the new partition, which starts at the key |
//! | `merge KEY` | The range of the key's partition, after it has absorbed its right neighbour |
//! | `create NODE ADDRESS ..` | The identity of the new cluster, which has the listed nodes |
//! | `add NODE ADDRESS`, `remove NODE` | Nothing |
//! | `backup`, `restore` | Nothing. They write the file `backup` in the node's directory, or load it into a new cluster |
//! | `status` | `settled`, `moving` or `degraded`, the number of partitions, and `NODE:REPLICAS` for each node. If it is `degraded`, the nodes that are silent or lack data follow in parentheses |
//!
//! Spaces and tabs separate the words. A value is the rest of the line without the spaces around it, and may be empty.

use crate::shared::SharedCluster;
use crate::store::{KEY_BYTES_MAX, command, decode_pairs};
use raftyard_cluster::{Cluster, Descriptor, NodeSpec, NodeStatus, OperationError, RequestError};
use raftyard_node::{Bytes, NodeId};
use std::error::Error;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::Path;

const LINE_BYTES_MAX: u64 = 1 << 20;
const USAGE: &str = "the requests are: put KEY VALUE, append KEY VALUE, delete KEY, get KEY, scan [KEY] COUNT, split KEY, merge KEY, \
                     create NODE ADDRESS .., add NODE ADDRESS, remove NODE, backup, restore, status";

/// Serves each client on its own thread, until the process exits.
pub fn serve_all(cluster: &SharedCluster, backup_file: &Path, listener: &TcpListener) {
    std::thread::scope(|scope| {
        for stream in listener.incoming().flatten() {
            scope.spawn(move || serve(cluster, backup_file, &stream));
        }
    });
}

/// Serves one connection until the client closes it.
pub fn serve(cluster: &SharedCluster, backup_file: &Path, mut stream: &TcpStream) -> io::Result<()> {
    let (mut reader, mut line) = (BufReader::new(stream), Vec::new());
    while reader.by_ref().take(LINE_BYTES_MAX).read_until(b'\n', &mut line)? > 0 {
        let result = if line.ends_with(b"\n") {
            str::from_utf8(&line)
                .map_err(Into::into)
                .and_then(|line| execute(&*cluster.get()?, backup_file, line.trim_ascii()))
        } else {
            // The line is too long, or the client has closed the connection in the middle of it.
            reader.skip_until(b'\n')?;
            Err(format!("a request must end with a line break within {LINE_BYTES_MAX} bytes").into())
        };
        let reply = match result {
            Ok(text) => format!("ok {text}"),
            Err(error) if is_unknown(&*error) => format!("unknown {error}"),
            Err(error) => format!("error {error}"),
        };
        stream.write_all(format!("{}\n", reply.trim_ascii_end()).as_bytes())?;
        line.clear();
    }
    Ok(())
}

fn is_unknown(error: &(dyn Error + 'static)) -> bool {
    matches!(error.downcast_ref(), Some(RequestError::Unknown(_)))
        || matches!(
            error.downcast_ref(),
            Some(OperationError::InProgress | OperationError::Request(RequestError::Unknown(_)))
        )
}

fn execute(cluster: &Cluster, backup_file: &Path, line: &str) -> Result<String, Box<dyn Error>> {
    let word =
        |text| str::split_once(text, [' ', '\t']).map_or((text, ""), |(word, rest)| (word, rest.trim_ascii_start()));
    let (verb, rest) = word(line);
    let (key, value) = word(rest);
    if key.len() > KEY_BYTES_MAX {
        return Err(format!("a key can have at most {KEY_BYTES_MAX} bytes").into());
    }
    let count =
        |text: &str| text.parse::<u32>().map_err(|_| format!("the count must be a number from 0 to {}", u32::MAX));
    let write = |kind: u8| -> Result<String, Box<dyn Error>> {
        if key.contains('=') || value.contains('\t') {
            return Err(
                "a key cannot contain = and a value cannot contain a tab, because scans use them as separators".into(),
            );
        }
        let problem = cluster.propose_exactly_once(key.to_owned(), [&[kind], value.as_bytes()].concat()).wait()?;
        if problem.is_empty() { Ok(String::new()) } else { Err(text(&problem).into()) }
    };
    let route = |key: &[u8]| cluster.route(key).ok_or("this node does not know the partition yet; try again");
    match (verb.to_ascii_lowercase().as_str(), key.is_empty(), value.is_empty()) {
        ("put", false, _) => write(command::PUT),
        ("append", false, _) => write(command::APPEND),
        ("delete", false, true) => write(command::DELETE),
        ("get", false, true) => {
            let found = decode_pairs(cluster.read(key.to_owned(), "").wait()?)?.pop();
            Ok(text(&found.ok_or("the key does not exist")?.1))
        }
        ("scan", false, true) => scan(cluster, Bytes::new(), count(key)?),
        ("scan", false, false) => scan(cluster, key.to_owned().into(), count(value)?),
        ("split", false, true) => {
            // The status brings this node's routes up to date with the operations that other nodes have reported to the catalog.
            cluster.status().wait()?;
            Ok(cluster.split(&route(key.as_bytes())?, key.to_owned()).wait()?.1.range().to_string())
        }
        ("merge", false, true) => {
            cluster.status().wait()?;
            let left: Descriptor = route(key.as_bytes())?;
            let right = route(left.range().end.as_ref().ok_or("the key's partition has no right neighbour")?)?;
            Ok(cluster.merge(&left, &right).wait()?.range().to_string())
        }
        ("create", false, false) => {
            let words: Vec<&str> = rest.split_ascii_whitespace().collect();
            let nodes = words.chunks(2).map(|pair| node_spec(pair[0], pair.get(1).unwrap_or(&"")));
            Ok(cluster.create(nodes.collect::<Result<Vec<_>, _>>()?).wait()?.to_string())
        }
        ("add", false, false) => Ok(cluster.add_node(node_spec(key, value)?).wait().map(|()| String::new())?),
        ("remove", false, true) => Ok(cluster.remove_node(node_id(key)?).wait().map(|()| String::new())?),
        ("backup", true, true) => Ok(cluster.backup(backup_file).wait().map(|_| String::new())?),
        ("restore", true, true) => Ok(cluster.restore(backup_file).wait().map(|_| String::new())?),
        ("status", true, true) => status(cluster),
        _ => Err(USAGE.into()),
    }
}

fn node_id(text: &str) -> Result<NodeId, &'static str> {
    text.parse().map(NodeId).map_err(|_| "a node's id must be a positive number")
}

fn node_spec(id: &str, address: &str) -> Result<NodeSpec, &'static str> {
    Ok(NodeSpec::at(node_id(id)?, address.parse().map_err(|_| "an address must look like 127.0.0.1:7000")?))
}

/// Returns `KEY=VALUE` for up to `count` pairs in order, separated by tabs. Each partition is read at a separate moment.
fn scan(cluster: &Cluster, mut from: Bytes, count: u32) -> Result<String, Box<dyn Error>> {
    let mut found = Vec::new();
    while let missing @ 1.. = count - found.len() as u32 {
        let mut pairs = decode_pairs(cluster.read(from, missing.to_le_bytes().to_vec()).wait()?)?;
        from = pairs.pop().unwrap_or_default().0;
        found.extend(pairs.iter().map(|(key, value)| format!("{}={}", text(key), text(value))));
        if from.is_empty() {
            break;
        }
    }
    Ok(found.join("\t"))
}

fn status(cluster: &Cluster) -> Result<String, Box<dyn Error>> {
    let status = cluster.status().wait()?;
    let replicas =
        |node| status.partitions.iter().filter(|partition| partition.members.member_on(node).is_some()).count();
    let nodes: Vec<_> =
        status.nodes.iter().map(|node| format!("{}:{}", node.spec.id, replicas(node.spec.id))).collect();
    let summary = format!("{} {}", status.partitions.len(), nodes.join(" "));
    let problems: Vec<_> = status.nodes.iter().filter_map(problem).collect();
    Ok(match status.is_settled {
        _ if !problems.is_empty() => format!("degraded {summary} ({})", problems.join("; ")),
        true => format!("settled {summary}"),
        false => format!("moving {summary}"),
    })
}

fn problem(node: &NodeStatus) -> Option<String> {
    match node.replicas_missing {
        _ if !node.is_alive => Some(format!("node {} is silent", node.spec.id)),
        0 => node.problem.as_ref().map(|problem| format!("node {}: {problem}", node.spec.id)),
        missing => Some(format!("node {} lacks {missing} of its replicas", node.spec.id)),
    }
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// A connection to one node.
#[derive(Debug)]
pub struct Client(BufReader<TcpStream>);

impl Client {
    /// Connects to a node's client address.
    pub fn connect(address: SocketAddr) -> io::Result<Client> {
        Ok(Client(BufReader::new(TcpStream::connect(address)?)))
    }

    /// Sends a request, and returns its whole reply.
    pub fn send(&mut self, request: &str) -> io::Result<String> {
        self.0.get_mut().write_all(format!("{request}\n").as_bytes())?;
        let mut reply = String::new();
        self.0.read_line(&mut reply)?;
        reply.strip_suffix('\n').map(str::to_owned).ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
    }

    /// Sends a request, and returns the text after `ok`.
    pub fn call(&mut self, request: &str) -> io::Result<String> {
        let reply = self.send(request)?;
        reply.strip_prefix("ok").map(|text| text.trim_start().to_owned()).ok_or_else(|| io::Error::other(reply.clone()))
    }
}
