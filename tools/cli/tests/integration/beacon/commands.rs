//! Tests of the command-line tools under configuration changes, broken connections and competing clients.

use crate::program::PROGRAM;
use raftyard::beacon::{Beacon, Client, ClientError, ReplaceError, Stamp};
use raftyard_testkit::beacons::BeaconCluster;
use raftyard_testkit::processes::ProcessCluster;
use raftyard_testkit::{free_address, wait_until};
use std::io::{self, BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

/// Deadline for a watcher that competes with idle connections. The member closes idle connections after ten seconds.
const WATCH_TIMEOUT: Duration = Duration::from_secs(60);

fn beacon(arguments: &[&str]) -> Command {
    let mut command = Command::new(PROGRAM);
    command.arg("beacon").args(arguments);
    command
}

fn publish(beacon: &Beacon, text: &str) -> Stamp {
    beacon.publish(text.to_owned()).wait().expect("published")
}

#[test]
fn replace_fails_if_the_expected_stamp_is_outdated() {
    let cluster = BeaconCluster::start(3);
    let leader = cluster.leader();
    let read = publish(cluster.beacon(leader), "color: red\n");
    let current = cluster.beacon(leader).replace(read, "color: blue\n").wait().expect("the stamp is current");
    let late = cluster.beacon(leader).replace(read, "color: green\n").wait();
    assert_eq!(late, Err(ReplaceError::Outdated { current }));
    // A remote client gets the same result, through any member.
    let follower = cluster.address((leader + 1) % 3);
    let mut client = Client::new(&follower, None).expect("an address");
    let late = client.replace(read, "color: green\n").expect_err("the stamp is outdated");
    assert!(matches!(late, ReplaceError::Outdated { current: now } if now == current), "{late}");
    let file = cluster.configs[0].data_dir.join("new.yaml");
    std::fs::write(&file, "color: green\n").expect("written");
    let tool = |replaces: Stamp| {
        let replaces = format!("{}.{}", replaces.term, replaces.version);
        let file = file.to_str().expect("the text is UTF-8");
        beacon(&["publish", file, "--replaces", &replaces, "--url", &follower])
            .output()
            .expect("the process is running")
    };
    let refused = tool(read);
    let stderr = String::from_utf8_lossy(&refused.stderr).into_owned();
    assert!(
        refused.status.code() == Some(1) && stderr.contains(&format!("the current configuration is {current}")),
        "{stderr}"
    );
    assert!(tool(current).status.success());
    assert_eq!(cluster.beacon(leader).status().configuration.bytes, "color: green\n");
    // `watch` prints the stamp in a form that `--replaces` also accepts.
    let url = cluster.address(leader);
    let file = file.to_str().expect("the text is UTF-8");
    let read = beacon(&["watch", "--once", "--to", file, "--url", &url]).output().expect("the process is running");
    let stamp = String::from_utf8(read.stdout).expect("the text is UTF-8");
    assert_eq!(stamp.trim(), cluster.beacon(leader).status().configuration.stamp.to_string());
    let again =
        beacon(&["publish", file, "--replaces", stamp.trim(), "--url", &url]).output().expect("the process is running");
    assert!(again.status.success(), "{again:?}");
}

#[test]
fn publish_outcome_is_unknown_if_the_connection_breaks_before_the_response() {
    let cluster = BeaconCluster::start(1);
    cluster.leader();
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("an address").to_string();
    let member = cluster.address(0);
    // The relay forwards requests to the member, but forwards no responses.
    let relay = std::thread::spawn(move || {
        let (mut client, _) = listener.accept().expect("the client connects");
        let mut server = TcpStream::connect(member).expect("the member listens");
        client.set_read_timeout(Some(Duration::from_millis(300))).expect("a socket");
        let _ = io::copy(&mut client, &mut server);
        server
    });
    let broken =
        Client::new(&address, None).expect("an address").publish("color: red\n").expect_err("there is no response");
    drop(relay.join());
    assert!(matches!(broken, ClientError::Unknown { .. }) && broken.to_string().contains("may have been"), "{broken}");
    assert_eq!(cluster.beacon(0).status().configuration.bytes, "color: red\n", "the publication took effect");
    // If the connection is refused, the client knows that nothing was published.
    let unreachable = Client::new(&free_address().to_string(), None).expect("an address").publish("x: 1\n");
    assert!(matches!(unreachable, Err(ClientError::Refused { .. })), "{unreachable:?}");
}

#[test]
fn watch_reports_every_update_or_the_number_missed_and_exits_when_its_reader_closes() {
    let cluster = BeaconCluster::start(1);
    cluster.leader();
    publish(cluster.beacon(0), "number: 0\n");
    let url = cluster.address(0);
    // If the test fails, its end of the pipe is closed, and the process exits.
    let mut watch = beacon(&["watch", "--url", &url]).stdout(Stdio::piped()).spawn().expect("the program starts");
    let mut lines = BufReader::new(watch.stdout.take().expect("stdout is a pipe"))
        .lines()
        .map(|line| line.expect("the text is UTF-8"));
    assert_eq!(lines.find(|line| !line.starts_with('#')), Some("number: 0".to_owned()));
    for number in 1..=20 {
        publish(cluster.beacon(0), &format!("number: {number}\n"));
    }
    for number in 1..=20 {
        assert_eq!(lines.find(|line| !line.starts_with('#')), Some(format!("number: {number}")));
    }
    drop(lines);
    // The tool must notice the closed pipe although nothing more is published.
    assert!(watch.wait().expect("the process is a child").success(), "a closed pipe is not a failure");

    let mut client = Client::new(&url, None).expect("an address");
    let first = client.watch_next(Stamp::default()).expect("a response").expect("a configuration exists");
    assert_eq!((&first.configuration.bytes[..], first.missed), (&b"number: 20\n"[..], 0));
    for number in 21..=121 {
        publish(cluster.beacon(0), &format!("number: {number}\n"));
    }
    let next = client.watch_next(first.configuration.stamp).expect("a response").expect("a newer configuration exists");
    let number = next.configuration.stamp.version.get() - first.configuration.stamp.version.get();
    assert!(next.missed > 0 && next.missed + 1 == number as u64, "{next:?}");
}

#[test]
fn watch_updates_a_file_and_runs_a_command_across_member_restarts() {
    let mut cluster = BeaconCluster::start(3);
    let leader = cluster.leader();
    publish(cluster.beacon(leader), "number: 0\n");
    let mut watch = ProcessCluster::new();
    let (file, log) = (watch.dir().join("now.yaml"), watch.dir().join("log"));
    let read = |path: &Path| std::fs::read_to_string(path).unwrap_or_default();
    let urls = (0..3).map(|index| cluster.address(index)).collect::<Vec<_>>().join(",");
    // The script reads only the first line of each configuration, and fails for one configuration.
    let script = format!("read -r line; echo \"$line\" >> '{}'; [ \"$line\" != 'number: 1' ]", log.display());
    let to = file.to_str().expect("the text is UTF-8");
    watch.spawn(0, beacon(&["watch", "--to", to, "--url", &urls, "--", "sh", "-c", &script]));
    wait_until("the command has seen the first configuration", || read(&log) == "number: 0\n");
    assert_eq!(read(&file), "number: 0\n");
    publish(cluster.beacon(leader), "number: 1\n");
    wait_until("the command has seen the next configuration", || read(&log).ends_with("number: 1\n"));
    // Restart the members one at a time, in the order of `--url`.
    for index in 0..3 {
        drop(cluster.beacons[index].take());
        let now = cluster.leader();
        publish(cluster.beacon(now), &format!("number: {}\n", index + 2));
        wait_until("the command has seen the next configuration", || {
            read(&log).ends_with(&format!("number: {}\n", index + 2))
        });
        cluster.beacons[index] = Some(Beacon::start(cluster.configs[index].clone()).expect("its port is free"));
    }
    assert_eq!(read(&file), "number: 4\n");
    watch.kill(0);
    let printed = watch.log(0);
    assert!(
        printed.contains("sh failed for the configuration with ") && printed.contains("exit status: 1"),
        "{printed}"
    );
    let numbers: Vec<_> = read(&log).lines().map(str::to_owned).collect();
    // A failed configuration is retried under the next leader's stamp, but an older one never follows a newer one.
    assert!(numbers.is_sorted(), "{numbers:?}");
}

#[test]
fn idle_connections_and_many_watchers_do_not_lock_out_clients() {
    let address = free_address().to_string();
    // The descriptor limit is low enough that the connections below could exhaust it.
    let member = format!("ulimit -n 100; exec '{PROGRAM}' beacon");
    let mut command = Command::new("sh");
    command.args(["-c", &member]).env("BROKER_ID", "1").env("NODE_ADDRESS", &address);
    let mut processes = ProcessCluster::new();
    processes.spawn(0, command);
    let status = || Client::new(&address, None).expect("an address").status();
    wait_until("the member is the leader", || status().is_ok_and(|status| status.role == "leader"));
    // There are more watchers than connection slots, so some are rejected. They reconnect, as the tools do.
    let watch = |address: String| {
        std::thread::spawn(move || {
            let (mut seen, end) = (Stamp::default(), Instant::now() + WATCH_TIMEOUT);
            while Instant::now() < end {
                let next = Client::new(&address, None).expect("an address").watch_next(seen);
                if let Ok(Some(next)) = next {
                    if next.configuration.bytes.len() == 1 << 20 {
                        return true;
                    }
                    seen = next.configuration.stamp;
                }
                std::thread::sleep(Duration::from_millis(100));
            }
            false
        })
    };
    let watching: Vec<_> = (0..60).map(|_| watch(address.clone())).collect();
    let mut silent: Vec<_> = (0..100).filter_map(|_| TcpStream::connect(&address).ok()).collect();
    // Half of the idle connections send the HTTP/2 preface and nothing else.
    for connection in silent.iter_mut().step_by(2) {
        let _ = connection.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0");
    }
    for _ in 0..20 {
        assert_eq!(status().expect("operators get through").role, "leader");
    }
    let mut client = Client::new(&address, None).expect("an address");
    client.publish(vec![b'x'; 1 << 20]).expect("published");
    let seen =
        watching.into_iter().map(|watch| watch.join().expect("the watcher did not panic")).filter(|seen| *seen).count();
    assert_eq!(seen, 60, "every watcher that reconnects receives the configuration");
}
