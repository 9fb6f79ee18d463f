//! Independently tracks which replicas acknowledged which heartbeats. It checks that a leader without a majority steps down, that
//! a removed replica cannot depose a healthy leader, and that every lease is backed by real promises.

use crate::harness::cluster::Cluster;
use crate::harness::packet::Packet;
use raftyard_raft::{Body, Configuration, Instant, LogIndex, Raft, ReplicaId, Role, Settings, Term};
use std::collections::HashSet;
use std::time::Duration;

/// The acknowledgements that one leader received in its term.
#[derive(Clone, Debug)]
struct Acknowledged {
    term: Term,
    /// For each replica, the latest heartbeat that it acknowledged, and whether it keeps that promise across a restart.
    acked: Vec<(Instant, bool)>,
    /// The time of the leader's first quorum check with the configuration at this index.
    quorum_checked: Option<(Instant, LogIndex)>,
}

/// The observations of all leaders.
#[derive(Debug)]
pub(crate) struct Acknowledgements {
    /// By replica.
    heard: Vec<Acknowledged>,
    /// The sender, term and timestamp of every heartbeat that was sent.
    sent: HashSet<(ReplicaId, Term, Instant)>,
}

impl Acknowledgements {
    pub(crate) fn new(replicas: usize) -> Acknowledgements {
        let heard = Acknowledged { term: Term(0), acked: vec![(Instant(0), false); replicas], quorum_checked: None };
        Acknowledgements { heard: vec![heard; replicas], sent: HashSet::new() }
    }

    /// Records an outgoing message.
    pub(crate) fn sent(&mut self, packet: &Packet) {
        let message = packet.message();
        if let Body::Heartbeat { sent, .. } = message.body {
            self.sent.insert((message.from, message.term, sent));
        }
    }

    /// Records a message that a replica has handled.
    pub(crate) fn delivered(&mut self, packet: &Packet, raft: &Raft, keeps_promises: bool) {
        let message = packet.message();
        if let Body::HeartbeatAnswer { sent, .. } = message.body
            && raft.role() == Role::Leader
            && message.term == raft.term()
            && self.sent.contains(&(raft.replica(), raft.term(), sent))
        {
            let acked = &mut self.of(raft).acked[packet.from() - 1];
            if sent > acked.0 {
                *acked = (sent, keeps_promises);
            }
        }
    }

    /// Whether a majority of `configuration` acknowledged a heartbeat that the leader sent less than `within` ago.
    pub(crate) fn has_quorum_contact(
        &self,
        id: usize,
        now: Instant,
        within: Duration,
        configuration: &Configuration,
    ) -> bool {
        let own = ReplicaId(id as u64);
        let lately = |acked: Instant| acked > Instant(0) && now < acked.after(within);
        configuration.has_quorum(|member| member == own || lately(self.heard[id - 1].acked[member.0 as usize - 1].0))
    }

    /// Checks a leader's lease. A majority must have promised, in responses to this leader's heartbeats, not to elect another
    /// leader. A majority must also still be bound by a promise now, according to their own clocks.
    pub(crate) fn check_lease(&self, cluster: &Cluster, id: usize, settings: &Settings) {
        let raft = cluster.replica(id).raft.as_ref().expect("it was asked");
        let (now, own, heard) = (cluster.time(id), raft.replica(), &self.heard[id - 1]);
        let promised = |member: ReplicaId| {
            let (acked, keeps) = heard.acked[member.0 as usize - 1];
            heard.term == raft.term() && keeps && acked > Instant(0) && now < acked.after(settings.lease())
        };
        let bound = |member: ReplicaId| {
            let replica = cluster.replica(member.0 as usize);
            // A replica that is down keeps its promise when it restarts.
            let down = replica.exists && replica.keeps_promises;
            replica.raft.as_ref().map_or(down, |raft| cluster.time(member.0 as usize) < raft.promise())
        };
        let quorum =
            |of: &dyn Fn(ReplicaId) -> bool| raft.configuration().has_quorum(|member| member == own || of(member));
        assert!(quorum(&promised), "{id} holds a lease at {now:?} that no majority gave it: {heard:?}");
        assert!(quorum(&bound), "{id} holds a lease at {now:?}, but a majority is free to elect another: {heard:?}");
    }

    /// Checks a replica after it has handled its deadline. A leader must have stepped down if it has had no contact with a
    /// majority between two widely spaced quorum checks with the same configuration.
    pub(crate) fn quorum_checked(&mut self, raft: &Raft, now: Instant, settings: &Settings) {
        if raft.role() != Role::Leader {
            return;
        }
        let id = raft.replica().0 as usize;
        let members = raft.configuration_index();
        let quorum_checked = &mut self.of(raft).quorum_checked;
        quorum_checked.take_if(|(_, seen)| *seen != members);
        let (first, _) = *quorum_checked.get_or_insert((now, members));
        let long = settings.election_timeout_max * 2;
        let heard = self.has_quorum_contact(id, now, long, raft.configuration());
        assert!(heard || now < first.after(long), "{id} keeps leading without contact with a majority");
    }

    fn of(&mut self, raft: &Raft) -> &mut Acknowledged {
        let replicas = self.heard.len();
        let heard = &mut self.heard[raft.replica().0 as usize - 1];
        if heard.term != raft.term() {
            *heard =
                Acknowledged { term: raft.term(), acked: vec![(Instant(0), false); replicas], quorum_checked: None };
        }
        heard
    }
}
