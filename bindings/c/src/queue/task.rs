//! A task of a queue. It serves one request or subscription at a time, and is then reused.

use super::Results;
use super::ready::ReadyList;
use crate::error::{Error, Result, catch_panic};
use crate::lock;
use crate::outcome::Outcome;
use futures_util::task::{ArcWake, waker_ref};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};

pub(super) struct Task {
    ready: Arc<ReadyList>,
    key: usize,
    work: Mutex<Option<Work>>,
}

struct Work {
    /// The address of the node's handle, or 0.
    owner: usize,
    token: u64,
    results: Results,
}

impl Task {
    pub(super) fn new(ready: Arc<ReadyList>, key: usize) -> Arc<Task> {
        Arc::new(Task { ready, key, work: Mutex::default() })
    }

    pub(super) const fn key(&self) -> usize {
        self.key
    }

    /// Gives work to an idle task, and polls it once.
    pub(super) fn start(self: &Arc<Task>, owner: usize, token: u64, mut results: Results) {
        // A wake-up during this poll must not find the task idle.
        let mut work = lock(&self.work);
        if let Some(first) = self.poll(&mut results) {
            results = results.after(first);
            self.ready.push(self.key);
        }
        *work = Some(Work { owner, token, results });
    }

    /// Adds the results that are ready. Returns true if it has added the last one, and the task has become idle.
    pub(super) fn run(self: &Arc<Task>, results_max: usize, outcomes: &mut Vec<Outcome>) -> bool {
        let mut work = lock(&self.work);
        let Some(Work { token, results, .. }) = &mut *work else { return false };
        for _ in 0..results_max {
            let Some(result) = self.poll(results) else { return false };
            let mut outcome = result.unwrap_or_else(|error| Outcome::from(&error));
            outcome.fields.token = *token;
            let has_more = outcome.fields.has_more;
            outcomes.push(outcome);
            if !has_more {
                *work = None;
                return true;
            }
        }
        self.ready.push(self.key);
        false
    }

    /// If the task serves this node, replaces its request with that request's result or with an error.
    pub(super) fn complete_for(self: &Arc<Task>, node: usize) {
        if let Some(Work { results, .. }) = lock(&self.work).as_mut().filter(|work| work.owner == node) {
            *results = Results::only(self.poll(results).unwrap_or_else(|| Err(Error::stopped().unknown_if(true))));
            self.ready.push(self.key);
        }
    }

    pub(super) fn cancel(&self) {
        *lock(&self.work) = None;
    }

    #[inline]
    fn poll(self: &Arc<Task>, results: &mut Results) -> Option<Result<Outcome>> {
        catch_panic(|| match results.poll_next(&mut Context::from_waker(&waker_ref(self))) {
            Poll::Ready(result) => result.map(Some),
            Poll::Pending => Ok(None),
        })
        .transpose()
    }
}

impl ArcWake for Task {
    fn wake_by_ref(task: &Arc<Task>) {
        task.ready.push(task.key);
    }
}
