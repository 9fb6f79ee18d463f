//! Messages that no member would send. Each must receive the documented response and leave the state unchanged.

use crate::raw_grpc::{call, number, term_and_flag, text};
use raftyard::beacon::{Beacon, BeaconConfig, BeaconStatus, MemberProblem};
use raftyard_testkit::beacons::BeaconCluster;
use raftyard_testkit::{Rng, free_addresses, wait_until};
use tonic::Code;

const HEARTBEAT: &str = "/raft.Raft/heartbeat";
const VOTE: &str = "/raft.Raft/requestVote";

/// Starts a single-member cluster, which leads in term 1, and publishes a configuration.
fn member() -> (BeaconCluster, String) {
    let cluster = BeaconCluster::start(1);
    cluster.leader();
    cluster.beacon(0).publish("kept: 1\n").wait().expect("published");
    let address = cluster.address(0);
    (cluster, address)
}

/// Returns the status without the counters of rejected messages.
fn status_without_counters(beacon: &Beacon) -> BeaconStatus {
    BeaconStatus { refused: Default::default(), ..beacon.status() }
}

#[test]
fn malformed_messages_change_nothing_and_get_the_documented_response() {
    let (cluster, address) = member();
    let before = status_without_counters(cluster.beacon(0));
    let leader = |term| [number(1, term), text(2, b"2")].concat();
    for (description, path, message, expected) in [
        ("a query for the term", HEARTBEAT, leader(-1), Ok((1, false))),
        ("a query without a sender", HEARTBEAT, number(1, i64::from(i32::MIN)), Ok((1, false))),
        ("no leader id", HEARTBEAT, number(1, 5), Err(Code::InvalidArgument)),
        ("nothing", HEARTBEAT, vec![], Err(Code::InvalidArgument)),
        ("an unknown leader", HEARTBEAT, leader(5), Err(Code::InvalidArgument)),
        ("a large configuration", HEARTBEAT, text(5, &vec![b'x'; 10 << 20]), Err(Code::OutOfRange)),
        (
            "a large configuration that fits the message",
            HEARTBEAT,
            text(5, &vec![b'x'; (1 << 20) + 1]),
            Err(Code::InvalidArgument),
        ),
        ("an invalid heartbeat", HEARTBEAT, vec![0xff; 100], Err(Code::Internal)),
        ("an empty vote", VOTE, vec![], Ok((1, false))),
        ("a vote for an unknown member", VOTE, leader(5), Ok((1, false))),
        ("a vote of term -1", VOTE, leader(-1), Ok((1, false))),
        ("a vote of the last term", VOTE, leader(i64::from(i32::MAX)), Ok((1, false))),
        ("an invalid vote", VOTE, vec![0xff; 100], Ok((1, false))),
        ("a truncated vote", VOTE, leader(5)[..3].to_vec(), Ok((1, false))),
        ("a vote with invalid UTF-8", VOTE, text(2, b"\xff\xff"), Ok((1, false))),
        ("a vote of 10 MiB", VOTE, text(2, &vec![b'x'; 10 << 20]), Ok((1, false))),
        ("a wrong method", "/raft.Raft/Heartbeat", vec![], Err(Code::Unimplemented)),
        ("a wrong method", "/raft.Raft/RequestVote", vec![], Err(Code::Unimplemented)),
        ("a wrong method of the alternate service", "/rafts.Raft/nothing", vec![], Err(Code::Unimplemented)),
        ("a wrong service", "/raft.Rift/heartbeat", vec![], Err(Code::Unimplemented)),
        (
            "a wrong method of the operator service",
            "/raftyard.beacon.Operator/status",
            vec![],
            Err(Code::Unimplemented),
        ),
    ] {
        let result = call(&address, path, message).map(|result| term_and_flag(&result));
        assert_eq!(result, expected, "{description}");
        assert_eq!(status_without_counters(cluster.beacon(0)), before, "{description}");
    }
}

#[test]
fn random_bytes_change_nothing() {
    let (cluster, address) = member();
    let before = status_without_counters(cluster.beacon(0));
    let mut rng = Rng::new(1);
    for round in 0..300 {
        let mut bytes = vec![0; round % 40];
        rng.fill(&mut bytes);
        // An invalid vote request is denied without a gRPC error. An invalid heartbeat fails or is treated as a query for the
        // term.
        assert!(!term_and_flag(&call(&address, VOTE, bytes.clone()).expect("never an error")).1);
        assert!(call(&address, HEARTBEAT, bytes).map_or(true, |result| !term_and_flag(&result).1));
    }
    assert_eq!(status_without_counters(cluster.beacon(0)), before);
}

#[test]
fn member_interoperates_with_a_foreign_implementation_under_both_service_names() {
    // The test acts as a member of another implementation. It sends that implementation's messages and never replies.
    let dir = tempfile::tempdir().expect("a directory");
    let ports = free_addresses(2);
    let address = |index: usize| ports[index].to_string().parse().expect("an address");
    let mut config = BeaconConfig::new("1".parse().expect("an id"), address(0));
    config.members.insert("2".parse().expect("an id"), address(1));
    config.data_dir = dir.path().to_owned();
    let beacon = Beacon::start(config).expect("startup succeeds");
    let own_address = ports[0].to_string();
    let vote = |term| [number(1, term), text(2, b"2"), number(7, 1)].concat();
    let result = call(&own_address, VOTE, vote(3)).expect("a response");
    assert_eq!(term_and_flag(&result), (3, false), "a member that was never admitted cannot vote");
    assert!(matches!(beacon.status().trouble, Some(MemberProblem::Waiting(_))));
    let heartbeat =
        |term, version, config: &[u8]| [number(1, term), text(2, b"2"), number(4, version), text(5, config)].concat();
    for (path, term, version) in [(HEARTBEAT, 4, 0), ("/rafts.Raft/heartbeat", 4, 1), (HEARTBEAT, 7, 0)] {
        let config = format!("at: {term}.{version}\n");
        let result = call(&own_address, path, heartbeat(term, version, config.as_bytes())).expect("a response");
        assert_eq!(term_and_flag(&result), (term as u8, true));
        wait_until("the configuration to be adopted", || beacon.status().configuration.bytes == config);
    }
    let late = call(&own_address, HEARTBEAT, heartbeat(4, 9, b"late: 1\n")).expect("a response");
    assert_eq!(term_and_flag(&late), (7, false));
    assert_eq!(beacon.status().leader_url, Some(ports[1].to_string()));
}
