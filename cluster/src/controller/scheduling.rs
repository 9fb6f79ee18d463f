//! Runs the failure detection and the scheduler while this node leads the catalog. They run concurrently, so a long round of the
//! scheduler does not delay the detection of a failure.

use super::view::{ClusterLink, take_message};
use crate::catalog::{CATALOG, Command, Head, Manifest, NodeChange};
use crate::config::FRESH_FOR;
use crate::health::{Evidence, Judge, Judgement, Poll};
use crate::lock::lock;
use crate::scheduler::{Facts, Plan, Policy, Scheduler};
use crate::vitals::Vitals;
use futures_util::future::{join, join_all};
use raftyard_node::status::RoleName;
use std::sync::Arc;
use std::time::Duration;

/// What the catalog's leader has last concluded.
#[derive(Debug)]
pub(super) struct Conclusions {
    /// When this period of leadership has started.
    since: Duration,
    /// The catalog's head and manifest on which the judgement is based.
    head: Head,
    manifest: Option<Manifest>,
    pub(super) judgement: Judgement,
}

impl ClusterLink {
    pub(super) async fn lead_catalog(&self) {
        join(self.detect_failures(), self.schedule()).await;
    }

    fn leads_catalog(&self) -> bool {
        self.router.local().activities().get(CATALOG).leads && self.is_current()
    }

    async fn core_leads_catalog(&self) -> bool {
        self.router.node().group(CATALOG).status().await.is_ok_and(|status| status.role == RoleName::Leader)
    }

    async fn detect_failures(&self) {
        let (router, interval, mut tenure) = (&self.router, self.router.poll_interval(), None);
        loop {
            router.sleep(interval).await;
            let now = router.now();
            let catalog = router.local().catalog().as_ref().map(|own| (own.head.clone(), own.manifest.clone()));
            let Some((head, manifest)) = catalog.filter(|_| self.leads_catalog()) else {
                (tenure, *lock(&self.conclusions), *lock(&self.overview)) = (None, None, None);
                continue;
            };
            // The polls since the election count, although this loop notices the election later.
            let start = now.saturating_sub(interval);
            let (since, judge) = tenure.get_or_insert_with(|| (start, Judge::new(interval, start)));
            let polls = lock(&self.contacts)
                .iter()
                .map(|(node, contact)| {
                    let vitals = contact
                        .presence
                        .as_ref()
                        .map_or_else(Vitals::of_previous_release, |presence| presence.vitals.clone());
                    (*node, Poll { at: contact.at, cores: contact.cores, vitals })
                })
                .collect();
            // Another node with a shorter poll interval may have chosen the setting.
            let down_after = self.settings().down_after.max(interval * FRESH_FOR);
            let controls = manifest.as_ref().map(|manifest| manifest.controls.clone()).unwrap_or_default();
            let handover = lock(&self.overview).as_ref().map(|overview| overview.handover.clone());
            let judgement = judge.judge(Evidence {
                head: &head,
                controls: &controls,
                polls: &polls,
                handover: handover.as_ref(),
                down_after,
                now,
            });
            // A deposed leader serves no polls, so it would mark all nodes as down. The event of its deposition may have been missed.
            if !judgement.changes.is_empty() && !self.core_leads_catalog().await {
                continue;
            }
            let mut commands: Vec<Command> =
                self.next_amendment().filter(|_| self.has_greetings()).into_iter().collect();
            for &(node, is_down) in &judgement.changes {
                let condition = judgement.diagnoses[&node].condition;
                match is_down {
                    true => tracing::warn!(%node, %condition, "the node has not worked for down_after"),
                    false => tracing::info!(%node, "the node is back"),
                }
                commands.push(Command::Node(NodeChange::SetDown(node, is_down)));
            }
            *lock(&self.conclusions) = Some(Arc::new(Conclusions { since: *since, head, manifest, judgement }));
            join_all(commands.into_iter().map(|command| self.submit(command))).await;
        }
    }

    async fn schedule(&self) {
        let (router, mut tenure) = (&self.router, None::<(Duration, Box<Scheduler>)>);
        loop {
            router.sleep(router.poll_interval()).await;
            let conclusions = lock(&self.conclusions).clone().filter(|own| own.judgement.is_complete);
            let earlier = tenure.take();
            let Some(conclusions) = conclusions.filter(|_| self.leads_catalog()) else {
                if earlier.is_some() {
                    // Freeing the copy of a large catalog takes a while.
                    let _ = router
                        .unblock(move |_| {
                            drop(earlier);
                            Ok(())
                        })
                        .await;
                }
                continue;
            };
            let (since, facts, now) = (conclusions.since, self.facts(&conclusions), router.now());
            let round = router.unblock(move |local| {
                let scheduler = earlier.filter(|(own, _)| *own == since).map(|(_, scheduler)| scheduler);
                let handover = &conclusions.judgement.verdicts.memory.handover;
                let mut scheduler = scheduler.unwrap_or_else(|| Box::new(Scheduler::new(facts.clone(), handover, now)));
                scheduler.set_facts(facts, now);
                let has_caught_up =
                    scheduler.catch_up(|scheduler| Some(scheduler.next_page(local.catalog().as_ref()?)));
                Ok(has_caught_up.map(|()| (scheduler.plan(&conclusions.head), scheduler.overview(), scheduler)))
            });
            let Ok(Some((plan, overview, scheduler))) = round.await else { continue };
            (tenure, *lock(&self.overview)) = (Some((since, scheduler)), Some(overview));
            self.carry_out(plan).await;
        }
    }

    fn facts(&self, Conclusions { head, manifest, judgement, .. }: &Conclusions) -> Facts {
        let policy = Policy {
            settings: manifest.as_ref().map_or_else(|| self.config.shared(), |manifest| manifest.settings),
            replicas: head.replicas,
            poll_interval: self.router.poll_interval(),
            policy_interval: self.config.policy_interval,
            is_paused: manifest.as_ref().is_some_and(|manifest| manifest.controls.is_balancing_paused),
            is_outage: judgement.is_outage,
            is_restoring: manifest.as_ref().is_some_and(Manifest::is_restoring),
            has_manifest: manifest.is_some(),
            kept: manifest.as_ref().map(|manifest| manifest.controls.kept.clone()).unwrap_or_default(),
        };
        Facts::new(judgement.hosts.clone(), policy)
    }

    /// The scheduler notices in its next round if a command has not arrived.
    async fn carry_out(&self, Plan { assignments, commands }: Plan) {
        let mut assignments = assignments.into_iter();
        let batches = std::iter::repeat_with(|| take_message(self.message_bytes, || assignments.next()));
        let batches: Vec<Command> = batches.take_while(|batch| !batch.is_empty()).map(Command::Assign).collect();
        for batch in batches {
            if !self.submit(batch).await {
                return;
            }
        }
        join_all(commands.into_iter().map(|command| self.submit(command))).await;
    }

    /// A command from a node that has lost the leadership would undo the decisions of the new leader.
    async fn submit(&self, command: Command) -> bool {
        self.leads_catalog() && self.command(&command, self.router.poll_interval()).await.is_ok()
    }
}
