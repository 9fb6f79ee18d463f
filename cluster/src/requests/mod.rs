//! The handle for requests that have their own timeout.

pub(crate) mod scan;

use crate::environment::Operation;
use crate::error::RequestError;
use crate::partition::Page;
use crate::range::{Direction, KeyRange};
use crate::requests::scan::Scan;
use crate::router::{Router, TimeLimit};
use bytes::Bytes;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

/// Sends requests with a timeout that replaces [`request_timeout`](crate::PartitionConfig::request_timeout). Get it from
/// [`Cluster::with_timeout`](crate::Cluster::with_timeout) or
/// [`PartitionedNode::with_timeout`](crate::PartitionedNode::with_timeout).
///
/// The time of a request starts when you call its method. After the deadline, or after you drop the [`Operation`], the
/// request is neither retried nor appended. At the deadline, the result is [`RequestError::Unknown`] if an attempt may
/// have been appended, and otherwise [`RequestError::Unavailable`].
///
/// The handle is cheap to create. Like an `Operation`, it keeps the store from being dropped.
#[derive(Clone)]
pub struct Requests {
    router: Result<Arc<Router>, RequestError>,
    timeout: Duration,
}

impl Requests {
    pub(crate) const fn new(router: Result<Arc<Router>, RequestError>, timeout: Duration) -> Requests {
        Requests { router, timeout }
    }

    /// Applies a command at most once. See [`Cluster::propose`](crate::Cluster::propose).
    pub fn propose(&self, key: impl Into<Bytes>, command: impl Into<Bytes>) -> Operation<Result<Bytes, RequestError>> {
        self.propose_borrowed(&key.into(), &command.into())
    }

    /// Saves the C library a copy of each command. This is not part of the supported API.
    #[doc(hidden)]
    pub fn propose_borrowed(&self, key: &[u8], command: &[u8]) -> Operation<Result<Bytes, RequestError>> {
        self.send(|router, limit| router.write(key, command, Some(limit)))
    }

    /// Applies a command exactly once. See [`Cluster::propose_exactly_once`](crate::Cluster::propose_exactly_once).
    pub fn propose_exactly_once(
        &self,
        key: impl Into<Bytes>,
        command: impl Into<Bytes>,
    ) -> Operation<Result<Bytes, RequestError>> {
        self.send(|router, limit| router.write_once(None, key.into(), command.into(), Some(limit)))
    }

    /// Applies a command once per `id`. See [`Cluster::propose_with_id`](crate::Cluster::propose_with_id). A node without
    /// a `Cluster` returns [`RequestError::Failed`].
    pub fn propose_with_id(
        &self,
        id: impl Into<Bytes>,
        key: impl Into<Bytes>,
        command: impl Into<Bytes>,
    ) -> Operation<Result<Bytes, RequestError>> {
        self.send(|router, limit| router.write_once(Some(id.into()), key.into(), command.into(), Some(limit)))
    }

    /// Performs a linearizable read. See [`Cluster::read`](crate::Cluster::read).
    pub fn read(&self, key: impl Into<Bytes>, query: impl Into<Bytes>) -> Operation<Result<Bytes, RequestError>> {
        self.send(|router, limit| router.read(&key.into(), &query.into(), Some(limit)))
    }

    /// Iterates over a range. See [`Cluster::scan`](crate::Cluster::scan). The timeout applies to each page. This
    /// method and the next two fail on a node without a `Cluster`.
    pub fn scan(&self, range: KeyRange, direction: Direction) -> Scan {
        let requests = self.clone();
        Scan::new(range, direction, Box::new(move |range, limit| requests.scan_page(range, direction, limit)))
    }

    /// Reads the first page of a range. See [`Cluster::scan_page`](crate::Cluster::scan_page).
    pub fn scan_page(
        &self,
        range: KeyRange,
        direction: Direction,
        limit: usize,
    ) -> Operation<Result<Page, RequestError>> {
        self.send(|router, time| router.scan_page(range, direction, limit, Some(time)))
    }

    /// Deletes a range. See [`Cluster::delete_range`](crate::Cluster::delete_range). The timeout applies to the whole
    /// call.
    pub fn delete_range(&self, range: KeyRange) -> Operation<Result<(), RequestError>> {
        self.send(|router, limit| router.delete_range(range, Some(limit)))
    }

    fn send<T: Send + 'static>(
        &self,
        request: impl FnOnce(Arc<Router>, TimeLimit) -> Operation<Result<T, RequestError>>,
    ) -> Operation<Result<T, RequestError>> {
        match &self.router {
            Ok(router) => request(Arc::clone(router), router.limit_after(self.timeout)),
            Err(error) => Operation::new(std::future::ready(Err(error.clone()))),
        }
    }
}

impl fmt::Debug for Requests {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Requests").field("timeout", &self.timeout).finish_non_exhaustive()
    }
}
