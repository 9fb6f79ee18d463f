//! Three openraft nodes in this process. openraft leaves the log and the network to its user: see `log` and `network`.

#![forbid(unsafe_code)]

mod load;
mod log;
mod machine;
mod network;

use openraft::{Config, EmptyNode, ServerState, SnapshotPolicy};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::net::TcpListener;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const NODES: usize = 3;

openraft::declare_raft_types!(Types: D = machine::Value, R = (), Node = EmptyNode);

type Raft = openraft::Raft<Types, machine::Counter>;
type Failure = Box<dyn std::error::Error + Send + Sync>;

fn main() -> Result<(), Failure> {
    let mut flags = pico_args::Arguments::from_env();
    let data_dir: PathBuf = flags.value_from_str("--data-dir")?;
    let groups = flags.value_from_str("--groups")?;
    let concurrencies: String = flags.value_from_str("--concurrency")?;
    let warmup = Duration::from_millis(flags.value_from_str("--warmup-ms")?);
    let duration = Duration::from_millis(flags.value_from_str("--duration-ms")?);

    tokio::runtime::Runtime::new()?.block_on(async {
        let applied = Arc::default();
        let leaders = elect(&start_nodes(&data_dir, groups, &applied).await?).await?;
        for concurrency in concurrencies.split(',') {
            let report = load::measure(&leaders, concurrency.parse()?, warmup, duration).await?;
            let applied = applied.swap(0, Ordering::Relaxed);
            if applied != report.acknowledged {
                return Err(format!("{applied} writes applied, but {} acknowledged", report.acknowledged).into());
            }
            println!("{report}");
        }
        // A clean shutdown would close links that tasks still use, and they would treat that as a failure.
        std::process::exit(0)
    })
}

/// Returns the replicas by node, then by group.
async fn start_nodes(data_dir: &Path, groups: usize, applied: &Arc<AtomicUsize>) -> Result<Vec<Arc<[Raft]>>, Failure> {
    let config = Arc::new(Config {
        heartbeat_interval: 2_000,
        heartbeat_min_interval: Some(2_000),
        election_timeout_min: 20_000,
        election_timeout_max: 40_000,
        snapshot_policy: SnapshotPolicy::Never,
        ..Config::default()
    });
    let mut listeners = Vec::new();
    for _ in 0..NODES {
        listeners.push(TcpListener::bind("127.0.0.1:0").await?);
    }
    let addresses = listeners.iter().map(TcpListener::local_addr).collect::<Result<Vec<_>, _>>()?;
    let mut nodes = Vec::new();
    for (node, listener) in listeners.into_iter().enumerate() {
        let writer = log::Writer::start(&data_dir.join(format!("node{node}")))?;
        let links = network::connect(&addresses).await?;
        let mut replicas = Vec::new();
        for group in 0..groups {
            let peers = network::Peers { group, links: links.clone() };
            let machine = machine::Counter(applied.clone());
            replicas.push(Raft::new(node as u64, config.clone(), peers, writer.log(group), machine).await?);
        }
        let replicas = Arc::<[Raft]>::from(replicas);
        tokio::spawn(network::serve(listener, replicas.clone()));
        nodes.push(replicas);
    }
    Ok(nodes)
}

/// Returns each group's leader. They are spread evenly over the nodes.
async fn elect(nodes: &[Arc<[Raft]>]) -> Result<Arc<[Raft]>, Failure> {
    let leaders: Arc<[Raft]> = (0..nodes[0].len()).map(|group| nodes[group % NODES][group].clone()).collect();
    let mut elections = tokio::task::JoinSet::new();
    for leader in leaders.iter() {
        let leader = leader.clone();
        elections.spawn(async move {
            leader.initialize((0..NODES as u64).collect::<BTreeSet<_>>()).await?;
            let wait = leader.wait(Some(Duration::from_secs(60)));
            wait.state(ServerState::Leader, "an election").await?;
            wait.applied_index_at_least(Some(1), "the leader's first entry").await?;
            Ok(())
        });
    }
    elections.join_all().await.into_iter().collect::<Result<(), Failure>>()?;
    Ok(leaders)
}
