//! What lies apart from a replica in memory. A caller with very many replicas brings it into the processor's caches before it
//! feeds several of them; this crate can't, and does not know when.

use crate::raft::{Raft, State};

/// Of longer data the processor fetches the rest by itself.
const DATA_BYTES_MAX: usize = 128;

/// Is shown parts of a replica, for where they are and not for what they hold.
pub trait Viewer {
    /// One part.
    fn view<T: ?Sized>(&self, part: &T);
}

impl Raft {
    /// Shows what most inputs need and the replica points to. It reads the replica, so that had better be at hand.
    pub fn show_parts(&self, viewer: &impl Viewer) {
        if let State::Leader(leadership) = &self.state {
            viewer.view(&**leadership);
        }
        if let Some(newest) = self.log.newest() {
            viewer.view(newest);
        }
    }

    /// Shows what those parts point to in turn.
    pub fn show_peers(&self, viewer: &impl Viewer) {
        if let State::Leader(leadership) = &self.state {
            viewer.view(&*leadership.peers);
        }
        if let Some(newest) = self.log.newest() {
            // It is the next to be applied.
            viewer.view(&newest.data[..newest.data.len().min(DATA_BYTES_MAX)]);
        }
    }
}
