//! The events that a subscriber to a node receives.

use crate::cluster::{Cluster, GROUP, eventually};
use raftyard::{Event, Events, MemberChange, NodeId, ReplicaId};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::Duration;

/// Forwards events from a separate thread, so that the test can time out when an event is missing.
fn watch(mut events: Events) -> Receiver<Event> {
    let (sender, receiver) = channel();
    std::thread::spawn(move || while events.wait().is_some_and(|event| sender.send(event).is_ok()) {});
    receiver
}

fn expect(events: &Receiver<Event>, what: &str, is: impl Fn(&Event) -> bool) {
    let mut seen = Vec::new();
    loop {
        match events.recv_timeout(Duration::from_secs(30)) {
            Ok(event) if is(&event) => return,
            Ok(event) => seen.push(event),
            Err(error) => panic!("{what}: {error}, after {seen:?}"),
        }
    }
}

#[test]
fn subscriber_receives_leader_membership_and_peer_events_until_shutdown() {
    let mut cluster = Cluster::new(3, false);
    // Each of the two subscribers receives every event.
    let [first, second] = [(); 2].map(|()| watch(cluster.nodes[&NodeId(1)].events()));
    cluster.create(3);
    let leader = cluster.leader();
    let leads = |node: u64| move |event: &Event| matches!(event, Event::LeaderChanged { group: GROUP, leader, .. } if *leader == Some(NodeId(node)));
    expect(&first, "the first leader", leads(leader));
    expect(&second, "the first leader", leads(leader));
    let change =
        || cluster.group(cluster.leader()).change_membership(vec![MemberChange::Demote(ReplicaId(3))], "").wait();
    let changed = eventually("a change of members", || change().ok());
    expect(&first, "the new members", |event| {
        matches!(event, Event::MembersChanged { group: GROUP, configuration, index, .. }
            if *index == changed.index && configuration.is_learner(ReplicaId(3)))
    });
    let leader = cluster.leader();
    let to = 3 - leader;
    cluster.group(leader).transfer_leadership(NodeId(to)).wait().expect("the other voter takes over");
    expect(&first, "the next leader", leads(to));

    cluster.nodes.remove(&NodeId(3)).expect("it runs").shutdown().expect("no core was lost");
    expect(&first, "a peer that ends", |event| matches!(event, Event::PeerUnreachable { node: NodeId(3), .. }));
    cluster.open(NodeId(3));
    expect(&first, "a peer that is back", |event| matches!(event, Event::PeerConnected { node: NodeId(3), .. }));
    cluster.nodes.remove(&NodeId(1)).expect("it runs").shutdown().expect("no core was lost");
    let end = std::iter::repeat_with(|| first.recv_timeout(Duration::from_secs(30))).find_map(Result::err);
    assert_eq!(end, Some(RecvTimeoutError::Disconnected), "no more events come");
}
