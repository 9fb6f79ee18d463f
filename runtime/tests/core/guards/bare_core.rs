//! A core without peers, for tests that need a state machine or a log setting that the rig does not offer.

use raftyard_raft::{GroupId, Instant};
use raftyard_runtime::core::port::{Input, Output};
use raftyard_runtime::group::StateMachineFactory;
use raftyard_runtime::mail::Mail;
use raftyard_runtime::{Core, CoreConfig};
use raftyard_storage::io::{Disk, WalId};
use raftyard_storage::sim::SimDisk;
use raftyard_storage::wal::{Wal, WalConfig};
use std::sync::Arc;

/// The clock of this core does not advance.
pub(super) const NOW: Instant = Instant(1_000_000_000);

pub(super) struct BareCore {
    pub(super) core: Core,
    disk: SimDisk,
}

impl BareCore {
    pub(super) fn new(config: CoreConfig, machines: impl StateMachineFactory + 'static) -> BareCore {
        let mut disk = SimDisk::new();
        let wal_config = WalConfig::new(WalId(0)).with_segment_bytes(1 << 20);
        let wal_config = WalConfig { initialised: false, promise: config.raft.promise_after_restart(), ..wal_config };
        let (wal, recovered) = Wal::open(&mut disk, wal_config, 7).expect("the disk is empty");
        let mut load = |wal: &Wal, group: GroupId| wal.load_snapshot(&mut disk, group);
        let core = Core::open(config, wal, recovered, Arc::new(machines), &mut load, NOW, 11);
        BareCore { core: core.expect("the log is empty"), disk }
    }

    /// Handles a request, and runs the core until it has no more output.
    pub(super) fn request(&mut self, mail: Mail) {
        self.core.handle(NOW, Input::Mail(mail));
        while self.turn() || self.core.has_work() {}
    }

    fn turn(&mut self) -> bool {
        self.core.end_turn();
        let mut busy = false;
        while let Some(output) = self.core.poll_output() {
            busy = true;
            match output {
                Output::Io { id, op } => self.core.handle(NOW, Input::IoDone { id, result: self.disk.execute(op) }),
                Output::Answer(answer) => answer.deliver(),
                _ => {}
            }
        }
        busy
    }
}
