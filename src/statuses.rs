//! The answers of all cores of a node, combined.

use crate::pending::{Pending, ask};
use raftyard_runtime::group::GroupStatus;
use raftyard_runtime::mail::{Mail, Reply, Unavailable};
use raftyard_runtime::mailbox::Mailbox;
use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll};

/// The result of [`Node::statuses`](crate::Node::statuses), [`Node::unhealthy_groups`](crate::Node::unhealthy_groups)
/// or [`Node::load`](crate::Node::load). It combines the replies of all cores, in no particular order. Await it on any
/// executor, or call [`wait`](Statuses::wait) on a thread that may block.
#[must_use = "it is the answer"]
#[derive(Debug)]
pub struct Statuses<T = GroupStatus> {
    /// One for each core that has not answered yet.
    parts: Vec<Pending<Result<Vec<T>, Unavailable>>>,
    found: Vec<T>,
}

impl<T> Statuses<T> {
    pub(crate) fn begin<'a>(
        cores: impl Iterator<Item = &'a Mailbox>,
        mail: impl Fn(Reply<Result<Vec<T>, Unavailable>>) -> Mail,
    ) -> Statuses<T> {
        let parts = cores.map(|mailbox| ask(mailbox, &mail));
        Statuses { parts: parts.collect(), found: Vec::new() }
    }

    /// Blocks this thread until every core has replied. Do not call this on an async executor or on a core's thread.
    ///
    /// # Errors
    /// Returns an error if any core is unavailable.
    pub fn wait(mut self) -> Result<Vec<T>, Unavailable> {
        for part in self.parts.drain(..) {
            add(&mut self.found, part.wait()?);
        }
        Ok(self.found)
    }
}

impl<T: Unpin> Future for Statuses<T> {
    type Output = Result<Vec<T>, Unavailable>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let Statuses { parts, found } = self.get_mut();
        let mut failed = None;
        parts.retain_mut(|part| match Pin::new(part).poll(context) {
            Poll::Pending => true,
            Poll::Ready(Ok(groups)) => {
                add(found, groups);
                false
            }
            Poll::Ready(Err(error)) => {
                failed = Some(error);
                false
            }
        });
        match failed {
            Some(error) => {
                parts.clear();
                Poll::Ready(Err(error))
            }
            None if parts.is_empty() => Poll::Ready(Ok(std::mem::take(found))),
            None => Poll::Pending,
        }
    }
}

/// The first core's answer is moved instead of copied. Often it is the only one.
fn add<T>(found: &mut Vec<T>, part: Vec<T>) {
    if found.is_empty() {
        *found = part;
    } else {
        found.extend(part);
    }
}
