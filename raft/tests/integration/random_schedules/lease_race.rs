//! A schedule that exposes broken promises and rarely occurs by chance. The leader is cut off at a bad moment, the other replicas
//! elect a new leader as early as they can, and the new leader commits.

use super::actions::{beat, campaign, crash, flush, restart, transfer};
use super::schedule::Schedule;
use raftyard_raft::{Raft, Role};

pub(crate) fn race_lease(s: &mut Schedule) {
    let Some(old) = s.leader() else { return };
    if s.rng.one_in(2) {
        beat(s);
        s.turn(old);
        flush(s, 2);
    }
    let transfers = s.rng.one_in(3);
    if transfers {
        transfer(s);
        s.turn(old);
        let rounds = s.rng.index(2);
        flush(s, rounds);
    }
    if s.rng.one_in(2) {
        s.reads.begin(&mut s.cluster, old);
        s.turn(old);
    }
    s.check();
    // Partition the old leader, sometimes together with other replicas.
    let same_side = s.rng.next_u64() as u32 & s.rng.next_u64() as u32;
    s.side = (1 << old | same_side & if s.rng.one_in(3) { u32::MAX } else { 0 }, s.step + 1 + s.rng.index(40) as u32);
    let others: Vec<usize> = s.cluster.ids().filter(|id| s.side.0 & (1 << id) == 0 && s.raft(*id).is_some()).collect();
    if others.is_empty() {
        return;
    }
    if s.rng.one_in(4) {
        for id in &others {
            let applied = crash(s, *id);
            restart(s, *id, applied);
        }
    }
    for _ in 0..1 + s.rng.index(4) {
        let rival = others[s.rng.index(others.len())];
        if s.raft(rival).is_none() || !s.is_awake(rival) {
            continue;
        }
        // The rival either campaigns early and is rejected, or waits until its promise has expired.
        if s.rng.index(3) > 0
            && let Some(promise) = s.raft(rival).map(Raft::promise)
        {
            s.wait_until(rival, promise);
        }
        campaign(s, rival);
        s.turn(rival);
        flush(s, 3);
        s.check();
        if s.raft(rival).is_some_and(|raft| raft.role() == Role::Leader) {
            let _ = s.touch(rival, |cluster| cluster.propose(rival, "usurped"));
            s.turn(rival);
            flush(s, 2);
            s.check();
            // The old leader's side does not know about the new commit, and must not serve stale reads.
            let side = s.side.0;
            for id in s.cluster.ids().filter(|id| side & (1 << id) != 0) {
                s.reads.begin(&mut s.cluster, id);
                s.turn_if_up(id);
            }
            flush(s, 2);
            s.check();
            break;
        }
    }
}
