//! No cluster is founded over data, or beside a cluster that is remembered.

use crate::cluster::{Cluster, free_ports};
use std::net::TcpListener;

/// A cluster whose first node lists only itself.
fn lone() -> Cluster {
    let mut cluster = Cluster::new();
    cluster.flags[0] = vec![format!("--peers=1={}@{}", cluster.addresses[0], free_ports(1)[0].port())];
    cluster
}

/// A start that founds nothing leaves a record. The version before ignores that, and fills the directory.
#[test]
fn data_beside_the_record_of_an_empty_directory_is_kept() {
    let mut cluster = lone();
    let path = cluster.home.path().join("raftyard-1/cluster.json");
    let taken = TcpListener::bind(cluster.addresses[0]).expect("free");
    cluster.spawn(0);
    assert_eq!(cluster.exit_code(0), Some(1));
    drop(taken);
    let record = std::fs::read(&path).expect("it is written first");
    cluster.spawn(0);
    cluster.fill();
    cluster.kill(0);
    std::fs::write(&path, record).expect("written");
    cluster.spawn(0);
    cluster.assert_full(0);
}
