//! Moves slots between groups during a resharding. The leader of an old group sends its keys to the leader of the new
//! group, which proposes them with the time of its own clock.

mod sender;
#[cfg(test)]
mod simulation;

use super::store::{Group, Store};
use crate::machine::clock::{Clock, Role};
use crate::machine::command::Draft;
use crate::machine::ownership::{Chunk, Export, Receipt, freeze};
use crate::machine::piece::DELETION_WORK_MAX;
use crate::membership::random;
use crate::reply::Reply;
use crate::reply::answer::reply;
use crate::slots::SLOTS;
use bytes::{Buf, Bytes};
use raftyard_node::calls::Calls;
use raftyard_node::settings::NodeConfig;
use raftyard_node::{GroupId, Node, NodeId, ReadMode};
use sender::{Limits, Source};
use std::ops::Range;
use std::time::{Duration, Instant};
use tokio::time::sleep;

const LOG_TARGET: &str = "raftyard::serve::transfer";

/// How often a node checks whether it is its turn to move slots.
const INTERVAL: Duration = Duration::from_millis(20);
/// How often a node checks whether a forced recovery has rolled back one of its groups.
const REPAIR_INTERVAL: Duration = Duration::from_millis(500);
/// How long attempts must fail before the reason is logged, and the interval between such messages.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);
/// About 3,000 small keys, which take a core a few milliseconds.
const PIECE_BYTES: u64 = 512 << 10;
const CHUNK_BYTES_MAX: usize = 256 << 10;

/// The first byte of a call that carries a group's id and a chunk.
const IMPORT: u8 = 1;
const IMPORT_PIECE: u8 = 2;
/// The first byte of a reply. It is followed by the result of the import, or by the reason for the failure.
const APPLIED: u8 = 1;
const FAILED: u8 = 2;

/// Carries chunks between nodes.
#[derive(Clone, Debug)]
pub(super) struct Transport {
    calls: Calls,
    chunk_bytes_max: usize,
}

impl Transport {
    pub(super) fn new(node: &Node, config: &NodeConfig) -> Transport {
        Transport { calls: node.calls(), chunk_bytes_max: CHUNK_BYTES_MAX.min(config.entry_bytes_max / 2) }
    }
}

/// Runs on tokio and never returns.
pub(super) async fn run(store: &Store) {
    tokio::join!(send(store), receive(store), repair(store));
}

async fn send(store: &Store) {
    let Some(next) = store.layout.next else { return };
    let (boundary, current) = (&store.membership.boundary, store.layout.current);
    let progress = || (boundary.of(next), boundary.pieces());
    let (mut moved, mut since) = (progress(), Instant::now());
    while boundary.of(next) < SLOTS {
        let view = store.membership.view();
        let group_index = current.index_of_slot(boundary.of(next).min(SLOTS - 1));
        let source = Leader { store, group: &store.groups[group_index] };
        let is_due = view.layout == store.layout && view.moves_slots && source.group.role().leads();
        if std::mem::replace(&mut moved, progress()) != moved || !is_due {
            since = Instant::now();
        }
        if is_due {
            let slots = current.half_open_range(group_index);
            let Err(reason) = sender::move_slots(&source, slots, next, boundary).await else { continue };
            if moved == progress() && since.elapsed() >= WARNING_INTERVAL {
                tracing::warn!(target: LOG_TARGET, "the resharding cannot move slot {} yet: {reason}", moved.0);
                since = Instant::now();
            } else {
                tracing::debug!(target: LOG_TARGET, "retrying to move slots: {reason}");
            }
        }
        sleep(INTERVAL).await;
    }
}

async fn receive(store: &Store) {
    while let Some(call) = store.transport.calls.next().await {
        let result = match decode(call.data().clone()) {
            Some((target, chunk)) => import(store, target, chunk).await,
            None => Err("the node does not support the request".to_owned()),
        };
        call.reply(match result {
            Ok(receipt) => [&[APPLIED], &receipt.encode()[..]].concat(),
            Err(reason) => [&[FAILED], reason.as_bytes()].concat(),
        });
    }
}

fn decode(mut data: Bytes) -> Option<(GroupId, Chunk)> {
    let kind = data.try_get_u8().ok().filter(|kind| [IMPORT, IMPORT_PIECE].contains(kind))?;
    Some((GroupId(data.try_get_u64_le().ok()?), Chunk::decode(data, kind == IMPORT_PIECE)?))
}

/// Proposes a chunk, in several entries if the sender's limit on entries is higher than this node's.
async fn import(store: &Store, target: GroupId, chunk: Chunk) -> Result<Receipt, String> {
    let group = store.group_with_id(target).ok_or("the receiving node does not know the new group yet")?;
    let mut receipt = Receipt::default();
    for part in chunk.split(store.transport.chunk_bytes_max) {
        receipt = Receipt::of(&Leader { store, group }.propose(part.command()).await?);
    }
    Ok(receipt)
}

/// Brings groups that a forced recovery has rolled back in line with the boundary.
async fn repair(store: &Store) {
    loop {
        sleep(REPAIR_INTERVAL).await;
        let moved = store.layout.moved_slots(&store.membership.boundary);
        for (indexes, slots) in store.layout.generations() {
            let served = if slots == store.layout.current { moved..SLOTS } else { 0..moved };
            for group in store.groups[indexes].iter().filter(|group| group.role().leads()) {
                let command = repair_command(&group.clock.lock(), &served);
                if let Some(command) = command {
                    drop(Leader { store, group }.propose(command).await);
                }
            }
        }
    }
}

/// Returns the next command that a group needs, if its generation should serve the slots `served`. On a replica that is
/// only lagging, the command has no effect, because it is applied after the real import or freeze.
fn repair_command(Clock { awaited, retained, .. }: &Clock, served: &Range<u16>) -> Option<Draft> {
    let lost = awaited.start..awaited.end.min(served.end);
    if !lost.is_empty() {
        return Export::empty(lost).chunks(random(), CHUNK_BYTES_MAX).next().map(|chunk| chunk.command());
    }
    let moved = retained.start..retained.end.min(served.start);
    (!moved.is_empty()).then(|| freeze(moved.end..moved.end, random(), DELETION_WORK_MAX))
}

/// A group that this node should lead.
struct Leader<'a> {
    store: &'a Store,
    group: &'a Group,
}

impl Leader<'_> {
    fn leader_of(&self, target: GroupId) -> Result<NodeId, String> {
        let polled = self.store.membership.view().group(target).and_then(|group| group.leader);
        let role = self.store.group_with_id(target).map_or(Role::Unknown, Group::role);
        current_leader(role, self.store.membership.own(), polled).ok_or_else(|| format!("group {target} has no leader"))
    }

    async fn stamp(&self, draft: Draft) -> Result<Bytes, String> {
        let not_leader =
            || format!("node {} does not lead group {}", self.store.membership.own(), self.group.handle.id());
        self.group.take_over(draft.slot).await.map_err(|_| not_leader())?;
        let clock = self.group.clock.lock();
        (clock.role == Role::Leader).then(|| draft.stamp(clock.now(), clock.lag())).ok_or_else(not_leader)
    }
}

/// Prefers the leader that this node's replica knows. The view shows a new leader only after the next poll of the groups, and
/// requests for the frozen slots would wait for that poll.
fn current_leader(role: Role, own: NodeId, polled: Option<NodeId>) -> Option<NodeId> {
    match role {
        Role::Unknown => polled,
        Role::Follower(leader) => Some(leader),
        Role::Elected | Role::Marking | Role::Leader => Some(own),
    }
}

fn checked(answer: Bytes) -> Result<Reply, String> {
    match reply(answer) {
        Reply::Error(reason) => Err(reason.into_owned()),
        reply => Ok(reply),
    }
}

impl Source for Leader<'_> {
    fn limits(&self) -> Limits {
        Limits {
            piece_bytes: PIECE_BYTES,
            chunk_bytes_max: self.store.transport.chunk_bytes_max,
            deletion_work_max: DELETION_WORK_MAX,
        }
    }

    fn new_attempt(&self) -> u64 {
        random()
    }

    async fn propose(&self, draft: Draft) -> Result<Reply, String> {
        let command = self.stamp(draft).await?;
        checked(self.group.handle.propose(command).await.map_err(|error| error.to_string())?.response)
    }

    async fn read(&self, draft: Draft) -> Result<Reply, String> {
        let query = self.stamp(draft).await?;
        checked(self.group.read(ReadMode::Index, query).await.map_err(|error| error.to_string())?)
    }

    fn check_leader(&self, target: GroupId) -> Result<(), String> {
        self.leader_of(target).map(drop)
    }

    async fn deliver(&self, target: GroupId, chunk: Chunk) -> Result<Receipt, String> {
        let leader = self.leader_of(target)?;
        let mut data = [&[if chunk.is_piece { IMPORT_PIECE } else { IMPORT }], &target.0.to_le_bytes()[..]].concat();
        chunk.encode(&mut data);
        let call = self.store.membership.call(leader, data).ok_or("the node is shutting down")?;
        match call.await.map_err(|error| format!("node {leader}: {error}"))?[..] {
            [APPLIED, ref receipt @ ..] => {
                Receipt::decode(receipt).ok_or_else(|| format!("node {leader} sent no receipt"))
            }
            ref failure => Err(String::from_utf8_lossy(failure.get(1..).unwrap_or_default()).into_owned()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::command::{Operation, encode};
    use crate::machine::{Clocks, Machine};
    use crate::reply::answer::not_served_by;
    use crate::slots::Slots;
    use raftyard_node::NodeId;
    use std::sync::Arc;

    #[test]
    fn chunks_go_to_a_new_leader_before_the_view_shows_it() {
        let [own, former, new] = [1, 2, 3].map(NodeId);
        for (role, leader) in [(Role::Follower(new), new), (Role::Elected, own), (Role::Unknown, former)] {
            assert_eq!(current_leader(role, own, Some(former)), Some(leader));
        }
    }

    #[test]
    fn a_recreated_group_is_repaired_to_serve_only_its_side_of_the_boundary() {
        let cases = [(0, 100..SLOTS), (1, 100..SLOTS), (1, 0..100), (1, 0..0), (0, 0..SLOTS)];
        for (generation, served) in cases {
            let group = Slots::new(1).with_generation(generation).group(0);
            let clock = Clocks::new(NodeId(1), Arc::default()).of(group);
            let mut machine = Machine::of_group(group, Some(clock.clone()), None);
            let next_command = || repair_command(&clock.lock(), &served);
            let commands = std::iter::from_fn(next_command).map(|command| machine.change(&command.stamp(1, 0), 0));
            assert!(commands.take(3).count() < 3, "the repair does not end");
            for slot in [0, 99, 100, SLOTS - 1] {
                let answer = machine.change(&encode(Operation::Get, slot, 1, [&b"k"[..]].into_iter()), 0);
                assert_eq!(not_served_by(&answer).is_none(), served.contains(&slot), "slot {slot} of {served:?}");
            }
        }
    }
}
