//! Runs three `raftyard beacon` processes with a publisher and subscribers. Every second, one process is killed with SIGKILL
//! and restarted. `RAFTYARD_BEACON_KILLS` sets the number of kills (see `scripts/beacon.sh kills`).

use crate::cluster::{WITHIN, eventually, free_ports};
use raftyard::beacon::{Client, ClientError, Stamp};
use std::collections::BTreeMap;
use std::fs::{File, OpenOptions};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use tempfile::TempDir;

/// Default number of kills.
const KILLS: u32 = 8;
const BETWEEN_KILLS: Duration = Duration::from_secs(1);

struct Processes {
    home: TempDir,
    addresses: Vec<String>,
    children: Vec<Option<Child>>,
    /// The heartbeat interval and the minimum and maximum election timeouts, in milliseconds. `None` selects the defaults.
    times: Option<[u32; 3]>,
}

impl Processes {
    fn start(times: Option<[u32; 3]>) -> Processes {
        let home = tempfile::tempdir().expect("a directory");
        let addresses = free_ports(3).iter().map(ToString::to_string).collect();
        let mut processes = Processes { home, addresses, children: vec![None, None, None], times };
        (0..3).for_each(|place| processes.spawn(place));
        processes
    }

    fn spawn(&mut self, place: usize) {
        let entries = self.addresses.iter().enumerate().map(|(place, address)| format!("{}={address}", place + 1));
        let log = OpenOptions::new().create(true).append(true).open(self.log(place)).expect("a log");
        let mut command = Command::new(env!("CARGO_BIN_EXE_raftyard"));
        command
            .arg("beacon")
            .current_dir(self.home.path())
            .env("BROKER_ID", (place + 1).to_string())
            .env("NODE_ADDRESS", &self.addresses[place])
            .env("CLUSTER", entries.collect::<Vec<_>>().join(","))
            .env("RAFTYARD_LOG", "info")
            .stdout(File::create(self.home.path().join(format!("out-{place}"))).expect("a file"))
            .stderr(log)
            .stdin(Stdio::null());
        let names = ["HEARTBEAT_INTERVAL", "ELECTION_TIMEOUT_MIN", "ELECTION_TIMEOUT_MAX"];
        for (name, time) in names.iter().zip(self.times.iter().flatten()) {
            command.env(format!("RAFTYARD_BEACON_{name}_MS"), time.to_string());
        }
        self.children[place] = Some(command.spawn().expect("it starts"));
    }

    fn kill(&mut self, place: usize) {
        let mut child = self.children[place].take().expect("it runs");
        assert_eq!(child.try_wait().expect("a child"), None, "it ended by itself: {}", self.read_log(place));
        child.kill().expect("a child that was not waited for");
        child.wait().expect("a child");
    }

    fn log(&self, place: usize) -> PathBuf {
        self.home.path().join(format!("log-{place}"))
    }

    fn read_log(&self, place: usize) -> String {
        std::fs::read_to_string(self.log(place)).expect("a log")
    }

    /// Waits until all running members report the same leader, and returns its index.
    fn leader(&self) -> usize {
        let mut leader = None;
        eventually("all name the same leader", || {
            let running = (0..3).filter(|place| self.children[*place].is_some());
            let said: Vec<_> = running
                .map(|place| Client::new(&self.addresses[place], None).and_then(|mut client| client.status()))
                .map(|status| status.ok()?.leader_url)
                .collect();
            leader = said[0].as_ref().and_then(|url| self.addresses.iter().position(|address| address == url));
            leader.is_some_and(|leader| self.children[leader].is_some()) && said.iter().all(|url| *url == said[0])
        });
        leader.expect("waited for")
    }
}

impl Drop for Processes {
    fn drop(&mut self) {
        for child in self.children.iter_mut().flatten() {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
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
    let (mut seen, mut newest, began) = (Seen::new(), Stamp::default(), Instant::now());
    loop {
        let mut client = Client::new(address, None).expect("an address");
        while let Ok(watched) = client.watch(newest) {
            let Some(configuration) = watched else { continue };
            assert!(configuration.stamp > newest, "{address} went back to {}", configuration.stamp);
            newest = configuration.stamp;
            if configuration.bytes == last {
                return seen;
            }
            let text = String::from_utf8(configuration.bytes.to_vec()).expect("text");
            let number = text.trim_end().strip_prefix("number: ").map_or(0, |number| number.parse().expect("a number"));
            seen.push((newest, number));
        }
        assert!(began.elapsed() < Duration::from_secs(3600), "{address} never saw the last configuration");
        std::thread::sleep(Duration::from_millis(10));
    }
}

#[test]
fn confirmed_publications_survive_killed_processes() {
    let kills = std::env::var("RAFTYARD_BEACON_KILLS").map_or(KILLS, |kills| kills.parse().expect("a number of kills"));
    // Use short timeouts, because a cluster that spends most of its time in elections would prove little.
    let mut processes = Processes::start(Some([30, 150, 300]));
    processes.leader();
    let addresses = processes.addresses.clone();
    let stop = AtomicBool::new(false);
    let last = "the last: true\n";
    let (confirmed, asked, seen) = std::thread::scope(|scope| {
        let publisher = scope.spawn(|| publish(&addresses, &stop));
        let subscribers: Vec<_> = addresses.iter().map(|address| scope.spawn(|| subscribe(address, last))).collect();
        for round in 0..kills as usize {
            std::thread::sleep(BETWEEN_KILLS);
            // In every other round, kill the leader if it is known.
            let status = Client::new(&addresses[round % 3], None).expect("an address").status();
            let leader =
                status.ok().and_then(|status| addresses.iter().position(|url| Some(url) == status.leader_url.as_ref()));
            let place = leader.filter(|_| round % 2 == 0).unwrap_or(round / 2 % 3);
            processes.kill(place);
            processes.spawn(place);
        }
        stop.store(true, Ordering::Relaxed);
        let (confirmed, asked) = publisher.join().expect("the publisher");
        let mut client = Client::new(&addresses[processes.leader()], None).expect("an address");
        eventually("the last one is published", || client.publish(last).is_ok());
        let seen: Vec<Seen> =
            subscribers.into_iter().map(|subscriber| subscriber.join().expect("a subscriber")).collect();
        (confirmed, asked, seen)
    });
    let terms = judge_logs(&processes);
    judge_publications(&confirmed, &seen);
    println!("{kills} kills: {terms} terms led, {} of {asked} publications confirmed", confirmed.len());
    assert!(!confirmed.is_empty());
}

/// Checks that no term had two leaders and that no member's stamp decreased. Returns the number of terms that had a leader.
fn judge_logs(processes: &Processes) -> usize {
    let mut leaders = BTreeMap::new();
    for place in 0..3 {
        let (log, mut newest) = (processes.read_log(place), (0, 0));
        let field = |line: &str, name: &str| -> Option<u64> {
            line.split_whitespace().find_map(|word| word.strip_prefix(name)?.parse().ok())
        };
        for line in log.lines() {
            if line.contains(": became the leader ") {
                let term = field(line, "term=").expect("it names its term");
                assert_eq!(*leaders.entry(term).or_insert(place), place, "term {term} has two leaders:\n{log}");
            } else if line.contains(": accepted a new configuration ") {
                let stamp = (field(line, "term=").expect("its term"), field(line, "version=").expect("its version"));
                assert!(stamp > newest, "member {} went from {newest:?} to {stamp:?}", place + 1);
                newest = stamp;
            }
        }
    }
    leaders.len()
}

/// Checks that no confirmed publication was lost. The published numbers only increase, so a configuration with a newer stamp
/// must contain at least the confirmed number.
fn judge_publications(confirmed: &Seen, seen: &[Seen]) {
    for (newer, number) in seen.iter().flatten() {
        let lost = confirmed.iter().find(|(stamp, confirmed)| stamp < newer && confirmed > number);
        assert_eq!(lost, None, "lost when {newer} came with number {number}");
    }
}

#[test]
fn configuration_survives_a_killed_leader() {
    let mut processes = Processes::start(None);
    let old = processes.leader();
    let mut client = Client::new(&processes.addresses[old], None).expect("an address");
    let stamp = client.publish("kept: yes\n").expect("published");
    processes.kill(old);
    let began = Instant::now();
    let new = processes.leader();
    println!("a new leader after {:?}, with the default time-outs", began.elapsed());
    let mut client = Client::new(&processes.addresses[new], None).expect("an address");
    let configuration = client.watch(Stamp::default()).expect("a response").expect("it has one");
    assert_eq!((configuration.stamp.version, &configuration.bytes[..]), (stamp.version, &b"kept: yes\n"[..]));
    processes.spawn(old);
    assert_eq!(processes.leader(), new, "all members report the new leader");
    assert!(began.elapsed() < WITHIN);
}

/// Runs a `raftyard beacon` command and returns its exit code, stdout and stderr.
fn command(arguments: &[&str], variables: &[(&str, &str)]) -> (i32, String, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_raftyard"));
    let ended = command.arg("beacon").args(arguments).envs(variables.iter().copied()).output().expect("it starts");
    let text = |bytes| String::from_utf8(bytes).expect("text");
    (ended.status.code().expect("a code"), text(ended.stdout), text(ended.stderr))
}

#[test]
fn command_line_publishes_watches_and_reports_status() {
    let processes = Processes::start(Some([50, 400, 800]));
    let leader = processes.leader();
    let follower = &processes.addresses[(leader + 1) % 3];
    let file = processes.home.path().join("color.yaml");
    std::fs::write(&file, "color: red\n").expect("written");
    let file = file.to_str().expect("text");
    let (code, said, _) = command(&["publish", file, "--url", follower], &[]);
    let stamp = said.trim().strip_prefix("published: ").expect("it says so").to_owned();
    assert_eq!(code, 0);
    eventually("the follower has it, too", || {
        let (code, said, _) = command(&["watch", "--once", "--url", follower], &[]);
        code == 0 && said == format!("# {stamp}\ncolor: red\n")
    });
    let (_, said, _) = command(&["status", "--url", follower], &[]);
    let url = &processes.addresses[leader];
    assert!(said.contains("role           follower") && said.contains(&format!(" at {url}\n")), "{said}");
}

#[test]
fn command_line_errors_are_one_line_and_name_the_cause() {
    let home = tempfile::tempdir().expect("a directory");
    let file = home.path().join("beacon.toml");
    std::fs::write(&file, "id = 1\naddres = \"127.0.0.1:1\"\n").expect("written");
    let nobody = free_ports(1)[0].to_string();
    let pod = [("K8S", "true"), ("HOSTNAME", "app")];
    for (arguments, variables, expected, words) in [
        (&[][..], &[][..], 1, "BROKER_ID"),
        (&[], &pod, 1, "HOSTNAME"),
        (&["--config", file.to_str().expect("text")], &[], 1, "unknown setting addres"),
        (&["--config", "nowhere.toml"], &[], 1, "nowhere.toml"),
        (&["status", "--url", "here"], &[], 2, "\"here\""),
        (&["status", "--url", &nobody], &[], 1, "refused"),
        (&["publish", "nowhere.yaml"], &[], 1, "nowhere.yaml"),
    ] {
        let (code, said, complaint) = command(arguments, variables);
        assert_eq!((code, &said[..], complaint.lines().count()), (expected, "", 1), "{arguments:?}: {complaint}");
        assert!(complaint.starts_with("raftyard beacon: ") && complaint.contains(words), "{complaint}");
    }
}
