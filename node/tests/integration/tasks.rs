//! Application tasks that run on the core threads.

use raftyard::glommio::{io::DmaFile, timer::sleep};
use raftyard::{
    Bytes, Commands, Configuration, CoreId, GroupConfig, GroupId, Member, Node, NodeConfig, NodeId, ReadMode,
    ReplicaId, Responses, StateMachine, TaskLost,
};
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

const PATIENCE: Duration = Duration::from_secs(20);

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

/// Opens a single node with one group on each of its two cores.
fn open(directory: &Path) -> (Node, [GroupId; 2]) {
    let config = NodeConfig {
        node: NodeId(1),
        data_dir: directory.to_owned(),
        listen: crate::two_free_ports(),
        cores: 2,
        leases: true,
        pin: false,
        ..NodeConfig::default()
    };
    let node = Node::open(config, |_group| Sum(0)).expect("a new directory");
    let on = |core| (1..).map(GroupId).find(|group| node.core_of(*group) == CoreId(core)).expect("groups are spread");
    let groups = [on(0), on(1)];
    for group in groups {
        let configuration = Configuration::new(vec![Member { replica: ReplicaId(1), node: NodeId(1) }]);
        let configuration = configuration.expect("one member");
        node.create_group(GroupConfig { group, configuration, preferred_leader: None }).wait().expect("a new group");
        assert!(node.group(group).wait_for_leader(PATIENCE).expect("it is here").is_some());
    }
    (node, groups)
}

#[test]
fn tasks_run_on_the_requested_core_and_can_use_groups() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory");
    let (node, groups) = open(directory.path());
    let path = directory.path().join("of the application");
    let names = [0, 1].map(|core| {
        let (handles, path) = (groups.map(|group| node.group(group)), path.with_extension(core.to_string()));
        let task = node.spawn_on(CoreId(core), move || async move {
            for round in 0..200 {
                let group = &handles[round % 2];
                group.propose("x").await.expect("applied");
                group.read(ReadMode::Lease, "").await.expect("it leads");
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
    let total = |group| node.group(group).read(ReadMode::Index, "").wait().expect("it leads").response;
    assert_eq!(groups.map(total), ["200", "200"]);
    node.shutdown().expect("no core was lost");
}

#[test]
fn panicking_or_endless_task_affects_neither_groups_nor_shutdown() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory");
    let (node, [group, _]) = open(directory.path());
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
    assert_eq!(panics.wait(), Err::<(), _>(TaskLost));

    for _ in 0..100 {
        node.group(group).propose("y").wait().expect("applied");
    }
    let began = Instant::now();
    node.shutdown().expect("no core was lost");
    assert!(began.elapsed() < PATIENCE);
    assert_eq!((busy.wait(), endless.wait()), (Ok(()), Err(TaskLost)));
    assert!(received.recv().expect("the task completed") > 0);
}

#[test]
fn a_task_reaches_its_own_groups_while_other_threads_keep_the_mailbox_full() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory");
    let (node, [group, _]) = open(directory.path());
    let (group, room) = (node.group(group), NodeConfig::default().mailbox_max);
    let task = node.spawn_on(CoreId(0), move || async move {
        // The core handles no requests until this task awaits.
        let flood = || (0..=room).map(|_| group.status()).collect::<Vec<_>>();
        let foreign = thread::scope(|scope| scope.spawn(flood).join().expect("no panic"));
        let mut answered = Vec::new();
        for answers in [foreign, flood()] {
            let mut count = 0;
            for answer in answers {
                count += usize::from(answer.await.is_ok());
            }
            answered.push(count);
        }
        answered
    });
    assert_eq!(task.wait(), Ok(vec![room; 2]));
}

fn alone(directory: &tempfile::TempDir) -> NodeConfig {
    crate::config(NodeId(1), &crate::free_addresses(1), directory)
}

#[test]
fn pending_tasks_are_dropped_on_shutdown_and_reported_as_lost() {
    let directory = crate::temp_dir();
    let node = Node::open(alone(&directory), |_| Sum(0)).expect("it starts");
    let mut events = node.events();
    let tasks = [
        node.spawn_on(CoreId(0), || sleep(Duration::from_secs(3600))),
        node.spawn_on(CoreId(0), move || async move { while events.next().await.is_some() {} }),
    ];
    node.spawn_on(CoreId(0), || async {}).wait().expect("the earlier tasks have started");
    node.shutdown().expect("no core was lost");
    assert_eq!(tasks.map(|task| task.wait_timeout(Duration::ZERO).ok()), [Some(Err(TaskLost)); 2]);
}

/// An idle core must not go back to sleep between receiving its first task and starting it. That would delay the task by up to
/// a second.
#[test]
fn first_task_on_an_idle_core_starts_without_waiting_for_a_timer() {
    let at_once = |_| {
        let (directory, long) = (crate::temp_dir(), Duration::from_secs(5));
        let (election_timeout_min, election_timeout_max) = (long * 2, long * 4);
        let config =
            NodeConfig { heartbeat_interval: long, election_timeout_min, election_timeout_max, ..alone(&directory) };
        let node = Node::open(config, |_| Sum(0)).expect("it starts");
        // Wait until the log has no background work that would wake the core.
        thread::sleep(Duration::from_millis(500));
        node.spawn_on(CoreId(0), || async {}).wait_timeout(Duration::from_millis(900)).is_ok()
    };
    // Allow several attempts, because a busy host can be slow.
    assert!((0..5).any(at_once));
}
