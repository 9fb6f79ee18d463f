//! The events that a subscriber to a node receives.

use crate::support::single_group::{GROUP, counters, create_group};
use raftyard::requests::MemberChange;
use raftyard::status::{Event, Events};
use raftyard::{NodeId, ReplicaId};
use raftyard_testkit::eventually;
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::Duration;

/// Forwards events from a separate thread, so that the test can time out when an event is missing.
fn watch(mut events: Events) -> Receiver<Event> {
    let (sender, receiver) = channel();
    std::thread::spawn(move || while events.wait().is_some_and(|event| sender.send(event).is_ok()) {});
    receiver
}

fn expect_event(events: &Receiver<Event>, description: &str, is_expected: impl Fn(&Event) -> bool) {
    let mut seen = Vec::new();
    loop {
        match events.recv_timeout(Duration::from_secs(30)) {
            Ok(event) if is_expected(&event) => return,
            Ok(event) => seen.push(event),
            Err(error) => panic!("{description}: {error}, after {seen:?}"),
        }
    }
}

#[test]
fn subscriber_receives_leader_membership_and_peer_events_until_shutdown() {
    let mut cluster = counters(3).with_stable_leaders().started();
    // Each of the two subscribers receives every event.
    let [first, second] = [(); 2].map(|()| watch(cluster.node(1).events()));
    create_group(&cluster, 3);
    let leader = cluster.leader(GROUP);
    let leads = |node: u64| move |event: &Event| matches!(event, Event::LeaderChanged { group: GROUP, leader, .. } if *leader == Some(NodeId(node)));
    expect_event(&first, "the first leader", leads(leader));
    expect_event(&second, "the first leader", leads(leader));
    let change = || {
        cluster
            .group(cluster.leader(GROUP), GROUP)
            .change_membership(vec![MemberChange::Demote(ReplicaId(3))], "")
            .wait()
    };
    let changed = eventually("a change of members", || change().ok());
    expect_event(&first, "the new members", |event| {
        matches!(event, Event::MembersChanged { group: GROUP, configuration, index, .. }
            if *index == changed.index && configuration.is_learner(ReplicaId(3)))
    });
    let leader = cluster.leader(GROUP);
    let to = 3 - leader;
    cluster.group(leader, GROUP).transfer_leadership(NodeId(to)).wait().expect("the other voter takes over");
    expect_event(&first, "the next leader", leads(to));

    cluster.stop(3);
    expect_event(&first, "a peer that stops", |event| matches!(event, Event::PeerUnreachable { node: NodeId(3), .. }));
    cluster.start(3);
    expect_event(&first, "a peer that reconnects", |event| {
        matches!(event, Event::PeerConnected { node: NodeId(3), .. })
    });
    cluster.stop(1);
    let end = std::iter::repeat_with(|| first.recv_timeout(Duration::from_secs(30))).find_map(Result::err);
    assert_eq!(end, Some(RecvTimeoutError::Disconnected), "the subscription is closed");
}
