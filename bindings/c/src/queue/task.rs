//! A task of a queue. It serves one request or subscription at a time, and is then reused.

use super::Results;
use super::ready::ReadyList;
use crate::error::{Error, Result, catch_panic};
use crate::lock;
use crate::outcome::Outcome;
use futures_util::task::{ArcWake, waker_ref};
use raftyard_node::Bytes;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};

pub(super) struct Task {
    ready: Arc<ReadyList>,
    key: usize,
    /// Keeps the cores away from the lock of any other request. An outdated value only costs time.
    has_submission: AtomicBool,
    work: Mutex<Option<Work>>,
}

pub(super) struct Work {
    /// The address of the node's handle, or 0.
    pub(super) owner: usize,
    pub(super) token: u64,
    pub(super) results: Results,
    pub(super) submission: Option<Submission>,
}

/// A proposal that has a result only if it fails. That result returns the command, so the application need not keep it.
pub(crate) struct Submission {
    pub(crate) group: u64,
    pub(crate) command: Bytes,
}

impl Task {
    pub(super) fn new(ready: Arc<ReadyList>, key: usize) -> Arc<Task> {
        Arc::new(Task { ready, key, has_submission: AtomicBool::new(false), work: Mutex::default() })
    }

    pub(super) const fn key(&self) -> usize {
        self.key
    }

    /// Gives work to an idle task, and polls it once.
    pub(super) fn start(self: &Arc<Task>, mut next: Work) {
        self.has_submission.store(next.submission.is_some(), Ordering::Relaxed);

        // A wake-up during this poll must not find the task idle.
        let mut work = lock(&self.work);
        if let Some(first) = self.poll(&mut next.results) {
            next.results = next.results.after(first);
            self.ready.push(self.key);
        }
        *work = Some(next);
    }

    /// Adds the results that are ready. Returns true if the request has ended, and the task has become idle.
    pub(super) fn run(self: &Arc<Task>, results_max: usize, outcomes: &mut Vec<Outcome>) -> bool {
        let mut work = lock(&self.work);
        let Some(Work { token, results, submission, .. }) = &mut *work else { return false };
        for _ in 0..results_max {
            let Some(result) = self.poll(results) else { return false };
            let mut outcome = match (result, submission.take()) {
                (Ok(outcome), None) => outcome,
                (Err(error), None) => Outcome::from(&error),
                (Err(error), Some(submission)) => submission.failure(&error),
                (Ok(_), Some(_)) => {
                    *work = None;
                    return true;
                }
            };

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

    /// Ends a successful submission on the thread that has woken the task. Returns false if the queue must poll the
    /// task. That thread is usually a core or an apply thread, so it must not wait for the lock.
    fn finish_submission(self: &Arc<Task>) -> bool {
        let Ok(mut work) = self.work.try_lock() else { return false };
        let Some(Work { results, submission: Some(_), .. }) = &mut *work else { return false };

        match self.poll(results) {
            Some(Ok(_)) => {
                *work = None;
                self.ready.push_finished(self.key);
                true
            }
            Some(failure) => {
                *results = Results::only(failure);
                false
            }
            None => false,
        }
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
        let is_finished = task.has_submission.load(Ordering::Relaxed) && task.finish_submission();
        if !is_finished {
            task.ready.push(task.key);
        }
    }
}

impl Submission {
    fn failure(self, error: &Error) -> Outcome {
        Outcome::from(error).with_data(self.command).with(|fields, _| fields.number = self.group)
    }
}
