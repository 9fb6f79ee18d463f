//! Schedules in which two of five nodes are lost during a storm, usually in the middle of a split or a merge. The
//! operator recovers their partitions, either under more faults or while a client checks that the other keys serve.
//! The lost nodes then start again with their data.

mod checks;

pub(super) use checks::Loss;

use super::life::{Installation, Story};
use super::workload::Task;
use super::{CATALOG, KEYS, node_spec, random_config};
use crate::faults::AFTERMATH;
use crate::shape::Shape;
use crate::world::{Event, World};
use raftyard_cluster::OperationError;
use raftyard_cluster::recovery::PartialRecovery;
use raftyard_cluster::simulation::StoredPartition;
use raftyard_raft::{Configuration, NodeId};
use raftyard_testkit::Rng;
use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

/// The random stream of these schedules.
const LOST_MAJORITY_STREAM: u64 = 40;
const NODES: usize = 5;
/// How long a schedule waits for its split or merge.
const AMBUSH_MAX: Duration = Duration::from_secs(2);
/// How long the faults disturb a recovery.
const DISTURBANCE_MAX: Duration = Duration::from_secs(3);
const WAIT_MAX: Duration = Duration::from_secs(60);
const STEP: Duration = Duration::from_millis(1);

/// The classes that only these schedules hit.
pub const RECOVERY_CLASSES: &[&str] = &[
    "majority lost during a split",
    "majority lost during a merge",
    "majority lost while frozen",
    "range recovered",
    "range recovered without a copy",
    "range recovered from a part",
    "recovery lost writes",
    "recovery interrupted",
    "recoveries overlapped",
    "served during a recovery",
    "lost node returned early",
];

type Pair = [NodeId; 2];
type Outcome = Rc<RefCell<Option<Result<PartialRecovery, OperationError>>>>;

impl World {
    pub(crate) fn with_lost_majority(seed: u64, tracing: bool) -> Result<World, String> {
        let mut rng = Rng::stream(seed, LOST_MAJORITY_STREAM);
        let mut shape = Shape {
            nodes: NODES,
            spares: 0,
            groups: 0,
            clients: 0,
            mailbox_max: 256,
            mailbox_bytes_max: 1 << 20,
            proposals_max: 64,
            retained: rng.chance(60).then(|| (100 + rng.below(3_000), 1 + rng.below(6))),
            discoverable: None,
            witness: None,
            stresses_restarts: false,
            ..Shape::random(&mut rng)
        };
        shape.options.cores = if rng.chance(15) { 2 } else { 1 };
        shape.timeouts.heartbeat *= 2;
        shape.choose_overlaps(&mut rng);

        let mut config = random_config(&mut rng, shape.leases);
        config.initial_nodes = (1..=NODES as u64).map(NodeId).map(node_spec).collect();
        config.initial_splits = (2..=KEYS).filter(|_| rng.chance(40)).map(|key| vec![key].into()).collect();
        config.replicas = if rng.chance(20) { 2 } else { 3 };

        // Automatic merges would leave one partition, on the nodes of the catalog.
        config.merge_bytes = 0;
        shape.cluster = Some(config.clone());

        let mut world = World::stopped(shape, rng, tracing);
        world.partitions.seed = seed;
        world.partitions.shared.borrow_mut().story = Story::LostMajority;
        world.partitions.shared.borrow_mut().session_timeout = config.session_timeout;
        for node in &mut world.nodes {
            node.installation = Some(Installation::new(config.clone(), seed));
        }
        world.start_nodes()
    }

    pub(crate) fn run_recovery_phases(&mut self) -> Result<(), String> {
        self.wait_for_identity()?;
        self.after(Duration::ZERO, Event::Fault);
        self.run_for_up_to(800_000)?;

        let lost = self.wait_for_victims()?;
        self.lose_nodes(lost);
        self.run_for_up_to(400_000)?;
        self.end_storm()?;

        let is_complete = self.rng.chance(60) && self.recover_under_faults(lost)?;
        self.partitions.shared.borrow_mut().is_over = true;
        self.may_lose_snapshot = false;
        self.end_storm()?;
        if !is_complete {
            self.run(self.now.after(AFTERMATH))?;
            self.recover_under_observation(lost)?;
        }

        self.partitions.loss.end_recovery();
        self.start_lost_nodes()?;
        self.check_settles()?;
        self.check_all_keys_serve()?;
        self.check_replaced_groups_have_ended()
    }

    fn run_for_up_to(&mut self, micros: u64) -> Result<(), String> {
        let time = self.rng.micros(1_000, micros);
        self.run(self.now.after(time))
    }

    /// Returns two nodes that the catalog can lose. If possible, a changing partition cannot.
    fn wait_for_victims(&mut self) -> Result<Pair, String> {
        let start = self.now;
        let ids = || (1..=NODES as u64).map(NodeId);
        let pairs = ids().flat_map(|first| ids().filter(move |id| *id > first).map(move |second| [first, second]));
        let class = RECOVERY_CLASSES[self.partitions.seed as usize % 3];

        while self.now < start.after(WAIT_MAX) {
            self.run(self.now.after(STEP))?;
            let waited = self.now.since(start);
            if self.in_storm && waited > AMBUSH_MAX / 2 {
                self.end_storm()?;
            }

            let is_target = |copy: &StoredPartition| waited > AMBUSH_MAX || self.is_changing(copy);
            let targets: Vec<_> = self.partitions.ownership.copies().filter(|(_, copy)| is_target(copy)).collect();
            let hits = |pair: &Pair| {
                waited > 2 * AMBUSH_MAX || targets.iter().any(|(_, copy)| !has_majority_without(&copy.members, *pair))
            };

            let possible: Vec<Pair> = pairs.clone().filter(|pair| hits(pair) && self.catalog_survives(*pair)).collect();
            if let Some(pair) = self.rng.pick(&possible).filter(|_| self.rng.chance(25)) {
                self.coverage.record_many(class, (waited <= AMBUSH_MAX).into());
                return Ok(pair);
            }
        }
        Err("the catalog can never lose two nodes".to_owned())
    }

    fn catalog_survives(&self, lost: Pair) -> bool {
        self.leader(CATALOG).is_some()
            && self.replicas(CATALOG).all(|(_, raft)| will_keep_majority(raft.configuration(), lost))
    }

    /// Whether a copy is in the state that this schedule waits for, in the order of [`RECOVERY_CLASSES`].
    fn is_changing(&self, copy: &StoredPartition) -> bool {
        let is_child = |other: &StoredPartition| {
            let start = &other.descriptor.range().start;
            other.descriptor.generation() > copy.descriptor.generation()
                && *start > copy.descriptor.range().start
                && copy.descriptor.range().contains(start)
        };

        match self.partitions.seed % 3 {
            0 => self.partitions.ownership.copies().any(|(_, other)| is_child(other)),
            1 => !copy.is_idle,
            _ => copy.is_frozen,
        }
    }

    fn any_survivor(&mut self) -> usize {
        let survivors: Vec<usize> = (0..NODES).filter(|node| !self.nodes[*node].lost).collect();
        self.rng.pick(&survivors).expect("three nodes survive")
    }

    fn start_recovery(&mut self, lost: Pair) -> Outcome {
        let node = self.any_survivor();
        self.log(|_| format!("node {} starts a recovery", node + 1));
        self.spawn_task(node, async move |task: Task| task.cluster.recover_partitions(lost).await)
    }

    /// Most faults follow the creation of a new partition. Returns whether a recovery has succeeded.
    fn recover_under_faults(&mut self, lost: Pair) -> Result<bool, String> {
        let end = self.now.after(DISTURBANCE_MAX);
        let operators = 1 + usize::from(self.rng.chance(40));
        let mut running = Vec::<Outcome>::new();
        let mut is_complete = false;

        while !running.is_empty() || self.now < end && !is_complete {
            let is_disturbed = self.now < end && !is_complete;
            if is_disturbed && running.len() < operators && self.rng.chance(2) {
                self.coverage.record_many("recoveries overlapped", running.len() as u64);
                running.push(self.start_recovery(lost));
            }

            let successors = self.partitions.loss.successor_count();
            self.run(self.now.after(STEP))?;
            self.check_replaced_groups_have_ended()?;

            let has_advanced = self.partitions.loss.successor_count() > successors;
            if is_disturbed && (has_advanced && self.rng.chance(50) || self.rng.below(1_500) == 0) {
                self.disturb_recovery(has_advanced)?;
            }

            for outcome in running.extract_if(.., |outcome| Rc::strong_count(outcome) == 1) {
                let outcome = outcome.take();
                self.log(|_| format!("a recovery returns {outcome:?}"));
                self.coverage.record_many("recovery interrupted", outcome.is_none().into());
                is_complete |= matches!(outcome, Some(Ok(_)));
            }
        }
        Ok(is_complete)
    }

    fn disturb_recovery(&mut self, has_banned: bool) -> Result<(), String> {
        let node = self.any_survivor();

        match self.rng.below(10) {
            0..3 => self.crash(node, true),
            3 => self.crash(node, false),
            4 => (0..NODES).for_each(|node| self.crash(node, true)),
            5..7 => self.fail_store_soon(node),
            7 if has_banned => {
                self.coverage.record("lost node returned early");
                self.start_lost_nodes()?;
            }
            _ => self.reset_any(),
        }
        Ok(())
    }

    /// Without faults, one call must succeed, its dry run must be right, and no request for another key may fail. The
    /// partitions of those keys keep splitting and merging.
    fn recover_under_observation(&mut self, lost: Pair) -> Result<(), String> {
        let node = self.any_survivor();
        let earlier = self.partitions.loss.successor_count();
        let plan = self.run_task(node, async move |task: Task| task.cluster.plan_recovery(lost).await)?;
        let Some(Ok(plan)) = plan else { return Err(format!("the dry run returns {plan:?}")) };
        self.log(|_| plan.to_string());

        if self.partitions.loss.successor_count() > earlier {
            return Err("the dry run has replaced a partition".to_owned());
        }

        let outcome = self.start_recovery(lost);
        self.start_restructuring(&outcome);

        while Rc::strong_count(&outcome) > 1 {
            self.run(self.now.after(STEP))?;
            self.check_replaced_groups_have_ended()?;

            if let Some(key) = self.rng.pick(self.partitions.loss.untouched_keys()) {
                self.check_serves(key)?;
                self.coverage.record("served during a recovery");
            }
        }

        match outcome.take() {
            Some(Ok(_)) => self.partitions.loss.check_plan(&plan, earlier),
            other => Err(format!("the recovery returns {other:?}")),
        }
    }

    /// Splits and merges at the boundaries between untouched keys, until the recovery has returned.
    fn start_restructuring(&mut self, recovery: &Outcome) {
        let untouched = self.partitions.loss.untouched_keys().to_vec();

        for &key in untouched.iter().filter(|key| untouched.contains(&(*key - 1))) {
            let node = self.any_survivor();
            let recovery = Rc::downgrade(recovery);

            self.spawn_task(node, async move |mut task: Task| {
                while recovery.strong_count() > 1 {
                    match task.cluster.route(&[key - 1]).zip(task.cluster.route(&[key])) {
                        Some((left, right)) if left == right => drop(task.cluster.split(&left, vec![key]).await),
                        Some((left, right)) => drop(task.cluster.merge(&left, &right).await),
                        None => {}
                    }
                    task.pause(100, 20_000).await;
                }
            });
        }
    }

    fn check_all_keys_serve(&mut self) -> Result<(), String> {
        (1..=KEYS).try_for_each(|key| self.check_serves(key))
    }

    fn check_serves(&mut self, key: u8) -> Result<(), String> {
        let node = self.any_survivor();
        let requests = async move |mut task: Task| task.write_exactly_once(key).await && task.request(key, false).await;

        match self.run_task(node, requests)? {
            Some(true) => Ok(()),
            _ => Err(format!("key {key} is unavailable on node {}", node + 1)),
        }
    }
}

fn has_majority_without(members: &Configuration, lost: Pair) -> bool {
    members.has_quorum(|voter| members.node_of(voter).is_some_and(|node| !lost.contains(&node)))
}

/// A leader may promote a learner just after its loss, or remove a surviving voter.
fn will_keep_majority(members: &Configuration, lost: Pair) -> bool {
    has_majority_without(members, lost) && members.learners().next().is_none()
}
