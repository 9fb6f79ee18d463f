//! Starts three nodes as separate processes, fills the database, adds a fourth node, and scans all keys.

use raftyard_ranges_example::ports::reserve_addresses;
use raftyard_ranges_example::protocol::Client;
use std::error::Error;
use std::io::{self, BufRead, BufReader};
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

const KEYS: usize = 4000;
const WRITERS: usize = 16;
const VALUE_BYTES: usize = 250;
/// Far below a realistic size, so that a small database has many partitions.
const SPLIT_BYTES: usize = 128 << 10;
const TIMEOUT: Duration = Duration::from_secs(120);

/// A node's process, which is killed when this is dropped.
struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

pub(crate) fn run() -> Result<(), Box<dyn Error>> {
    // The system's temporary directory is often in memory, where a log would not be durable.
    let root = tempfile::Builder::new().prefix("ranges-demo-").tempdir_in(".")?;
    let (addresses, _reservations) = reserve_addresses(8)?;
    let (peers, clients) = addresses.split_at(4);
    let start = |index: usize| start_node(root.path(), index, peers, clients[index]);
    let mut processes = (0..3).map(start).collect::<Result<Vec<_>, _>>()?;
    let mut client = Client::connect(clients[0])?;
    client.call(&format!("create 1 {} 2 {} 3 {}", peers[0], peers[1], peers[2]))?;
    wait_until(&mut client, "The cluster has started", |_, _| true)?;

    println!("Writing {KEYS} keys through all nodes");
    let write = |writer: usize| {
        let mut client = Client::connect(clients[writer % 3])?;
        (writer..KEYS).step_by(WRITERS).try_for_each(|key| client.call(&format!("put {}", pair(key, ' '))).map(drop))
    };
    std::thread::scope(|scope| {
        let writers: Vec<_> = (0..WRITERS).map(|writer| scope.spawn(move || write(writer))).collect();
        writers.into_iter().try_for_each(|writer| writer.join().expect("a writer returns its errors"))
    })?;
    wait_until(&mut client, "The partitions have split", |partitions, _| {
        partitions >= KEYS * VALUE_BYTES / SPLIT_BYTES
    })?;

    println!("Adding node 4");
    processes.push(start(3)?);
    client.call(&format!("add 4 {}", peers[3]))?;
    wait_until(&mut client, "Node 4 has its share", |partitions, replicas| {
        replicas.get(3).is_some_and(|own| *own >= partitions / 2)
    })?;

    let scanned = Client::connect(clients[3])?.call(&format!("scan key {}", KEYS + 1))?;
    if !scanned.split('\t').eq((0..KEYS).map(|key| pair(key, '='))) {
        return Err("the scan has not returned the written pairs".into());
    }
    println!("A scan through node 4 has returned all {KEYS} keys in order");
    Ok(())
}

fn pair(key: usize, separator: char) -> String {
    format!("key{key:05}{separator}{key:0VALUE_BYTES$}")
}

fn start_node(root: &Path, index: usize, peers: &[SocketAddr], clients: SocketAddr) -> io::Result<Process> {
    let id = index + 1;
    let arguments = format!(
        "node --id {id} --listen {} --clients {clients} --join {} --split-bytes {SPLIT_BYTES}",
        peers[index], peers[0]
    );
    let log = root.join(format!("node-{id}.log"));
    let mut command = Command::new(std::env::current_exe()?);
    command.args(arguments.split(' ')).arg("--exit-with-parent").arg("--dir").arg(root.join(id.to_string()));
    let mut process =
        Process(command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(std::fs::File::create(&log)?).spawn()?);
    match process.0.stdout.take().and_then(|output| BufReader::new(output).lines().next()) {
        Some(line) => println!("  {}", line?),
        None => {
            return Err(io::Error::other(format!(
                "node {id} has not started: {}",
                std::fs::read_to_string(log)?.trim()
            )));
        }
    }
    Ok(process)
}

/// Prints the status whenever it changes, until the cluster is settled and `holds` for its partitions and its replicas per node.
fn wait_until(client: &mut Client, goal: &str, holds: impl Fn(usize, &[usize]) -> bool) -> Result<(), Box<dyn Error>> {
    let (start, mut shown) = (Instant::now(), Vec::new());
    while start.elapsed() < TIMEOUT {
        let status = client.call("status")?;
        let numbers = status
            .split(' ')
            .skip(1)
            .take_while(|word| !word.starts_with('('))
            .map(|word| word.rsplit(':').next().unwrap_or(word).parse())
            .collect::<Result<Vec<usize>, _>>()?;
        if numbers != shown {
            println!("  partitions: {:2}   replicas per node: {:?}", numbers[0], &numbers[1..]);
            shown = numbers;
        }
        if status.starts_with("settled") && holds(shown[0], &shown[1..]) {
            println!("{goal}");
            return Ok(());
        }
        std::thread::sleep(Duration::from_millis(200));
    }
    Err(format!("not within {TIMEOUT:?}: {goal}").into())
}
