//! The command that rebuilds a cluster. Only real nodes have logs that it can read.

use crate::{config, identity, join_config, spec};
use raftyard_cluster::recovery::{CommandOutput, run_command};
use raftyard_cluster::testing::MemoryStore;
use raftyard_cluster::{Cluster, ClusterConfig};
use raftyard_node::{Node, NodeId};
use serde_json::{Value, json};
use tempfile::TempDir;

struct Host {
    directory: TempDir,
    drive: TempDir,
    store: MemoryStore,
}

impl Host {
    fn new() -> Host {
        Host { directory: TempDir::new().unwrap(), drive: TempDir::new().unwrap(), store: MemoryStore::default() }
    }

    fn start(&self, id: u64, config: ClusterConfig) -> Cluster {
        let builder = Node::builder(NodeId(id), self.directory.path()).wal_dirs([self.drive.path()]);
        Cluster::open(builder.segment_bytes(1 << 20).entry_bytes_max(64 << 10), config, self.store.clone()).unwrap()
    }

    /// `~` stands for the log directory, so the operator's files show that other files stay in place.
    fn run(&self, line: &str) -> CommandOutput {
        let directory = self.directory.path().to_str().unwrap();
        run_command(|| Ok(self.store.clone()), directory, line.split(' ').map(|word| word.replace('~', directory)))
    }

    #[track_caller]
    fn succeeds(&self, line: &str) -> String {
        let output = self.run(line);
        assert_eq!(output.exit_code, 0, "{output:?}");
        output.stdout
    }

    #[track_caller]
    fn fails(&self, line: &str, remedy: &str) {
        let CommandOutput { exit_code, stderr, .. } = self.run(line);
        assert!(exit_code == 1 && stderr.contains(remedy) && stderr.lines().count() == 1, "{stderr}");
    }
}

#[test]
fn three_steps_rebuild_a_cluster_with_the_writes_of_its_log() {
    let mut host = Host::new();
    let old = host.start(1, config(1, "m"));
    identity(&old);
    let crashed = host.store.copy();
    old.propose_exactly_once("a", "1").wait().unwrap();
    old.shutdown().unwrap();
    host.store = crashed;

    assert!(host.succeeds("inspect --new-id 2 --out ~/one").contains("Node 1 becomes node 2 at 127.0.0.1:7001"));
    let plan: Value = serde_json::from_str(&host.succeeds("plan ~/one --out ~/plan --json")).unwrap();
    assert_eq!([&plan["ranges"][1]["start"], &plan["ranges"][1]["nodes"]], [&json!("m"), &json!([2])]);

    host.fails("apply ~/plan", "add --yes");
    assert!(host.store.pairs().is_empty());

    // The repetition must not set the new log aside.
    for expected in ["12", "122"] {
        host.succeeds("apply ~/plan --yes");
        let new = host.start(2, join_config(&[1]));
        new.propose_exactly_once("a", "2").wait().unwrap();
        assert_eq!(new.read("a", "").wait().unwrap(), expected);
        new.shutdown().unwrap();
    }
}

#[test]
fn a_plan_names_the_nodes_that_have_no_file() {
    let host = Host::new();
    let old = host.start(1, crate::bootstrap(1, &config(1, ""), &host.store));
    identity(&old);
    old.add_node(spec(5)).wait().unwrap();
    old.shutdown().unwrap();

    host.succeeds("inspect --new-id 2 --out ~/one");
    assert!(host.succeeds("plan ~/one").contains("Node 5 counts as lost"));

    let plan: Value = serde_json::from_str(&host.succeeds("plan ~/one --json")).unwrap();
    assert_eq!(plan["lost_nodes"], json!([5]));
}

#[test]
fn mistakes_are_rejected_with_a_remedy() {
    let host = Host::new();
    host.fails("inspect --new-id 2 --out ~/one", "the store is empty");
    assert_eq!(host.run("inspect --new-id 0 --out ~/one").exit_code, 2);

    let old = host.start(1, config(1, ""));
    identity(&old);
    host.fails("inspect --new-id 2 --without-log --out ~/one", "stop the node first");
    old.shutdown().unwrap();

    host.fails("inspect --new-id 1 --out ~/one", "has never used");
    host.succeeds("inspect --new-id 2 --without-log --address db.example:7000 --out ~/one");
    host.fails("inspect --new-id 3 --out ~/one", "already exists");
    host.fails("plan ~/one ~/one", "only one store of each node");
    host.fails("apply ~/one --yes", "another kind of file");

    let failure: Value = serde_json::from_str(&host.run("plan ~/absent --json").stdout).unwrap();
    assert_eq!(failure["ok"], false);
    assert!(failure["message"].as_str().unwrap().starts_with("cannot read"));

    assert!(host.succeeds("plan ~/one --out ~/plan").contains("at db.example:7000"));

    let old = host.start(1, config(1, ""));
    old.propose_exactly_once("a", "1").wait().unwrap();
    old.shutdown().unwrap();
    host.fails("apply ~/plan --yes", "make a new plan");
}
