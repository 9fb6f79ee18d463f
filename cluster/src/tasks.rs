//! An operator's commands that take longer than one HTTP request.
//!
//! A task runs on a dedicated thread for as long as its client keeps polling it. The task can send numbered requests
//! to that client, whose polls carry the replies in fragments. A repeated or delayed poll has no effect.

use crate::erased::OrderedMap;
use crate::lock::lock;
use crate::router::Router;
use bytes::Bytes;
use futures_lite::FutureExt;
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// Maximum number of tasks that run on a node.
const RUNNING_MAX: usize = 16;
/// A task stops if its client has not polled for this long.
const IDLE_MAX: Duration = Duration::from_secs(120);
/// A poll returns after this long, so that the client can show the progress.
const POLL_DURATION_MAX: Duration = Duration::from_millis(500);
/// How often a task checks whether it must stop.
const CHECK_INTERVAL: Duration = Duration::from_millis(20);
/// Maximum size of a client's reply. The index of a backup with a million partitions fits into it.
const REPLY_BYTES_MAX: usize = 256 << 20;

/// The status code and the text of a command's response.
pub(crate) type Outcome = (u16, String);

/// The progress of a long command.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Progress {
    /// The amount of work that is complete.
    pub done: u64,
    /// The estimated amount of all work, or zero if it is unknown.
    pub total: u64,
    /// One line for the operator.
    pub text: String,
}

/// A client's message to its task.
#[derive(Serialize, Deserialize)]
pub(crate) enum Poll {
    Wait,
    Reply { request: u64, offset: usize, fragment: Bytes, is_last: bool },
    Stop,
}

/// The response to a poll.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Update {
    pub(crate) progress: Progress,
    /// The oldest request that has no complete reply, and its number.
    pub(crate) request: Option<(u64, Bytes)>,
    pub(crate) outcome: Option<Outcome>,
}

#[derive(Clone, Default)]
pub(crate) struct Tasks(Arc<Mutex<OrderedMap<u64, Arc<Task>>>>);

pub(crate) struct Task {
    state: Mutex<State>,
    notify: flume::Sender<()>,
    notified: flume::Receiver<()>,
}

#[derive(Default)]
struct State {
    /// Each concurrent copy of a backup or a restore has at most one request here.
    requests: VecDeque<(Bytes, flume::Sender<Bytes>)>,
    first_request: u64,
    /// The fragments of the reply to the first request.
    reply: Vec<u8>,
    progress: Progress,
    outcome: Option<Outcome>,
    polled_at: Duration,
    must_stop: bool,
}

/// Ends a task whose thread panics.
struct Running(Arc<Task>);

impl Tasks {
    /// Runs `work`, and returns the task's id. The work must end when [`Task::interruption`] resolves.
    pub(crate) fn spawn(
        &self,
        router: &Router,
        task: Arc<Task>,
        work: impl Future<Output = Outcome> + Send + 'static,
    ) -> io::Result<u64> {
        let now = router.context().now();
        let is_running = |task: &Task| lock(&task.state).outcome.is_none();

        let mut tasks = lock(&self.0);
        tasks.retain(|_, task| is_running(task) || !lock(&task.state).is_abandoned(now));
        if tasks.values().filter(|task| is_running(task)).count() >= RUNNING_MAX {
            let problem = format!("this node already runs {RUNNING_MAX} long commands; wait, or use another node");
            return Err(io::Error::other(problem));
        }

        lock(&task.state).polled_at = now;
        let running = Running(Arc::clone(&task));
        let thread = std::thread::Builder::new().name("raftyard-admin".to_owned());
        thread.spawn(move || running.finish(futures_lite::future::block_on(work)))?;

        let id = router.context().environment().nonce();
        tasks.insert(id, task);
        Ok(id)
    }

    pub(crate) fn get(&self, id: u64) -> Option<Arc<Task>> {
        lock(&self.0).get(&id).cloned()
    }
}

impl Task {
    pub(crate) fn new() -> Arc<Task> {
        let (notify, notified) = flume::bounded(1);
        Arc::new(Task { state: Mutex::default(), notify, notified })
    }

    pub(crate) fn set_progress(&self, progress: Progress) {
        lock(&self.state).progress = progress;
    }

    /// Sends a request to the client. The channel closes without a reply if the task ends.
    pub(crate) fn send(&self, request: Bytes) -> flume::Receiver<Bytes> {
        let (sender, reply) = flume::bounded(1);

        let mut state = lock(&self.state);
        if state.outcome.is_none() {
            state.requests.push_back((request, sender));
        }
        drop(state);

        let _ = self.notify.try_send(());
        reply
    }

    /// Resolves with the reason when the task must stop. It must not keep the store of a stopped node open.
    pub(crate) async fn interruption(&self, router: &Router) -> String {
        loop {
            if let Some(problem) = router.membership().permanent_failure() {
                return problem.to_string();
            }
            if lock(&self.state).must_stop {
                return "the client has stopped the command".to_owned();
            }
            if lock(&self.state).is_abandoned(router.context().now()) {
                return format!("the client has been silent for {IDLE_MAX:?}; repeat the command");
            }
            router.context().sleep(CHECK_INTERVAL).await;
        }
    }

    pub(crate) async fn handle_poll(&self, router: &Router, poll: Poll) -> Update {
        lock(&self.state).handle_poll(poll, router.context().now());

        let news = async {
            while !lock(&self.state).has_news() {
                let _ = self.notified.recv_async().await;
            }
        };
        news.or(router.context().sleep(POLL_DURATION_MAX)).await;

        lock(&self.state).update()
    }
}

impl State {
    fn handle_poll(&mut self, poll: Poll, now: Duration) {
        self.polled_at = now;

        match poll {
            Poll::Reply { request, offset, fragment, is_last } if request == self.first_request => {
                self.handle_fragment(offset, &fragment, is_last);
            }
            Poll::Reply { .. } | Poll::Wait => {}
            Poll::Stop => self.must_stop = true,
        }
    }

    fn handle_fragment(&mut self, offset: usize, fragment: &[u8], is_last: bool) {
        if self.requests.is_empty() || offset > self.reply.len() || offset + fragment.len() > REPLY_BYTES_MAX {
            self.must_stop = true;
            return;
        }

        let known = self.reply.len() - offset;
        self.reply.extend_from_slice(fragment.get(known..).unwrap_or_default());

        if is_last && let Some((_, sender)) = self.requests.pop_front() {
            self.first_request += 1;
            let _ = sender.send(std::mem::take(&mut self.reply).into());
        }
    }

    fn has_news(&self) -> bool {
        self.outcome.is_some() || !self.requests.is_empty() && !self.must_stop
    }

    fn is_abandoned(&self, now: Duration) -> bool {
        now.saturating_sub(self.polled_at) > IDLE_MAX
    }

    fn update(&self) -> Update {
        let request = self.requests.front().map(|(request, _)| (self.first_request, request.clone()));
        Update { progress: self.progress.clone(), request, outcome: self.outcome.clone() }
    }
}

impl Running {
    fn finish(&self, outcome: Outcome) {
        let mut state = lock(&self.0.state);
        state.outcome.get_or_insert(outcome);
        state.requests.clear();
        state.reply = Vec::new();
        drop(state);

        let _ = self.0.notify.try_send(());
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.finish((500, "the command has panicked; see the node's log\n".to_owned()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_task_is_abandoned_only_after_a_long_time_without_a_poll() {
        let mut state = State::default();
        state.handle_poll(Poll::Wait, IDLE_MAX);

        assert!(!state.is_abandoned(IDLE_MAX * 2));
        assert!(state.is_abandoned(IDLE_MAX * 3));
    }
}
