//! The routes by their first keys, in a copy-on-write B-tree. A change copies only the pages on one path, so requests
//! can keep using an earlier version of the tree.

use super::Route;
use crate::range::map::{HEAD_BYTES, head_of};
use raftyard_node::service::prefetch;
use std::sync::Arc;

/// Maximum number of entries in a page. Sparse pages are not merged, but empty pages are removed.
const ENTRIES_MAX: usize = 64;
/// A search first finds a run of this many entries, and then the entry in that run.
const RUN_ENTRIES: usize = 8;

#[derive(Clone, Debug, Default)]
pub(super) struct RouteIndex(Arc<Page>);

#[derive(Clone, Debug, Default)]
struct Page {
    /// The [head](head_of) of each route's first key, in ascending order. A search rarely needs more than these.
    heads: Vec<u128>,
    /// The routes of a leaf, or the first route below each child.
    routes: Vec<Arc<Route>>,
    /// A leaf has no children.
    children: Vec<Arc<Page>>,
}

impl RouteIndex {
    /// Returns the route whose range contains `key`, unless a later route also starts at or before `key`.
    #[inline]
    pub(super) fn find(&self, key: &[u8]) -> Option<&Route> {
        let head = head_of(key);
        let mut page = &*self.0;

        loop {
            if page.children.is_empty() {
                prefetch(&page.routes[..]);
            }

            let index = page.count_up_to(key, head).checked_sub(1)?;
            match page.children.get(index) {
                Some(child) => page = child,
                None => return Some(&*page.routes[index]).filter(|route| route.ends_after(key, head)),
            }
        }
    }

    /// Adds, replaces or removes the route that starts at `start`.
    pub(super) fn set(&mut self, start: &[u8], route: Option<Arc<Route>>) {
        let root = Arc::make_mut(&mut self.0);
        root.set(start, route);

        if root.routes.len() > ENTRIES_MAX {
            let child = std::mem::take(root);
            root.insert_child(0, child);
        }
    }

    pub(super) fn is_same_version(&self, other: &RouteIndex) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Page {
    /// The number of entries that start at or before `key`, whose head is `head`.
    #[inline]
    fn count_up_to(&self, key: &[u8], head: u128) -> usize {
        let count = self.count_heads_up_to(head);
        if key.len() < HEAD_BYTES || self.heads[..count].last() != Some(&head) {
            return count;
        }

        let lower = self.heads.partition_point(|start| *start < head);
        lower + self.routes[lower..count].partition_point(|route| route.start() <= key)
    }

    /// The number of heads that are at most `head`. A binary search would mispredict a branch, and wait for a cache
    /// miss, in most of its steps.
    #[inline]
    fn count_heads_up_to(&self, head: u128) -> usize {
        let runs = self.heads.as_chunks::<RUN_ENTRIES>().0.iter();
        let skipped = runs.map(|run| usize::from(run[RUN_ENTRIES - 1] <= head)).sum::<usize>() * RUN_ENTRIES;

        let run = self.heads[skipped..].iter().take(RUN_ENTRIES);
        skipped + run.map(|start| usize::from(*start <= head)).sum::<usize>()
    }

    fn set(&mut self, start: &[u8], route: Option<Arc<Route>>) {
        let mut count = self.count_up_to(start, head_of(start));

        if !self.children.is_empty() {
            let index = count.saturating_sub(1);
            let mut child = Arc::unwrap_or_clone(self.children.remove(index));
            self.remove_route(index);

            child.set(start, route);
            return self.insert_child(index, child);
        }

        if self.routes[..count].last().is_some_and(|old| old.start() == start) {
            count -= 1;
            self.remove_route(count);
        }
        if let Some(route) = route {
            self.insert_route(count, route);
        }
    }

    /// Inserts a child as two pages if it is too large, and drops it if it is empty.
    fn insert_child(&mut self, index: usize, mut child: Page) {
        if child.routes.len() > ENTRIES_MAX {
            self.insert_child(index, child.split_off(ENTRIES_MAX / 2));
        }

        if let Some(first) = child.routes.first() {
            self.insert_route(index, Arc::clone(first));
            self.children.insert(index, Arc::new(child));
        }
    }

    fn split_off(&mut self, index: usize) -> Page {
        Page {
            heads: self.heads.split_off(index),
            routes: self.routes.split_off(index),
            children: self.children.split_off(index.min(self.children.len())),
        }
    }

    fn insert_route(&mut self, index: usize, route: Arc<Route>) {
        self.heads.insert(index, head_of(route.start()));
        self.routes.insert(index, route);
    }

    fn remove_route(&mut self, index: usize) {
        self.heads.remove(index);
        self.routes.remove(index);
    }
}
