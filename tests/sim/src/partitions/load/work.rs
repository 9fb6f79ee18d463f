//! The work that the operator gives to the cluster. All of it must finish.

use super::LoadPlan;
use super::observer::Presence;
use crate::partitions::ranges::DELETABLE_KEYS;
use crate::partitions::workload::Task;
use crate::partitions::{KEYS, node_spec};
use crate::world::World;
use raftyard_cluster::{ClusterStatus, KeyRange};
use raftyard_raft::NodeId;
use raftyard_testkit::Rng;
use std::fmt::Debug;
use std::io::Cursor;
use std::time::Duration;

/// The time limit for each step of the work.
const STEP_TIMEOUT: Duration = Duration::from_secs(400);
/// The pause before the operator repeats a call.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// Nodes whose indexes differ by this number share a zone.
const ZONES: usize = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Work {
    None,
    Addition,
    Draining,
    Removal,
    /// A node is removed while the other node of its zone restarts in maintenance.
    RemovalAndRestart,
    /// A node dies, and the others restore its copies.
    Repair,
    /// A node dies, and a spare is added at about the time at which the repair starts.
    Replacement,
    Maintenance,
    Splits,
    Merge,
    Comparisons,
    Deletion,
    Backup,
    Restore,
}

const WORK: [(Work, &str); 14] = [
    (Work::None, "work: none"),
    (Work::Addition, "work: addition"),
    (Work::Draining, "work: draining"),
    (Work::Removal, "work: removal"),
    (Work::RemovalAndRestart, "work: removal and restart"),
    (Work::Repair, "work: repair"),
    (Work::Replacement, "work: replacement"),
    (Work::Maintenance, "work: maintenance"),
    (Work::Splits, "work: splits"),
    (Work::Merge, "work: merge"),
    (Work::Comparisons, "work: comparisons"),
    (Work::Deletion, "work: range deletion"),
    (Work::Backup, "work: backup"),
    (Work::Restore, "work: restore"),
];

impl Work {
    pub(super) const fn of_seed(seed: u64) -> Work {
        WORK[seed as usize % WORK.len()].0
    }

    /// Returns the numbers of initial nodes and of spares.
    pub(super) fn choose_node_counts(self, rng: &mut Rng) -> (usize, usize) {
        let extra = usize::from(rng.chance(25));

        match self {
            Work::Addition => (3, 1 + extra),
            Work::Replacement => (3 + extra, 1),
            Work::RemovalAndRestart => (5, 0),
            Work::Draining | Work::Removal | Work::Repair => (4 + extra, 0),
            _ => (3 + extra, 0),
        }
    }

    /// Returns the subject of the work, and the operator's node.
    pub(super) fn choose_nodes(self, nodes: usize, rng: &mut Rng) -> (usize, usize) {
        if self == Work::RemovalAndRestart {
            return (rng.index(nodes - ZONES), ZONES - 1);
        }

        let subject = rng.index(nodes);
        (subject, (subject + 1 + rng.index(nodes - 1)) % nodes)
    }
}

impl World {
    pub(super) fn do_work(&mut self, plan: LoadPlan) -> Result<(), String> {
        let id = self.nodes[plan.subject].id;
        let key = 2 + self.rng.below(u64::from(KEYS) - 1) as u8;
        self.run_up_to(Duration::from_secs(2))?;

        match plan.work {
            Work::None => {}
            Work::Addition => self.add_spares(plan)?,
            Work::Draining => {
                self.observer().note_drained(id);
                self.repeat(plan, "draining", async move |task| task.cluster.drain_node(id).await)?;
            }
            Work::Removal => self.remove_subject(plan)?,
            Work::RemovalAndRestart => {
                self.stop_for_maintenance(plan, plan.subject + ZONES)?;
                self.run_up_to(Duration::from_secs(4))?;
                self.remove_subject(plan)?;
                self.return_from_maintenance(plan, plan.subject + ZONES)?;
            }
            Work::Repair | Work::Replacement => self.lose_subject(plan)?,
            Work::Maintenance => {
                self.stop_for_maintenance(plan, plan.subject)?;
                self.return_from_maintenance(plan, plan.subject)?;
            }
            Work::Splits => self.repeat(plan, "a split", async move |task| task.set_boundary(key, true).await)?,
            Work::Merge => {
                let key = self.cluster_config().initial_splits[0][0];

                self.observer().set_merge_key(Some(key));
                self.repeat(plan, "a merge", async move |task| task.set_boundary(key, false).await)?;
                self.observer().set_merge_key(None);
            }
            Work::Comparisons => self.repeat(plan, "a comparison", async move |task| task.compare(key).await)?,
            Work::Deletion => self.repeat(plan, "a deletion", Task::delete_last_keys)?,
            Work::Backup => self.call_once(plan, "a backup", async |mut task| task.back_up().await)?,
            Work::Restore => self.call_once(plan, "a restore", Task::restore_backup)?,
        }

        self.run_until("the load", |world| world.partitions.shared.borrow().bulk_writers == 0)?;
        self.run(self.now.after(RETRY_PAUSE))?;
        self.wait_for_status(plan, "moving the data", |status| status.is_settled)?;
        self.end_automatic_merges(plan)?;

        self.coverage.record(WORK[plan.work as usize].1);
        Ok(())
    }

    pub(super) fn wait_for_status(
        &mut self,
        plan: LoadPlan,
        step: &str,
        holds: impl Fn(&ClusterStatus) -> bool + Copy + 'static,
    ) -> Result<(), String> {
        self.repeat(plan, step, async move |task| match task.cluster.status().await {
            Ok(status) if holds(&status) => Ok(()),
            other => Err(Box::new(other)),
        })
    }

    /// A later merge would be new work, and the final checks have no time for its copies.
    fn end_automatic_merges(&mut self, plan: LoadPlan) -> Result<(), String> {
        if self.cluster_config().merge_bytes == 0 {
            return Ok(());
        }

        self.repeat(plan, "a change of settings", async |task| {
            task.cluster.change_settings(|settings| settings.merge_bytes = 0).await
        })?;
        self.run(self.now.after(RETRY_PAUSE))?;
        self.wait_for_status(plan, "the last merges", |status| status.is_settled)
    }

    fn add_spares(&mut self, plan: LoadPlan) -> Result<(), String> {
        for spare in self.shape.nodes..self.nodes.len() {
            let id = self.nodes[spare].id;

            self.observer().set_presence(id, Presence::Absent);
            self.repeat(plan, "an addition", async move |task| task.cluster.add_node(node_spec(id)).await)?;
            self.note_arrival(id);
        }

        Ok(())
    }

    fn remove_subject(&mut self, plan: LoadPlan) -> Result<(), String> {
        let id = self.nodes[plan.subject].id;
        self.partitions.shared.borrow_mut().leaving = Some(id);
        self.observer().note_leaving(id);

        self.repeat(plan, "a removal", async move |task| task.cluster.remove_node(id).await)
    }

    fn lose_subject(&mut self, plan: LoadPlan) -> Result<(), String> {
        let id = self.nodes[plan.subject].id;
        self.observer().note_leaving(id);
        self.stop_node(plan.subject, Presence::Dead);
        self.nodes[plan.subject].lost = true;

        self.run_up_to(self.cluster_config().down_after * 3 / 2)?;
        self.add_spares(plan)?;

        self.wait_for_status(plan, "a repair", move |status| {
            status.partitions.iter().all(|partition| partition.members.member_on(id).is_none())
        })?;
        self.remove_subject(plan)
    }

    fn stop_for_maintenance(&mut self, plan: LoadPlan, node: usize) -> Result<(), String> {
        let id = self.nodes[node].id;
        self.observer().set_stopping(Some(id));
        self.set_maintenance(plan, id, true)?;
        self.wait_for_status(plan, "the approval of a stop", move |status| status.may_stop(id).is_ok())?;

        self.stop_node(node, Presence::Absent);
        Ok(())
    }

    fn return_from_maintenance(&mut self, plan: LoadPlan, node: usize) -> Result<(), String> {
        let id = self.nodes[node].id;
        self.run_up_to(self.cluster_config().down_after * 2)?;
        self.start(node)?;
        self.observer().set_stopping(None);
        self.note_arrival(id);

        self.wait_for_status(plan, "a restart", move |status| {
            status.nodes.iter().any(|node| node.spec.id == id && node.is_alive)
        })?;
        self.set_maintenance(plan, id, false)
    }

    fn set_maintenance(&mut self, plan: LoadPlan, id: NodeId, is_on: bool) -> Result<(), String> {
        self.repeat(plan, "a change of maintenance", async move |task| task.cluster.set_maintenance(id, is_on).await)
    }

    fn stop_node(&mut self, node: usize, presence: Presence) {
        let id = self.nodes[node].id;
        self.observer().set_presence(id, presence);
        self.observer().set_stopping(Some(id));
        self.crash(node, false);

        // This cancels the restart that follows a crash.
        self.nodes[node].incarnation += 1;
    }

    fn note_arrival(&mut self, id: NodeId) {
        let presence = Presence::Since(self.now);
        self.observer().set_presence(id, presence);
    }

    /// Repeats a call of the operator until it succeeds.
    pub(super) fn repeat<E: Debug + 'static>(
        &mut self,
        plan: LoadPlan,
        step: &str,
        call: impl AsyncFnOnce(Task) -> Result<(), E> + Copy + 'static,
    ) -> Result<(), String> {
        let end = self.now.after(STEP_TIMEOUT);

        while let Err(error) = self.call(plan, step, call)? {
            if self.now > end {
                return Err(format!("{step} does not finish: {error:?}"));
            }
            self.run(self.now.after(RETRY_PAUSE))?;
        }

        Ok(())
    }

    fn call_once<E: Debug + 'static>(
        &mut self,
        plan: LoadPlan,
        step: &str,
        call: impl AsyncFnOnce(Task) -> Result<(), E> + 'static,
    ) -> Result<(), String> {
        self.call(plan, step, call)?.map_err(|error| format!("{step} fails: {error:?}"))
    }

    pub(super) fn call<T: 'static>(
        &mut self,
        plan: LoadPlan,
        step: &str,
        call: impl AsyncFnOnce(Task) -> T + 'static,
    ) -> Result<T, String> {
        self.log(|_| format!("the operator waits for {step}"));
        let result = self.spawn_task(plan.operator, call);

        self.run_until(step, |_| result.borrow().is_some())?;
        Ok(result.take().expect("the call has returned"))
    }

    pub(super) fn run_until(&mut self, step: &str, is_done: impl Fn(&World) -> bool) -> Result<(), String> {
        let end = self.now.after(STEP_TIMEOUT);

        while !is_done(self) {
            if self.now > end {
                return Err(format!("{step} does not finish"));
            }
            self.run(self.now.after(Duration::from_millis(20)))?;
        }

        Ok(())
    }

    fn run_up_to(&mut self, longest: Duration) -> Result<(), String> {
        let pause = self.rng.micros(0, longest.as_micros() as u64);
        self.run(self.now.after(pause))
    }
}

impl Task {
    /// Splits or merges at a key, unless that has already happened.
    async fn set_boundary(self, key: u8, is_wanted: bool) -> Result<(), String> {
        let (left, right) = self.cluster.route(&[key - 1]).zip(self.cluster.route(&[key])).ok_or("no route")?;

        let result = match (left != right, is_wanted) {
            (false, true) => self.cluster.split(&left, vec![key]).await.map(drop),
            (true, false) => self.cluster.merge(&left, &right).await.map(drop),
            _ => Ok(()),
        };
        result.map_err(|error| error.to_string())
    }

    async fn compare(self, key: u8) -> Result<(), String> {
        let partition = self.cluster.route(&[key]).ok_or("no route")?;
        let verification = self.cluster.verify(&partition).await.map_err(|error| error.to_string())?;

        self.check(verification.differing.first().map_or(Ok(()), |node| Err(format!("node {node} differs"))));
        verification.is_consistent().then_some(()).ok_or_else(|| format!("{verification:?}"))
    }

    async fn delete_last_keys(self) -> Result<(), String> {
        let start = vec![*DELETABLE_KEYS.start()];
        let range = KeyRange { start: start.clone().into(), end: None };
        self.cluster.delete_range(range).await.map_err(|error| error.to_string())?;

        let value = self.cluster.read(start, "").await.map_err(|error| error.to_string())?;
        self.check(value.is_empty().then_some(()).ok_or_else(|| "a key has survived its deletion".to_owned()));
        Ok(())
    }

    async fn restore_backup(self) -> Result<(), String> {
        let backup = self.shared.borrow().backup.clone().expect("the schedule has a backup");
        self.cluster.restore_from(Cursor::new(backup)).await.map_err(|error| error.to_string())?;

        self.shared.borrow_mut().backup = None;
        Ok(())
    }
}
