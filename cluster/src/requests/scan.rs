//! The iterator over the pages of a scan.

use crate::environment::Operation;
use crate::error::RequestError;
use crate::partition::Page;
use crate::range::{Direction, KeyRange};
use bytes::Bytes;
use std::iter::FusedIterator;
use std::{fmt, vec};

type ReadPage = Box<dyn Fn(KeyRange, usize) -> Operation<Result<Page, RequestError>> + Send + Sync>;

/// The keys and values in a range. Get it from [`Cluster::scan`](crate::Cluster::scan).
///
/// As an [`Iterator`], it blocks while it reads a page. On an async executor, call [`next_async`](Scan::next_async)
/// instead. It ends after its first error. The cluster keeps no state for it, so you can drop it at any time. Like an
/// [`Operation`], it keeps the store from being dropped.
#[must_use = "a scan reads nothing until it is iterated"]
pub struct Scan {
    read_page: ReadPage,
    range: KeyRange,
    direction: Direction,
    /// Maximum number of pairs that are still to be returned.
    limit: usize,
    /// The remaining pairs of the last page, and the range after that page.
    pairs: vec::IntoIter<(Bytes, Bytes)>,
    unread: Option<KeyRange>,
    last_key: Option<Bytes>,
    has_failed: bool,
}

impl Scan {
    pub(crate) fn new(range: KeyRange, direction: Direction, read_page: ReadPage) -> Scan {
        Scan {
            read_page,
            unread: range.clone().non_empty(),
            range,
            direction,
            limit: usize::MAX,
            pairs: vec::IntoIter::default(),
            last_key: None,
            has_failed: false,
        }
    }

    /// Ends the scan after this many further pairs. Unlike [`Iterator::take`], it keeps the stores from reading more.
    pub const fn limit(mut self, pairs: usize) -> Scan {
        self.limit = pairs;
        self
    }

    /// Returns the part of the range whose pairs have not been returned, or `None` if the scan is complete. A new scan
    /// of that range continues after a limit or an error.
    #[must_use]
    pub fn rest(&self) -> Option<KeyRange> {
        match &self.last_key {
            Some(key) if self.pairs.len() > 0 => self.range.after_key(key, self.direction),
            _ => self.unread.clone(),
        }
    }

    /// Returns the next pair like [`Iterator::next`], but without blocking. Dropping the future loses no pair.
    pub async fn next_async(&mut self) -> Option<Result<(Bytes, Bytes), RequestError>> {
        while let Some(request) = self.poll_request() {
            if let Err(error) = self.handle_page(request.await) {
                return Some(Err(error));
            }
        }

        self.poll_pair().map(Ok)
    }

    /// Returns the request for the next page, if the next pair needs that page.
    fn poll_request(&self) -> Option<Operation<Result<Page, RequestError>>> {
        let needs_page = self.pairs.len() == 0 && self.limit > 0 && !self.has_failed;
        let unread = self.unread.as_ref().filter(|_| needs_page)?;

        Some((self.read_page)(unread.clone(), self.limit))
    }

    fn handle_page(&mut self, result: Result<Page, RequestError>) -> Result<(), RequestError> {
        let page = result.inspect_err(|_| self.has_failed = true)?;

        self.pairs = page.pairs.into_iter();
        self.unread = page.rest;
        Ok(())
    }

    fn poll_pair(&mut self) -> Option<(Bytes, Bytes)> {
        self.limit = self.limit.checked_sub(1)?;
        self.pairs.next().inspect(|(key, _)| self.last_key = Some(key.clone()))
    }
}

impl Iterator for Scan {
    type Item = Result<(Bytes, Bytes), RequestError>;

    fn next(&mut self) -> Option<Self::Item> {
        while let Some(request) = self.poll_request() {
            if let Err(error) = self.handle_page(request.wait()) {
                return Some(Err(error));
            }
        }

        self.poll_pair().map(Ok)
    }
}

impl FusedIterator for Scan {}

impl fmt::Debug for Scan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Scan").field("rest", &self.rest()).field("direction", &self.direction).finish_non_exhaustive()
    }
}
