//! The in-flight requests of a connection. They complete in any order, but their replies are sent in request order.

use super::order::{Order, RequestKind};
use super::output::Output;
use crate::commands::client::{Access, Failure, Job, Running, SetBatch, Work};
use crate::front::budget::ALLOWANCE_BYTES;
use crate::front::{Frontend, Groups};
use crate::outcome;
use crate::reply::{OK, Reply, Version};
use futures_lite::future::Boxed;
use std::collections::VecDeque;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Instant;

/// No further request starts while this many bytes are in flight, so that one client cannot fill a core's request
/// queue.
const REQUEST_BYTES_MAX: usize = 1 << 20;
/// Maximum number of in-flight requests whose replies are built by copying data and may be far larger than the
/// requests.
const GATHERING_MAX: usize = 4;

enum Stage {
    Planned(Job),
    Running(Running),
    /// Part of a [`SetBatch`]. When the batch is proposed, its first task becomes `Running`. The other tasks directly
    /// follow that task and share its result.
    Batched,
    AwaitingLeader(Boxed<Result<Reply, Failure>>),
    Question(Boxed<Reply>),
}

struct Task {
    /// The request's sequence number on the connection.
    number: u64,
    access: Access,
    /// Whether it counts as a write. A read that goes through the log does not.
    writes: bool,
    gathers: bool,
    bytes: usize,
    started_at: Instant,
    stage: Stage,
}

pub(super) struct Pipeline {
    front: Arc<Frontend>,
    core: Option<u16>,
    /// Invariant: while a job is in flight, this is set and is not replaced.
    pub(super) groups: Option<Arc<Groups>>,
    /// An entry for each pending reply, with the protocol version at the time of its request.
    replies: VecDeque<(Version, Option<Reply>)>,
    /// The sequence number of the first pending reply.
    first: u64,
    /// In the order in which they started. Only the oldest is polled.
    running: VecDeque<Task>,
    /// The commands of the last tasks in `running`. They are proposed before any other task starts or is polled.
    batch: SetBatch,
    /// The failure of the `Running` task that completed last.
    last_failure: Option<Failure>,
    order: Order<Task>,
    /// The latest request, if it must wait until all other requests have completed.
    exclusive: Option<Task>,
    /// When a request last timed out waiting for a leader. The next requests fail immediately, because otherwise a
    /// pipeline could take minutes.
    gave_up: Option<Instant>,
    gathering: usize,
    request_bytes: usize,
    reply_bytes: usize,
}

impl Pipeline {
    pub(super) fn new(front: Arc<Frontend>, core: Option<u16>) -> Pipeline {
        Pipeline {
            batch: SetBatch::new(front.limits.request_bytes_max),
            last_failure: None,
            front,
            core,
            groups: None,
            replies: VecDeque::new(),
            first: 0,
            running: VecDeque::new(),
            order: Order::new(),
            exclusive: None,
            gave_up: None,
            gathering: 0,
            request_bytes: 0,
            reply_bytes: 0,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.replies.is_empty()
    }

    pub(super) fn has_capacity(&self) -> bool {
        self.replies.len() < self.front.limits.pipeline_max
            && self.request_bytes < REQUEST_BYTES_MAX
            && self.gathering < GATHERING_MAX
            && self.exclusive.is_none()
            && self.running.front().is_none_or(|task| !matches!(task.access, Access::Exclusive))
    }

    pub(super) fn request_bytes(&self) -> usize {
        self.request_bytes
    }

    /// The size of the replies that are waiting for earlier replies.
    pub(super) fn reply_bytes(&self) -> usize {
        self.reply_bytes
    }

    /// Adds a request, and starts it unless it must wait.
    pub(super) fn push(&mut self, work: Work, version: Version, started_at: Instant) {
        let number = self.first + self.replies.len() as u64;
        self.replies.push_back((version, None));
        let task = match work {
            Work::Done(reply) => return self.set_reply(number, reply),
            Work::Question(answer) => {
                let stage = Stage::Question(answer);
                Task { number, access: Access::Exclusive, writes: false, gathers: false, bytes: 0, started_at, stage }
            }
            Work::Job(mut job) => {
                let writes = job.writes();
                if matches!(job.access(), Access::Read(slot) if self.order.ends_with_write(slot)) {
                    job.through_log();
                }
                let (access, gathers, bytes) = (job.access(), job.gathers(), job.bytes());
                Task { number, access, writes, gathers, bytes, started_at, stage: Stage::Planned(job) }
            }
        };
        self.gathering += usize::from(task.gathers);
        self.request_bytes += task.bytes;
        let ready = match task.access {
            Access::Read(slot) => self.order.push(slot, RequestKind::Read, task),
            Access::Write(slot) => {
                self.order.push(slot, if task.writes { RequestKind::Write } else { RequestKind::Logged }, task)
            }
            Access::Exclusive if self.running.is_empty() => Some(task),
            Access::Exclusive => self.exclusive.replace(task),
        };
        self.start(ready);
    }

    /// Writes the replies that are due. Returns whether any request has completed.
    pub(super) fn poll(&mut self, context: &mut Context<'_>, output: &mut Output, now: Instant) -> bool {
        let mut ended = false;
        while let Poll::Ready(reply) = self.poll_oldest(context, now) {
            self.complete_oldest(reply);
            ended = true;
        }
        while let Some((version, Some(reply))) = self.replies.pop_front_if(|(_, reply)| reply.is_some()) {
            self.first += 1;
            self.reply_bytes -= reply.bytes();
            reply.write(version, output);
            ended = true;
        }
        ended
    }

    fn start(&mut self, tasks: impl IntoIterator<Item = Task>) {
        for mut task in tasks {
            if let Stage::Planned(job) = task.stage {
                task.stage = self.start_job(job);
            }
            self.running.push_back(task);
        }
    }

    fn start_job(&mut self, job: Job) -> Stage {
        let Some(job) = self.batch.try_add(job) else { return Stage::Batched };
        self.propose_batch();
        let Some(job) = self.batch.try_add(job) else { return Stage::Batched };
        Stage::Running(job.start(&self.groups.as_ref().expect("a job is in flight").store))
    }

    fn propose_batch(&mut self) {
        let first = self.running.len() - self.batch.len();
        if let Some(running) = self.groups.as_ref().and_then(|groups| self.batch.start(&groups.store)) {
            self.running[first].stage = Stage::Running(running);
        }
    }

    fn poll_oldest(&mut self, context: &mut Context<'_>, now: Instant) -> Poll<Reply> {
        self.propose_batch();
        let Some(task) = self.running.front_mut() else { return Poll::Pending };
        let (membership, groups) = (&self.front.membership, || self.groups.as_ref().expect("a job is in flight"));
        let result = match &mut task.stage {
            Stage::Planned(_) => unreachable!("it has started"),
            Stage::Question(answer) => return answer.as_mut().poll(context),
            Stage::AwaitingLeader(answer) => {
                ready!(answer.as_mut().poll(context)).inspect_err(|_| self.gave_up = Some(now))
            }
            Stage::Running(running) => {
                let result = ready!(running.poll(&groups().store, context));
                self.last_failure = result.as_ref().err().copied();
                result
            }
            Stage::Batched => self.last_failure.map_or(Ok(OK), Err),
        };
        let may_wait = self.gave_up.is_none_or(|at| now - at > outcome::LEADER_WAIT_MAX);
        let reply = match result {
            Ok(reply) if task.gathers => discard_if_overloaded(&self.front, reply, task.writes),
            Ok(reply) => reply,
            Err(failure) if may_wait && outcome::is_changing_leader(&failure, membership) => {
                task.stage = Stage::AwaitingLeader(outcome::await_leader(
                    Arc::clone(membership),
                    groups(),
                    failure,
                    task.started_at,
                ));
                return self.poll_oldest(context, now);
            }
            Err(failure) => outcome::of_failure(membership, failure),
        };
        self.front.counters.record(self.core, task.writes, &reply, now - task.started_at);
        Poll::Ready(reply)
    }

    fn complete_oldest(&mut self, reply: Reply) {
        let task = self.running.pop_front().expect("it was polled");
        self.gathering -= usize::from(task.gathers);
        self.request_bytes -= task.bytes;
        self.set_reply(task.number, reply);
        if matches!((task.access, &task.stage), (Access::Read(_), Stage::Running(read)) if read.was_repeated()) {
            // Later reads of the slot must not show an older state.
            for later in self.running.iter_mut().filter(|later| later.access == task.access) {
                if let Stage::Running(read) = &mut later.stage {
                    read.repeat(&self.groups.as_ref().expect("a job is in flight").store);
                }
            }
        }
        if let Access::Read(slot) | Access::Write(slot) = task.access {
            let ready = self.order.complete(slot);
            self.start(ready);
        }
        if self.running.is_empty() {
            let exclusive = self.exclusive.take();
            self.start(exclusive);
        }
    }

    fn set_reply(&mut self, number: u64, reply: Reply) {
        self.reply_bytes += reply.bytes();
        self.replies[(number - self.first) as usize].1 = Some(reply);
    }
}

/// Replaces a large reply with an error while the unread replies of all clients exceed twice their pool.
///
/// A connection with unread replies starts no further requests. That is not enough, because the size of a reply is not
/// known in advance, and many connections can each start their first requests at the same time.
fn discard_if_overloaded(front: &Frontend, reply: Reply, writes: bool) -> Reply {
    let bytes_max = front.limits.in_flight_bytes_max.saturating_mul(2);
    if front.counters.unread_reply_bytes() <= bytes_max || reply.bytes() <= ALLOWANCE_BYTES {
        return reply;
    }
    let outcome =
        if writes { "UNKNOWN the command was executed, but its reply was discarded" } else { "TRYAGAIN overloaded" };
    Reply::error(format!(
        "{outcome}: clients have more than {bytes_max} bytes of unread replies (twice in_flight_bytes_max)"
    ))
}
