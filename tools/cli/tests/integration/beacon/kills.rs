//! Runs three `raftyard beacon` processes with a publisher and subscribers. Every second, one process is killed with SIGKILL
//! and restarted. `RAFTYARD_BEACON_KILLS` sets the number of kills (see `scripts/server/beacon.sh kills`).

use crate::program::{PROGRAM, capture};
use raftyard::beacon::{Client, ClientError, Stamp};
use raftyard_testkit::processes::ProcessCluster;
use raftyard_testkit::{TIMEOUT, eventually, free_address, free_addresses, wait_until};
use std::collections::BTreeMap;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// Default number of kills.
const KILLS: u32 = 8;
const BETWEEN_KILLS: Duration = Duration::from_secs(1);

/// Starts three members, and returns them with their addresses. `timeouts` holds the heartbeat interval and the minimum
/// and maximum election timeouts, in milliseconds. `None` selects the defaults.
fn start_members(timeouts: Option<[u32; 3]>) -> (ProcessCluster, Vec<String>) {
    let addresses: Vec<_> = free_addresses(3).iter().map(ToString::to_string).collect();
    let members: Vec<_> = (1..).zip(&addresses).map(|(id, address)| format!("{id}={address}")).collect();
    let mut processes = ProcessCluster::new();
    for (index, address) in addresses.iter().enumerate() {
        let mut command = Command::new(PROGRAM);
        command.arg("beacon").env("BROKER_ID", (index + 1).to_string()).env("NODE_ADDRESS", address);
        command.env("CLUSTER", members.join(",")).env("RAFTYARD_LOG", "info");
        let names = ["HEARTBEAT_INTERVAL", "ELECTION_TIMEOUT_MIN", "ELECTION_TIMEOUT_MAX"];
        for (name, timeout) in names.iter().zip(timeouts.iter().flatten()) {
            command.env(format!("RAFTYARD_BEACON_{name}_MS"), timeout.to_string());
        }
        processes.spawn(index, command);
    }
    (processes, addresses)
}

/// Waits until all running members report the same running leader, and returns its index.
fn wait_for_leader(processes: &ProcessCluster, addresses: &[String]) -> usize {
    eventually("all members report the same leader", || {
        let leader_url = |index: usize| Client::new(&addresses[index], None).ok()?.status().ok()?.leader_url;
        let urls: Vec<_> = (0..3).filter(|index| processes.is_started(*index)).map(leader_url).collect();
        let leader = addresses.iter().position(|address| Some(address) == urls[0].as_ref())?;
        (processes.is_started(leader) && urls.iter().all(|url| *url == urls[0])).then_some(leader)
    })
}

/// The stamps and numbers that were confirmed to a publisher or seen by a subscriber.
type Seen = Vec<(Stamp, u64)>;

/// Publishes increasing numbers until `stop` is set.
fn publish(addresses: &[String], stop: &AtomicBool) -> (Seen, u64) {
    let (mut confirmed, mut number) = (Seen::new(), 0);
    while !stop.load(Ordering::Relaxed) {
        number += 1;
        let mut client = Client::new(&addresses[number as usize % 3], None).expect("an address");
        match client.publish(format!("number: {number}\n")) {
            Ok(stamp) => confirmed.push((stamp, number)),
            // Do not retry. The next number goes to another member.
            Err(ClientError::Unknown { .. } | ClientError::NoLeader { .. } | ClientError::Refused { .. }) => {
                std::thread::sleep(Duration::from_millis(20));
            }
            Err(error) => panic!("{error}"),
        }
    }
    (confirmed, number)
}

/// Watches one member, reconnecting after failures, until it delivers the `last` configuration.
fn subscribe(address: &str, last: &str) -> Seen {
    let (mut seen, mut newest, start) = (Seen::new(), Stamp::default(), Instant::now());
    loop {
        let mut client = Client::new(address, None).expect("an address");
        while let Ok(watched) = client.watch(newest) {
            let Some(configuration) = watched else { continue };
            assert!(configuration.stamp > newest, "{address} went back to {}", configuration.stamp);
            newest = configuration.stamp;
            if configuration.bytes == last {
                return seen;
            }
            let text = String::from_utf8(configuration.bytes.to_vec()).expect("the text is UTF-8");
            let number = text.trim_end().strip_prefix("number: ").map_or(0, |number| number.parse().expect("a number"));
            seen.push((newest, number));
        }
        assert!(start.elapsed() < Duration::from_secs(3600), "{address} never saw the last configuration");
        std::thread::sleep(Duration::from_millis(10));
    }
}

#[test]
fn confirmed_publications_survive_killed_processes() {
    let kills = std::env::var("RAFTYARD_BEACON_KILLS").map_or(KILLS, |kills| kills.parse().expect("a number of kills"));
    // Use short timeouts, because a cluster that spends most of its time in elections would prove little.
    let (mut processes, addresses) = start_members(Some([30, 150, 300]));
    wait_for_leader(&processes, &addresses);
    let stop = AtomicBool::new(false);
    let last = "the last: true\n";
    let (confirmed, attempted, seen) = std::thread::scope(|scope| {
        let publisher = scope.spawn(|| publish(&addresses, &stop));
        let subscribers: Vec<_> = addresses.iter().map(|address| scope.spawn(|| subscribe(address, last))).collect();
        for round in 0..kills as usize {
            std::thread::sleep(BETWEEN_KILLS);
            // In every other round, kill the leader if it is known.
            let status = Client::new(&addresses[round % 3], None).expect("an address").status();
            let leader =
                status.ok().and_then(|status| addresses.iter().position(|url| Some(url) == status.leader_url.as_ref()));
            let index = leader.filter(|_| round % 2 == 0).unwrap_or(round / 2 % 3);
            processes.kill(index);
            processes.restart(index);
        }
        stop.store(true, Ordering::Relaxed);
        let (confirmed, attempted) = publisher.join().expect("the publisher");
        let mut client = Client::new(&addresses[wait_for_leader(&processes, &addresses)], None).expect("an address");
        wait_until("the last configuration is published", || client.publish(last).is_ok());
        let seen: Vec<Seen> =
            subscribers.into_iter().map(|subscriber| subscriber.join().expect("a subscriber")).collect();
        (confirmed, attempted, seen)
    });
    let terms = check_logs(&processes);
    check_publications(&confirmed, &seen);
    println!("{kills} kills: {terms} terms led, {} of {attempted} publications confirmed", confirmed.len());
    assert!(!confirmed.is_empty());
}

/// Checks that no term had two leaders and that no member's stamp decreased. Returns the number of terms that had a leader.
fn check_logs(processes: &ProcessCluster) -> usize {
    let mut leaders = BTreeMap::new();
    for index in 0..3 {
        let (log, mut newest) = (processes.log(index), (0, 0));
        let field = |line: &str, name: &str| -> Option<u64> {
            line.split_whitespace().find_map(|word| word.strip_prefix(name)?.parse().ok())
        };
        for line in log.lines() {
            if line.contains(": became the leader ") {
                let term = field(line, "term=").expect("the line has a term");
                assert_eq!(*leaders.entry(term).or_insert(index), index, "term {term} has two leaders:\n{log}");
            } else if line.contains(": accepted a new configuration ") {
                let stamp = (
                    field(line, "term=").expect("the line has a term"),
                    field(line, "version=").expect("the line has a version"),
                );
                assert!(stamp > newest, "member {} went from {newest:?} to {stamp:?}", index + 1);
                newest = stamp;
            }
        }
    }
    leaders.len()
}

/// Checks that no confirmed publication was lost. The published numbers only increase, so a configuration with a newer stamp
/// must contain at least the confirmed number.
fn check_publications(confirmed: &Seen, seen: &[Seen]) {
    for (newer, number) in seen.iter().flatten() {
        let lost = confirmed.iter().find(|(stamp, confirmed)| stamp < newer && confirmed > number);
        assert_eq!(lost, None, "lost when {newer} came with number {number}");
    }
}

#[test]
fn configuration_survives_a_killed_leader() {
    let (mut processes, addresses) = start_members(None);
    let old = wait_for_leader(&processes, &addresses);
    let mut client = Client::new(&addresses[old], None).expect("an address");
    let stamp = client.publish("kept: yes\n").expect("published");
    processes.kill(old);
    let start = Instant::now();
    let new = wait_for_leader(&processes, &addresses);
    println!("a new leader after {:?}, with the default timeouts", start.elapsed());
    let mut client = Client::new(&addresses[new], None).expect("an address");
    let configuration = client.watch(Stamp::default()).expect("a response").expect("a configuration exists");
    assert_eq!((configuration.stamp.version, &configuration.bytes[..]), (stamp.version, &b"kept: yes\n"[..]));
    processes.restart(old);
    assert_eq!(wait_for_leader(&processes, &addresses), new, "all members report the new leader");
    assert!(start.elapsed() < TIMEOUT);
}

/// Runs a `raftyard beacon` command and returns its exit code, stdout and stderr.
fn command(arguments: &[&str], variables: &[(&str, &str)]) -> (i32, String, String) {
    let (code, stdout, stderr) =
        capture(Command::new(PROGRAM).arg("beacon").args(arguments).envs(variables.iter().copied()));
    (code.expect("no signal killed the command"), stdout, stderr)
}

#[test]
fn command_line_publishes_watches_and_reports_status() {
    let (processes, addresses) = start_members(Some([50, 400, 800]));
    let leader = wait_for_leader(&processes, &addresses);
    let follower = &addresses[(leader + 1) % 3];
    let file = processes.dir().join("color.yaml");
    std::fs::write(&file, "color: red\n").expect("written");
    let file = file.to_str().expect("the text is UTF-8");
    let (code, printed, _) = command(&["publish", file, "--url", follower], &[]);
    let stamp = printed.trim().strip_prefix("published: ").expect("the output has the stamp").to_owned();
    assert_eq!(code, 0);
    wait_until("the follower has the configuration", || {
        let (code, printed, _) = command(&["watch", "--once", "--url", follower], &[]);
        code == 0 && printed == format!("# {stamp}\ncolor: red\n")
    });
    let (_, printed, _) = command(&["status", "--url", follower], &[]);
    let url = &addresses[leader];
    assert!(printed.contains("role           follower") && printed.contains(&format!(" at {url}\n")), "{printed}");
}

#[test]
fn command_line_errors_are_one_line_and_name_the_cause() {
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("beacon.toml");
    std::fs::write(&file, "id = 1\naddres = \"127.0.0.1:1\"\n").expect("written");
    let unused_address = free_address().to_string();
    let pod = [("K8S", "true"), ("HOSTNAME", "app")];
    for (arguments, variables, expected, message) in [
        (&[][..], &[][..], 1, "BROKER_ID"),
        (&[], &pod, 1, "HOSTNAME"),
        (&["--config", file.to_str().expect("the text is UTF-8")], &[], 1, "unknown setting addres"),
        (&["--config", "nowhere.toml"], &[], 1, "nowhere.toml"),
        (&["status", "--url", "here"], &[], 2, "\"here\""),
        (&["status", "--url", &unused_address], &[], 1, "refused"),
        (&["publish", "nowhere.yaml"], &[], 1, "nowhere.yaml"),
    ] {
        let (code, printed, stderr) = command(arguments, variables);
        assert_eq!((code, &printed[..], stderr.lines().count()), (expected, "", 1), "{arguments:?}: {stderr}");
        assert!(stderr.starts_with("raftyard beacon: ") && stderr.contains(message), "{stderr}");
    }
}
