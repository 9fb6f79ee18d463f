//! The event loop of a core. Each turn collects inputs, lets the core process them, executes the core's outputs and
//! sleeps.

use super::incoming::DIRECT_BYTES_MIN;
use super::ring::{ConnectionIndex, Event};
use super::state::Driver;
use super::{CoreLost, clock};
use crate::core::Core;
use crate::core::port::{Input, Notice, Output};
use crate::mailbox::Mailbox;
use crate::request::{Answer, Request};
use crate::sync::lock;
use raftyard_raft::Instant;
use raftyard_storage::device::{IoDriver, UringDisk};
use raftyard_storage::incarnations::Incarnations;
use raftyard_storage::io::IoOp;
use std::collections::VecDeque;
use std::io;
use std::path::Path;
use std::sync::Mutex;
use std::time::Duration;

/// Maximum number of requests taken per turn. The rest wait for the next turn, so that a flood of requests cannot delay
/// sockets and disk completions. The limit is high because requests for quiet groups may be queued behind the requests
/// for a busy group, which the core defers.
const REQUESTS_PER_TURN_MAX: usize = 4096;

/// A core without capacity for proposals still takes this many requests per turn. The number is low because rejecting a
/// request costs the core more than a full mailbox costs the sender.
const REQUESTS_PER_TURN_MIN: usize = 4;

/// Maximum number of full buffers received from a connection per turn. Received data must not queue up during long
/// turns, or a leader's heartbeats would be handled too late.
const RECEIVES_PER_TURN_MAX: usize = 16;

/// How long a core may take to complete its in-flight work after a shutdown request.
pub(super) const SHUTDOWN_MAX: Duration = Duration::from_secs(10);

/// Maximum time to sleep, so that the core notices a clock jump.
const SLEEP_MAX: Duration = Duration::from_secs(1);

/// Minimum time between two reviews of the log's volume and of the ports. The core never wakes up for a review.
const REVIEW_INTERVAL: Duration = Duration::from_millis(100);

/// The time between two turns.
#[derive(Clone, Copy, Debug)]
pub(super) struct Pause {
    /// When the last turn started.
    pub(super) from: Instant,
    /// The time until the next turn if no input arrives.
    pub(super) length: Duration,
    /// Whether new proposals wait for the log's write in flight, instead of starting a turn.
    pub(super) holds: bool,
}

impl Driver {
    /// Runs turns until the core stops.
    pub(super) fn run(&mut self) {
        while !self.stopping {
            self.run_without_executor();
            #[cfg(feature = "executor")]
            if !self.stopping {
                self.run_with_executor();
            }
        }
    }

    /// Runs turns without an executor until the core stops or the application submits a task. The thread sleeps on the
    /// ring between turns.
    fn run_without_executor(&mut self) {
        while !self.stopping && !self.has_tasks() {
            let slept = self.turn().and_then(|pause| {
                let sleep = if self.has_tasks() { Duration::ZERO } else { self.prepare_sleep(pause)? };
                self.receive(sleep)
            });
            if let Err(error) = slept {
                return self.lose(CoreLost::Ring { core: self.id, error });
            }
        }
    }

    /// Busy-polls if that is enabled, and otherwise announces the sleep to the mailbox. Returns how long to sleep.
    fn prepare_sleep(&mut self, pause: Pause) -> io::Result<Duration> {
        let polls = self.polling.part_of(pause.from, pause.length);
        if polls.is_zero() {
            return Ok(if self.may_sleep(pause) { pause.length } else { Duration::ZERO });
        }
        self.ring.flush()?;
        let until = pause.from.after(polls);
        while !self.ring.has_completions() && !self.mailbox.has_input(pause.holds) && clock::now() < until {
            // The kernel posts completions when this system call returns. Yielding also lets the kernel's workers run,
            // which complete disk writes on this CPU.
            std::thread::yield_now();
        }
        Ok(Duration::ZERO)
    }

    /// Asks the senders to wake the core. Returns false if the core must stay awake.
    pub(super) fn may_sleep(&self, pause: Pause) -> bool {
        !pause.length.is_zero() && if pause.holds { self.mailbox.may_sleep_holding() } else { self.mailbox.may_sleep() }
    }

    /// The time until which new proposals stay in the mailbox, if the core holds them.
    fn holds_until(&self, now: Instant) -> Option<Instant> {
        self.batching.holds_until(now).filter(|_| self.stop_by.is_none())
    }

    #[cfg(not(feature = "executor"))]
    fn has_tasks(&self) -> bool {
        false
    }

    /// Hands the turn's jobs to the apply threads.
    #[cfg(not(feature = "executor"))]
    fn dispatch_jobs(&mut self) {
        self.machines.apply_threads().expect("only engines create jobs").run(&mut self.jobs, &self.mailbox);
    }

    /// Runs one turn, and returns how long the core may pause after it.
    pub(super) fn turn(&mut self) -> io::Result<Pause> {
        let now = clock::now();
        if self.review_at <= now {
            self.review(now);
        }
        self.gather(now);
        let defers_write = self.end_turn(now);
        self.execute_outputs(now)?;
        if defers_write {
            let from = clock::now();
            std::thread::yield_now();
            self.yielding.handle_yield(now, from, clock::now());
        }
        if self.stop_by.is_some_and(|end| end <= now) {
            tracing::warn!(
                core = self.id.0,
                "the core did not finish its pending work before the shutdown deadline; stopping it now"
            );
            self.stopping = true;
        }
        if defers_write || self.core.has_work() || self.stopping {
            return Ok(Pause { from: now, length: Duration::ZERO, holds: false });
        }
        let held = self.holds_until(now);
        let deadlines = [self.core.next_deadline(), self.stop_by, self.accept_again, self.links.next_deadline(), held];
        let next = deadlines.into_iter().flatten().min();
        let length = next.map_or(SLEEP_MAX, |next| next.since(now).min(SLEEP_MAX));
        Ok(Pause { from: now, length, holds: held.is_some() })
    }

    #[cold]
    fn review(&mut self, now: Instant) {
        self.review_at = now.after(REVIEW_INTERVAL);
        self.review_ports();

        if let Some(gauge) = &self.volume {
            self.core.handle(now, Input::Volume(gauge.measure()));
        }
    }

    /// Returns whether the log's next write waits until the core has yielded its CPU.
    fn end_turn(&mut self, now: Instant) -> bool {
        // With an executor, a task could run for milliseconds before the next turn.
        if !self.ring.notifies() && self.batching.is_between_busy_writes(now) && self.yielding.is_allowed(now) {
            return self.core.end_turn_without_write();
        }
        self.core.end_turn();
        false
    }

    /// Passes all waiting inputs to the core, except bytes from sockets: `receive` has done that already.
    fn gather(&mut self, now: Instant) {
        self.take_aggregates(|| now);
        self.ring.disk_completions(|id, result| {
            self.batching.handle_completion(id);
            self.polling.handle_input(now);
            self.core.handle(now, Input::IoDone { id, result });
        });
        let holds = self.holds_until(now).is_some();
        let Driver { id, core, cores, mailbox, requests, results, pace, .. } = self;
        if core.next_deadline().is_some_and(|deadline| deadline <= now) {
            core.handle(now, Input::Deadline);
        }
        mailbox.stay_awake();
        while let Some(call) = core.poll_call() {
            cores.serve(*id, call);
        }
        mailbox.take_results(results);
        if !results.is_empty() {
            self.polling.handle_input(now);
            core.handle_results(now, results);
        }
        let requests_max = requests_max(core);
        take_requests(mailbox, holds, requests, requests_max);
        let more = requests.len() >= requests_max;
        pace.took(now, requests.len(), more);
        if more {
            // Suggest the time needed to drain half of the mailbox. Senders that retry then find free space, and the
            // core still has work until they do.
            mailbox.set_retry_after(pace.retry_after(mailbox.capacity() / 2));
        }
        if requests.is_empty() {
            return;
        }
        self.polling.handle_input(now);
        // Read the clock again, after taking the requests. A lease that was valid before a read was requested proves
        // nothing about that read.
        let now = clock::now();

        // A job may have responded to one of these callers since the results were taken.
        mailbox.take_results(results);
        if !results.is_empty() {
            core.handle_results(now, results);
        }

        for taken in 0..requests.len() {
            if taken % Core::PREFETCH_MAX == 0 {
                core.prefetch_requests(requests.iter());
            }
            let Some(request) = requests.pop_front() else { break };
            match request {
                Request::Propose { .. } | Request::ProposeUntil { .. } => self.batching.handle_proposal(),
                Request::Shutdown { .. } => self.stop_by = Some(now.after(SHUTDOWN_MAX)),
                Request::Accept(connection) => {
                    self.handed_over.push(connection);
                    self.accept_again = Some(now);
                    continue;
                }
                _ => {}
            }
            #[cfg(feature = "executor")]
            if let Request::Spawn(task) = request {
                self.tasks.push(task);
                continue;
            }
            core.handle(now, Input::Mail(request));
        }
    }

    /// Passes the heartbeat data of other cores to the core. It may have arrived during the sleep, so it must precede
    /// received messages and deadlines.
    fn take_aggregates(&mut self, now: impl Fn() -> Instant) {
        while let Some(aggregate) = self.mailbox.aggregate() {
            self.core.handle(now(), Input::Aggregate(aggregate));
        }
    }

    /// Executes the core's outputs. Sends go first, because the peers' part of the work takes the longest. The disk
    /// operations follow in the same system call. Replies to callers go last, because no other node waits for them.
    fn execute_outputs(&mut self, now: Instant) -> io::Result<()> {
        while let Some(output) = self.core.poll_output() {
            match output {
                Output::Send { link, buffer } => {
                    if let Some(buffer) = self.send(link, buffer)? {
                        self.core.handle(now, Input::Sent { link, buffer });
                    }
                }
                Output::Io { id, op } => self.disk_operations.push((id, op)),
                Output::Answer(answer) => self.answers.push(answer),
                Output::Job(job) => self.jobs.push(job),
                Output::Aggregate { core, aggregate } => self.cores.mailbox(core).leave(aggregate),
                Output::Dial { link, node, core } => self.dial(link, node, core),
                Output::Close(link) => self.close(link),
                Output::ToCore { core: to, mail: request } => {
                    if let Err((request, why)) = self.cores.deliver(to, request) {
                        self.core.handle(now, Input::Undelivered { core: to, mail: request, why });
                    }
                }
                Output::Placed(group) => self.cores.place(group, self.id),
                Output::Event(event) => self.cores.events().publish(event),
                Output::Notice(notice) => {
                    log_notice(&notice, self.ring.data_dir());
                    if let Notice::Outdated { core, met } = notice {
                        mark_directory_outdated(self.ring.data_dir(), self.ring.driver(), met);
                        self.lose(CoreLost::Outdated { core });
                    }
                }
            }
        }
        self.submit(now)?;
        if !self.jobs.is_empty() {
            self.dispatch_jobs();
        }
        for answer in self.answers.drain(..) {
            if let Answer::Shutdown(_) = answer {
                self.shutdown_answers.push(answer);
                self.stopping = true;
            } else {
                answer.deliver();
            }
        }
        Ok(())
    }

    /// Starts the turn's sends and disk operations. If the turn has neither sends nor replies, the disk operations are
    /// left to the system call that begins the sleep.
    fn submit(&mut self, now: Instant) -> io::Result<()> {
        let precedes_replies = !self.disk_operations.is_empty() && !self.answers.is_empty();
        for (id, op) in self.disk_operations.drain(..) {
            if let IoOp::Write { .. } = op {
                self.batching.handle_write(now, id);
                self.yielding.handle_write();
            }
            self.ring.submit_to_disk(id, op);
        }
        if precedes_replies || self.ring.has_sends() {
            self.ring.flush()?;
            while let Some((index, buffer)) = self.ring.poll_sent() {
                self.handle_sent(index, buffer)?;
            }
        }
        Ok(())
    }

    /// Sleeps until an event occurs or `sleep` elapses, and passes the received data to the core.
    pub(super) fn receive(&mut self, sleep: Duration) -> io::Result<()> {
        let mut later = Vec::new();
        let mut accepts = false;
        let (mut sleep, mut received) = (sleep, 0);
        loop {
            self.ring.wait(sleep)?;
            self.take_aggregates(clock::now);
            let Driver { core, ring, links, .. } = self;
            let mut full_buffers = 0;
            // Read the clock only after all of these events have arrived. If the thread stalled after an earlier
            // reading, a follower's promise not to vote would be timed from before the heartbeat arrived. The promise
            // would then expire before the leader's lease, which depends on it.
            let mut read = None;
            let mut now = || *read.get_or_insert_with(clock::now);
            ring.events(|event| match event {
                // Requests are queued. The next turn takes them.
                Event::Notified => {}
                Event::Accept => accepts = true,
                Event::Connected(index) => {
                    if let Some(link) = links.connected(index) {
                        core.handle(now(), Input::LinkUp(link));
                    }
                }
                Event::Received(index, incoming) => {
                    if let Some(link) = links.link(index) {
                        full_buffers = incoming.full_buffers().max(full_buffers);
                        let (frame, bytes) = (incoming.frame.take(), incoming.bytes());
                        #[cfg(feature = "tls")]
                        if let Some(tls) = self.tls.as_mut().filter(|tls| tls.has(index)) {
                            tls.handle_bytes(index, link, bytes, |input| core.handle(now(), input));
                            return links.note_welcome(core, link, index);
                        }
                        match frame {
                            Some(frame) => core.return_frame(now(), link, frame, bytes),
                            None => core.handle(now(), Input::Bytes { link, bytes }),
                        }
                        links.note_welcome(core, link, index);
                        incoming.frame = core.lend_frame(link, DIRECT_BYTES_MIN);
                    }
                }
                Event::Sent(index, buffer) => later.push(After::Sent(index, buffer)),
                Event::Ended(index) => later.push(After::Ended(index)),
            })?;
            if let Some(now) = read {
                self.polling.handle_input(now);
            }
            if full_buffers == 0 {
                break;
            }
            received += full_buffers;
            if received >= RECEIVES_PER_TURN_MAX {
                core.handle(read.unwrap_or_else(clock::now), Input::Behind);
                break;
            }
            sleep = Duration::ZERO;
        }
        self.process_connection_events(later, accepts)
    }

    /// Does the work that needs access to the ring, once its events have been consumed.
    fn process_connection_events(&mut self, later: Vec<After>, accepts: bool) -> io::Result<()> {
        for event in later {
            match event {
                After::Sent(index, buffer) => self.handle_sent(index, buffer)?,
                After::Ended(index) => self.handle_ended(index),
            }
        }
        self.lift_stall_limits();
        while let Some(link) = self.links.failed() {
            self.core.handle(clock::now(), Input::LinkDown(link));
        }
        if self.links.is_dialling() {
            self.end_dialling(clock::now());
        }
        // Accept only after handling closed connections. A new connection may reuse the row of a connection that has
        // just closed, and the old link must be removed first.
        if accepts || self.accept_again.is_some_and(|at| at <= clock::now()) {
            self.accept_again = None;
            self.accept()?;
        }
        #[cfg(feature = "tls")]
        if let Some(tls) = &mut self.tls {
            tls.flush(&mut self.ring)?;
        }
        Ok(())
    }
}

/// How many requests a core takes in this turn.
fn requests_max(core: &Core) -> usize {
    core.free_proposals().clamp(REQUESTS_PER_TURN_MIN, REQUESTS_PER_TURN_MAX)
}

/// Fills `requests` with up to `requests_max` requests, unless the core `holds` proposals and all requests can wait.
///
/// The hold covers all queues or none. Otherwise a request in one queue could overtake an earlier proposal in another.
fn take_requests(mailbox: &Mailbox, holds: bool, requests: &mut VecDeque<Request>, requests_max: usize) {
    let holds = holds && !mailbox.has_requests(true);
    #[cfg(feature = "executor")]
    let holds = holds && !super::local::has_input(mailbox, true);
    if holds {
        return;
    }
    #[cfg(feature = "executor")]
    // Local requests fill at most half of a turn, so that other threads are served too.
    super::local::receive(requests, requests_max / 2);
    requests.extend(std::iter::from_fn(|| mailbox.receive_request()).take(requests_max.saturating_sub(requests.len())));
}

/// Events that are handled when the ring is no longer borrowed.
enum After {
    Sent(ConnectionIndex, Vec<u8>),
    Ended(ConnectionIndex),
}

/// Records that the data directory is an older copy. This blocks the thread, which is harmless because its core is
/// stopping.
fn mark_directory_outdated(data_dir: &Path, io_driver: IoDriver, met: u64) {
    static ONE_AT_A_TIME: Mutex<()> = Mutex::new(());
    let _alone = lock(&ONE_AT_A_TIME);
    let disk = UringDisk::open_with(data_dir.to_owned(), 1, io_driver).map_err(|error| error.to_string());
    let outdated =
        disk.and_then(|mut disk| Incarnations::mark_outdated(&mut disk, met).map_err(|error| error.to_string()));
    if let Err(error) = outdated {
        // After a restart, the peers report the outdated directory again.
        tracing::error!(data_dir = %data_dir.display(), error, "can't record that the data directory is an older copy");
    }
}

/// Logs a notice for the operator. For a failed log it names the data directory, because a node may have logs on
/// several disks and a host may run several nodes.
fn log_notice(notice: &Notice, data_dir: &Path) {
    match notice {
        Notice::WalFailed { .. } => tracing::error!(data_dir = %data_dir.display(), "{notice}"),
        Notice::Refused(_) | Notice::Outdated { .. } => tracing::error!("{notice}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use asyncband::oneshot;
    use raftyard_raft::GroupId;

    fn proposal(group: u64) -> Request {
        Request::Propose { group: GroupId(group), data: "x".into(), reply: oneshot::channel().0 }
    }

    fn status() -> Request {
        Request::Status { group: GroupId(1), reply: oneshot::channel().0 }
    }

    /// Returns the groups of the proposals that a turn takes during a hold.
    fn proposals_taken(mailbox: &Mailbox) -> Vec<u64> {
        let mut requests = VecDeque::new();
        take_requests(mailbox, true, &mut requests, 8);
        let group = |request| if let Request::Propose { group, .. } = request { Some(group.0) } else { None };
        requests.into_iter().filter_map(group).collect()
    }

    #[test]
    fn a_posted_request_lets_through_held_proposals() {
        let mailbox = Mailbox::new(64, usize::MAX, || {});
        mailbox.send(proposal(1)).expect("there is free space");
        assert!(proposals_taken(&mailbox).is_empty());
        mailbox.post(status()).expect("the mailbox is open");
        assert_eq!(proposals_taken(&mailbox), [1]);
    }

    #[test]
    #[cfg(feature = "executor")]
    fn a_request_from_a_task_or_a_thread_lets_through_the_held_proposals_of_both() {
        for send in [super::super::local::send, Mailbox::send] {
            let mailbox = Mailbox::new(64, usize::MAX, || {});
            super::super::local::send(&mailbox, proposal(1)).expect("there is free space");
            mailbox.send(proposal(2)).expect("there is free space");
            assert!(proposals_taken(&mailbox).is_empty());
            send(&mailbox, status()).expect("there is free space");
            assert_eq!(proposals_taken(&mailbox), [1, 2]);
        }
    }
}
