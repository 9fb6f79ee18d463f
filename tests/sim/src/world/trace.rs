//! The readable trace. Tracing has no side effects, so a schedule is the same with and without it.

use crate::network::{find_message, kind};
use crate::world::World;
use raftyard_raft::{GroupId, Member, NodeId, Raft, Role};
use raftyard_runtime::wire::{
    Bucket, CoalescedGroup, CoreHeartbeat, Frame, FrameKind, HeartbeatPart, NoticeHead, SnapshotAnswer, SnapshotBegin,
};

/// Maximum number of trace lines that are kept.
const TRACE_LINES_MAX: usize = 200_000;

impl World {
    /// Adds a line to the trace, if tracing is enabled.
    pub(crate) fn log(&mut self, line: impl FnOnce(&World) -> String) {
        if self.trace_lines.is_none() {
            return;
        }
        let line = format!("{:>10.6} s  {}", self.now.0 as f64 / 1e9, line(self));
        let trace_lines = self.trace_lines.as_mut().expect("checked above");
        if trace_lines.len() >= TRACE_LINES_MAX {
            trace_lines.pop_front();
        }
        trace_lines.push_back(line);
    }

    pub(crate) fn log_roles(&mut self, node: usize) {
        if self.trace_lines.is_none() {
            return;
        }
        let replicas = self.nodes[node].core.iter().flat_map(|core| core.replicas());
        let roles: Vec<(GroupId, String)> = replicas.map(|raft| (raft.group(), describe(raft))).collect();
        for (group, role) in roles {
            let known = self.roles.iter_mut().find(|(of, known, _)| (*of, *known) == (node, group));
            match known {
                Some((_, _, known)) if *known == role => continue,
                Some((_, _, known)) => known.clone_from(&role),
                None => self.roles.push((node, group, role.clone())),
            }
            self.log(|_| format!("node {} group {group} {role}", node + 1));
        }
    }

    pub(crate) fn log_messages(&mut self, from: usize, to: usize, bytes: &[u8]) {
        if self.trace_lines.is_none() || kind(bytes) < FrameKind::Messages as u8 {
            return;
        }
        let Ok(Some((frame, _))) = Frame::parse(bytes, usize::MAX) else { return };
        if frame.kind != FrameKind::Messages {
            let (kind, len) = (frame.kind, frame.payload.len());
            let summary = match kind {
                FrameKind::SnapshotBegin => format!("{:?}", SnapshotBegin::read(frame.body)),
                FrameKind::SnapshotAnswer => format!("{:?}", SnapshotAnswer::read(frame.body)),
                FrameKind::Heartbeats => {
                    let parts = HeartbeatPart::read_all(NodeId(from as u64 + 1), frame.body).unwrap_or_default();
                    parts
                        .iter()
                        .map(|HeartbeatPart { beat: heartbeat, .. }| describe_heartbeat("Heartbeat", heartbeat))
                        .collect()
                }
                FrameKind::CoalesceRequest | FrameKind::CoalesceAnswer => match NoticeHead::read(&frame) {
                    Some(head) => format!("{head:?}, {len} B"),
                    None if frame.body.len() == 16 => format!("read checks ({kind:?}), {len} B"),
                    None => {
                        describe_heartbeat(&format!("{kind:?}"), &CoreHeartbeat::read(frame.body).unwrap_or_default())
                    }
                },
                _ => format!("{kind:?}, {len} B"),
            };
            return self.log(|_| format!("      {} -> {} {summary}", from + 1, to + 1));
        }
        find_message(bytes, |message| {
            let body = format!("{:?}", message.body);
            let body: String = body.chars().take(120).collect();
            let (group, term) = (message.group, message.term);
            self.log(|_| format!("      {} -> {} group {group} term {term}: {body}", from + 1, to + 1));
            None::<()>
        });
    }
}

fn describe_heartbeat(label: &str, heartbeat: &CoreHeartbeat) -> String {
    let CoreHeartbeat { own, heard, taken, same, groups, buckets, .. } = heartbeat;
    let group = |it: &CoalescedGroup| format!(", {}. group {} replica {}", it.number, it.group, it.replica);
    let bucket = |bucket: &Bucket| format!(", {}. groups {} to {}", bucket.number, bucket.first, bucket.last);
    let named = groups.iter().map(group).chain(buckets.iter().map(bucket)).collect::<String>();
    format!("{label}: pairing {own}, peer pairing {heard}, last revocation {taken}, matched bucket {same}{named}; ")
}

fn describe(raft: &Raft) -> String {
    let role = match (raft.role(), raft.leader()) {
        (Role::Follower, Some(leader)) => format!("follows replica {}", leader.replica),
        (Role::Follower, None) => "has no known leader".to_owned(),
        (Role::PreCandidate, _) => "requests pre-votes".to_owned(),
        (Role::Candidate, _) => "requests votes".to_owned(),
        (Role::Leader, _) => "LEADS".to_owned(),
    };
    let ids = |members: &mut dyn Iterator<Item = Member>| {
        members.map(|member| member.replica.to_string()).collect::<Vec<_>>().join(" ")
    };
    let configuration = raft.configuration();
    let (voters, learners) = (ids(&mut configuration.voters()), ids(&mut configuration.learners()));
    let outgoing = ids(&mut configuration.outgoing());
    let term = raft.term();
    format!(
        "replica {} {role} in term {term}, voters [{voters}] old [{outgoing}] learners [{learners}]",
        raft.replica()
    )
}
