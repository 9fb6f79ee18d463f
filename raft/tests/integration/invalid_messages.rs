//! Messages that no correct replica sends. A replica must never panic on any message, and a rejected message must change nothing.

use crate::harness::cluster::{Cluster, GROUP, fresh, settings};
use crate::harness::disk::Disk;
use crate::random_schedules::settle;
use bytes::Bytes;
use raftyard_raft::{
    Body, Configuration, ConfigurationEntry, DiskLoss, Entry, EntryKind, Fetch, GroupId, Instant, LogIndex,
    LogPosition, Member, MemberChange, Message, MessageError, NodeId, Raft, ReadTicket, Receipt, ReplicaId, Role,
    Sender, Settings, Term,
};
use raftyard_testkit::Rng;

/// Returns a number that is likely to expose a bug: near the replica's own values, or at a limit of the range.
fn number(rng: &mut Rng) -> u64 {
    match rng.index(12) {
        0 => u64::MAX - rng.below(3),
        1 => (u64::MAX >> 1).wrapping_add(rng.below(3)).wrapping_sub(1),
        2 => 0,
        _ => rng.below(9),
    }
}

fn index(rng: &mut Rng) -> LogIndex {
    LogIndex(number(rng))
}

/// Returns a random position, often one that is in the replica's log.
fn position(rng: &mut Rng, raft: &Raft) -> LogPosition {
    let index = index(rng);
    let term = raft.entry_term(index).filter(|_| rng.index(4) > 0).unwrap_or_else(|| Term(number(rng)));
    LogPosition { index, term: if index == LogIndex(0) && rng.index(8) > 0 { Term(0) } else { term } }
}

/// Returns random entries, which often follow `previous` correctly.
fn entries(rng: &mut Rng, previous: LogPosition) -> Vec<Entry> {
    let mut at = previous;
    let mut entries = Vec::new();
    for _ in 0..rng.index(4) {
        at.index = if rng.one_in(8) { index(rng) } else { LogIndex(at.index.0.wrapping_add(1)) };
        at.term = if rng.one_in(6) { Term(number(rng)) } else { Term(at.term.0.max(1)) };
        let kind = [EntryKind::Command, EntryKind::Empty, EntryKind::Configuration][rng.index(9) / 4];
        let data = match kind {
            EntryKind::Configuration if rng.index(4) > 0 => {
                let configuration = configurations()[rng.index(4)].clone();
                ConfigurationEntry { configuration, context: Bytes::new(), forced: rng.one_in(8) }.encode()
            }
            _ => Bytes::from_static(b"hostile"),
        };
        entries.push(Entry { term: at.term, index: at.index, kind, data });
    }
    entries
}

/// Sample configurations: plain, joint, without the replica, and with the replica as a learner.
fn configurations() -> &'static [Configuration; 4] {
    static ALL: std::sync::OnceLock<[Configuration; 4]> = std::sync::OnceLock::new();
    ALL.get_or_init(|| {
        let member = |id| Member { replica: ReplicaId(id), node: NodeId(id) };
        let three = Configuration::new((1..=3).map(member).collect()).unwrap();
        let joint = three.changed(&[MemberChange::Remove(ReplicaId(3)), MemberChange::AddVoter(member(4))]).unwrap();
        let without = three.changed(&[MemberChange::Remove(ReplicaId(1))]).unwrap();
        [three.clone(), joint, without, three.changed(&[MemberChange::Demote(ReplicaId(1))]).unwrap()]
    })
}

fn body<'a>(rng: &mut Rng, raft: &Raft, previous: LogPosition, entries: &'a [Entry]) -> Body<'a> {
    let granted = rng.one_in(2);
    match rng.index(18) {
        0 => Body::PreVote { last: position(rng, raft), priority: rng.index(3) as u8 },
        1 => Body::PreVoteAnswer { granted },
        2 => Body::Vote { last: position(rng, raft), transfer: granted },
        3 => Body::VoteAnswer { granted },
        4..8 => Body::Append { previous, commit: index(rng), entries: entries.split_at(entries.len() / 2) },
        8 | 9 => Body::AppendAccepted { matched: index(rng) },
        10 => Body::AppendRejected { rejected: index(rng), last: index(rng), hint: position(rng, raft), lost: granted },
        11 => Body::HeartbeatAnswer { sent: Instant(number(rng)), lost: granted },
        12 => Body::TimeoutNow { last: index(rng) },
        13 => Body::NotMember { index: index(rng) },
        14 => Body::ReadRequest { id: number(rng) },
        15 => Body::ReadAnswer { id: number(rng), index: granted.then(|| index(rng)) },
        16 => {
            let configuration = &configurations()[rng.index(4)];
            Body::Snapshot { last: position(rng, raft), configuration, configuration_index: index(rng) }
        }
        _ => Body::Heartbeat { commit: index(rng), sent: Instant(number(rng)) },
    }
}

/// The sender for replica `from`, whose node has the same id.
fn sender(from: u64) -> Sender {
    Sender { node: NodeId(from), keeps_promises: true }
}

/// Elects the replica by faking the votes of replica 2.
fn elect(raft: &mut Raft, now: Instant) {
    let _ = raft.campaign(now.max(raft.promise()));
    for body in [Body::PreVoteAnswer { granted: true }, Body::VoteAnswer { granted: true }] {
        let asking = matches!(body, Body::PreVoteAnswer { .. });
        let term = Term(raft.term().0 + u64::from(asking));
        let message = Message { group: GROUP, from: ReplicaId(2), to: ReplicaId(1), term, body };
        let _ = raft.handle_message(now, sender(2), message);
        while let Some(persist) = raft.poll_persist(usize::MAX) {
            let receipt = persist.receipt;
            raft.handle_persisted(receipt);
        }
    }
}

fn fingerprint(raft: &Raft) -> String {
    format!("{raft:?}")
}

/// Creates the replica that receives the garbage. Depending on the seed, it has no configuration or has lost data.
fn start(seed: u64) -> Cluster {
    let mut disks = fresh(3);
    if seed.is_multiple_of(5) {
        disks[0] = Some(Disk::fresh(Configuration::joining()));
    }
    if let (Some(disk), 3 | 5) = (&mut disks[0], seed % 7) {
        let bound = LogPosition { index: LogIndex(4), term: Term(2) };
        disk.limit = if seed % 7 == 3 { DiskLoss::Bound(bound) } else { DiskLoss::Amnesia };
        disk.hard.term = Term(2);
    }
    let leases = seed.is_multiple_of(2);
    Cluster::new(disks, Settings { leases, ..settings() }, seed)
}

/// Returns the table row for a kind of message.
fn kind(body: &Body<'_>) -> usize {
    match body {
        Body::PreVote { .. } => 0,
        Body::PreVoteAnswer { .. } => 1,
        Body::Vote { .. } => 2,
        Body::VoteAnswer { .. } => 3,
        Body::Append { .. } => 4,
        Body::AppendAccepted { .. } => 5,
        Body::AppendRejected { .. } => 6,
        Body::Heartbeat { .. } => 7,
        Body::HeartbeatAnswer { .. } => 8,
        Body::TimeoutNow { .. } => 9,
        Body::NotMember { .. } => 10,
        Body::ReadRequest { .. } => 11,
        Body::ReadAnswer { .. } => 12,
        Body::Snapshot { .. } => 13,
    }
}
const KINDS: usize = 14;

/// Calls a random local command on the replica.
fn command(rng: &mut Rng, raft: &mut Raft, now: Instant, tickets: &mut Vec<ReadTicket>) {
    let peer = ReplicaId(1 + rng.below(4));
    match rng.index(20) {
        0 => raft.send_heartbeats(now),
        1 | 2 => elect(raft, now),
        3 => drop(raft.propose(Bytes::from_static(b"mine"))),
        4 => tickets.extend(raft.read_index(now)),
        5 => drop(raft.transfer_leadership(now, peer)),
        6 => {
            let member = Member { replica: ReplicaId(number(rng)), node: NodeId(number(rng)) };
            let replica = member.replica;
            let changes = [
                MemberChange::AddVoter(member),
                MemberChange::AddLearner(member),
                MemberChange::AddVoterWhenCaughtUp(member),
                MemberChange::Remove(replica),
                MemberChange::Promote(replica),
                MemberChange::Demote(replica),
            ];
            let first = rng.index(6);
            let _ = raft.change_membership(&changes[first..(first + 1 + rng.index(2)).min(6)], Bytes::new());
        }
        7 => drop(raft.compact(index(rng))),
        8 => raft.handle_deadline(now),
        9 => drop(raft.campaign(now)),
        10 => drop(raft.campaign(now.max(raft.promise()))),
        11 => raft.handle_snapshot_failed(peer),
        12 => raft.handle_unreachable(peer),
        13 => raft.handle_reachable(peer),
        14 => raft.set_priority(rng.index(3) as u8),
        15 if rng.one_in(4) => {
            let learner = Member { replica: ReplicaId(number(rng)), node: NodeId(number(rng)) };
            let _ = raft.force_membership(now, vec![learner; rng.index(3)]);
        }
        16 if rng.one_in(4) => raft.step_down(now),
        17 => drop(raft.evict(index(rng))),
        _ => {}
    }
    let _ = raft.lease_read(now);
    for ticket in &*tickets {
        let _ = raft.read_state(ticket);
    }
    tickets.truncate(4);
}

/// Polls a replica as its contract requires. `slow` ranges from 0 (an instant disk) to 3.
fn turn(rng: &mut Rng, raft: &mut Raft, receipts: &mut Vec<Receipt>, slow: usize) {
    while let Some(persist) = raft.poll_persist(1 + rng.index(1_000)) {
        receipts.push(persist.receipt);
    }
    if rng.index(4) >= slow {
        for receipt in receipts.drain(..) {
            raft.handle_persisted(receipt);
        }
    }
    for _ in 0..200 {
        if raft.poll_message().is_none() {
            break;
        }
    }
    while raft.poll_committed(100).is_some() {}
    while let Some(fetch) = raft.poll_fetch() {
        // The disk returns garbage too, sometimes for a fetch that was never requested.
        let mut other: Fetch = fetch;
        (other.first, other.last) = (LogIndex(1), index(rng));
        for fetch in [fetch, other] {
            match rng.index(3) {
                0 => raft.handle_fetch_failed(fetch),
                1 => {
                    let term = raft.entry_term(fetch.first).unwrap_or_default();
                    let previous = LogPosition { index: fetch.first.previous(), term };
                    raft.handle_fetched(fetch, entries(rng, previous));
                }
                _ => {}
            }
        }
        if rng.one_in(2) {
            break;
        }
    }
}

/// `RAFTYARD_HOSTILE=n` sets the number of replicas that receive garbage.
#[test]
fn garbage_never_panics_and_rejected_messages_change_nothing() {
    let replicas = std::env::var("RAFTYARD_HOSTILE").map_or(500, |n| n.parse().expect("a number"));
    let mut refused = 0;
    // Counts the accepted messages by kind and by role.
    let mut taken = [[0u32; 4]; KINDS];
    for seed in 1..=replicas {
        let mut rng = Rng::new(seed);
        let mut cluster = start(seed);
        let mut now = cluster.now;
        let raft = cluster.raft(1).unwrap();
        let (mut tickets, mut receipts) = (Vec::new(), Vec::new());
        for _ in 0..200 {
            let previous = position(&mut rng, raft);
            let entries = entries(&mut rng, previous);
            // Mostly use the replica's current or next term, so that it reaches every role.
            let term = match rng.index(60) {
                0 => Term(number(&mut rng)),
                1..16 => Term(raft.term().0.wrapping_add(1)),
                _ => raft.term(),
            };
            let to = ReplicaId(1 + u64::from(rng.one_in(20)));
            let group = if rng.one_in(20) { GroupId(1) } else { GROUP };
            let from = ReplicaId([2, 3, rng.index(5)][rng.index(3)] as u64);
            let message = Message { group, from, to, term, body: body(&mut rng, raft, previous, &entries) };
            let (before, role) = (fingerprint(raft), raft.role());
            if raft.handle_message(now, sender(from.0), message).is_err() {
                refused += 1;
                assert_eq!(before, fingerprint(raft), "refused, but not without effect: {message:?}");
            } else {
                taken[kind(&message.body)][role as usize] += 1;
            }
            command(&mut rng, raft, now, &mut tickets);
            turn(&mut rng, raft, &mut receipts, seed as usize % 4);
            now.0 += [0, 0, 0, rng.below(90)][rng.index(4)];
        }
    }
    println!("{refused} refused; taken, by kind, as follower, pre-candidate, candidate, leader: {taken:?}");
    assert!(refused > 10 * replicas, "only {refused} refused");
    assert!(taken.iter().flatten().all(|count| *count > 0), "garbage of every kind must reach every role: {taken:?}");
}

/// Returns a group of three with a leader and one committed command.
fn settled() -> Cluster {
    let mut cluster = Cluster::new(fresh(3), settings(), 1);
    let now = cluster.now;
    cluster.raft(1).unwrap().campaign(now).unwrap();
    cluster.turn(1);
    settle(&mut cluster);
    cluster.propose(1, "one").unwrap();
    cluster.turn(1);
    settle(&mut cluster);
    cluster.raft(1).unwrap().send_heartbeats(now);
    cluster.turn(1);
    settle(&mut cluster);
    assert_eq!(cluster.raft(2).unwrap().commit(), LogIndex(2));
    cluster
}

#[test]
fn each_invalid_message_gets_its_specific_error() {
    let mut cluster = settled();
    let now = cluster.now;
    let term = Term(1);
    let at = |index, term| LogPosition { index: LogIndex(index), term: Term(term) };
    let entry = |index, term| Entry {
        term: Term(term),
        index: LogIndex(index),
        kind: EntryKind::Command,
        data: Bytes::from_static(b"lie"),
    };
    let mut print_trace = |to: usize, from: u64, term: Term, body: Body<'_>| {
        let message = Message { group: GROUP, from: ReplicaId(from), to: ReplicaId(to as u64), term, body };
        cluster.raft(to).unwrap().handle_message(now, sender(from), message).expect_err("a lie is refused")
    };
    let append = |previous, entries| Body::Append { previous, commit: LogIndex(0), entries: (entries, &[]) };
    let gap = [entry(3, 1), entry(5, 1)];
    let (expected, found) = (LogIndex(4), LogIndex(5));
    assert_eq!(print_trace(2, 1, term, append(at(2, 1), &gap)), MessageError::NotContiguous { expected, found });
    let back = [entry(3, 3), entry(4, 2)];
    let error = MessageError::TermOutOfOrder { index: LogIndex(4), term: Term(2) };
    assert_eq!(print_trace(2, 1, Term(3), append(at(2, 1), &back)), error);
    let other = [entry(2, 3)];
    let error = MessageError::ContradictsCommitted { index: LogIndex(2), commit: LogIndex(2) };
    assert_eq!(print_trace(2, 3, Term(3), append(at(1, 1), &other)), error);
    let error = MessageError::SecondLeader { from: ReplicaId(3), term };
    assert_eq!(print_trace(2, 3, term, Body::Heartbeat { commit: LogIndex(0), sent: now }), error);
    assert_eq!(print_trace(1, 3, term, Body::Heartbeat { commit: LogIndex(0), sent: now }), error);
    let error = MessageError::BeyondLog { index: LogIndex(9), last: LogIndex(2) };
    assert_eq!(print_trace(2, 1, term, Body::Heartbeat { commit: LogIndex(9), sent: now }), error);
    assert_eq!(print_trace(1, 2, term, Body::AppendAccepted { matched: LogIndex(9) }), error);
    let answer = Body::HeartbeatAnswer { sent: Instant(0), lost: false };
    assert_eq!(print_trace(2, 2, term, answer), MessageError::NoPeer(ReplicaId(2)));
    assert_eq!(print_trace(2, 0, term, answer), MessageError::NoPeer(ReplicaId(0)));
    assert_eq!(print_trace(2, 1, Term(u64::MAX), answer), MessageError::OutOfRange);
    let future = Body::HeartbeatAnswer { sent: Instant(now.0 + 1), lost: false };
    assert_eq!(print_trace(1, 2, term, future), MessageError::OutOfRange, "that heartbeat was not sent yet");
    assert_eq!(print_trace(2, 1, term, Body::Vote { last: at(0, 1), transfer: false }), MessageError::OutOfRange);
    let garbage = [Entry { kind: EntryKind::Configuration, ..entry(3, 1) }];
    assert_eq!(print_trace(2, 1, term, append(at(2, 1), &garbage)), MessageError::NoConfiguration(LogIndex(3)));
    let joining = Configuration::joining();
    let empty = Body::Snapshot { last: at(3, 1), configuration: &joining, configuration_index: LogIndex(0) };
    assert_eq!(print_trace(2, 1, term, empty), MessageError::OutOfRange);
}

/// A member's message must come from its node. An unknown sender is not an error, because it may be new, but its responses are
/// ignored.
#[test]
fn message_must_come_from_the_node_of_its_sender() {
    let mut cluster = settled();
    let now = cluster.now;
    let body = Body::AppendAccepted { matched: LogIndex(2) };
    let mut message = Message { group: GROUP, from: ReplicaId(3), to: ReplicaId(1), term: Term(1), body };
    let raft = cluster.raft(1).unwrap();
    let (replica, node) = (ReplicaId(3), NodeId(2));
    assert_eq!(raft.handle_message(now, sender(2), message), Err(MessageError::WrongNode { replica, node }));
    message.from = ReplicaId(9);
    message.term = Term(8);
    assert_eq!(raft.handle_message(now, sender(9), message), Ok(()));
    assert_eq!((raft.term(), raft.role()), (Term(1), Role::Leader), "a response from a non-member is ignored");
}

/// A replica that lacks the leader's entries cannot win, so its campaign would only end the leader's term.
#[test]
fn replica_that_lacks_entries_ignores_timeout_now() {
    let mut cluster = settled();
    let now = cluster.now;
    let raft = cluster.raft(2).unwrap();
    for (last, role) in [(3, Role::Follower), (2, Role::Candidate)] {
        let body = Body::TimeoutNow { last: LogIndex(last) };
        let message = Message { group: GROUP, from: ReplicaId(1), to: ReplicaId(2), term: Term(1), body };
        raft.handle_message(now, sender(1), message).unwrap();
        assert_eq!(raft.role(), role, "it has 2 entries, and the leader has {last}");
    }
}
