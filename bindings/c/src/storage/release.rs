//! Calls `release` on the thread that stops the node. The last reference to the storage can be dropped on any thread,
//! even under a queue's lock.

use super::{State, notify};
use raftyard_node::service::block_until;
use std::ffi::c_void;
use std::time::{Duration, Instant};

pub(super) type ReleaseCallback = Option<unsafe extern "C" fn(*mut c_void)>;

/// Calls `release` when it is dropped.
struct Release {
    callback: ReleaseCallback,
    state: State,
    _unreleased: flume::Sender<()>,
}

/// The storage's end of the channel.
pub(crate) struct InUse {
    release: flume::Sender<Release>,
    unreleased: flume::Sender<()>,
}

/// The node's end of the channel. After it is dropped, the storage's last user calls `release`.
pub(crate) struct Releaser(flume::Receiver<Release>);

/// The third value disconnects when `release` has returned.
pub(crate) fn channel() -> (InUse, Releaser, flume::Receiver<()>) {
    let ((release, receiver), (unreleased, released)) = (flume::bounded(1), flume::bounded(0));
    (InUse { release, unreleased }, Releaser(receiver), released)
}

impl InUse {
    pub(super) fn end(self, callback: ReleaseCallback, state: State) {
        drop(self.release.send(Release { callback, state, _unreleased: self.unreleased }));
    }
}

impl Releaser {
    /// Returns false if the storage is still in use after `timeout`.
    pub(crate) fn release_within(&self, timeout: Duration) -> bool {
        // The channel's blocking methods panic on a thread that is exiting.
        block_until(&mut self.0.recv_async(), Instant::now().checked_add(timeout)).is_some()
    }
}

impl Drop for Release {
    fn drop(&mut self) {
        notify!(self.callback, self.state.0);
    }
}
