//! The flags that keep a replica from being on one of the core's lists twice. They stay with the row when the replica leaves it.

use super::Replica;

impl Replica {
    /// Whether the replica has changed since it was last polled.
    #[inline(always)]
    pub(in crate::core) const fn is_dirty(&self) -> bool {
        self.dirty
    }

    /// Notes that the caller has taken the replica off the list of changed groups.
    #[inline(always)]
    pub(in crate::core) const fn leave_poll_list(&mut self) {
        self.dirty = false;
    }

    /// Whether the replica's apply progress is sampled.
    pub(in crate::core) const fn is_watched(&self) -> bool {
        self.watched
    }

    /// Returns whether the caller has to add the replica to the list of those whose apply progress is sampled.
    #[inline(always)]
    pub(in crate::core) const fn join_watch_list(&mut self) -> bool {
        !std::mem::replace(&mut self.watched, true)
    }

    pub(in crate::core) const fn leave_watch_list(&mut self) {
        self.watched = false;
    }

    /// Returns whether the caller has to add the replica to the queue of those that wait for their turn to campaign.
    pub(in crate::core) const fn join_campaign_queue(&mut self) -> bool {
        !std::mem::replace(&mut self.waits_to_campaign, true)
    }

    pub(in crate::core) const fn leave_campaign_queue(&mut self) {
        self.waits_to_campaign = false;
    }
}
