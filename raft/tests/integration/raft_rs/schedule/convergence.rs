//! The end of a schedule: the faults stop, and the group must make progress.

use super::Schedule;
use crate::raft_rs::replica::ELECTION_TIMEOUT_NANOS;
use raftyard_raft::LogIndex;

/// Maximum number of fault-free rounds until all replicas must agree.
const CONVERGENCE_ROUNDS_MAX: u32 = 400;

impl Schedule {
    /// Starts all replicas and stops dropping messages. All replicas must agree on every committed entry and on one new command.
    pub(super) fn converge(&mut self) {
        self.step = u32::MAX;
        for id in self.group.ids() {
            if !self.group.replica(id).is_up() {
                self.group.start(id, LogIndex(0));
            }
        }
        let mut proposed = LogIndex::MAX;
        for _ in 0..CONVERGENCE_ROUNDS_MAX {
            self.fault_free_round();
            let settled = self.agreed_leader();
            if self.group.invariants.applied.iter().all(|applied| *applied >= proposed) {
                self.agree();
                return self.hand_over();
            }
            // Propose again occasionally, in case the leader that accepted the command was deposed.
            if let Some(id) = settled
                && (proposed == LogIndex::MAX || self.rng.one_in(20))
            {
                self.propose(id);
                proposed = LogIndex(self.group.replica(id).view().map_or(0, |view| view.last.index.0));
            }
        }
        panic!("the group does not converge without faults");
    }

    fn fault_free_round(&mut self) {
        self.group.now.0 += ELECTION_TIMEOUT_NANOS / 10;
        let now = self.group.now;
        for id in self.group.ids() {
            self.group.touch(id, |replica| replica.pass(now));
        }
        self.settle();
    }

    /// Checks that, in a converged group, a leader of either implementation can immediately hand over to any other replica.
    fn hand_over(&mut self) {
        // Let any earlier transfer finish.
        (0..30).for_each(|_| self.fault_free_round());
        let Some(leader) = self.agreed_leader() else { panic!("a converged group has no leader") };
        let others: Vec<usize> = self.group.ids().filter(|id| *id != leader).collect();
        let (to, now) = (others[self.rng.index(others.len())], self.group.now);
        if self.rng.one_in(2) {
            // The target must first receive the entries that it lacks.
            self.propose(leader);
        }
        self.group.touch(leader, |replica| replica.transfer(now, to));
        self.settle();
        let kinds = (self.group.kind(leader), self.group.kind(to));
        assert_eq!(self.agreed_leader(), Some(to), "{leader} did not hand over to {to}: {kinds:?}");
    }

    fn agreed_leader(&self) -> Option<usize> {
        let term = self.group.ids().filter_map(|id| self.group.replica(id).view()).map(|view| view.term).max();
        let leads = |id: &usize| self.group.replica(*id).view().is_some_and(|v| v.leads && Some(v.term) == term);
        self.group.ids().find(leads)
    }

    /// Delivers all messages and completes all writes in flight.
    fn settle(&mut self) {
        for _ in 0..50 {
            let mut busy = false;
            for packet in std::mem::take(&mut self.group.network) {
                busy = true;
                self.group.deliver(&packet);
            }
            for id in self.group.ids() {
                while self.group.replica(id).writes() > 0 {
                    busy = true;
                    self.group.persisted(id);
                }
            }
            if !busy {
                return;
            }
        }
    }

    fn agree(&self) {
        let committed = &self.group.invariants.committed;
        for id in self.group.ids() {
            let view = self.group.replica(id).view().expect("all are up");
            let log = &self.group.replica(id).log()[..view.commit.0 as usize];
            assert!(log.len() <= committed.len() && log == &committed[..log.len()], "the log of {id} differs");
        }
    }
}
