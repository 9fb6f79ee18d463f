//! A leader's core and a follower's core with one group. A test decides which of their frames arrive.

use crate::core::ids::{CoreId, LinkId};
use crate::core::testing::TestHost;
use crate::core::transport::accepted::RemoteCore;
use crate::wire::{CoalescedGroup, CoreHeartbeat, Frame, FrameKind, HeartbeatPart};
use raftyard_raft::{GroupId, Instant, NodeId, ReadState, ReplicaId, Role, Sender};

pub(super) const LEADER: NodeId = NodeId(1);
pub(super) const FOLLOWER: NodeId = NodeId(2);

pub(super) struct Pair {
    pub(super) leader: TestHost,
    pub(super) follower: TestHost,
    /// The number of the bucket that the follower last asked the leader to compare.
    audited: u64,
}

impl Pair {
    /// The group is idle and coalesced.
    pub(super) fn coalesced() -> Pair {
        let (leader, follower) = TestHost::pair();
        Pair::coalesce(leader, follower)
    }

    /// Creates the group on two connected cores and runs them until it is idle and coalesced.
    pub(super) fn coalesce(mut leader: TestHost, mut follower: TestHost) -> Pair {
        leader.lead_group(1, &[1, 2], &[]);
        follower.add_group(1, &[1, 2], &[]);
        let mut pair = Pair { leader, follower, audited: 0 };
        pair.run(10);
        for host in [&mut pair.leader, &mut pair.follower] {
            assert!(host.replicas.is_idle(0));
            // A deadline from before the coalescing would hide that a later one was not scheduled.
            while host.replicas.pop_due(Instant::NEVER).is_some() {}
        }
        pair
    }

    /// The pairing is up and the follower is caught up, but the leader has revoked the group.
    pub(super) fn revoked() -> Pair {
        let mut pair = Pair::coalesced();
        pair.leader.liveness().leave_core(0, FOLLOWER);
        pair.exchange_heartbeats();
        assert!(!pair.follower_is_coalesced());
        pair
    }

    /// Runs both cores for a number of heartbeat intervals. All frames arrive.
    pub(super) fn run(&mut self, intervals: u32) {
        for _ in 0..intervals {
            self.leader.exchange_with(&mut self.follower);
        }
    }

    /// Advances both clocks by one heartbeat interval.
    pub(super) fn tick(&mut self) {
        let interval = self.leader.cx.config.heartbeat_interval;
        self.leader.pass(interval);
        self.follower.pass(interval);
    }

    /// The number of heartbeat intervals in which the longest election timeout expires.
    pub(super) fn intervals_per_timeout(&self) -> u128 {
        let config = &self.leader.cx.config;
        config.raft.election_timeout_max.as_nanos() / config.heartbeat_interval.as_nanos() + 1
    }

    /// Delivers the leader's next coalesced heartbeat, and returns the follower's reply without delivering it.
    pub(super) fn heartbeat_and_reply(&mut self) -> CoreHeartbeat {
        self.heartbeat_and_reply_with_lost(0)
    }

    /// The same, after `lost_bytes` of the leader's messages have failed to arrive.
    ///
    /// Both heartbeats report that the audit found no difference. Otherwise the audit would end the pairing after a few
    /// intervals, and a test could not tell whether the rule that it checks had any effect.
    pub(super) fn heartbeat_and_reply_with_lost(&mut self, lost_bytes: u64) -> CoreHeartbeat {
        let bucket_number = |beat: &CoreHeartbeat| beat.buckets.first().map_or(0, |bucket| bucket.number);
        self.tick();
        let sent = heartbeat(&mut self.leader);
        let (same, spoken) = (bucket_number(&sent), sent.spoken + lost_bytes);
        receive(&mut self.follower, LEADER, CoreHeartbeat { same: self.audited, spoken, ..sent });
        let reply = heartbeat(&mut self.follower);
        self.audited = bucket_number(&reply);
        CoreHeartbeat { same, ..reply }
    }

    /// Delivers one coalesced heartbeat in each direction, and no messages.
    pub(super) fn exchange_heartbeats(&mut self) {
        let reply = self.heartbeat_and_reply();
        receive(&mut self.leader, FOLLOWER, reply);
    }

    /// A valid coalescing request for the group. The follower's agreement would have the same content.
    pub(super) fn request(&mut self) -> CoalescedGroup {
        let number = self.leader.replicas.heartbeats.next_number();
        let raft = &self.leader.replicas[0].raft;
        CoalescedGroup { group: GroupId(1), replica: ReplicaId(2), term: raft.term(), number, last: raft.last().index }
    }

    /// The body of a frame that carries a request in the current pairing.
    pub(super) fn frame_with(&mut self, request: CoalescedGroup) -> CoreHeartbeat {
        let CoreHeartbeat { own, heard, .. } = heartbeat(&mut self.leader);
        CoreHeartbeat { own, heard, groups: vec![request], ..CoreHeartbeat::default() }
    }

    /// Delivers a request frame to the follower, without ending the follower's turn.
    pub(super) fn deliver_request(&mut self, body: &CoreHeartbeat) {
        let remote = RemoteCore { from: sender(LEADER), core: CoreId(0), cores: 1 };
        let frame = Frame { kind: FrameKind::CoalesceRequest, payload: &[], body: &body.encode() };
        let now = self.follower.cx.now;
        self.follower.liveness().handle_coalescing(now, remote, &frame).expect("the frame is well-formed");
    }

    /// Delivers a request in the current pairing, and returns whether the follower agrees.
    pub(super) fn follower_agrees_to(&mut self, request: CoalescedGroup) -> bool {
        let body = self.frame_with(request);
        self.deliver_request(&body);
        self.follower_sends_agreement()
    }

    /// Ends the follower's turn, and returns whether it agrees to any group or bucket.
    pub(super) fn follower_sends_agreement(&mut self) -> bool {
        self.follower.liveness().respond_to_requests();
        let answers = self.follower.sent().into_iter().filter(|frame| frame.kind == FrameKind::CoalesceAnswer);
        let mut answers = answers.map(|frame| CoreHeartbeat::read(&frame.body).expect("the frame is well-formed"));
        answers.any(|answer| !answer.groups.is_empty() || !answer.buckets.is_empty())
    }

    pub(super) fn follower_is_coalesced(&self) -> bool {
        self.follower.replicas[0].coalescing().follows
    }

    /// The time until which the follower would reject a vote request that arrived now.
    pub(super) fn promise(&mut self) -> Instant {
        self.follower.update(0, |_, _| ());
        self.follower.replicas[0].raft.promise()
    }

    /// The promise that a heartbeat gives if it arrives now.
    pub(super) fn fresh_promise(&self) -> Instant {
        self.follower.cx.now.after(self.follower.cx.settings.election_timeout_min)
    }

    /// Starts a linearizable read, runs `meanwhile`, and returns whether the leader may serve the read.
    pub(super) fn confirms_read_after(&mut self, meanwhile: impl FnOnce(&mut Pair)) -> bool {
        let ticket = self.leader.update(0, |replica, cx| replica.raft.read_index(cx.now)).expect("the replica leads");
        meanwhile(self);
        self.leader.update(0, |_, _| ());
        matches!(self.leader.replicas[0].raft.read_state(&ticket), ReadState::Ready(_))
    }

    /// Whether coalesced heartbeats are enough for the leader to serve a linearizable read.
    pub(super) fn heartbeats_confirm_read(&mut self) -> bool {
        self.confirms_read_after(Pair::exchange_heartbeats)
    }

    /// Whether the follower starts an election although the cores keep exchanging coalesced heartbeats.
    pub(super) fn follower_campaigns(&mut self) -> bool {
        (0..=self.intervals_per_timeout()).any(|_| {
            self.exchange_heartbeats();
            handle_deadlines(&mut self.follower);
            self.follower.replicas[0].raft.role() != Role::Follower
        })
    }
}

pub(super) fn sender(node: NodeId) -> Sender {
    Sender { node, keeps_promises: true }
}

/// The index of a core's pairing with a node.
pub(super) fn pairing(host: &TestHost, node: NodeId) -> usize {
    host.replicas.heartbeats.find(node, CoreId(0)).expect("the cores have a pairing")
}

/// The coalesced heartbeat that a core sends to its only peer now.
pub(super) fn heartbeat(host: &mut TestHost) -> CoreHeartbeat {
    let now = host.cx.now;
    host.send_heartbeats(now);
    std::mem::take(&mut host.replicas.heartbeats.submitted).remove(0).beat
}

/// Delivers a coalesced heartbeat over the connection that the cores have used so far.
pub(super) fn receive(host: &mut TestHost, from: NodeId, beat: CoreHeartbeat) {
    receive_over(host, LinkId::accepted(from.0), sender(from), beat);
}

pub(super) fn receive_over(host: &mut TestHost, link: LinkId, from: Sender, beat: CoreHeartbeat) {
    let (now, part) = (host.cx.now, HeartbeatPart { node: from.node, from: CoreId(0), to: CoreId(0), beat });
    host.liveness().receive_heartbeats(now, link, from, vec![part]);
}

/// Handles the deadlines that are due.
pub(super) fn handle_deadlines(host: &mut TestHost) {
    let now = host.cx.now;
    while let Some(row) = host.replicas.pop_due(now) {
        host.handle_deadline(now, row);
    }
}
