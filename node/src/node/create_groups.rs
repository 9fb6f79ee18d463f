//! The creation of many groups with a single call.

use crate::delivery::pending::Pending;
use crate::delivery::send_request;
use raftyard_raft::GroupId;
use raftyard_runtime::group::GroupConfig;
use raftyard_runtime::mailbox::Mailbox;
use raftyard_runtime::request::{CreateGroupError, Request};
use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll};

/// The result of [`Node::create_groups`](crate::Node::create_groups). It resolves when every group has been created or
/// rejected. Await it on any executor, or call [`wait`](CreateGroups::wait) on a thread that may block.
#[must_use = "the result reports whether the groups were created"]
#[derive(Debug)]
pub struct CreateGroups {
    /// One request for each core that has not replied yet.
    parts: Vec<CoreRequest>,
    refused: Vec<(GroupId, CreateGroupError)>,
}

/// The groups that one core was asked to create.
#[derive(Debug)]
struct CoreRequest {
    groups: Vec<GroupId>,
    reply: Pending<Result<Vec<(GroupId, CreateGroupError)>, CreateGroupError>>,
}

/// Some groups were not created. All other groups in the request were created.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{} groups were not created{}", refused.len(), describe_first(refused))]
pub struct CreateGroupsError {
    /// The groups that were not created, each with its error.
    pub refused: Vec<(GroupId, CreateGroupError)>,
}

fn describe_first(refused: &[(GroupId, CreateGroupError)]) -> String {
    refused.first().map(|(group, error)| format!("; the first is group {group}: {error}")).unwrap_or_default()
}

impl CreateGroups {
    /// Sends each core its groups, in one message.
    pub(crate) fn send<'a>(parts: impl Iterator<Item = (&'a Mailbox, Vec<GroupConfig>)>) -> CreateGroups {
        let parts = parts.filter(|(_, configs)| !configs.is_empty()).map(|(mailbox, configs)| CoreRequest {
            groups: configs.iter().map(|config| config.group).collect(),
            reply: send_request(mailbox, |reply| Request::CreateGroups { configs, reply }),
        });
        CreateGroups { parts: parts.collect(), refused: Vec::new() }
    }

    /// Blocks this thread until every group has been durably created or rejected. Do not call this on an async executor
    /// or on a core's thread.
    ///
    /// # Errors
    /// Returns an error that lists the groups that were not created.
    pub fn wait(mut self) -> Result<(), CreateGroupsError> {
        for CoreRequest { groups, reply } in self.parts.drain(..) {
            self.refused.extend(rejected_groups(&groups, reply.wait()));
        }
        outcome(self.refused)
    }
}

impl Future for CreateGroups {
    type Output = Result<(), CreateGroupsError>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let CreateGroups { parts, refused: all } = self.get_mut();
        parts.retain_mut(|part| match Pin::new(&mut part.reply).poll(context) {
            Poll::Pending => true,
            Poll::Ready(reply) => {
                all.extend(rejected_groups(&part.groups, reply));
                false
            }
        });
        if parts.is_empty() { Poll::Ready(outcome(std::mem::take(all))) } else { Poll::Pending }
    }
}

/// If a core did not process the request, it has created none of its groups.
fn rejected_groups(
    groups: &[GroupId],
    reply: Result<Vec<(GroupId, CreateGroupError)>, CreateGroupError>,
) -> Vec<(GroupId, CreateGroupError)> {
    reply.unwrap_or_else(|error| groups.iter().map(|&group| (group, error)).collect())
}

fn outcome(refused: Vec<(GroupId, CreateGroupError)>) -> Result<(), CreateGroupsError> {
    if refused.is_empty() { Ok(()) } else { Err(CreateGroupsError { refused }) }
}
