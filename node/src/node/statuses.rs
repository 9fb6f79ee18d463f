//! Combines the replies from all cores of a node.

use crate::GroupId;
use crate::cores::CoreId;
use crate::delivery::pending::Pending;
use crate::delivery::send_request;
use raftyard_runtime::cores::{Cores, MovedGroups};
use raftyard_runtime::group::GroupStatus;
use raftyard_runtime::mailbox::Mailbox;
use raftyard_runtime::request::{Reply, Request, StatusFilter, Unavailable};
use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};

/// The result of [`Node::statuses`](crate::Node::statuses), [`Node::unhealthy_groups`](crate::Node::unhealthy_groups)
/// or [`Node::load`](crate::Node::load). It combines the replies of all cores, in no particular order. Await it on any
/// executor, or call [`wait`](Statuses::wait) on a thread that may block.
#[must_use = "await this, or call `wait`, to get the result"]
#[derive(Debug)]
pub struct Statuses<T = GroupStatus> {
    /// One request for each core that has not replied yet.
    parts: Vec<CoreResult<T>>,
    results: Vec<T>,
    recheck: Option<Recheck<T>>,
}

type CoreResult<T> = Pending<Result<Vec<T>, Unavailable>>;
type CoreReply<T> = Reply<Result<Vec<T>, Unavailable>>;

/// Corrects the result of a query for the groups that moved between cores during the query.
#[derive(Debug)]
struct Recheck<T> {
    cores: Weak<Cores>,
    moved: Arc<MovedGroups>,
    only: StatusFilter,
    group_of: fn(&T) -> GroupId,
    build_request: fn(GroupId, StatusFilter, CoreReply<T>) -> Request,
}

impl<T> Recheck<T> {
    /// Removes the moved groups from `results`, and asks for each of them again. A request for a single group is
    /// forwarded if that group moves again.
    fn query_moved_groups(self, results: &mut Vec<T>) -> Vec<CoreResult<T>> {
        let moved = self.moved.take();
        let Some(cores) = self.cores.upgrade().filter(|_| !moved.is_empty()) else { return Vec::new() };
        results.retain(|status| !moved.contains(&(self.group_of)(status)));
        let query_group =
            |group| send_request(cores.mailbox_of(group), |reply| (self.build_request)(group, self.only, reply));
        moved.into_iter().map(query_group).collect()
    }
}

impl Statuses {
    /// Asks all cores for the statuses of their groups.
    pub(crate) fn of_groups(cores: &Arc<Cores>, only: StatusFilter) -> Statuses {
        let recheck = Recheck {
            cores: Arc::downgrade(cores),
            moved: cores.watch_moves(),
            only,
            group_of: |status: &GroupStatus| status.group,
            build_request: |group, only, reply| Request::StatusQueryOf { group, only, reply },
        };
        let mailboxes = (0..cores.count()).map(|core| cores.mailbox(CoreId(core)));
        Statuses { recheck: Some(recheck), ..Statuses::query(mailboxes, |reply| Request::StatusQuery { only, reply }) }
    }
}

impl<T> Statuses<T> {
    pub(crate) fn query<'a>(
        cores: impl Iterator<Item = &'a Mailbox>,
        build_request: impl Fn(Reply<Result<Vec<T>, Unavailable>>) -> Request,
    ) -> Statuses<T> {
        let parts = cores.map(|mailbox| send_request(mailbox, &build_request));
        Statuses { parts: parts.collect(), results: Vec::new(), recheck: None }
    }

    /// Blocks this thread until every core has replied. Do not call this on an async executor or on a core's thread.
    ///
    /// # Errors
    /// Returns an error if any core is unavailable.
    pub fn wait(mut self) -> Result<Vec<T>, Unavailable> {
        for part in self.parts.drain(..) {
            add(&mut self.results, part.wait()?);
        }
        let Some(recheck) = self.recheck.take() else { return Ok(self.results) };
        self.parts = recheck.query_moved_groups(&mut self.results);
        self.wait()
    }
}

impl<T: Unpin> Future for Statuses<T> {
    type Output = Result<Vec<T>, Unavailable>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let this = self.get_mut();
        let Statuses { parts, results, recheck } = this;
        let mut failed = None;
        parts.retain_mut(|part| match Pin::new(part).poll(context) {
            Poll::Pending => true,
            Poll::Ready(Ok(groups)) => {
                add(results, groups);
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
            None if parts.is_empty() => match recheck.take() {
                Some(recheck) => {
                    *parts = recheck.query_moved_groups(results);
                    Pin::new(this).poll(context)
                }
                None => Poll::Ready(Ok(std::mem::take(results))),
            },
            None => Poll::Pending,
        }
    }
}

/// The first core's reply is moved instead of copied, because it is often the only reply.
fn add<T>(results: &mut Vec<T>, part: Vec<T>) {
    if results.is_empty() {
        *results = part;
    } else {
        results.extend(part);
    }
}
