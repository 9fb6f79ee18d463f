//! Application tasks that run on the core threads.

use raftyard::cores::CoreId;
use raftyard::errors::ControlError;
use raftyard::glommio::io::DmaFile;
use raftyard::glommio::timer::sleep;
use raftyard::settings::NodeConfig;
use raftyard::{Bytes, Commands, GroupId, ReadMode, Responses, StateMachine};
use raftyard_testkit::cluster::{Cluster, group_config};
use raftyard_testkit::skip_without_io_uring;
use std::thread;
use std::time::{Duration, Instant};

const DEADLINE: Duration = Duration::from_secs(20);

struct Sum(u64);

impl StateMachine for Sum {
    fn apply(&mut self, commands: Commands<'_>, responses: &mut Responses) {
        for command in commands {
            self.0 += command.data.len() as u64;
            responses.push(self.0.to_string().into());
        }
    }

    fn read(&mut self, _: &Bytes) -> Bytes {
        self.0.to_string().into()
    }
}

fn single_node() -> Cluster {
    Cluster::new(1, |_| |_| Sum(0)).with_default_timeouts()
}

/// Starts a single node with one group on each of its two cores.
fn start() -> (Cluster, [GroupId; 2]) {
    let cluster = single_node().with_config(|config| (config.cores, config.leases) = (2, true)).started();
    let node = cluster.node(1);
    let on = |core| (1..).map(GroupId).find(|group| node.core_of(*group) == CoreId(core)).expect("groups are spread");
    let groups = [on(0), on(1)];
    for group in groups {
        cluster.create_group(&group_config(group, &[1], &[]));
        assert!(node.group(group).wait_for_leader(DEADLINE).expect("the group exists").is_some());
    }
    (cluster, groups)
}

#[test]
fn tasks_run_on_the_requested_core_and_can_use_groups() {
    if skip_without_io_uring() {
        return;
    }

    let (mut cluster, groups) = start();
    let node = cluster.take(1);
    let path = cluster.dir().join("application-file");
    let names = [0, 1].map(|core| {
        let (handles, path) = (groups.map(|group| node.group(group)), path.with_extension(core.to_string()));
        let task = node.spawn_on(CoreId(core), move || async move {
            for round in 0..200 {
                let group = &handles[round % 2];
                group.propose("x").await.expect("applied");
                group.read(ReadMode::Lease, "").await.expect("the node is the leader");
            }
            let file = DmaFile::create(&path).await.expect("a new file");
            let mut buffer = file.alloc_dma_buffer(4096);
            buffer.as_bytes_mut().fill(7);
            file.write_at(buffer, 0).await.expect("written");
            sleep(Duration::from_millis(5)).await;
            file.close().await.expect("closed");
            thread::current().name().map(str::to_owned)
        });
        task.wait().expect("the task completed").expect("a core's thread has a name")
    });
    assert!(names[0].ends_with("-0") && names[1].ends_with("-1"), "{names:?}");
    let total = |group| node.group(group).read(ReadMode::Index, "").wait().expect("the node is the leader").response;
    assert_eq!(groups.map(total), ["200", "200"]);
    node.shutdown().expect("the shutdown is clean");
}

#[test]
fn panicking_or_endless_task_affects_neither_groups_nor_shutdown() {
    if skip_without_io_uring() {
        return;
    }

    let (mut cluster, [group, _]) = start();
    let node = cluster.take(1);
    let (sent, received) = std::sync::mpsc::channel();
    let busy = node.group(group);
    // This task is always busy, and exits when the core rejects its proposal.
    let busy = node.spawn_on(CoreId(0), move || async move {
        let mut done = 0_u64;
        while busy.propose("x").await.is_ok() {
            done += 1;
        }
        sent.send(done).expect("the test waits for it");
    });
    let endless = node.spawn_on(CoreId(0), std::future::pending::<()>);
    let panics = node.spawn_on(CoreId(0), || async { panic!("a mistake") });
    assert_eq!(panics.wait(), Err::<(), _>(ControlError::TaskLost));

    for _ in 0..100 {
        node.group(group).propose("y").wait().expect("applied");
    }
    let started = Instant::now();
    node.shutdown().expect("the shutdown is clean");
    assert!(started.elapsed() < DEADLINE);
    assert_eq!((busy.wait(), endless.wait()), (Ok(()), Err(ControlError::TaskLost)));
    assert!(received.recv().expect("the task completed") > 0);
}

#[test]
fn a_task_reaches_its_own_groups_while_other_threads_keep_the_mailbox_full() {
    if skip_without_io_uring() {
        return;
    }

    let (mut cluster, [group, _]) = start();
    let node = cluster.take(1);
    // Requests other than proposals and reads may use a reserve of a quarter.
    let (group, capacity) = (node.group(group), NodeConfig::default().mailbox_max / 4 * 5);
    let task = node.spawn_on(CoreId(0), move || async move {
        // The core handles no requests until this task awaits.
        let flood = || (0..=capacity).map(|_| group.status()).collect::<Vec<_>>();
        let foreign = thread::scope(|scope| scope.spawn(flood).join().expect("the lock is not poisoned"));
        let mut counts = Vec::new();
        for results in [foreign, flood()] {
            let mut count = 0;
            for result in results {
                count += usize::from(result.await.is_ok());
            }
            counts.push(count);
        }
        counts
    });
    assert_eq!(task.wait(), Ok(vec![capacity; 2]));
}

#[test]
fn pending_tasks_are_dropped_on_shutdown_and_reported_as_lost() {
    if skip_without_io_uring() {
        return;
    }

    let cluster = single_node();
    let node = cluster.open(1).expect("the node starts");
    let mut events = node.events();
    let tasks = [
        node.spawn_on(CoreId(0), || sleep(Duration::from_secs(3600))),
        node.spawn_on(CoreId(0), move || async move { while events.next().await.is_some() {} }),
    ];
    node.spawn_on(CoreId(0), || async {}).wait().expect("the earlier tasks have started");
    node.shutdown().expect("the shutdown is clean");
    assert_eq!(tasks.map(|task| task.wait_timeout(Duration::ZERO).ok()), [Some(Err(ControlError::TaskLost)); 2]);
}

/// An idle core must not go back to sleep between receiving its first task and starting it. That would delay the task by up to
/// a second.
#[test]
fn first_task_on_an_idle_core_starts_without_waiting_for_a_timer() {
    if skip_without_io_uring() {
        return;
    }

    let starts_promptly = |_| {
        let long = Duration::from_secs(5);
        let cluster = single_node().with_config(|config| {
            config.heartbeat_interval = long;
            (config.election_timeout_min, config.election_timeout_max) = (long * 2, long * 4);
        });
        let node = cluster.open(1).expect("the node starts");
        // Wait until the log has no background work that would wake the core.
        thread::sleep(Duration::from_millis(500));
        node.spawn_on(CoreId(0), || async {}).wait_timeout(Duration::from_millis(900)).is_ok()
    };
    // Allow several attempts, because a busy host can be slow.
    assert!((0..5).any(starts_promptly));
}

#[test]
fn a_loop_over_calls_on_a_core_ends_with_the_node() {
    if skip_without_io_uring() {
        return;
    }

    let (cluster, _) = start();
    let calls = cluster.node(1).calls();
    let task = cluster.node(1).spawn_on(CoreId(0), move || async move { while calls.next().await.is_some() {} });
    cluster.node(1).spawn_on(CoreId(0), || async {}).wait().unwrap();
    drop(cluster);
    assert_eq!(task.wait(), Ok(()));
}
