//! A log that shares a small volume with a store. One follower is down, so the log would retain as much as it may.

use crate::harness::{CoreAddr, CoreSetup, SimCluster, Spec, try_response};
use bytes::Bytes;
use raftyard_raft::{GroupId, NodeId};
use raftyard_runtime::core::port::{CoreId, Input};
use raftyard_runtime::request::{NotProposed, ProposeError, Request};
use raftyard_storage::io::Volume;
use raftyard_storage::wal::{WalConfig, fit_to_volume};
use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

const GROUP: GroupId = GroupId(1);
const VOLUME_BYTES: u64 = 384 << 20;
const COMMAND_BYTES: usize = 16 << 10;
const STEP: Duration = Duration::from_millis(10);

struct Fixture {
    cluster: SimCluster,
    /// The volume of each node. The test runs one of its logs.
    volume: Rc<Cell<Volume>>,
    leader: CoreAddr,
    stopped: NodeId,
}

impl Fixture {
    fn new(logs: u16) -> Fixture {
        Fixture::with(logs, |_| {})
    }

    fn with(logs: u16, adjust: impl Fn(&mut CoreSetup) + 'static) -> Fixture {
        let volume = Rc::new(Cell::new(Volume { bytes: VOLUME_BYTES, free_bytes: VOLUME_BYTES, logs }));
        let at_startup = Rc::clone(&volume);
        let setup = Box::new(move |setup: &mut CoreSetup| {
            let defaults = WalConfig { initialised: setup.wal.initialised, ..WalConfig::new(setup.wal.wal) };
            setup.wal = fit_to_volume(defaults, at_startup.get(), 0);
            setup.config.entry_bytes_max = 8 << 20;
            setup.config.raft.uncommitted_bytes_max = 32 << 20;
            adjust(setup);
        });

        let mut cluster = SimCluster::stopped(Spec { setup, cores: 1, tick: STEP, ..Spec::new(3) });
        cluster.echo.settings().snapshot_bytes = 100;
        cluster.nodes().for_each(|node| cluster.start(node));
        cluster.create_groups(CoreId(0), &[GROUP]);
        cluster.advance(Duration::from_secs(1));

        let (leader, _) = cluster.leader(GROUP).expect("the group has elected a leader");
        let stopped = cluster.nodes().find(|node| *node != leader).expect("the group has followers");
        cluster.kill(stopped);
        Fixture { cluster, volume, leader: (leader, CoreId(0)), stopped }
    }

    fn running(&self) -> Vec<CoreAddr> {
        self.cluster.nodes().filter(|node| *node != self.stopped).map(|node| (node, CoreId(0))).collect()
    }

    fn share_bytes(&self) -> u64 {
        self.volume.get().bytes / 4 / u64::from(self.volume.get().logs)
    }

    fn set_free_percent(&self, percent: u64) {
        self.volume.set(Volume { free_bytes: VOLUME_BYTES / 100 * percent, ..self.volume.get() });
    }

    /// Returns the size of the larger of the two running logs.
    fn log_bytes(&mut self) -> u64 {
        self.running().into_iter().map(|core| self.cluster.disk(core).used()).max().expect("two nodes run")
    }

    fn step(&mut self) {
        for core in self.running() {
            self.cluster.input(core, Input::Volume(self.volume.get()));
        }
        self.cluster.advance(STEP);
    }

    fn propose(&mut self, bytes: usize) -> Result<(), ProposeError> {
        let data = Bytes::from(vec![7; bytes]);
        let response = self.cluster.request(self.leader, |reply| Request::Propose { group: GROUP, data, reply });

        // A proposal resolves after `proposal_timeout` at the latest.
        loop {
            self.step();
            if let Some(result) = try_response(&response) {
                return result.map(drop);
            }
        }
    }

    /// Writes this many bytes of commands, and returns the largest size that a log has had meanwhile.
    fn write(&mut self, bytes: u64) -> u64 {
        let write = |_| {
            self.propose(COMMAND_BYTES).expect("the volume has free space");
            self.log_bytes()
        };
        (0..bytes / COMMAND_BYTES as u64).map(write).max().expect("something is written")
    }

    fn idle(&mut self) {
        (0..100).for_each(|_| self.step());
    }
}

#[test]
fn logs_stay_below_a_quarter_of_their_volume() {
    for logs in [8, 32, 64] {
        let mut fixture = Fixture::new(logs);
        let share = fixture.share_bytes();

        let peak = fixture.write(2 * share);
        assert!(peak <= share, "each of {logs} logs has grown to {peak} B, but its share is {share} B");
    }
}

#[test]
fn idle_log_shrinks_when_space_becomes_scarce_and_then_stops_writing() {
    let mut fixture = Fixture::new(8);
    let share = fixture.share_bytes();
    fixture.write(share);
    fixture.idle();
    let before = fixture.log_bytes();

    fixture.set_free_percent(19);
    fixture.idle();
    let after = fixture.log_bytes();
    assert!(before > share * 2 / 5 && after <= share / 3, "from {before} B to {after} B, of {share} B");

    let operations = fixture.cluster.disk(fixture.leader).executed();
    fixture.idle();
    assert_eq!(fixture.cluster.disk(fixture.leader).executed(), operations);

    let peak = fixture.write(share / 2);
    assert!(peak <= share * 2 / 5, "under load, the log has grown to {peak} B, of {share} B");
}

#[test]
fn log_keeps_accepting_commands_after_a_store_has_taken_all_free_space() {
    for logs in [8, 64] {
        let mut fixture = Fixture::new(logs);
        fixture.set_free_percent(19);
        fixture.idle();
        fixture.set_free_percent(0);

        let mut rejected = 0;
        for _ in 0..500 {
            for core in fixture.running() {
                let disk = fixture.cluster.disk(core);
                disk.set_capacity(disk.used());
            }
            match fixture.propose(2 << 10) {
                Err(ProposeError::NotProposed(NotProposed::DiskFull)) => rejected += 1,
                result => result.expect("the leader stays"),
            }
        }
        assert!(rejected < 50, "{logs} logs: {rejected} commands were rejected");
    }
}

#[test]
fn largest_command_is_accepted_although_it_exceeds_a_segment() {
    let mut fixture = Fixture::new(32);
    fixture.propose(8 << 20).expect("the log creates a longer segment");

    fixture.write(fixture.share_bytes());
    assert!(fixture.log_bytes() <= fixture.share_bytes());
}

#[test]
fn chosen_retention_ignores_the_volume() {
    let mut fixture = Fixture::with(64, |setup| setup.config.retention_follows_volume = false);
    fixture.set_free_percent(15);
    fixture.write(2 << 20);

    let raft = fixture.cluster.raft(fixture.leader.0, GROUP).expect("the leader runs");
    assert_eq!(raft.base().position.index.0, 0);
}

#[test]
fn log_follows_a_volume_that_has_another_size_after_a_restart() {
    let mut fixture = Fixture::new(8);
    fixture.write(6 << 20);

    for logs in [32, 16] {
        let last = fixture.cluster.last_index(fixture.leader.0, GROUP);
        fixture.volume.set(Volume { logs, ..fixture.volume.get() });
        for (node, _) in fixture.running() {
            fixture.cluster.kill(node);
            fixture.cluster.start(node);
        }
        fixture.idle();
        fixture.leader.0 = fixture.cluster.leader(GROUP).expect("the group has elected a leader").0;
        assert!(fixture.cluster.last_index(fixture.leader.0, GROUP) > last);

        fixture.write(4 << 20);
        assert!(fixture.log_bytes() <= fixture.share_bytes(), "{logs} logs");
    }
}
