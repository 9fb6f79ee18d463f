//! Shares the routes between the threads of a node. Changes take a lock, and requests read a snapshot of the index.

use super::{Destination, Route, RouteIndex, Routes};
use crate::lock::{Published, lock};
use std::ops::{Deref, DerefMut};
use std::sync::{Arc, Mutex, MutexGuard};

pub(crate) struct SharedRoutes {
    routes: Mutex<Routes>,
    index: Published<RouteIndex>,
}

/// Exclusive access to the routes. Dropping it publishes all changes at once.
pub(crate) struct LockedRoutes<'a> {
    routes: MutexGuard<'a, Routes>,
    index: &'a Published<RouteIndex>,
}

impl SharedRoutes {
    pub(crate) fn new(routes: Routes) -> SharedRoutes {
        SharedRoutes { index: Published::new(routes.index.clone()), routes: Mutex::new(routes) }
    }

    #[cfg_attr(debug_assertions, track_caller)]
    pub(crate) fn locked(&self) -> LockedRoutes<'_> {
        LockedRoutes { routes: lock(&self.routes), index: &self.index }
    }

    /// Reads the route of the partition that has `key`, without taking a lock.
    #[inline]
    pub(crate) fn with_route<T>(&self, key: &[u8], read: impl FnOnce(&Route) -> T) -> Option<T> {
        self.index.load().find(key).map(read)
    }

    /// Like [`Routes::locate_key`], but takes the lock only if no known partition has the key.
    pub(crate) fn locate_key(&self, key: &[u8]) -> Option<Destination> {
        let destination = |route: &Route| Destination {
            group: route.descriptor.group,
            leader: route.leader(),
            nodes: Arc::clone(&route.nodes),
        };
        self.with_route(key, destination).or_else(|| self.locked().locate_key(key))
    }
}

impl Deref for LockedRoutes<'_> {
    type Target = Routes;

    fn deref(&self) -> &Routes {
        &self.routes
    }
}

impl DerefMut for LockedRoutes<'_> {
    fn deref_mut(&mut self) -> &mut Routes {
        &mut self.routes
    }
}

impl Drop for LockedRoutes<'_> {
    fn drop(&mut self) {
        if !self.index.load().is_same_version(&self.routes.index) {
            self.index.store(self.routes.index.clone());
        }
    }
}
