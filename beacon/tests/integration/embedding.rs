//! Starting a beacon inside another program.

use raftyard::beacon::{Beacon, BeaconConfig, Client, Role, ServiceName, StartBeaconError};
use raftyard_testkit::beacons::BeaconCluster;
use raftyard_testkit::{free_address, wait_until};

#[test]
fn single_member_clusters_in_one_process_are_independent() {
    let cluster = BeaconCluster::start(1);
    let second = BeaconCluster::start(1);
    assert_eq!((cluster.leader(), second.leader()), (0, 0));
    cluster.beacon(0).publish("one: 1\n").wait().expect("published");
    assert_eq!(second.beacon(0).status().configuration.bytes, "{}\n");
}

#[test]
fn start_reports_a_port_or_directory_that_is_in_use() {
    let cluster = BeaconCluster::start(1);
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
fn a_member_with_a_host_name_listens_only_on_that_host_and_on_loopback() {
    // The C library resolves this name to 127.0.0.2 without a DNS query.
    let port = free_address().port();
    let address = format!("0x7f000002:{port}").parse().expect("an address");
    let dir = tempfile::tempdir().expect("a directory");
    let config = BeaconConfig::new("1".parse().expect("an id"), address);
    let beacon = Beacon::start(BeaconConfig { data_dir: dir.path().to_owned(), ..config }).expect("startup succeeds");
    assert_eq!(beacon.listen_address(), Some(([127, 0, 0, 2], port).into()));

    let responds = |host| Client::new(&format!("{host}:{port}"), None).expect("an address").status().is_ok();
    assert_eq!(["127.0.0.1", "127.0.0.2", "127.0.0.3"].map(responds), [true, true, false]);
}

#[test]
fn services_can_be_embedded_in_another_server_under_the_alternate_name() {
    use tonic::codegen::tokio_stream::wrappers::TcpListenerStream;
    // The test provides the server and the runtime for each member's services.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let cluster = BeaconCluster::start_with(3, |config| {
        config.listen = None;
        config.service = ServiceName::Rafts;
    });
    for (beacon, config) in cluster.beacons.iter().flatten().zip(&cluster.configs) {
        assert_eq!(beacon.listen_address(), None);
        let services = beacon.services();
        assert_routable(services.raft);
        assert_routable(services.rafts);
        assert_routable(services.operator);
        let address = config.address.to_string();
        runtime.spawn(async move {
            let listener = tokio::net::TcpListener::bind(address).await.expect("a free port");
            let incoming = TcpListenerStream::new(listener);
            tonic::transport::Server::builder()
                .serve_with_incoming(services.all, incoming)
                .await
                .expect("the server is running");
        });
    }
    let serving = std::thread::spawn(move || runtime.block_on(std::future::pending::<()>()));
    let leader = cluster.leader();
    cluster.beacon(leader).publish("x: 1\n").wait().expect("published");
    assert!(!serving.is_finished());
}

/// Compiles only if the service satisfies the bounds of `tonic::transport::Server::add_service`.
fn assert_routable<S>(_: S)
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
    let dir = tempfile::tempdir().expect("a directory");
    let mut config = BeaconConfig::new("pinned".parse().expect("an id"), "127.0.0.1:1".parse().expect("an address"));
    (config.listen, config.data_dir) = (None, dir.path().to_owned());
    let pinned = std::thread::spawn(move || {
        let everywhere = sched_getaffinity(None).expect("CPUs");
        let mut one = CpuSet::new();
        one.set((0..CpuSet::MAX_CPU).find(|cpu| everywhere.is_set(*cpu)).expect("at least one"));
        sched_setaffinity(None, &one).expect("the CPU is allowed");
        Beacon::start(config).expect("startup succeeds")
    });
    let beacon = pinned.join().expect("the thread does not panic");
    wait_until("the member is running", || beacon.role() == Role::Leader);
    let allowed = |status: String| status.lines().find(|line| line.starts_with("Cpus_allowed:")).map(str::to_owned);
    let process = std::fs::read_to_string("/proc/self/status").expect("this process");
    let tasks = std::fs::read_dir("/proc/self/task").expect("threads");
    let status = tasks
        .filter_map(|task| std::fs::read_to_string(task.ok()?.path().join("status")).ok())
        .find(|status| status.starts_with("Name:\tbeacon-pinned\n"))
        .expect("the beacon's thread");
    assert_eq!(allowed(status), allowed(process));
}
