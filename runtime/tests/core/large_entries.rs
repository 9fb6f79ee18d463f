//! Large entries, whose checksums are reused between frames and WAL records.

use crate::harness::{CoreSetup, Recorder, SimCluster, Spec, three_replicas_in, try_response};
use bytes::Bytes;
use raftyard_runtime::group::GroupOptions;
use raftyard_runtime::request::Request;
use raftyard_storage::io::WalId;
use raftyard_storage::wal::WalConfig;
use raftyard_testkit::Rng;
use std::time::Duration;

const KIB: usize = 1 << 10;

/// The sizes of the commands that are proposed in each turn. A large entry is alone, first, last or between other entries.
const TURNS: [&[usize]; 8] = [
    &[300 * KIB],
    &[300 * KIB],
    &[64 * KIB - 1],
    &[64 * KIB],
    &[10, 100 * KIB],
    &[100 * KIB, 10],
    &[70 * KIB, 1, 20 * KIB, 70 * KIB, 70 * KIB],
    &[100],
];

#[test]
fn entries_of_mixed_sizes_survive_a_power_failure_of_all_nodes() {
    for shared_bytes_min in [16 * KIB, usize::MAX] {
        // Reads of 19 bytes also split each frame's header.
        for read_bytes_max in [Some(19), Some(30_000), None] {
            println!("entries are shared from {shared_bytes_min} bytes, and reads are limited to {read_bytes_max:?}");
            replicate_and_recover(shared_bytes_min, read_bytes_max);
        }
    }
}

fn replicate_and_recover(shared_bytes_min: usize, read_bytes_max: Option<usize>) {
    let mut cluster = SimCluster::stopped(Spec { setup: Box::new(allow_large_entries), ..Spec::new(3) });
    cluster.network.read_bytes_max = read_bytes_max;
    let before_crash = start_all(&mut cluster, shared_bytes_min);
    let (mut cluster, group, nodes @ [leader, ..]) = three_replicas_in(cluster, 0);
    let (core, mut random, mut commands) = (cluster.core_hosting(leader, group), Rng::new(1), Vec::new());
    for sizes in TURNS {
        let mut responses = Vec::new();
        for &size in sizes {
            // The recorder's snapshots do not support commands with newlines.
            let data: Bytes = (0..size).map(|_| b'a' + random.index(26) as u8).collect();
            commands.push(data.clone());
            responses.push(cluster.request(core, |reply| Request::Propose { group, data, reply }));
        }
        cluster.advance(Duration::from_millis(5));
        for response in &responses {
            try_response(response).expect("the proposal has completed").expect("the proposal succeeds");
        }
    }
    cluster.advance(Duration::from_millis(100));
    assert!(before_crash.iter().all(|recorder| recorder.commands(group) == commands), "all nodes apply the commands");

    let last = cluster.last_index(leader, group);
    cluster.nodes().for_each(|node| cluster.crash(node, 0));
    let after_crash = start_all(&mut cluster, shared_bytes_min);
    // Check the logs before any peer can repair them.
    assert_eq!(nodes.map(|node| cluster.last_index(node, group)), [last; 3]);
    cluster.advance(Duration::from_secs(2));
    assert!(after_crash.iter().all(|recorder| recorder.commands(group) == commands), "all nodes replay the commands");
}

fn allow_large_entries(CoreSetup { config, wal, .. }: &mut CoreSetup) {
    (config.entry_bytes_max, config.raft.uncommitted_bytes_max) = (300 * KIB, 4 << 20);
    let larger = WalConfig::new(WalId(config.core.0)).with_segment_bytes(4 << 20);
    *wal = WalConfig { initialised: wal.initialised, ..larger };
}

/// Starts each node with a new recorder, and returns the recorders.
fn start_all(cluster: &mut SimCluster, shared_bytes_min: usize) -> Vec<Recorder> {
    let mut recorders = Vec::new();
    for node in cluster.nodes() {
        let recorder = Recorder::default();
        cluster.factories.insert(node, recorder.factory(false, GroupOptions::default()));
        cluster.start(node);
        cluster.cores_of(node).for_each(|core| core.share_entries(shared_bytes_min));
        recorders.push(recorder);
    }
    recorders
}
