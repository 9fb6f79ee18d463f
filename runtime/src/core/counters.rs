//! The counters of a core.

/// Counts of events on a core. These events are not logged, because a peer could cause them at will and flood the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    /// Messages for groups that this core doesn't host.
    pub messages_without_group: u64,
    /// Messages that were malformed, or came from a node that doesn't hold the sending replica.
    pub messages_refused: u64,
    /// Appends refused because the memory for entries or the disk was full.
    pub appends_refused: u64,
    /// Nodes that are no longer dialled, because they are unreachable and are not members of any group on this core.
    pub nodes_forgotten: u64,
    /// Logs of groups that were compacted.
    pub logs_compacted: u64,
    /// Snapshot transfers to a peer that completed, or that the peer no longer needed.
    pub snapshots_sent: u64,
    /// Snapshots that replaced a state machine and its log.
    pub snapshots_installed: u64,
    /// Snapshot transfers to a peer that failed.
    pub snapshots_failed: u64,
    /// Snapshot transfers that resumed after their connection had broken.
    pub snapshots_resumed: u64,
    /// Replicas that were re-created under new ids because this node's disk had lost them.
    pub replicas_renewed: u64,
    /// Replicas that were re-created although this node's log had lost every record of them.
    pub replicas_remembered: u64,
    /// Proposals that were deferred to a later turn because their group had reached its `turn_share`.
    pub proposals_deferred: u64,
    /// Members that a leader on this core replaced because their nodes had lost them.
    pub replicas_replaced: u64,
    /// Times that a leader on this core started to coalesce a follower's heartbeats. A coalesced follower gets no individual
    /// heartbeats, and relies on the heartbeats between the two cores instead.
    pub groups_covered: u64,
    /// Times that this core stopped coalescing a follower's heartbeats because the follower's group had changed.
    pub covers_ended: u64,
    /// Heartbeat pairings with another core that ended while groups were still relying on their heartbeats.
    pub sessions_ended: u64,
    /// Times that a group with its leader on this core became idle.
    pub groups_settled: u64,
    /// Leaders on this core that resigned because its disk was stalled.
    pub leaders_resigned: u64,
    /// Completed leadership transfers from this core. This counts transfers to a preferred leader, and transfers made
    /// because the core was draining or its disk was full.
    pub leaders_handed_over: u64,
    /// Failed leadership transfers, of the same kinds as in `leaders_handed_over`.
    pub handovers_failed: u64,
    /// Followers whose heartbeats a leader on this core coalesced again after a heartbeat pairing had ended. This counts
    /// only followers that were covered by a digest of many groups, and not by an individual request.
    pub groups_returned: u64,
    /// Digests of idle groups that a peer sent and that differed from this core's own digest.
    pub digests_differed: u64,
    /// Digests whose range of groups was shortened to exclude a group that was not idle.
    pub buckets_narrowed: u64,
    /// Heartbeat pairings that ended because two idle cores kept disagreeing about the state of a coalesced group. This
    /// indicates a bug in Raftyard or memory corruption.
    pub disagreements: u64,
}

impl std::ops::Add for Counters {
    type Output = Counters;

    fn add(self, other: Counters) -> Counters {
        Counters {
            messages_without_group: self.messages_without_group + other.messages_without_group,
            messages_refused: self.messages_refused + other.messages_refused,
            appends_refused: self.appends_refused + other.appends_refused,
            logs_compacted: self.logs_compacted + other.logs_compacted,
            snapshots_sent: self.snapshots_sent + other.snapshots_sent,
            snapshots_installed: self.snapshots_installed + other.snapshots_installed,
            snapshots_failed: self.snapshots_failed + other.snapshots_failed,
            nodes_forgotten: self.nodes_forgotten + other.nodes_forgotten,
            snapshots_resumed: self.snapshots_resumed + other.snapshots_resumed,
            replicas_renewed: self.replicas_renewed + other.replicas_renewed,
            replicas_remembered: self.replicas_remembered + other.replicas_remembered,
            replicas_replaced: self.replicas_replaced + other.replicas_replaced,
            proposals_deferred: self.proposals_deferred + other.proposals_deferred,
            groups_covered: self.groups_covered + other.groups_covered,
            covers_ended: self.covers_ended + other.covers_ended,
            sessions_ended: self.sessions_ended + other.sessions_ended,
            groups_settled: self.groups_settled + other.groups_settled,
            leaders_resigned: self.leaders_resigned + other.leaders_resigned,
            leaders_handed_over: self.leaders_handed_over + other.leaders_handed_over,
            handovers_failed: self.handovers_failed + other.handovers_failed,
            groups_returned: self.groups_returned + other.groups_returned,
            digests_differed: self.digests_differed + other.digests_differed,
            buckets_narrowed: self.buckets_narrowed + other.buckets_narrowed,
            disagreements: self.disagreements + other.disagreements,
        }
    }
}
