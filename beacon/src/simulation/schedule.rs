//! Random fault schedules, each followed by a fault-free period in which the cluster must converge.

use super::seeds;
use super::world::{World, id, publication};
use crate::member::MemberId;
use crate::protocol::Role;
use std::collections::BTreeSet;
use std::time::Duration;

const FAULT_PERIOD: Duration = Duration::from_secs(40);
/// Long enough for the unluckiest election.
const RECOVERY_PERIOD: Duration = Duration::from_secs(20);

/// Counts the events that a campaign must exercise to be meaningful.
#[derive(Debug, Default)]
struct Coverage {
    leaders: u64,
    confirmed: u64,
    deaths_in_save: u64,
    wiped: u64,
    /// Clusters in which two Raftyard members led the same term, because Go members voted twice.
    beside: u64,
}

#[test]
fn cluster_is_safe_under_random_faults_and_converges_afterwards() {
    let mut coverage = Coverage::default();
    for seed in seeds() {
        // Prints the seed only if the run panics.
        let printed = PrintSeed(seed);
        run_schedule(seed, &mut coverage);
        drop(printed);
    }
    println!("{coverage:?}");
    assert!(
        coverage.leaders > 0 && coverage.confirmed > 0 && coverage.deaths_in_save > 0 && coverage.wiped > 0,
        "{coverage:?}"
    );
}

fn run_schedule(seed: u64, coverage: &mut Coverage) {
    let size = [3, 5, 3, 4, 3, 2, 3, 1][seed as usize % 8];
    let mut world = World::new(seed, size, 0);
    inject_faults(&mut world, size, None, coverage);
    converge(&mut world);
    coverage.confirmed += world.checks.confirmed.len() as u64;
}

#[test]
fn members_keep_their_guarantees_in_a_cluster_with_go_members() {
    let mut coverage = Coverage::default();
    for seed in seeds() {
        let printed = PrintSeed(seed);
        let (ours, go) = [(2, 1), (1, 2), (3, 2), (4, 1)][seed as usize % 4];
        let mut world = World::new(seed, ours, go);
        world.checks.is_mixed = true;
        // A Go member that never restarts forgets no vote, and our vote requests never win a second vote from it.
        let steady = (go == 1 && seed / 4 % 2 == 0).then(|| id(ours + 1));
        inject_faults(&mut world, ours, steady.as_ref(), &mut coverage);
        coverage.confirmed += world.checks.confirmed.len() as u64;
        coverage.beside += u64::from(world.checks.leaders_beside > 0);
        assert!(steady.is_none() || world.checks.leaders_beside == 0, "two of our members led one term");
        drop(printed);
    }
    println!("{coverage:?}");
    assert!(coverage.leaders > 0 && coverage.confirmed > 0, "{coverage:?}");
}

struct PrintSeed(u64);

impl Drop for PrintSeed {
    fn drop(&mut self) {
        if std::thread::panicking() {
            println!("seed {0}: RAFTYARD_BEACON_SEEDS={0}..{1} runs it alone", self.0, self.0 + 1);
        }
    }
}

fn inject_faults(world: &mut World, ours: usize, steady: Option<&MemberId>, coverage: &mut Coverage) {
    let members = world.ids();
    // A member's first startup needs a reply from every other member. Start them one at a time.
    for at in &members {
        world.run_for(Duration::from_millis(200));
        world.start(at);
    }
    world.run_for(Duration::from_secs(1));
    let may_wipe = ours >= 3 && world.chance(300);
    let mut wiped = !may_wipe;
    world.loss = [0, 20, 200][world.random.index(3)];
    world.delay_max = Duration::from_millis([5, 100, 1200][world.random.index(3)]);
    (world.unanswered, world.varies_limits) = (100, true);
    let end = world.now + FAULT_PERIOD;
    while world.now < end {
        let step = world.random.micros(1_000, 800_000);
        world.run_for(step);
        let at = members[world.random.index(members.len())].clone();
        match world.random.below(16) {
            0 | 1 => world.publish(&at),
            2..=4 => {
                let leading = members.iter().find(|at| is_leading(world, at));
                world.publish(leading.unwrap_or(&at));
            }
            5 | 6 if world.is_up(&at) && Some(&at) != steady => world.kill(&at),
            7 if world.is_up(&at) => {
                let (after, is_durable) = (world.random.below(3), world.chance(500));
                world.kill_in_save(&at, after, is_durable);
                coverage.deaths_in_save += 1;
            }
            5..=8 if !world.is_up(&at) => world.start(&at),
            9 => cut(world),
            10 => world.cut.clear(),
            11 if !wiped && world.checks.is_settled() => {
                world.wipe(&id(1));
                wiped = true;
                coverage.wiped += 1;
            }
            12 => world.read(&at),
            13 | 14 => {
                let leading = members.iter().find(|at| is_leading(world, at)).unwrap_or(&at).clone();
                if world.chance(700) { world.replace(&leading) } else { world.publish_large(&leading) }
            }
            15 => world.watch(&at),
            _ => {}
        }
        coverage.leaders += u64::from(leaders(world) > 0);
    }
}

/// Partitions some members from the others, in one or both directions.
fn cut(world: &mut World) {
    let members = world.ids();
    let side: BTreeSet<_> = members.iter().filter(|_| world.chance(500)).cloned().collect();
    let both = world.chance(700);
    for from in &members {
        for to in &members {
            if side.contains(from) && !side.contains(to) {
                world.cut.insert((from.clone(), to.clone()));
                if both {
                    world.cut.insert((to.clone(), from.clone()));
                }
            }
        }
    }
}

fn is_leading(world: &World, at: &MemberId) -> bool {
    world.protocol(at).is_some_and(|protocol| protocol.role() == Role::Leader)
}

fn leaders(world: &World) -> usize {
    world.ids().iter().filter(|at| is_leading(world, at)).count()
}

fn converge(world: &mut World) {
    world.loss = 0;
    world.delay_max = Duration::from_millis(5);
    world.cut.clear();
    for at in world.ids() {
        world.kill_in_save(&at, u64::MAX, true);
        if !world.is_up(&at) {
            world.start(&at);
        }
    }
    world.run_for(RECOVERY_PERIOD);
    assert_eq!(leaders(world), 1, "one leads when all is calm");
    let members = world.ids();
    let first = world.protocol(&members[0]).expect("it is up");
    let (leader, configuration) = (first.leader().cloned(), first.durable().configuration.clone());
    assert!(leader.is_some(), "the leader is known");
    for at in &members {
        let protocol = world.protocol(at).expect("it is up");
        assert_eq!(protocol.leader(), leader.as_ref(), "member {at} knows who leads");
        assert_eq!(protocol.durable().configuration, configuration, "member {at} has the current configuration");
    }
    let after_all = crate::Term::MAX;
    world.checks.check_kept(&members[0], after_all, publication(&configuration.bytes));
}
