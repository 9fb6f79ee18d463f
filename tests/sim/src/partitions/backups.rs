//! The operators back up and restore the cluster. They interrupt, resume and cancel both kinds of job.

use super::KEYS;
use super::history::Started;
use super::life::Story;
use super::workload::Task;
use crate::world::World;
use bytes::Bytes;
use futures_lite::FutureExt;
use raftyard_cluster::simulation::unpack_backup;
use raftyard_cluster::testing::MemoryStore;
use raftyard_cluster::{Backup, BackupError, Cluster, ClusterStatus, Consistency, OperationError, Rejection};
use raftyard_testkit::Rng;
use std::io::{self, Cursor, Write};
use std::rc::Rc;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

/// A restore delays the storm by at most this time, and is observed at this interval meanwhile.
const DELAY_MAX: Duration = Duration::from_secs(15);
const STEP: Duration = Duration::from_millis(2);
const BACK_TO_BACK_WRITES_MAX: u64 = 16;
/// The backup of a settled cluster has this many concurrent writers, and this delay on some of its links.
const SETTLED_WRITERS: usize = 2;
const CAPTURE_DELAY: Duration = Duration::from_millis(25);
/// A mailbox of this size rejects some of the calls that a backup sends at once.
const SMALL_MAILBOX_MAX: usize = 8;
const RESTORED_GENERATION_MIN: u64 = 1 << 63;

/// The reasons why a backup is not from one moment. A campaign need not hit each of them.
pub const CONSISTENCY_CLASSES: &[&str] = &[
    "no moment: upgrade",
    "no moment: unavailable",
    "no moment: space short",
    "no moment: pause expired",
    "no moment: captured again",
    "no moment: resumed",
];

/// A backup that any node may continue.
#[derive(Debug)]
pub(super) struct PartialBackup {
    upload: Upload,
    /// The reads that have started with the first call.
    reads: Vec<Started>,
}

/// Collects a backup.
#[derive(Clone, Debug, Default)]
struct Upload(Arc<Mutex<Vec<u8>>>);

impl Upload {
    fn bytes(&self) -> MutexGuard<'_, Vec<u8>> {
        self.0.lock().expect("no thread panics while it holds the lock")
    }
}

impl Write for Upload {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.bytes().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl World {
    /// Few restores get far in a storm, so most of them start before it, and some nodes crash while the data is sent.
    /// Returns the time that this took.
    pub(super) fn restore_before_storm(&mut self) -> Result<Duration, String> {
        let mut delay = Duration::ZERO;
        if !self.awaits_restore() || self.rng.chance(15) {
            return Ok(delay);
        }

        let mut crashes_left = 1 + self.rng.below(4);
        let waits_for_end = self.rng.chance(60);

        self.net.is_steady = true;
        while self.awaits_restore() && delay < DELAY_MAX && (crashes_left > 0 || waits_for_end) {
            self.run(self.now.after(STEP))?;
            delay += STEP;

            if crashes_left > 0 && self.is_restore_sending() && self.rng.chance(3) {
                let node = self.rng.index(self.nodes.len());
                let loses_power = self.rng.chance(70);

                crashes_left -= 1;
                self.coverage.record("crash during an import");
                self.crash(node, loses_power);
            }
        }
        self.net.is_steady = false;

        Ok(delay)
    }

    /// Whichever calls have completed a restore, no partition may serve with the generation of a new cluster.
    pub(super) fn check_restored_generations(&self, status: &ClusterStatus) -> Result<(), String> {
        let is_restored = self.partitions.shared.borrow().story == Story::Restored;
        let mut descriptors = status.partitions.iter().map(|partition| &partition.descriptor);

        match descriptors.find(|descriptor| is_restored && descriptor.generation() < RESTORED_GENERATION_MIN) {
            Some(descriptor) => Err(format!("the restore has not raised the generation of {descriptor:?}")),
            None => Ok(()),
        }
    }

    /// The backups of a storm rarely capture one moment, but the backup of a settled cluster must do so.
    pub(super) fn check_settled_backup(&mut self, status: &ClusterStatus) -> Result<(), String> {
        let mut nodes: Vec<usize> = status.nodes.iter().map(|node| node.spec.id.0 as usize - 1).collect();
        let [own, writer] = [(); 2].map(|()| nodes.swap_remove(self.rng.index(nodes.len())));

        // The first captures reach the other nodes several writes later, so they are not from one moment.
        self.net.is_steady = true;
        self.net.slow.extend(nodes.into_iter().map(|other| ((own, other), CAPTURE_DELAY)));
        for _ in 0..SETTLED_WRITERS {
            self.spawn_task::<()>(writer, async |mut task: Task| task.write_back_to_back().await);
        }

        let result = self.run_task(own, Task::back_up_once)?;
        match result.transpose().map_err(|error| format!("the backup of a settled cluster has failed: {error}"))? {
            Some(Consistency::OneMoment) | None => Ok(()),
            Some(_) if self.shape.mailbox_max <= SMALL_MAILBOX_MAX => Ok(()),
            Some(other) => Err(format!("the backup of a settled cluster is {other}")),
        }
    }

    fn awaits_restore(&self) -> bool {
        self.partitions.shared.borrow().backup.is_some()
    }

    fn is_restore_sending(&self) -> bool {
        self.partitions.processes.iter().flatten().any(|process| is_sending(&process.cluster))
    }
}

fn is_sending(cluster: &Cluster) -> bool {
    cluster.jobs().iter().any(|job| job.bytes_done > 0 && job.partitions_done < job.partitions)
}

impl Task {
    /// Starts a backup, or continues the last backup of any node from a part of its output.
    pub(super) async fn back_up(&mut self) -> Result<(), BackupError> {
        if self.shared.borrow().backup.is_some() {
            return Ok(());
        }

        let upload = Upload::default();
        let earlier = self.shared.borrow_mut().partial_backup.take().filter(|_| self.rng.chance(35));
        let (class, reads, backup) = match earlier {
            Some(PartialBackup { upload: earlier, reads }) => {
                let written = Bytes::copy_from_slice(&earlier.bytes());
                let durable = written.slice(..self.rng.index(written.len() + 1));
                ("backup resumed", reads, self.cluster.resume_backup_to(durable, Box::new(upload.clone())))
            }
            None => ("cluster backed up", self.start_reads(), self.cluster.backup_to(upload.clone())),
        };
        self.shared.borrow_mut().partial_backup = Some(PartialBackup { upload: upload.clone(), reads: reads.clone() });

        // The other clients rarely write twice while the partitions are captured.
        let mut writer = Task {
            cluster: Rc::clone(&self.cluster),
            shared: Rc::clone(&self.shared),
            clock: Arc::clone(&self.clock),
            rng: Rng::new(self.rng.next_u64()),
        };

        let job = self.cluster.jobs().pop().expect("a job is listed from its call");
        let cancel = async {
            if self.rng.chance(15) && self.pause(100, 50_000).await {
                self.cluster.cancel_backup(job.id);
            }
            std::future::pending().await
        };

        match backup.or(cancel).or(writer.write_back_to_back()).await {
            Ok(backup) => {
                self.record(class, format!("{backup:?}"));
                self.check_backup(&backup, &upload, reads);
            }
            Err(BackupError::Cancelled) => self.record("backup cancelled", String::new()),
            Err(error) => return Err(error),
        }
        Ok(())
    }

    async fn back_up_once(self) -> Result<Consistency, BackupError> {
        let upload = Upload::default();
        let reads = self.start_reads();
        let backup = self.cluster.backup_to(upload.clone()).await?;

        self.record("settled cluster backed up", format!("{backup:?}"));
        self.check_backup(&backup, &upload, reads);
        Ok(backup.consistency)
    }

    fn start_reads(&self) -> Vec<Started> {
        (1..=KEYS).map(|key| self.shared.borrow_mut().history.start(key, false)).collect()
    }

    async fn write_back_to_back<T>(&mut self) -> T {
        for _ in 0..self.rng.below(BACK_TO_BACK_WRITES_MAX) {
            let key = self.any_key();
            self.request(key, true).await;
        }
        std::future::pending().await
    }

    /// A backup must look like a linearizable read of every key.
    fn check_backup(&self, backup: &Backup, upload: &Upload, reads: Vec<Started>) {
        let restored = MemoryStore::default();
        let unpacked = unpack_backup(&upload.bytes(), &restored).map_err(|error| error.to_string());
        self.check_backup_for_flaws(backup, &restored);

        let checked = reads.into_iter().try_for_each(|read| {
            let value = restored.pairs().remove(&[read.key][..]).unwrap_or_default();
            self.shared.borrow_mut().history.finish(read, &value)
        });
        let checked = checked.and_then(|()| self.check_moment(backup, &restored));
        self.check(unpacked.and(checked).map_err(|problem| format!("a backup is wrong: {problem}")));
    }

    fn check_moment(&self, backup: &Backup, restored: &MemoryStore) -> Result<(), String> {
        let class = match backup.consistency {
            Consistency::OneMoment => "backup from one moment",
            Consistency::UpgradeIncomplete => "no moment: upgrade",
            Consistency::PartitionUnavailable => "no moment: unavailable",
            Consistency::SpaceShort => "no moment: space short",
            Consistency::PauseExpired => "no moment: pause expired",
            Consistency::CapturedAgain => "no moment: captured again",
            Consistency::Resumed => "no moment: resumed",
            // The simulated stores have cheap snapshots, and the job records its reason.
            other => return Err(format!("it is {other}")),
        };
        self.record(class, String::new());

        if !backup.is_from_one_moment() {
            self.record("backup from several moments", backup.consistency.to_string());
            return Ok(());
        }

        let mut pairs = restored.pairs();
        let values = (1..=KEYS).map(|key| (key, pairs.remove(&[key][..]).unwrap_or_default())).collect();
        self.shared.borrow().history.check_moment(&values)
    }

    /// Returns whether the restore is complete.
    pub(super) async fn restore(&mut self, backup: Vec<u8>) -> bool {
        // A call takes over from any earlier call, so most operators wait.
        if self.shared.borrow().restores.upgrade().is_some() && !self.rng.one_in(200) {
            return false;
        }
        let running = Rc::new(());
        self.shared.borrow_mut().restores = Rc::downgrade(&running);

        let result = self.cluster.restore_from(Cursor::new(backup)).or(self.interrupt_restore()).await;
        let rejection = match &result {
            Err(BackupError::Cluster(OperationError::Rejected(rejection))) => Some(rejection),
            _ => None,
        };

        let is_done = result.is_ok() || rejection == Some(&Rejection::AlreadyRestored);
        self.record(if is_done { "cluster restored" } else { "restore interrupted" }, format!("{result:?}"));
        if is_done {
            self.shared.borrow_mut().backup = None;
            return true;
        }

        // Unless a cancellation deletes all data, no later restore can start.
        let must_cancel = rejection.is_some_and(|rejection| rejection.to_string().contains("cancel_restore"));
        let cancels = must_cancel || !self.shared.borrow().is_over && self.rng.chance(40);
        if cancels && self.cluster.cancel_restore().await.is_ok() {
            self.record("restore cancelled", String::new());
        }
        false
    }

    /// Sometimes resolves shortly after this node's restore has started to send data.
    async fn interrupt_restore(&mut self) -> Result<Backup, BackupError> {
        let interrupts = self.rng.chance(50);

        while interrupts && self.pause(1_000, 30_000).await {
            if is_sending(&self.cluster) && self.rng.chance(20) {
                return Err(BackupError::Cancelled);
            }
        }
        std::future::pending().await
    }
}
