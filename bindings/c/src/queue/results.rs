//! The pending results of a request or of a subscription.

use crate::codes::RAFTYARD_STOPPED;
use crate::error::{Error, Result};
use crate::outcome::Outcome;
use futures_util::FutureExt;
use futures_util::stream::{self, BoxStream, Stream, StreamExt};
use raftyard_cluster::{Operation, RequestError};
use raftyard_node::Bytes;
use raftyard_node::requests::Propose;
use std::task::{Context, Poll};

/// The results of one token. The first result without `has_more` is the last. The most frequent requests have their own
/// variants, which need no allocation.
pub(crate) enum Results {
    Proposal(Propose),
    Routed(Operation<std::result::Result<Bytes, RequestError>>),
    Other(BoxStream<'static, Result<Outcome>>),
}

impl Results {
    pub(crate) fn of(results: impl Stream<Item = Result<Outcome>> + Send + 'static) -> Results {
        Results::Other(results.boxed())
    }

    pub(crate) fn only(result: Result<Outcome>) -> Results {
        Results::of(stream::iter([result]))
    }

    /// Returns `first`, and then the results that follow it.
    pub(super) fn after(self, first: Result<Outcome>) -> Results {
        match self {
            Results::Other(rest) if first.as_ref().is_ok_and(|outcome| outcome.fields.has_more) => {
                Results::of(stream::iter([first]).chain(rest))
            }
            _ => Results::only(first),
        }
    }

    #[inline]
    pub(crate) fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Result<Outcome>> {
        match self {
            Results::Proposal(proposal) => proposal.poll_unpin(context).map(|result| Ok(result?.into())),
            Results::Routed(request) => request.poll_unpin(context).map(|result| Ok(result?.into())),
            Results::Other(results) => results.poll_next_unpin(context).map(|result| {
                result.unwrap_or_else(|| Err(Error::new(RAFTYARD_STOPPED, "the subscription has ended")))
            }),
        }
    }
}
