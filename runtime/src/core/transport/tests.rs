use super::*;
use crate::affiliation::Credentials;
use crate::core::placement::core_of;
use crate::core::testing::TestHost;
use asyncband::oneshot;
use raftyard_raft::{Body, LogIndex, Message, ReplicaId, Term};

impl Links {
    /// Makes it look as if the bulk connection to a node could not be dialled.
    pub(in crate::core) fn fail_bulk_dial(&mut self, node: NodeId) {
        let index = self.link_to(node, CoreId(0), Traffic::Bulk);
        self.out[index].backoff = BACKOFF_MAX;
    }
}

/// Returns the links of the second core of node 1, its outputs, and its single connection to node 2.
fn links() -> (Links, VecDeque<Output>, LinkId) {
    let config = CoreConfig { core: CoreId(1), cores: 2, peers: vec![NodeId(2)], ..CoreConfig::default() };
    let (mut links, mut outputs) = (Links::new(&config, &[], Default::default()), VecDeque::new());
    links.link_to(NodeId(2), CoreId(0), Traffic::Messages);
    links.handle_deadline(Instant(0), &mut outputs);
    let link = dialled(&mut outputs).expect("it dials at once");
    (links, outputs, link)
}

fn dialled(outputs: &mut VecDeque<Output>) -> Option<LinkId> {
    outputs.drain(..).find_map(|output| if let Output::Dial { link, .. } = output { Some(link) } else { None })
}

/// The delay before each reconnect, if `fail` ends every connection.
fn pauses(times: usize, mut fail: impl FnMut(&mut Links, &mut Instant, LinkId)) -> Vec<u128> {
    let (mut links, mut outputs, mut link) = links();
    let mut now = Instant(0);
    let mut pause = || {
        fail(&mut links, &mut now, link);
        let next = links.next_deadline().expect("it dials again");
        let pause = next.since(now);
        now = next;
        links.handle_deadline(now, &mut outputs);
        link = dialled(&mut outputs).expect("it is due");
        pause.as_millis()
    };
    (0..times).map(|_| pause()).collect()
}

fn heartbeat() -> Message<'static> {
    let body = Body::Heartbeat { commit: LogIndex(0), sent: Instant(1) };
    Message { group: GroupId(1), from: ReplicaId(1), to: ReplicaId(2), term: Term(1), body }
}

#[test]
fn unreachable_node_is_dialled_with_exponential_backoff() {
    let pauses = pauses(8, |links, now, link| {
        assert_eq!(links.handle_down(*now, link), None, "nothing was lost");
    });
    assert_eq!(pauses, [20, 40, 80, 160, 320, 640, 1000, 1000]);
}

#[test]
fn only_a_long_lived_connection_resets_the_backoff() {
    let mut times = 0;
    let pauses = pauses(5, |links, now, link| {
        links.handle_dial_established(*now, link);
        times += 1;
        // The other connections close right after the handshake, as they would with a proxy in front of a node that is down.
        if times == 4 {
            *now = now.after(Duration::from_secs(1));
        }
        assert_eq!(links.handle_down(*now, link), Some(NodeId(2)));
    });
    assert_eq!(pauses, [20, 40, 80, 20, 40]);
}

#[test]
fn refusal_delays_the_next_dial_by_five_seconds() {
    let pauses = pauses(2, |links, now, link| {
        links.close(*now, link, true, &mut VecDeque::new());
    });
    assert_eq!(pauses, [5000, 5000]);
}

#[test]
fn incoming_connection_resets_the_backoff() {
    let (mut links, _, link) = links();
    links.close(Instant(0), link, true, &mut VecDeque::new());
    links.reset_backoff(Instant(7), NodeId(2));
    assert_eq!(links.next_deadline(), Some(Instant(7)));
}

#[test]
fn messages_are_sent_only_to_verified_peers_and_one_buffer_at_a_time() {
    let (mut links, mut outputs, link) = links();
    links.set_cores(NodeId(2), 1);
    assert!(!links.send(NodeId(2), Default::default(), &heartbeat()));
    links.handle_dial_established(Instant(0), link);
    assert!(links.send(NodeId(2), Default::default(), &heartbeat()));
    links.flush(&mut outputs);
    let Some(Output::Send { buffer, .. }) = outputs.pop_front() else { panic!("it is sent") };
    assert!(links.send(NodeId(2), Default::default(), &heartbeat()));
    links.flush(&mut outputs);
    assert!(outputs.is_empty(), "the kernel has not taken the first");
    links.handle_sent(link, buffer);
    links.flush(&mut outputs);
    assert!(matches!(outputs.pop_front(), Some(Output::Send { .. })));
}

/// Like `links`, but the connection is up, and entries of 100 bytes or more are shared.
fn links_that_share_entries() -> (Links, VecDeque<Output>, LinkId) {
    let (mut links, outputs, link) = links();
    links.set_cores(NodeId(2), 1);
    links.share_entries(100);
    links.handle_dial_established(Instant(0), link);
    (links, outputs, link)
}

/// Sends an append with one entry of `bytes` bytes to node 2.
fn send_append(links: &mut Links, bytes: usize) -> bool {
    use raftyard_raft::{Entry, EntryKind, LogPosition};
    let entries = [Entry { term: Term(1), index: LogIndex(1), kind: EntryKind::Command, data: vec![7; bytes].into() }];
    let body = Body::Append { previous: LogPosition::default(), commit: LogIndex(0), entries: (&entries, &[]) };
    links.send(NodeId(2), Default::default(), &Message { body, ..heartbeat() })
}

#[test]
fn shared_entries_count_towards_the_limit_of_the_send_buffer() {
    let accepted = [1, usize::MAX].map(|bytes_min| {
        let mut host = TestHost::with(|config| config.send_buffer_bytes_max = 1 << 20);
        host.connect(2);
        host.links.share_entries(bytes_min);
        (0..100).take_while(|_| send_append(&mut host.links, 100_000)).count()
    });
    assert_eq!(accepted, [10, 10]);
}

#[test]
fn closing_a_link_drops_only_the_shared_entries_that_were_not_flushed() {
    let (mut links, mut outputs, link) = links_that_share_entries();
    assert!(send_append(&mut links, 1000));
    links.flush(&mut outputs);
    assert!(send_append(&mut links, 2000));
    links.close(Instant(0), link, false, &mut outputs);
    assert_eq!(links.take_shared(link).bytes(), 1000);
    assert_eq!(links.out[0].buffered_bytes(), 0);
}

#[test]
fn shared_entries_of_a_dropped_send_are_freed_and_do_not_affect_other_links() {
    let (mut links, mut outputs, link) = links_that_share_entries();
    links.shared.insert(LinkId::dialled(999), SharedEntries::default());
    assert!(send_append(&mut links, 1000));
    links.flush(&mut outputs);
    // The send is still in the queue.
    links.flush(&mut outputs);
    assert_eq!(links.take_shared(link).bytes(), 1000);
    assert!(links.shared.is_empty());
}

#[test]
fn send_fails_when_the_buffer_is_full() {
    let mut host = TestHost::with(|config| config.send_buffer_bytes_max = 500);
    host.connect(2);
    let sent = (0..100).take_while(|_| host.links.send(NodeId(2), Default::default(), &heartbeat())).count();
    assert!((1..20).contains(&sent), "{sent}");
    host.sent();
    assert!(host.links.send(NodeId(2), Default::default(), &heartbeat()), "the buffer has space again");
}

#[test]
fn moved_groups_are_forgotten_when_a_peers_core_count_changes() {
    let (mut links, ..) = links();
    let (node, third) = (NodeId(2), CoreId(2));
    let group = (1..).map(GroupId).find(|group| core_of(*group, 3) == third).expect("a third of them");
    links.set_cores(node, 2);
    let other = CoreId(1 - core_of(group, 2).0);
    links.learn_core_of(node, group, other);
    links.set_cores(node, 2);
    assert_eq!(links.core_hosting(node, group), Some(other));
    links.set_cores(node, 3);
    assert_eq!(links.core_hosting(node, group), Some(third));
}

#[test]
fn unidentified_connections_are_limited_and_time_out() {
    let (mut links, mut outputs, link) = links();
    links.handle_dial_established(Instant(0), link);
    for n in 0..=UNIDENTIFIED_MAX as u64 {
        links.handle_up(Instant(0), LinkId::accepted(n), &mut outputs);
    }
    assert!(matches!(outputs.pop_front(), Some(Output::Close(link)) if link == LinkId::accepted(256)));
    assert!(outputs.is_empty());
    links.set_accepted_state(
        LinkId::accepted(3),
        Accepted::Up { from: Sender { node: NodeId(2), keeps_promises: true } },
    );
    links.handle_deadline(Instant(0).after(HANDSHAKE_TIMEOUT), &mut outputs);
    assert_eq!(outputs.len(), UNIDENTIFIED_MAX - 1);
    assert_eq!(links.message_sender(LinkId::accepted(3)), Some((NodeId(2), CoreId(0))));
}

#[test]
fn received_bytes_are_taken_from_the_newest_message_connection() {
    let (mut links, mut outputs, _) = links();
    let from = Sender { node: NodeId(2), keeps_promises: true };
    let purposes = [Purpose::Messages, Purpose::Messages, Purpose::Snapshots];
    for (link, purpose) in (1..).map(LinkId::accepted).zip(purposes) {
        links.handle_up(Instant(0), link, &mut outputs);
        links.introduce(link, CoreId(4), purpose);
        assert!(
            !links.receives_from(NodeId(2), CoreId(4)) || link != LinkId::accepted(1),
            "it has not proved who it is"
        );
        links.set_accepted_state(link, Accepted::Up { from });
        links.note_received(Instant(9), link, if link == LinkId::accepted(2) { 200 } else { 1000 });
    }
    assert_eq!(links.received_from(NodeId(2), CoreId(4)).expect("a message connection exists").bytes, 200);
    links.handle_down(Instant(9), LinkId::accepted(2));
    assert_eq!(links.received_from(NodeId(2), CoreId(4)).expect("a message connection exists").bytes, 1000);
}

#[test]
fn nodes_that_share_a_row_of_the_route_cache_keep_their_own_connections() {
    // There are more nodes than rows.
    let config = CoreConfig { peers: (2..600).map(NodeId).collect(), ..CoreConfig::default() };
    let mut links = Links::new(&config, &[], Default::default());
    config.peers.iter().for_each(|node| links.set_cores(*node, 1 + node.0 as u16 % 3));
    for group in (1..5).map(GroupId) {
        for &node in config.peers.iter().chain(config.peers.iter().rev()) {
            let core = core_of(group, 1 + node.0 as u16 % 3);
            assert_eq!(links.core_hosting(node, group), Some(core));
            let index = links.message_route(node, group).unwrap();
            assert_eq!((links.out[index].node, links.out[index].core), (node, core));
        }
    }
}

#[test]
fn checksum_cache_frees_the_buffer_of_a_caller_at_the_end_of_the_turn() {
    let (mut links, mut outputs, _) = links_that_share_entries();
    let owner = std::sync::Arc::<[u8]>::from([7; 4096]);
    assert!(links.checksums.checksum(&bytes::Bytes::from_owner(owner.clone())).is_some());
    links.flush(&mut outputs);
    assert_eq!(std::sync::Arc::strong_count(&owner), 1);
}

/// Returns the channels of the appends with entries that a leader sends now.
fn paced(host: &mut TestHost, row: crate::core::ids::Row) -> Vec<raftyard_raft::Channel> {
    let crate::core::host::Host { replicas, links, .. } = &mut host.parts;
    let (raft, mut channels) = (&mut replicas[row].raft, Vec::new());
    let group = raft.group();
    while let Some((outgoing, channel)) = raft.poll_message_paced(|offer| links.pace(row, group, offer)) {
        if matches!(outgoing.message.body, Body::Append { entries: ([_, ..], _), .. }) {
            channels.push(channel);
        }
    }
    channels
}

#[test]
fn small_group_leaves_the_bulk_connection_after_one_large_write() {
    use raftyard_raft::Channel;
    let mut host = TestHost::new();
    host.links.set_cores(NodeId(2), 1);
    host.links.link_to(NodeId(2), CoreId(0), Traffic::Bulk);
    host.connect(2);
    let row = host.lead_group(1, &[1, 2], &[]);
    host.receive_message(row, 2, 1, Body::AppendAccepted { matched: LogIndex(1) });
    let write = |host: &mut TestHost, bytes: usize| {
        host.append_proposal(Instant(u64::MAX), row, vec![7; bytes].into(), oneshot::channel().0);
        host.settle(row);
    };
    write(&mut host, 64 << 10);
    assert_eq!(paced(&mut host, row), [Channel::Bulk]);

    // Another group always waits for the link. Each append is acknowledged two writes after it was sent.
    let index = host.links.link_to(NodeId(2), CoreId(0), Traffic::Messages);
    let (mut sent, mut channels) = (VecDeque::from([LogIndex(2), LogIndex(2)]), Vec::new());
    for _ in 0..50 {
        host.links.out[index].paused = FairQueue::default();
        host.links.out[index].paused.push(Paused { row: 99, to: ReplicaId(2) }, 1 << 20);
        host.links.resumed = Some(index);
        host.sent();
        write(&mut host, 128);
        let now = paced(&mut host, row);
        sent.push_back(if now.is_empty() { *sent.back().unwrap() } else { host.replicas[row].raft.last().index });
        channels.extend(now);
        host.receive_message(row, 2, 1, Body::AppendAccepted { matched: sent.pop_front().unwrap() });
    }
    assert_eq!(channels.last(), Some(&Channel::Express), "{channels:?}");
}

#[test]
fn confirmation_of_bytes_that_were_dropped_with_their_connection_is_ignored() {
    let (mut links, _, link) = links();
    links.handle_dial_established(Instant(0), link);
    assert!(links.put_in_order(0, FrameKind::Call, &[0; 20_000], &[]));
    links.adapt_windows();
    links.handle_down(Instant(0), link);
    links.handle_receipt(NodeId(2), CoreId(0), crate::wire::Receipt { marker: 0, confirmed: 10_000 });
    assert_eq!(links.out[0].window.in_flight(links.out[0].position()), 0);
}

#[test]
fn a_handshake_has_its_credentials_where_the_previous_release_expects_them() {
    let (mut links, ..) = links();
    let credentials = Credentials { identity: 7, version: 8, version_min: 0 };
    links.affiliation.insert(Arc::default()).set_credentials(credentials);

    let released = [links.introduction.clone(), credentials.encode().concat()].concat();
    assert_eq!(links.introduction(), released);
    assert_eq!(links.check_credentials(NodeId(2), &released), Ok(()));

    links.core_layout = CoreLayout::new(2, Some(3));
    assert!(links.introduction().starts_with(&released));

    assert_eq!(links.read_layout(2, &links.introduction()), links.core_layout);
}
