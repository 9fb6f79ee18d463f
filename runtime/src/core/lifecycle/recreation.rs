//! Automatically replaces this node's lost replicas. That covers replicas whose log and vote the disk lost, and replicas that the
//! node may have had but has no record of.
//!
//! 1. The node asks the group's leader for the highest replica id in use.
//! 2. The node removes the old replica and creates a new, empty replica in the same log batch, so a crash leaves both records or
//!    neither.
//! 3. The new replica asks the leader to replace the old member with it. That is complete when a configuration contains the new
//!    replica. It starts as a learner. If the old replica was a voter, it is promoted once it has caught up.
//!
//! Requests are repeated until the replacement is complete. Each request continues from the state on disk, so the procedure
//! tolerates lost, late and duplicated messages, leader changes, and a crash at any point.
//!
//! **A message alone never creates a replica.** A response leads to a new replica only if this node's own disk shows that its
//! replica is lost, and only if it responds to the latest request.
//!
//! **A replica id is never used for two logs.** An id matters to other nodes only once a configuration contains it. By then the
//! replica has been on this node's disk, because the leader accepts only ids above all that the group has used, and step 2
//! precedes step 3. If the disk loses that replica too, the next response leads to a higher id. The response comes from a leader
//! that has committed an entry in its term, and that a quorum confirmed after the request, and therefore after the loss. Such a
//! leader has every committed configuration, and no configuration that it lacks can be committed later. Responses to earlier
//! requests carry a different token and are ignored.
//!
//! `replacement` implements the leader's side.

use super::Lifecycle;
use crate::core::context::{Context, Phase};
use crate::core::group::ReplicaTable;
use crate::core::ids::{CoreId, Row};
use crate::core::operations::identity::identity_payload;
use crate::core::port::Output;
use crate::core::transport::Links;
use crate::core::transport::outbox::Outbox;
use crate::request::Request;
use crate::wire::{FrameKind, ReplacementAnswer, ReplacementRequest};
use raftyard_raft::{DiskLoss, GroupId, Instant, NodeId, ReplicaId};
use raftyard_storage::wal::Wal;
use rustc_hash::FxHashMap;
use std::cmp::Reverse;
use std::collections::BinaryHeap;

/// Maximum number of requests sent per heartbeat.
const REQUESTS_MAX: usize = 16;
/// Maximum backoff exponent. A request is repeated after 2, 4, 8, ... heartbeat intervals, up to 2 to this power.
const BACKOFF_MAX: u32 = 5;
/// Every Nth attempt of a lost replica goes to all nodes, because the members that it knows may all have been replaced.
const ASK_ALL_EVERY: u32 = 4;
/// Maximum number of concurrent requests for replicas that this node may have lost without a record.
const SOUGHT_MAX: usize = 1024;
/// Maximum number of attempts for a replica of which there is no record. The next message to that replica starts a new request.
const SOUGHT_ATTEMPTS_MAX: u32 = 8;

/// A request for a group in which this node has lost its replica, or has a new replica that is not a member yet.
#[derive(Clone, Copy, Debug)]
struct PendingReplacement {
    token: u64,
    attempts: u32,
    due: Instant,
}

/// The requests in progress. Empty unless a replica is lost or not yet a member.
#[derive(Debug, Default)]
pub(super) struct Recreation {
    requests: FxHashMap<GroupId, PendingReplacement>,
    /// When each request is due. An entry is stale unless it matches `PendingReplacement::due`.
    due: BinaryHeap<Reverse<(Instant, GroupId)>>,
    /// The number of requests started so far, over all groups.
    tokens: u64,
}

impl Lifecycle {
    /// Returns the row of the lost replica and the id of its replacement, given the leader's response. Returns `None` if the
    /// response is for an earlier request, or if no replacement is needed or possible now.
    pub(in crate::core) fn next_replica(
        &self,
        cx: &Context,
        replicas: &ReplicaTable,
        wal: &Wal,
        answer: &ReplacementAnswer,
    ) -> Option<(Option<Row>, ReplicaId)> {
        let ReplacementAnswer { group, token, highest } = *answer;
        let requested = self.recreation.requests.get(&group).is_some_and(|request| request.token == token);
        let room = self.creations.len() < cx.config.creations_max && !wal.is_full();
        if !requested || !room || cx.phase != Phase::Running {
            return None;
        }
        let row = replicas.index.get(&group).copied();
        // The lost replica may have been new, so that its group never knew its id.
        let here = row.map(|row| &replicas[row].raft).filter(|raft| raft.limit() == DiskLoss::Amnesia);
        let highest = highest.max(here.map(|raft| raft.replica()).unwrap_or_default());
        if highest.0 == u64::MAX {
            return None;
        }
        let replica = ReplicaId(highest.0 + 1);
        self.lacks(cx, replicas, wal, group, row, replica).then_some((row, replica))
    }

    /// Whether this node needs a new replica of a group. If `row` is given, the new replica would replace the replica there.
    pub(super) fn lacks(
        &self,
        cx: &Context,
        replicas: &ReplicaTable,
        wal: &Wal,
        group: GroupId,
        row: Option<Row>,
        replica: ReplicaId,
    ) -> bool {
        if replicas.index.get(&group).copied() != row {
            return false;
        }
        match row {
            Some(row) => pending_member(cx, replicas, row).is_some() && replicas[row].raft.replica() < replica,
            None => !self.creating.contains(&group) && wal.may_create(group, replica),
        }
    }

    /// Starts a request if the replica in `row` is lost, or is new and not yet a member.
    pub(in crate::core) fn check_membership(&mut self, cx: &Context, replicas: &ReplicaTable, row: Row) {
        if pending_member(cx, replicas, row).is_some() {
            self.begin_request(cx, replicas[row].raft.group());
        }
    }

    /// Handles a peer's message to a replica that does not exist here. This node may have lost that replica. A replica that was
    /// removed is different, because the log has a record of it.
    pub(in crate::core) fn handle_missing_replica(
        &mut self,
        cx: &mut Context,
        replicas: &ReplicaTable,
        wal: &Wal,
        group: GroupId,
        replica: ReplicaId,
    ) {
        // A message for replica 0 means that this node is not a member.
        if !self.may_have_lost_replicas || replica == ReplicaId(0) {
            return;
        }
        if let Some(wal) = wal.moved_to(group) {
            // The replica belongs on the core to which its group moved. If that core has lost all record of it, that core
            // redirects peers to this core.
            let request = Request::Missed { group, replica };
            cx.outputs.push_back(Output::ToCore { core: CoreId(wal.0), mail: request });
        } else if cx.layout.core_of(group) == cx.config.core {
            self.seek_missing_replica(cx, replicas, wal, group, replica);
        }
    }

    /// Starts a request for a lost replica, on the core where that replica belongs.
    pub(in crate::core) fn seek_missing_replica(
        &mut self,
        cx: &Context,
        replicas: &ReplicaTable,
        wal: &Wal,
        group: GroupId,
        replica: ReplicaId,
    ) {
        // `may_create` is also false for a replica that exists here.
        let known = self.creating.contains(&group) || !wal.may_create(group, replica);
        let full = self.recreation.requests.len() >= replicas.count() as usize + SOUGHT_MAX;
        if self.may_have_lost_replicas && !known && !full {
            self.begin_request(cx, group);
        }
    }

    fn begin_request(&mut self, cx: &Context, group: GroupId) {
        let recreation = &mut self.recreation;
        if !recreation.requests.contains_key(&group) {
            recreation.tokens += 1;
            // The token is unique across all cores and all restarts of this node.
            let number = recreation.tokens * u64::from(cx.config.cores) + u64::from(cx.config.core.0);
            let token = cx.config.boot.wrapping_add(number);
            recreation.requests.insert(group, PendingReplacement { token, attempts: 0, due: cx.now });
            recreation.due.push(Reverse((cx.now, group)));
        }
    }

    pub(in crate::core) fn has_request_for(&self, group: GroupId) -> bool {
        self.recreation.requests.contains_key(&group)
    }

    /// Ends the request for a group that is removed, leaves this core or has its new replica. A late response must not create a
    /// replica.
    pub(in crate::core) fn forget_request(&mut self, group: GroupId) {
        self.recreation.requests.remove(&group);
    }

    /// Sends the requests that are due, up to a limit per heartbeat.
    pub(in crate::core) fn request_replacements(
        &mut self,
        cx: &Context,
        replicas: &ReplicaTable,
        links: &mut Outbox<'_>,
        now: Instant,
    ) {
        for _ in 0..REQUESTS_MAX {
            let Some(Reverse((at, group))) = self.recreation.due.peek().copied().filter(|due| due.0.0 <= now) else {
                return;
            };
            self.recreation.due.pop();
            let request = self.recreation.requests.get(&group).copied().filter(|request| request.due == at);
            let Some(mut request) = request else { continue };
            let row = replicas.index.get(&group).copied();
            let newcomer = match row {
                Some(row) => pending_member(cx, replicas, row),
                None => (request.attempts < SOUGHT_ATTEMPTS_MAX).then_some(ReplicaId(0)),
            };
            let Some(newcomer) = newcomer else {
                self.recreation.requests.remove(&group);
                continue;
            };
            let body = ReplacementRequest { group, token: request.token, newcomer }.encode();
            let identity = identity_payload(replicas, group);
            for node in request_targets(cx, replicas, links, row, newcomer, request.attempts) {
                links.send_with_payload(node, group, FrameKind::ReplacementRequest, &identity, &body);
            }
            request.attempts += 1;
            request.due = now.after(cx.config.heartbeat_interval * (1 << request.attempts.min(BACKOFF_MAX)));
            self.recreation.due.push(Reverse((request.due, group)));
            self.recreation.requests.insert(group, request);
        }
    }
}

/// The id of the replica in `row` if it still has to become a member. Zero if its replacement has yet to be created, and
/// `None` if nothing is needed.
pub(super) fn pending_member(cx: &Context, replicas: &ReplicaTable, row: Row) -> Option<ReplicaId> {
    let replica = &replicas[row];
    let raft = &replica.raft;
    if !replica.runs() {
        None
    } else if raft.limit() == DiskLoss::Amnesia {
        Some(ReplicaId(0))
    } else if replica.imports() && raft.configuration().is_empty() {
        // The replica is an initial member of a new, imported group. Any leader that added it would be leading an older
        // group.
        None
    } else {
        // A replica that joined may know no committed configuration, or one that still contains its predecessor. The change
        // that adds the replica may have been overwritten by another leader.
        let committed = raft.committed_configuration().0;
        let before = committed.member_on(cx.config.node).is_some_and(|member| member.replica < raft.replica());
        // The state machine may have kept a configuration from before this node became a member.
        let early = raft.replica() > committed.highest_replica();
        (committed.is_empty() || before || early).then(|| raft.replica())
    }
}

/// A new replica always asks all nodes. Any configuration that it has is older than the replica, and may not contain the leader.
/// Its request must reach the leader before the group gives the same id to another member, or the replacement starts over.
fn request_targets(
    cx: &Context,
    replicas: &ReplicaTable,
    links: &Links,
    row: Option<Row>,
    newcomer: ReplicaId,
    attempts: u32,
) -> Vec<NodeId> {
    let asks_all = newcomer != ReplicaId(0) || attempts % ASK_ALL_EVERY == ASK_ALL_EVERY - 1;
    let members = row.map(|row| replicas[row].raft.configuration().members());
    match members {
        Some(members) if !members.is_empty() && !asks_all => {
            members.iter().map(|member| member.node).filter(|node| *node != cx.config.node).collect()
        }
        _ => links.peers.keys().copied().collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::testing::TestHost;
    use crate::core::testing::network::SentFrame;
    use raftyard_raft::Configuration;

    /// A replica that was created to join a group, and that no configuration contains yet.
    fn newcomer() -> (Lifecycle, TestHost) {
        let mut host = TestHost::new();
        host.add_replica(1, Configuration::joining());
        host.connect(2);
        host.connect(3);
        let mut lifecycle = Lifecycle::default();
        lifecycle.check_membership(&host.parts.cx, &host.parts.replicas, 0);
        (lifecycle, host)
    }

    fn questions(lifecycle: &mut Lifecycle, host: &mut TestHost) -> Vec<ReplacementRequest> {
        let now = host.cx.now;
        lifecycle.request_replacements(&host.parts.cx, &host.parts.replicas, &mut host.parts.links.outbox(), now);
        let read = |frame: SentFrame| ReplacementRequest::read(&frame.body).expect("the frame is well-formed");
        host.sent().into_iter().map(read).collect()
    }

    #[test]
    fn new_replica_asks_all_peers_with_exponential_backoff() {
        let (mut lifecycle, mut host) = newcomer();
        let beat = host.cx.config.heartbeat_interval;
        let asked: Vec<u32> = (0..100)
            .filter(|_| {
                let asked = questions(&mut lifecycle, &mut host).len();
                host.pass(beat);
                assert!(asked == 0 || asked == 2, "there are two other nodes");
                asked > 0
            })
            .collect();
        assert_eq!(asked, [0, 2, 6, 14, 30, 62, 94]);
    }

    /// The new replica inherits the lost replica's state machine, including the configuration stored in it.
    #[test]
    fn replica_with_a_configuration_older_than_itself_requests_membership() {
        let mut host = TestHost::with(|config| config.node = NodeId(9));
        let row = host.add_group(1, &[2, 3], &[]);
        assert_eq!(pending_member(&host.parts.cx, &host.parts.replicas, row), Some(ReplicaId(9)));
        let row = host.add_group(2, &[2, 9, 10], &[]);
        assert_eq!(pending_member(&host.parts.cx, &host.parts.replicas, row), None);
    }

    #[test]
    fn first_request_of_a_new_replica_reaches_nodes_outside_its_inherited_configuration() {
        let mut host = TestHost::with(|config| config.node = NodeId(9));
        let row = host.add_group(1, &[2, 4], &[]);
        host.connect(2);
        host.connect(3);
        let mut lifecycle = Lifecycle::default();
        lifecycle.check_membership(&host.parts.cx, &host.parts.replicas, row);
        assert_eq!(questions(&mut lifecycle, &mut host).len(), 2, "node 3 may have joined and become the leader");
    }

    #[test]
    fn only_a_response_to_the_latest_request_creates_a_replica() {
        let (mut lifecycle, mut host) = newcomer();
        let token = questions(&mut lifecycle, &mut host)[0].token;
        let next = |lifecycle: &Lifecycle, host: &TestHost, token, highest| {
            let answer = ReplacementAnswer { group: GroupId(1), token, highest: ReplicaId(highest) };
            lifecycle
                .next_replica(&host.parts.cx, &host.parts.replicas, &host.parts.log.wal, &answer)
                .map(|(row, replica)| (row, replica.0))
        };
        assert_eq!(next(&lifecycle, &host, token, 7), Some((Some(0), 8)));
        assert_eq!(next(&lifecycle, &host, token + 1, 7), None);
        assert_eq!(next(&lifecycle, &host, token, 0), None, "an id is never used twice");
        assert_eq!(next(&lifecycle, &host, token, u64::MAX), None);
        lifecycle.forget_request(GroupId(1));
        assert_eq!(next(&lifecycle, &host, token, 7), None);
    }

    #[test]
    fn missing_replica_is_requested_only_if_the_node_may_have_lost_replicas() {
        for may_have_lost_replicas in [false, true] {
            let mut host = TestHost::new();
            host.connect(2);
            let mut lifecycle = Lifecycle { may_have_lost_replicas, ..Lifecycle::default() };
            lifecycle.handle_missing_replica(
                &mut host.parts.cx,
                &host.parts.replicas,
                &host.parts.log.wal,
                GroupId(5),
                ReplicaId(1),
            );
            let asked = !questions(&mut lifecycle, &mut host).is_empty();
            assert_eq!(asked, may_have_lost_replicas);
        }
    }
}
