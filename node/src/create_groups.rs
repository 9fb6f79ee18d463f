//! The creation of many groups with a single call.

use crate::delivery::ask;
use crate::pending::Pending;
use raftyard_raft::GroupId;
use raftyard_runtime::group::GroupConfig;
use raftyard_runtime::mail::{CreateGroupError, Mail, NotCreated};
use raftyard_runtime::mailbox::Mailbox;
use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll};

/// The result of [`Node::create_groups`](crate::Node::create_groups). It resolves when every group has been created or
/// rejected. Await it on any executor, or call [`wait`](CreateGroups::wait) on a thread that may block.
#[must_use = "the result reports whether the groups were created"]
#[derive(Debug)]
pub struct CreateGroups {
    /// One request for each core that has not replied yet.
    parts: Vec<CoreCall>,
    refused: Vec<NotCreated>,
}

/// The groups that one core was asked to create.
#[derive(Debug)]
struct CoreCall {
    groups: Vec<GroupId>,
    answer: Pending<Result<Vec<NotCreated>, CreateGroupError>>,
}

/// Some groups were not created. All other groups in the request were created.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{} groups were not created{}", refused.len(), first(refused))]
pub struct CreateGroupsError {
    /// The groups that were not created, each with its error.
    pub refused: Vec<NotCreated>,
}

fn first(refused: &[NotCreated]) -> String {
    refused.first().map(|first| format!("; the first is group {}: {}", first.group, first.error)).unwrap_or_default()
}

impl CreateGroups {
    /// Sends each core its groups, in one message.
    pub(crate) fn begin<'a>(parts: impl Iterator<Item = (&'a Mailbox, Vec<GroupConfig>)>) -> CreateGroups {
        let parts = parts.filter(|(_, configs)| !configs.is_empty()).map(|(mailbox, configs)| CoreCall {
            groups: configs.iter().map(|config| config.group).collect(),
            answer: ask(mailbox, |reply| Mail::CreateGroups { configs, reply }),
        });
        CreateGroups { parts: parts.collect(), refused: Vec::new() }
    }

    /// Blocks this thread until every group has been durably created or rejected. Do not call this on an async executor
    /// or on a core's thread.
    ///
    /// # Errors
    /// Returns an error that lists the groups that were not created.
    pub fn wait(mut self) -> Result<(), CreateGroupsError> {
        for CoreCall { groups, answer } in self.parts.drain(..) {
            self.refused.extend(refused(&groups, answer.wait()));
        }
        outcome(self.refused)
    }
}

impl Future for CreateGroups {
    type Output = Result<(), CreateGroupsError>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let CreateGroups { parts, refused: all } = self.get_mut();
        parts.retain_mut(|part| match Pin::new(&mut part.answer).poll(context) {
            Poll::Pending => true,
            Poll::Ready(answer) => {
                all.extend(refused(&part.groups, answer));
                false
            }
        });
        if parts.is_empty() { Poll::Ready(outcome(std::mem::take(all))) } else { Poll::Pending }
    }
}

/// If a core did not process the request, it has created none of its groups.
fn refused(groups: &[GroupId], answer: Result<Vec<NotCreated>, CreateGroupError>) -> Vec<NotCreated> {
    answer.unwrap_or_else(|error| groups.iter().map(|&group| NotCreated { group, error }).collect())
}

fn outcome(refused: Vec<NotCreated>) -> Result<(), CreateGroupsError> {
    if refused.is_empty() { Ok(()) } else { Err(CreateGroupsError { refused }) }
}
