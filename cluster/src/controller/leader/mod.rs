//! The work of the node that leads the catalog. It serves the polls, passes them to the failure detection in
//! `health/`, passes the judgement to `scheduler/`, and proposes the decisions of both to the catalog.
//!
//! Detection and scheduling run concurrently, so a long round of the scheduler does not delay the detection.

mod contacts;
mod polls;

pub(super) use contacts::Contact;
pub(super) use polls::PollServer;

use super::client::CatalogClient;
use super::messages::{Briefing, Notes, PollReply, take_message};
use crate::catalog::{CATALOG, Command, Head, Manifest, NodeChange};
use crate::config::FRESH_FOR;
use crate::context::NodeContext;
use crate::erased::concurrent::join_all;
use crate::health::{Diagnosis, Evidence, Judge, Judgement};
use crate::local::LocalGroups;
use crate::lock::lock;
use crate::partition::INITIAL_POSITION;
use crate::router::NodeViews;
use crate::scheduler::{Facts, Overview, Plan, Policy, Scheduler};
use futures_util::future::join;
use raftyard_node::status::RoleName;
use raftyard_node::{Node, NodeId};
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

pub(super) struct CatalogLeader {
    context: NodeContext,
    node: Arc<Node>,
    local: LocalGroups,
    catalog: Arc<CatalogClient>,
    polls: PollServer,
    policy_interval: Duration,
    results: Mutex<Results>,
}

/// The last results of the failure detection and of the scheduler, while this node leads the catalog.
#[derive(Clone, Default)]
struct Results {
    conclusions: Option<Arc<Conclusions>>,
    overview: Option<Overview>,
}

struct Conclusions {
    /// When this period of leadership has started.
    since: Duration,
    /// The catalog's head and manifest on which the judgement is based.
    head: Head,
    manifest: Option<Manifest>,
    judgement: Judgement,
}

/// A scheduler, and the start of the period of leadership to which it belongs.
struct Tenure {
    since: Duration,
    scheduler: Box<Scheduler>,
}

impl CatalogLeader {
    pub(super) fn new(
        views: &NodeViews,
        catalog: &Arc<CatalogClient>,
        polls: PollServer,
        policy_interval: Duration,
    ) -> CatalogLeader {
        CatalogLeader {
            context: views.context.clone(),
            node: Arc::clone(&views.node),
            local: views.local.clone(),
            catalog: Arc::clone(catalog),
            polls,
            policy_interval,
            results: Mutex::default(),
        }
    }

    /// Runs on every node, and is idle unless the node leads the catalog.
    pub(super) async fn run(&self) {
        join(self.detect_failures(), self.schedule()).await;
    }

    pub(super) async fn handle_poll(&self, sender: NodeId, contact: Contact) -> (PollReply, Option<Notes>) {
        let (reply, mut notes) = self.polls.serve(sender, contact).await;

        if let Some(notes) = &mut notes {
            notes.verdicts = self.complete_conclusions().map(|conclusions| conclusions.judgement.verdicts.clone());
        }
        (reply, notes)
    }

    pub(super) fn briefing(&self) -> Option<Briefing> {
        let results = lock(&self.results).clone();
        let conclusions = results.conclusions?;
        let mut overview = results.overview?;

        let mut operations = overview.operations.into_iter();
        overview.operations = take_message(self.catalog.message_bytes(), || operations.next());

        let judgement = &conclusions.judgement;
        Some(Briefing { diagnoses: judgement.diagnoses.clone(), is_outage: judgement.is_outage, overview })
    }

    async fn detect_failures(&self) {
        let context = &self.context;
        let interval = context.poll_interval();
        let mut current = None;
        let mut has_judged = false;
        let mut working = BTreeSet::new();

        loop {
            context.sleep(interval).await;
            let now = context.now();

            let replica = self.local.catalog().as_ref().map(|own| (own.head.clone(), own.manifest.clone()));
            let Some((head, manifest)) = replica.filter(|_| self.leads()) else {
                current = None;
                working.clear();
                *lock(&self.results) = Results::default();
                continue;
            };

            let is_first = !has_judged && self.is_in_first_term().await;
            has_judged = true;

            // The polls since the election count, although this loop notices the election later.
            let start = now.saturating_sub(interval);
            let (since, judge) = current.get_or_insert_with(|| (start, Judge::new(interval, is_first, start)));
            let judgement = self.judge(judge, &head, manifest.as_ref(), now);

            // A deposed leader serves no polls, so it would mark all nodes as down. It may have missed its deposition.
            if !judgement.changes.is_empty() && !self.core_leads().await {
                continue;
            }

            log_new_failures(&mut working, &judgement);

            #[cfg(feature = "simulation")]
            context.environment().observe_judgement(judgement.findings());

            let has_waited = now >= *since + interval * FRESH_FOR;
            let mut commands = Vec::from_iter(self.polls.next_manifest_command(has_waited));
            for &(node, is_down) in &judgement.changes {
                let condition = judgement.diagnoses[&node].condition;
                match is_down {
                    true => tracing::warn!(%node, %condition, "the node has not worked for down_after"),
                    false => tracing::info!(%node, "the node is back"),
                }
                commands.push(Command::Node(NodeChange::SetDown(node, is_down)));
            }

            lock(&self.results).conclusions = Some(Arc::new(Conclusions { since: *since, head, manifest, judgement }));
            join_all(commands.into_iter().map(|command| self.submit(command))).await;
        }
    }

    fn judge(&self, judge: &mut Judge, head: &Head, manifest: Option<&Manifest>, now: Duration) -> Judgement {
        let polls = self.polls.last_polls();
        let controls = manifest.map(|manifest| manifest.controls.clone()).unwrap_or_default();
        let handover = lock(&self.results).overview.as_ref().map(|overview| overview.handover.clone());

        // Another node with a shorter poll interval may have chosen the setting.
        let down_after = self.catalog.settings().down_after.max(self.context.poll_interval() * FRESH_FOR);

        judge.judge(Evidence { head, controls: &controls, polls: &polls, handover: handover.as_ref(), down_after, now })
    }

    async fn schedule(&self) {
        let context = &self.context;
        let mut tenure = None::<Tenure>;

        loop {
            context.sleep(context.poll_interval()).await;

            let earlier = tenure.take();
            let may_schedule = self.leads() && self.catalog.is_established();
            let Some(conclusions) = self.complete_conclusions().filter(|_| may_schedule) else {
                if earlier.is_some() {
                    // Freeing the copy of a large catalog takes a while.
                    let free = move || {
                        drop(earlier);
                        Ok(())
                    };
                    let _ = context.unblock(free).await;
                }
                continue;
            };

            let facts = self.facts(&conclusions);
            let now = context.now();
            let local = self.local.clone();
            let round = context.unblock(move || Ok(run_round(&local, earlier, &conclusions, facts, now)));
            let Ok(Some((plan, overview, current))) = round.await else { continue };

            tenure = Some(current);
            lock(&self.results).overview = Some(overview);
            self.submit_plan(plan).await;
        }
    }

    fn facts(&self, conclusions: &Conclusions) -> Facts {
        let manifest = conclusions.manifest.as_ref();
        let policy = Policy {
            settings: manifest.map_or(self.catalog.configured(), |manifest| manifest.settings),
            replicas: conclusions.head.replicas,
            poll_interval: self.context.poll_interval(),
            policy_interval: self.policy_interval,
            is_paused: manifest.is_some_and(Manifest::is_balancing_paused),
            is_outage: conclusions.judgement.is_outage,
            is_restoring: manifest.is_some_and(Manifest::is_restoring),
            kept: manifest.map(|manifest| manifest.controls.kept.clone()).unwrap_or_default(),
        };

        Facts::new(conclusions.judgement.hosts.clone(), policy)
    }

    /// The scheduler notices in its next round if a command has not arrived.
    async fn submit_plan(&self, Plan { assignments, commands }: Plan) {
        let mut assignments = assignments.into_iter();
        loop {
            let batch = take_message(self.catalog.message_bytes(), || assignments.next());
            if batch.is_empty() {
                break;
            }
            if !self.submit(Command::Assign(batch)).await {
                return;
            }
        }

        join_all(commands.into_iter().map(|command| self.submit(command))).await;
    }

    /// A command from a node that has lost the leadership would undo the decisions of the new leader.
    async fn submit(&self, command: Command) -> bool {
        self.leads() && self.catalog.command(&command, self.context.poll_interval()).await.is_ok()
    }

    /// Returns `None` until every node has polled this leader, or has had the time for it.
    fn complete_conclusions(&self) -> Option<Arc<Conclusions>> {
        lock(&self.results).conclusions.clone().filter(|conclusions| conclusions.judgement.is_complete)
    }

    fn leads(&self) -> bool {
        let leads = self.local.activities().get(CATALOG).leads;
        leads && self.catalog.is_current()
    }

    /// Whether the catalog cannot have had an earlier leader.
    async fn is_in_first_term(&self) -> bool {
        let status = self.node.group(CATALOG).status().await;
        status.is_ok_and(|status| status.term.0 == INITIAL_POSITION.term.0 + 1)
    }

    async fn core_leads(&self) -> bool {
        let status = self.node.group(CATALOG).status().await;
        status.is_ok_and(|status| status.role == RoleName::Leader)
    }
}

/// `working` has the nodes that worked in the last complete judgement.
fn log_new_failures(working: &mut BTreeSet<NodeId>, judgement: &Judgement) {
    for (node, Diagnosis { condition, .. }) in judgement.diagnoses.iter().filter(|_| judgement.is_complete) {
        if condition.is_working() {
            working.insert(*node);
        } else if working.remove(node) {
            tracing::warn!("node {node} does not work, because it is {condition}");
        }
    }
}

/// Runs the scheduler once, on a thread that may block. Returns `None` if the scheduler cannot read the catalog.
fn run_round(
    local: &LocalGroups,
    earlier: Option<Tenure>,
    conclusions: &Conclusions,
    facts: Facts,
    now: Duration,
) -> Option<(Plan, Overview, Tenure)> {
    let since = conclusions.since;
    let mut scheduler = match earlier.filter(|tenure| tenure.since == since) {
        Some(tenure) => tenure.scheduler,
        None => Box::new(Scheduler::new(facts.clone(), &conclusions.judgement.verdicts.memory.handover, now)),
    };

    scheduler.set_facts(facts, now);
    scheduler.catch_up(|scheduler| Some(scheduler.next_page(local.catalog().as_ref()?)))?;

    let plan = scheduler.plan(&conclusions.head);
    Some((plan, scheduler.overview(), Tenure { since, scheduler }))
}
