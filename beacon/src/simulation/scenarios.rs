//! Scripted scenarios, most of which the Go package handles incorrectly. Each runs with the message delays of every seed.

use super::seeds;
use super::world::{ELECTION_MAX, HEARTBEAT, World, id};
use crate::configuration::Term;
use crate::member::MemberId;
use crate::protocol::{Protocol, Role};
use std::time::Duration;

/// Long enough for an election that fails a few times.
const ELECTION: Duration = Duration::from_secs(15);

/// This long after a leader's crash, no member has had recent contact with it, but few election timeouts have expired.
const FORGOTTEN: Duration = Duration::from_millis(1510);

/// Returns a cluster with a confirmed publication, and its leader.
fn settled(seed: u64, size: usize) -> (World, MemberId) {
    let mut world = World::new(seed, size, 0);
    for number in 1..=size {
        world.start(&id(number));
    }
    world.run_for(ELECTION);
    let leader = leader(&world).expect("there is a leader");
    world.publish(&leader);
    world.run_for(HEARTBEAT);
    assert_eq!(world.checks.confirmed.len(), 1, "it is published");
    (world, leader)
}

/// The leader of the highest term.
fn leader(world: &World) -> Option<MemberId> {
    let leading = |at: &MemberId| world.protocol(at).is_some_and(|protocol| protocol.role() == Role::Leader);
    world.ids().into_iter().filter(leading).max_by_key(|at| term(world, at))
}

fn term(world: &World, at: &MemberId) -> Term {
    world.protocol(at).expect("it is up").durable().term
}

fn others(world: &World, but: &MemberId) -> Vec<MemberId> {
    world.ids().into_iter().filter(|at| at != but).collect()
}

fn cut_off(world: &mut World, at: &MemberId) {
    for other in others(world, at) {
        world.cut.insert((at.clone(), other.clone()));
        world.cut.insert((other, at.clone()));
    }
}

/// Makes the member's election timeout expire now.
fn expire_election_timeout(world: &mut World, at: &MemberId) {
    world.turn(at, |protocol: &mut Protocol, now| protocol.handle_time(protocol.next_deadline().max(now)));
}

#[test]
fn split_vote_is_resolved_to_one_leader() {
    let mut splits = 0;
    for seed in seeds() {
        let (mut world, old) = settled(seed, 5);
        let before = term(&world, &old);
        world.kill(&old);
        let rest = others(&world, &old);
        world.run_for(FORGOTTEN);
        expire_election_timeout(&mut world, &rest[0]);
        expire_election_timeout(&mut world, &rest[1]);
        world.run_for(ELECTION);
        let new = leader(&world).expect("one leads in the end");
        splits += u64::from(term(&world, &new).get() > before.get() + 1);
    }
    assert!(splits > 0, "some votes were split");
}

#[test]
fn partitioned_leader_steps_down_and_rejoins_without_disruption() {
    for seed in seeds() {
        let (mut world, old) = settled(seed, 3);
        cut_off(&mut world, &old);
        world.publish(&old);
        world.run_for(ELECTION_MAX);
        let role = world.protocol(&old).expect("it is up").role();
        assert_ne!(role, Role::Leader, "seed {seed}: it must step down");
        assert_eq!(world.checks.confirmed.len(), 1, "seed {seed}: and published nothing");
        world.run_for(ELECTION);
        let new = leader(&world).expect("the others have a leader");
        world.publish(&new);
        // During a long partition, the old leader repeatedly tries to start an election.
        world.run_for(ELECTION);
        let before = term(&world, &new);
        world.cut.clear();
        world.run_for(ELECTION);
        assert_eq!(leader(&world), Some(new.clone()), "seed {seed}: a good leader was deposed");
        assert_eq!(term(&world, &old), before, "seed {seed}: the term increased needlessly");
        let configuration = |at| &world.protocol(at).expect("it is up").durable().configuration;
        assert_eq!(configuration(&old), configuration(&new), "seed {seed}");
    }
}

#[test]
fn member_that_crashes_while_voting_does_not_vote_twice() {
    let mut deaths = 0;
    for seed in seeds() {
        let (mut world, old) = settled(seed, 3);
        world.kill(&old);
        let rest = others(&world, &old);
        world.run_for(FORGOTTEN);
        // The vote may or may not be durable, and the candidate gets no response. Another candidate asks right after the
        // restart.
        world.kill_in_save(&rest[1], 0, seed % 2 == 0);
        expire_election_timeout(&mut world, &rest[0]);
        world.run_for(Duration::from_millis(20));
        if !world.is_up(&rest[1]) {
            deaths += 1;
            world.start(&rest[1]);
        }
        world.start(&old);
        expire_election_timeout(&mut world, &old);
        world.run_for(ELECTION);
        leader(&world).expect("one leads in the end");
    }
    assert!(deaths > 0, "some died voting");
}

#[test]
fn member_with_a_higher_term_cannot_restore_an_older_configuration() {
    for seed in seeds() {
        let (mut world, leading) = settled(seed, 3);
        let late = others(&world, &leading)[0].clone();
        world.kill(&late);
        world.publish(&leading);
        world.run_for(HEARTBEAT);
        assert_eq!(world.checks.confirmed.len(), 2, "seed {seed}: the other two are a majority");
        // Raise its term, as if it had campaigned in isolation for a long time.
        world.edit_disk(&late, |durable| {
            durable.term = Term::new(1000).expect("a term");
            durable.vote = None;
            durable.leader = None;
        });
        world.start(&late);
        expire_election_timeout(&mut world, &late);
        world.run_for(ELECTION);
        let new = leader(&world).expect("one leads in the end");
        let configuration = |at| &world.protocol(at).expect("it is up").durable().configuration;
        assert_eq!(configuration(&new).bytes, "p: 2\n", "seed {seed}: what it lacked is kept");
        assert_eq!(configuration(&late), configuration(&new), "seed {seed}: and it has it, too");
        assert!(term(&world, &new) > Term::new(1000).expect("a term"), "seed {seed}");
    }
}

#[test]
fn a_leader_that_dies_is_replaced_within_five_seconds() {
    let (mut longest, mut sum, mut runs) = (Duration::ZERO, Duration::ZERO, 0);
    for seed in seeds() {
        let (mut world, old) = settled(seed, 3);
        world.kill(&old);
        let died = world.now;
        while leader(&world).is_none() {
            world.run_for(Duration::from_millis(10));
        }
        let elapsed = world.now - died;
        assert!(elapsed < Duration::from_secs(5), "seed {seed}: {elapsed:?}");
        (longest, sum, runs) = (longest.max(elapsed), sum + elapsed, runs + 1);
    }
    println!("without a leader for {:?} on average, {longest:?} at most", sum / runs);
}
