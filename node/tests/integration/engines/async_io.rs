//! Engines that run on their groups' cores and await asynchronous I/O.

use raftyard::cores::{CoreId, block_on};
use raftyard::entries::{LogIndex, LogPosition, Term};
use raftyard::glommio::io::{BufferedFile, OpenOptions};
use raftyard::glommio::timer::sleep;
use raftyard::machine::{ApplyThreads, Base, Engine};
use raftyard::status::RoleName;
use raftyard::{Bytes, Commands, GroupHandle, GroupId, Node, ReadMode, Responses};
use raftyard_testkit::cluster::{Cluster, group_config, temp_dir};
use raftyard_testkit::skip_without_io_uring;
use send_wrapper::SendWrapper;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

const DEADLINE: Duration = Duration::from_secs(20);
/// Size of the file in bytes.
const PAGE: usize = 24;

/// Counts commands in a file that belongs to its core.
struct Counter {
    file: SendWrapper<BufferedFile>,
    path: PathBuf,
    /// The count, and the index and term of the last command.
    state: [u64; 3],
    /// The command "slow" waits until this is set.
    gate: Gate,
}

type Gate = Arc<AtomicBool>;

impl Counter {
    fn open(path: PathBuf, gate: Gate) -> io::Result<Counter> {
        block_on(async {
            let file = OpenOptions::new().read(true).write(true).create(true).buffered_open(&path).await?;
            let page = file.read_at(0, PAGE).await?;
            let number =
                |at: usize| page.get(at..at + 8).map_or(0, |bytes| u64::from_le_bytes(bytes.try_into().expect("8")));
            let state = [number(0), number(8), number(16)];
            Ok(Counter { file: SendWrapper::new(file), path, state, gate })
        })
    }

    async fn write(&self) -> io::Result<()> {
        self.file.write_at(self.state.into_iter().flat_map(u64::to_le_bytes).collect(), 0).await?;
        Ok(self.file.fdatasync().await?)
    }
}

impl Engine for Counter {
    fn durable(&self) -> io::Result<Option<Base>> {
        let [_, index, term] = self.state;
        let position = LogPosition { index: LogIndex(index), term: Term(term) };
        Ok(Some(Base::at(position)))
    }

    fn apply(&mut self, commands: Commands<'_>, responses: &mut Responses) -> io::Result<()> {
        for command in commands {
            match &command.data[..] {
                b"slow" => block_on(async {
                    while !self.gate.load(Ordering::Relaxed) {
                        sleep(Duration::from_millis(1)).await;
                    }
                }),
                b"panic" => block_on(async { panic!("a mistake") }),
                _ => {}
            }
            self.state = [self.state[0] + 1, command.index.0, command.term.0];
            responses.push(self.state[0].to_string().into());
        }
        block_on(self.write())
    }

    fn read(&mut self, _: &Bytes) -> io::Result<Bytes> {
        let page = block_on(self.file.read_at(0, PAGE))?;
        Ok(u64::from_le_bytes(page[..8].try_into().expect("8 bytes")).to_string().into())
    }

    fn destroy(self: Box<Self>) -> io::Result<()> {
        std::fs::remove_file(&self.path)
    }
}

/// Returns a stopped node with two cores, whose engines store their files in `files`.
fn single_node(files: &Path, gate: &Gate) -> Cluster {
    // Only the factory and its engines hold strong references, so the count shows whether an engine is still open.
    let (files, gate) = (files.to_owned(), Arc::downgrade(gate));
    let engines = move |_| {
        let (files, gate) = (files.clone(), gate.upgrade().expect("the test holds the gate"));
        ApplyThreads::on_cores(move |group: GroupId| Counter::open(files.join(group.to_string()), Arc::clone(&gate)))
    };
    Cluster::new(1, engines).with_default_timeouts().with_config(|config| config.cores = 2)
}

fn create(node: &Node, group: GroupId) {
    node.create_group(group_config(group, &[1], &[])).wait().expect("created");
    wait_for_leader(node, group);
}

fn wait_for_leader(node: &Node, group: GroupId) {
    assert!(node.group(group).wait_for_leader(DEADLINE).expect("the group exists").is_some());
}

fn write(node: &Node, group: GroupId, command: &'static str) -> Bytes {
    node.group(group).propose(command).wait().expect("applied").response
}

fn read(node: &Node, group: GroupId) -> Bytes {
    let result = node.group(group).read(ReadMode::Index, "").wait();
    result.unwrap_or_else(|error| panic!("{error}: {:?}", node.group(group).status().wait())).response
}

#[test]
fn awaiting_engine_does_not_block_other_groups_and_stays_on_its_thread() {
    if skip_without_io_uring() {
        return;
    }

    let (directory, gate) = (temp_dir(), Gate::default());
    let cluster = single_node(directory.path(), &gate);
    let node = cluster.open(1).expect("the node starts");
    let mut on_first = (1..).map(GroupId).filter(|group| node.core_of(*group) == CoreId(0));
    let (slow, quick) = (on_first.next().expect("many"), on_first.next().expect("many"));
    create(&node, slow);
    create(&node, quick);
    let awaited = node.group(slow).propose("slow");
    for number in 1..=20 {
        assert_eq!(write(&node, quick, "x"), number.to_string());
    }
    let awaited = awaited.wait_timeout(Duration::ZERO).expect_err("its engine waits");
    gate.store(true, Ordering::Relaxed);
    assert_eq!(awaited.wait().expect("applied").response, "1");

    // The group moves, but its engine stays on the thread that owns its file.
    node.move_group(slow, CoreId(1)).wait().expect("moved");
    assert_eq!(write(&node, slow, "x"), "2");
    assert_eq!([read(&node, slow), read(&node, quick)], ["2", "20"]);
    node.shutdown().expect("the shutdown is clean");

    let node = cluster.open(1).expect("the node starts");
    wait_for_leader(&node, slow);
    wait_for_leader(&node, quick);
    assert_eq!(node.core_of(slow), CoreId(1));
    assert_eq!([write(&node, slow, "x"), read(&node, quick)], ["3", "20"]);
    node.remove_group_anyway(slow).wait().expect("removed");
    assert!(!directory.path().join(slow.to_string()).exists());
    node.shutdown().expect("the shutdown is clean");
}

#[test]
fn panic_in_an_awaiting_engine_stops_only_its_group() {
    if skip_without_io_uring() {
        return;
    }

    let (directory, gate) = (temp_dir(), Gate::default());
    let cluster = single_node(directory.path(), &gate);
    let node = cluster.open(1).expect("the node starts");
    let [failing, healthy] = [1, 2].map(GroupId);
    create(&node, failing);
    create(&node, healthy);
    node.group(failing).propose("panic").wait().expect_err("its engine is gone");
    let status = node.group(failing).status().wait().expect("the group exists");
    assert_eq!(
        (status.role, status.failure.expect("the group has failed").reason),
        (RoleName::Failed, "a mistake".to_owned())
    );
    assert_eq!(write(&node, healthy, "x"), "1");
    node.shutdown().expect("the shutdown is clean");
}

/// An engine that never awaits and always has work. While the handle is set, each read submits another read.
struct Busy(Arc<Mutex<Option<GroupHandle>>>);

impl Engine for Busy {
    fn apply(&mut self, _: Commands<'_>, _: &mut Responses) -> io::Result<()> {
        Ok(())
    }

    fn read(&mut self, _: &Bytes) -> io::Result<Bytes> {
        drop(self.0.lock().expect("the lock is not poisoned").as_ref().map(|group| group.read(ReadMode::Index, "")));
        Ok(Bytes::new())
    }
}

#[test]
fn busy_engine_does_not_starve_awaiting_tasks() {
    if skip_without_io_uring() {
        return;
    }

    let handle = Arc::new(Mutex::new(None));
    let shared = Arc::clone(&handle);
    let open = move |_| Ok(Busy(Arc::clone(&shared)));
    let cluster = Cluster::new(1, move |_| ApplyThreads::on_cores(open.clone()));
    let node = cluster.open(1).expect("the node starts");
    create(&node, GroupId(1));
    write(&node, GroupId(1), "x");
    *handle.lock().expect("the lock is not poisoned") = Some(node.group(GroupId(1)));
    read(&node, GroupId(1));
    let slept = node.spawn_on(CoreId(0), || sleep(Duration::from_millis(10))).wait_timeout(DEADLINE / 2);
    *handle.lock().expect("the lock is not poisoned") = None;
    assert_eq!(slept.ok(), Some(Ok(())));
}

#[test]
fn engine_that_awaits_forever_is_closed_on_shutdown() {
    if skip_without_io_uring() {
        return;
    }

    let (directory, gate) = (temp_dir(), Gate::default());
    let cluster = single_node(directory.path(), &gate);
    let node = cluster.open(1).expect("the node starts");
    create(&node, GroupId(1));
    let _slow = node.group(GroupId(1)).propose("slow");
    node.group(GroupId(1)).status().wait().expect("the core has received the earlier command");
    node.shutdown().expect("the shutdown is clean");
    assert_eq!(Arc::strong_count(&gate), 1, "the engine is still open");
}
