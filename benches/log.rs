//! Drives Raftyard's log as a core does. One thread owns the log and the device, records the pending entries, and sleeps until
//! a write is durable.

use bytes::Bytes;
use raftyard_raft::{Configuration, Entry, EntryKind, GroupId, LogIndex, LogPosition, Member, NodeId, ReplicaId, Term};
use raftyard_storage::device::{IoDriver, UringDisk};
use raftyard_storage::io::IoOp;
use raftyard_storage::wal::{BatchSeq, Recovered, StateChange, Wal, WalConfig};
use rustix::event::{EventfdFlags, eventfd};
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;

/// Any error. The benchmark prints it and exits.
pub type Failure = Box<dyn std::error::Error + Send + Sync>;

/// Maximum number of I/O operations that a log has in flight.
const RING_ENTRIES: u32 = 64;
const REPLICA: ReplicaId = ReplicaId(1);

/// A log, its device, and I/O counters.
pub struct Log {
    /// The log.
    pub wal: Wal,
    /// Its device.
    pub disk: UringDisk,
    members: Configuration,
    /// The eventfd that the device signals. `None` if the thread waits on the device's ring instead.
    notifier: Option<OwnedFd>,
    /// Bytes submitted to the device, including zero-filling.
    pub submitted_bytes: u64,
    /// Number of batches submitted to the device.
    pub batches: u64,
    /// Number of files that were created.
    pub created_files: u64,
}

impl Log {
    /// Opens or creates a log. With `notifier`, the thread waits on an eventfd, like a core, which waits for more than the disk.
    ///
    /// # Errors
    /// Returns the error of the operating system or the log.
    pub fn open(dir: &Path, config: WalConfig, notifier: bool) -> Result<(Log, Recovered), Failure> {
        let mut disk = UringDisk::open_with(dir.to_owned(), RING_ENTRIES, IoDriver::for_this_host())?;
        let (wal, recovered) = Wal::open(&mut disk, config, 1)?;
        let notifier = notifier.then(|| eventfd(0, EventfdFlags::CLOEXEC)).transpose()?;
        if let Some(notifier) = &notifier {
            disk.register_eventfd(notifier.as_fd())?;
        }
        let members = Configuration::new(vec![Member { replica: REPLICA, node: NodeId(1) }])?;
        Ok((Log { wal, disk, members, notifier, submitted_bytes: 0, batches: 0, created_files: 0 }, recovered))
    }

    /// Returns the eventfd that wakes the log's thread, if there is one.
    #[must_use]
    pub fn notifier(&self) -> Option<&OwnedFd> {
        self.notifier.as_ref()
    }

    /// Creates groups 1 to `groups`, and waits until their creation is durable.
    ///
    /// # Errors
    /// The log or its device failed.
    pub fn create_groups(&mut self, groups: u64) -> Result<(), Failure> {
        for group in 1..=groups {
            while !self.has_room() {
                self.turn()?;
            }
            self.wal.record_creation(GroupId(group), REPLICA, &self.members);
        }
        self.settle()
    }

    /// Returns whether the log accepts another record. If the current batch is full, submits it first.
    pub fn has_room(&mut self) -> bool {
        if !self.wal.has_room() {
            self.wal.submit();
        }
        self.wal.has_room()
    }

    /// Records an entry: group, index, data.
    pub fn record(&mut self, (group, index, data): (u64, u64, Bytes)) -> BatchSeq {
        let entry = Entry { term: Term(1), index: LogIndex(index), kind: EntryKind::Command, data };
        self.wal.record_group(GroupId(group), REPLICA, None, (&[entry], &[]))
    }

    /// Compacts a group's log up to `index`.
    pub fn compact(&mut self, group: u64, index: u64) -> BatchSeq {
        let base = LogPosition { index: LogIndex(index), term: Term(1) };
        let base = Some((base, self.members.clone(), LogIndex(0)));
        self.wal.record_state(GroupId(group), REPLICA, StateChange { base, ..StateChange::default() })
    }

    /// Ends a turn: submits the recorded entries to the device, unless a write is already in flight.
    pub fn submit(&mut self) {
        self.wal.submit();
        while let Some((id, op)) = self.wal.poll_io() {
            match &op {
                IoOp::Write { buffer, .. } => {
                    self.submitted_bytes += buffer.len() as u64;
                    self.batches += 1;
                }
                IoOp::Create(_) => self.created_files += 1,
                IoOp::Zero { len, .. } => self.submitted_bytes += len,
                _ => {}
            }
            self.disk.submit(id, op);
        }
    }

    /// Passes the submitted operations to the kernel without sleeping.
    ///
    /// # Errors
    /// Returns the error of the operating system.
    pub fn flush(&mut self) -> Result<(), Failure> {
        Ok(self.disk.flush()?)
    }

    /// Flushes, and sleeps until the device completes an operation or the eventfd is signalled.
    ///
    /// # Errors
    /// Returns the error of the operating system.
    pub fn sleep(&mut self) -> Result<(), Failure> {
        let Some(notifier) = &self.notifier else { return Ok(self.disk.wait()?) };
        self.disk.flush()?;
        rustix::io::read(notifier, &mut [0; 8])?;
        Ok(())
    }

    /// Processes the device's completions. All batches up to the returned sequence number are durable.
    ///
    /// # Errors
    /// The log or its device failed.
    pub fn take_completions(&mut self) -> Result<BatchSeq, Failure> {
        let Log { wal, disk, .. } = self;
        disk.completions(|id, result| wal.handle_io(id, result))?;
        match self.wal.failure() {
            Some(failure) => Err(failure.to_string().into()),
            None => Ok(self.wal.last_stable()),
        }
    }

    /// Runs one turn of a thread that has no other work: submits, sleeps, and processes completions.
    ///
    /// # Errors
    /// The log or its device failed.
    pub fn turn(&mut self) -> Result<BatchSeq, Failure> {
        self.submit();
        self.sleep()?;
        self.take_completions()
    }

    /// Runs turns until all records are durable.
    ///
    /// # Errors
    /// The log or its device failed.
    pub fn settle(&mut self) -> Result<(), Failure> {
        while !self.wal.is_idle() {
            self.turn()?;
        }
        Ok(())
    }

    /// Stops cleanly.
    ///
    /// # Errors
    /// The log or its device failed.
    pub fn close(mut self) -> Result<(), Failure> {
        self.settle()?;
        self.wal.close();
        while !self.wal.is_closed() {
            self.turn()?;
        }
        Ok(())
    }
}
