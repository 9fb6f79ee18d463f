//! Tests of the beacon's library API.

use crate::cluster::{Cluster, eventually, free_ports, id};
use raftyard::NodeId;
use raftyard::beacon::{
    Beacon, BeaconConfig, Client, Configuration, Directory, PublishError, Role, ServiceName, StartBeaconError, Trouble,
};
use std::sync::Arc;
use std::time::Duration;

#[test]
fn every_member_knows_the_leader_and_receives_its_publications() {
    let cluster = Cluster::start(3);
    let leader = cluster.leader();
    assert_eq!((Role::Leader as i32, Role::Candidate as i32, Role::Follower as i32), (0, 1, 2));
    let mut subscriptions: Vec<_> = (0..3).map(|place| cluster.beacon(place).subscribe()).collect();
    let stamps: Vec<_> = (1..=3)
        .map(|number| cluster.beacon(leader).publish(format!("number: {number}\n")).wait().expect("published"))
        .collect();
    assert!(stamps.is_sorted() && stamps[2].version.get() == stamps[0].version.get() + 2);
    for subscription in &mut subscriptions {
        let mut last: Option<Configuration> = None;
        while last.as_ref().is_none_or(|last| last.stamp < stamps[2]) {
            let next = subscription.wait().expect("it runs");
            assert!(last.is_none_or(|last| last.stamp < next.stamp), "each once, in order");
            last = Some(next);
        }
        assert_eq!(last.expect("some").bytes, "number: 3\n");
        assert_eq!(subscription.missed(), 0);
    }
    let follower = (leader + 1) % 3;
    let refused = cluster.beacon(follower).publish("x").wait().expect_err("it follows");
    assert_eq!(refused, PublishError::NotLeader { leader_url: Some(cluster.address(leader)) });
    let late = cluster.beacon(follower).subscribe().wait().expect("the current configuration");
    assert_eq!((late.stamp, &late.bytes[..]), (stamps[2], &b"number: 3\n"[..]));
}

#[test]
fn configuration_survives_shutdown_of_the_leader() {
    let mut cluster = Cluster::start(3);
    let old = cluster.leader();
    let stamp = cluster.beacon(old).publish("kept: yes\n").wait().expect("published");
    let mut subscription = cluster.beacon(old).subscribe();
    cluster.beacons[old].take().expect("it runs").shutdown().expect("a clean end");
    while subscription.wait().is_some() {}
    let new = cluster.leader();
    let configuration = cluster.beacon(new).status().configuration;
    assert_eq!((configuration.stamp.version, &configuration.bytes[..]), (stamp.version, &b"kept: yes\n"[..]));
    assert!(configuration.stamp > stamp);
    // The old leader restarts from its stored state and becomes a follower.
    cluster.beacons[old] =
        Some(Beacon::start(cluster.configs[old].clone()).expect("port and directory are free again"));
    assert_eq!(cluster.leader(), new, "the leader is not deposed");
}

#[test]
fn leader_without_a_majority_confirms_nothing_and_steps_down() {
    let mut cluster = Cluster::start_with(3, |config| config.publish_timeout = Duration::from_secs(30));
    let leader = cluster.leader();
    for place in (0..3).filter(|place| *place != leader) {
        drop(cluster.beacons[place].take());
    }
    let unknown = cluster.beacon(leader).publish("lonely: yes\n").wait().expect_err("no majority has it");
    assert!(matches!(unknown, PublishError::Unknown { .. } | PublishError::NotLeader { .. }), "{unknown}");
    eventually("it stops leading", || cluster.beacon(leader).role() != Role::Leader);
    assert_eq!(cluster.beacon(leader).leader_url(), None);
}

#[test]
fn member_with_a_wiped_directory_is_notified_and_excluded_from_the_quorum() {
    let mut cluster = Cluster::start(3);
    let leader = cluster.leader();
    let emptied = (leader + 1) % 3;
    drop(cluster.beacons[emptied].take());
    std::fs::remove_dir_all(&cluster.configs[emptied].data_dir).expect("the directory is unused");
    cluster.beacons[emptied] = Some(Beacon::start(cluster.configs[emptied].clone()).expect("it starts"));
    eventually("a warning", || matches!(cluster.beacon(emptied).status().trouble, Some(Trouble::Forgetful { .. })));
    cluster.leader();
    drop(cluster.beacons[(leader + 2) % 3].take());
    eventually("the leader has no majority", || cluster.beacon(leader).role() != Role::Leader);
}

#[test]
fn member_stops_and_reports_the_cause_when_a_write_fails() {
    let cluster = Cluster::start(1);
    cluster.leader();
    let beacon = cluster.beacon(0);
    std::fs::remove_dir_all(&cluster.configs[0].data_dir).expect("the system lets it go");
    assert_eq!(beacon.publish("x: 1\n").wait(), Err(PublishError::Lost), "it confirms nothing that is not durable");
    eventually("it ends", || beacon.has_ended());
    assert_eq!(beacon.publish("x: 2\n").wait(), Err(PublishError::Ended));
    assert_eq!(beacon.role(), Role::Follower, "it is no longer the leader");
    let Cluster { mut beacons, .. } = cluster;
    let lost = beacons[0].take().expect("there").shutdown().expect_err("its disk failed").to_string();
    assert!(lost.contains("state.new") && lost.contains("member 1"), "{lost}");
}

#[test]
fn hung_member_does_not_block_publishing_and_catches_up_later() {
    let mut cluster = Cluster::start(3);
    let leader = cluster.leader();
    let hanging = (leader + 1) % 3;
    drop(cluster.beacons[hanging].take());
    // This listener accepts a connection but never replies.
    let listener = std::net::TcpListener::bind(cluster.address(hanging)).expect("its port is free");
    let deaf = std::thread::spawn(move || listener.accept().map(|(connection, _)| (listener, connection)));
    let first = cluster.beacon(leader).publish("x: 1\n").wait().expect("two of three are enough");
    let held = deaf.join().expect("it ran").expect("the others call it");
    let second = cluster.beacon(leader).publish("x: 2\n").wait().expect("still");
    assert!(first < second);
    drop(held);
    cluster.beacons[hanging] = Some(Beacon::start(cluster.configs[hanging].clone()).expect("its port is free"));
    eventually("it has what it missed", || cluster.beacon(hanging).status().configuration.stamp >= second);
}

#[test]
fn connection_flood_does_not_disrupt_the_members() {
    let cluster = Cluster::start(3);
    let leader = cluster.leader();
    let flood: Vec<_> = (0..400).map(|_| std::net::TcpStream::connect(cluster.address(leader))).collect();
    cluster.beacon(leader).publish("x: 1\n").wait().expect("the members' connections are open");
    drop(flood);
    eventually("connections are accepted again", || {
        Client::new(&cluster.address(leader), None).is_ok_and(|mut c| c.status().is_ok())
    });
}

#[test]
fn single_member_clusters_in_one_process_are_independent() {
    let cluster = Cluster::start(1);
    let second = Cluster::start(1);
    assert_eq!((cluster.leader(), second.leader()), (0, 0));
    cluster.beacon(0).publish("one: 1\n").wait().expect("published");
    assert_eq!(second.beacon(0).status().configuration.bytes, "{}\n");
}

#[test]
fn start_reports_a_port_or_directory_that_is_in_use() {
    let cluster = Cluster::start(1);
    let config = cluster.configs[0].clone();
    let port = Beacon::start(config.clone()).expect_err("its port is taken");
    assert!(
        matches!(port, StartBeaconError::Listen { .. }) && port.to_string().contains(&cluster.address(0)),
        "{port}"
    );
    let directory = Beacon::start(BeaconConfig { listen: None, ..config }).expect_err("its directory is taken");
    assert!(directory.to_string().contains("in use"), "{directory}");
}

#[test]
fn services_can_be_embedded_in_another_server_under_the_alternate_name() {
    use tonic::codegen::tokio_stream::wrappers::TcpListenerStream;
    // The test provides the server and the runtime for each member's services.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let cluster = Cluster::start_with(3, |config| {
        config.listen = None;
        config.service = ServiceName::Rafts;
    });
    for (beacon, config) in cluster.beacons.iter().flatten().zip(&cluster.configs) {
        assert_eq!(beacon.listen_address(), None);
        let services = beacon.services();
        router_takes(services.raft);
        router_takes(services.rafts);
        router_takes(services.operator);
        let address = config.address.to_string();
        runtime.spawn(async move {
            let listener = tokio::net::TcpListener::bind(address).await.expect("a free port");
            let incoming = TcpListenerStream::new(listener);
            tonic::transport::Server::builder().serve_with_incoming(services.all, incoming).await.expect("it serves");
        });
    }
    let serving = std::thread::spawn(move || runtime.block_on(std::future::pending::<()>()));
    let leader = cluster.leader();
    cluster.beacon(leader).publish("x: 1\n").wait().expect("published");
    assert!(!serving.is_finished());
}

/// Compiles only if the service satisfies the bounds of `tonic::transport::Server::add_service`.
fn router_takes<S>(_: S)
where
    S: tonic::codegen::Service<tonic::codegen::http::Request<tonic::body::Body>, Error = std::convert::Infallible>
        + tonic::server::NamedService
        + Clone
        + Send
        + Sync
        + 'static,
    S::Future: Send + 'static,
{
}

#[test]
fn a_beacon_started_on_a_pinned_thread_is_not_pinned() {
    use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};
    let home = tempfile::tempdir().expect("a directory");
    let mut config = BeaconConfig::new("pinned".parse().expect("an id"), "127.0.0.1:1".parse().expect("an address"));
    (config.listen, config.data_dir) = (None, home.path().to_owned());
    let pinned = std::thread::spawn(move || {
        let everywhere = sched_getaffinity(None).expect("CPUs");
        let mut one = CpuSet::new();
        one.set((0..CpuSet::MAX_CPU).find(|cpu| everywhere.is_set(*cpu)).expect("at least one"));
        sched_setaffinity(None, &one).expect("it may run there");
        Beacon::start(config).expect("it starts")
    });
    let beacon = pinned.join().expect("it ran");
    eventually("it runs", || beacon.role() == Role::Leader);
    let allowed = |status: String| status.lines().find(|line| line.starts_with("Cpus_allowed:")).map(str::to_owned);
    let process = std::fs::read_to_string("/proc/self/status").expect("this process");
    let tasks = std::fs::read_dir("/proc/self/task").expect("threads");
    let status = tasks
        .filter_map(|task| std::fs::read_to_string(task.ok()?.path().join("status")).ok())
        .find(|status| status.starts_with("Name:\tbeacon-pinned\n"))
        .expect("the beacon's thread");
    assert_eq!(allowed(status), allowed(process));
}

#[test]
fn client_follows_redirects_and_names_an_unreachable_member() {
    let cluster = Cluster::start(3);
    let leader = cluster.leader();
    let follower = cluster.address((leader + 1) % 3);
    let mut client = Client::new(&follower, None).expect("an address");
    let stamp = client.publish("a: 1\n").expect("published at the leader");
    let status = client.status().expect("a response");
    assert_eq!((status.role, status.stamp, status.leader), ("leader", stamp, Some(id(leader).to_string())));
    let nobody = free_ports(1)[0].to_string();
    let error =
        Client::new(&nobody, None).expect("an address").status().expect_err("nothing listens there").to_string();
    assert!(error.contains(&nobody) && error.contains("refused"), "{error}");
}

#[test]
fn announcing_a_node_address_never_reverts_a_publication() {
    let mut cluster = Cluster::start(1);
    cluster.leader();
    let beacon = Arc::new(cluster.beacons[0].take().expect("it runs"));
    let place = "127.0.0.1:7100 cores=2".parse().expect("a place");
    let nodes = [NodeId(1), NodeId(2)].into();
    let directory = Directory::join(&beacon, None, NodeId(1), place, nodes).expect("a thread");
    let now = || String::from_utf8(beacon.status().configuration.bytes.to_vec()).expect("text");
    for number in 1..=300 {
        // Publish as an operator would, without the lines that list the nodes.
        beacon.publish(format!("number: {number}\n")).wait().expect("published");
        std::thread::sleep(Duration::from_millis(number % 7));
        assert!(now().contains(&format!("number: {number}\n")), "{number} was confirmed, and now it says {}", now());
    }
    eventually("the address is announced", || now().contains("raftyard-1: \"127.0.0.1:7100 cores=2\"\n"));
    drop(directory);
}

#[test]
fn frequent_publications_do_not_postpone_the_announcement_of_a_node() {
    let mut cluster = Cluster::start(1);
    cluster.leader();
    let beacon = Arc::new(cluster.beacons[0].take().expect("it runs"));
    let place = "127.0.0.1:7100 cores=2".parse().expect("a place");
    // The node with the highest id waits longest before it announces itself.
    let _directory = Directory::join(&beacon, None, NodeId(9), place, (1..=9).map(NodeId).collect()).expect("a thread");
    let mut number = 0;
    eventually("the address is announced", || {
        number += 1;
        beacon.publish(format!("number: {number}\n")).wait().expect("published");
        std::thread::sleep(Duration::from_millis(50));
        String::from_utf8_lossy(&beacon.status().configuration.bytes).contains("raftyard-9")
    });
}
