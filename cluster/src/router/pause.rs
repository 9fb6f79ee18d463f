//! Holds this node's commands back while a backup captures its partitions.
//!
//! A held command has not been sent, so a pause never makes an outcome unknown. The end of the pause sends the held
//! commands in their order, because a caller that has [started](crate::Operation::start) a command may not poll it.
//!
//! A pause only helps a backup to succeed. No backup relies on a pause for its correctness.

use super::attempt::{Miss, MissKind};
use super::{GroupClient, Router};
use crate::lock::lock;
use crate::problem::Problem;
use bytes::Bytes;
use futures_lite::FutureExt;
use futures_util::future::BoxFuture;
use raftyard_node::errors::{Cause, ForwardError, ProposeError};
use raftyard_node::service::Deadline;
use raftyard_node::{GroupId, NodeId};
use raftyard_raft::Instant;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// Writers resume within a second. The rest of that second is for sending the held commands.
const PAUSE_MAX: Duration = Duration::from_millis(800);
/// A pause takes at most `request_timeout` divided by this number, so that a new command can always be held.
const TIMEOUT_DIVISOR: u32 = 3;
/// Maximum number and total size of the held commands. Further commands are rejected, and their callers retry them.
const HELD_MAX: usize = 1 << 14;
const HELD_BYTES_MAX: usize = 64 << 20;
const RETRY_AFTER: Duration = Duration::from_millis(5);

/// The result of a command that has been sent.
type Sent = BoxFuture<'static, Result<Bytes, ForwardError<ProposeError>>>;

#[derive(Default)]
pub(super) struct WritePause {
    /// Whether `current` is set. Every command checks this.
    is_on: AtomicBool,
    current: Mutex<Option<Pause>>,
}

struct Pause {
    /// The backup that has started the pause.
    id: u64,
    until: Instant,
    /// The backups that still need the pause. This is never empty.
    backups: Vec<u64>,
    /// Dropping this sender wakes the task that waits for the pause to expire.
    _ended: flume::Sender<()>,
    held: Vec<Held>,
    held_bytes: usize,
}

struct Held {
    group: GroupId,
    node: NodeId,
    command: Bytes,
    deadline: Deadline,
    caller: flume::Sender<Sent>,
}

/// Ends its pause when it is dropped, which also happens when the node stops.
struct Release<'a> {
    router: &'a Router,
    id: u64,
}

impl WritePause {
    #[inline]
    pub(super) fn is_on(&self) -> bool {
        self.is_on.load(Ordering::Acquire)
    }

    /// Returns a channel that closes when the pause ends. Returns `None` if the backup has joined a pause,
    /// which does not extend that pause.
    fn begin(&self, backup: u64, until: Instant) -> Option<flume::Receiver<()>> {
        let mut current = lock(&self.current);
        if let Some(pause) = &mut *current {
            pause.backups.push(backup);
            return None;
        }

        let (_ended, ended) = flume::bounded(0);
        *current = Some(Pause { id: backup, until, backups: vec![backup], _ended, held: Vec::new(), held_bytes: 0 });
        self.is_on.store(true, Ordering::Relaxed);
        Some(ended)
    }
}

impl Pause {
    /// A held command must keep at least half of its time. It might otherwise be in flight at its deadline.
    fn can_hold(&self, held: &Held, now: Instant) -> bool {
        let has_time = held.deadline.instant().since(now) >= 2 * self.until.since(now);
        has_time && self.held.len() < HELD_MAX && self.held_bytes < HELD_BYTES_MAX
    }
}

impl Router {
    /// Sends a command when the pause ends, or rejects the command if it cannot wait that long.
    #[cold]
    pub(super) fn propose_after_pause(
        &self,
        group: GroupId,
        node: NodeId,
        command: Bytes,
        deadline: Deadline,
    ) -> BoxFuture<'_, Result<Bytes, Miss>> {
        let (caller, released) = flume::bounded(1);
        let held = Held { group, node, command, deadline, caller };

        let mut current = lock(&self.pause.current);
        match &mut *current {
            Some(pause) if pause.can_hold(&held, self.instant()) => {
                pause.held_bytes += held.command.len();
                pause.held.push(held);
            }
            Some(_) => {}
            None => {
                drop(current);
                self.send_held(held).into_iter().for_each(hand_over);
            }
        }

        Box::pin(async move {
            let sent = released.into_recv_async().await.map_err(|_| rejection())?;
            sent.await.map_err(|error| self.proposal_missed(error))
        })
    }

    /// Ends the current pause if `is_over` returns true for it.
    fn end_pause_if(&self, is_over: impl FnOnce(&mut Pause) -> bool) {
        let mut current = lock(&self.pause.current);
        let Some(mut pause) = current.take_if(is_over) else { return };

        // A new command waits for the lock while the flag is set, so it cannot overtake a held command.
        let sent: Vec<_> = pause.held.drain(..).filter_map(|held| self.send_held(held)).collect();
        self.pause.is_on.store(false, Ordering::Release);

        // A waker may run its task at once.
        drop(current);
        sent.into_iter().for_each(hand_over);
    }

    /// Sends a command unless its caller has cancelled it. This does not wake the caller.
    fn send_held(&self, Held { group, node, command, deadline, caller }: Held) -> Option<(flume::Sender<Sent>, Sent)> {
        if deadline.ends_on_drop() && caller.is_disconnected() {
            return None;
        }
        Some((caller, Box::pin(self.send_proposal(group, node, command, deadline))))
    }
}

fn hand_over((caller, sent): (flume::Sender<Sent>, Sent)) {
    // The caller may have dropped a command that it has started.
    let _ = caller.try_send(sent);
}

fn rejection() -> Miss {
    let problem = Problem::new(Cause::Overloaded, "writes are paused for a moment, because a backup is starting");
    Miss { kind: MissKind::Temporary, problem: problem.with_retry_after(Some(RETRY_AFTER)), leader: None }
}

impl GroupClient {
    /// The longest time for which this node holds its commands back.
    pub(crate) fn pause_max(&self) -> Duration {
        PAUSE_MAX.min(self.context().request_timeout() / TIMEOUT_DIVISOR)
    }

    /// Holds this node's commands back until the backup resumes them, or for [`pause_max`](GroupClient::pause_max).
    pub(crate) async fn pause_writes(&self, backup: u64) {
        let router = &*self.router;
        let Some(ended) = router.pause.begin(backup, router.instant().after(self.pause_max())) else { return };

        let _release = Release { router, id: backup };
        let ended = async { ended.recv_async().await.unwrap_or_default() };
        ended.or(self.context().sleep(self.pause_max())).await;
    }

    /// Ends the pause unless another backup still needs it.
    pub(crate) fn resume_writes(&self, backup: u64) {
        self.router.end_pause_if(|pause| {
            pause.backups.retain(|other| *other != backup);
            pause.backups.is_empty()
        });
    }
}

impl Drop for Release<'_> {
    fn drop(&mut self) {
        self.router.end_pause_if(|pause| pause.id == self.id);
    }
}
