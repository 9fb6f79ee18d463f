//! How a cluster starts, and the mistakes of its operator: foreign stores, wrong lists of nodes, differing settings and mixed releases.

use super::flaws::FlawedStore;
use super::recovery::{OLD_VALUE, OTHER_IDS, bootstrap_store, recover};
use super::rollbacks::NEW_VERSION;
use super::timing::TimedStore;
use super::{KEYS, name_cache, named_spec, node_spec};
use crate::node::SimNode;
use crate::shape::PROPOSAL_TIMEOUT;
use crate::world::World;
use bytes::Bytes;
use raftyard_cluster::simulation::{NodeSetup, PreparedCluster, pack_backup, uses_newest_format};
use raftyard_cluster::testing::MemoryStore;
use raftyard_cluster::{ClusterConfig, KeyRange, OpenError, PartitionStore, Request};
use raftyard_raft::NodeId;
use raftyard_testkit::Rng;
use std::time::Duration;

/// These choices have their own random stream.
const LIFE_STREAM: u64 = 6;
/// The number of initial nodes.
const INITIAL: usize = 3;

/// What is special about a schedule.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Story {
    #[default]
    Plain,
    /// The nodes only join, and the operators of all initial nodes call `create`.
    Created,
    /// The nodes start with the previous release, and are upgraded and downgraded when they restart.
    MixedReleases,
    /// The spare nodes list themselves among the initial nodes.
    SparesListThemselves,
    /// One initial node has another `sessions_max` until the storm is over. Usually, an earlier release has
    /// bootstrapped the other two nodes, because they would otherwise wait for that node.
    OddSetting,
    /// The operators restore a backup, and the clients start afterwards.
    Restored,
    /// The operators replace healthy replicas, so no disk may be lost.
    Replacements,
    /// A majority has bootstrapped without the last initial node, which then starts with a foreign store. That node is a voter, and
    /// keeps the cluster from getting the newest format.
    ForeignVoter,
    /// The first node creates the cluster alone from existing data, and the operators add the other nodes.
    Adopted,
    /// Two nodes are [lost](super::lost_majority), so no other node may lose data or leave.
    LostMajority,
}

/// What a node is started with. It outlives the node's disk.
#[derive(Clone, Debug)]
pub(crate) struct Installation {
    config: ClusterConfig,
    is_previous_release: bool,
    has_run_current_release: bool,
    may_commit_separately: bool,
    /// Whether the node has the store of another cluster.
    pub(super) is_foreign: bool,
}

impl Installation {
    pub(super) const fn new(config: ClusterConfig, seed: u64) -> Installation {
        Installation {
            config,
            is_previous_release: false,
            has_run_current_release: false,
            may_commit_separately: super::parts::has_separate_commits(seed),
            is_foreign: false,
        }
    }
}

impl SimNode {
    /// Reads the store, before the cores open. If the store rejects a downgrade, the operator installs the current release again.
    pub(crate) fn prepare_cluster(&mut self, rng: &mut Rng) -> Option<PreparedCluster> {
        let (installation, store) = (self.installation.as_mut()?, self.machines.lock().store.clone());
        store.choose_kind(installation.may_commit_separately, rng);
        let setup = NodeSetup {
            id: self.id,
            entry_bytes_max: self.options.entry_bytes_max.min(4 << 10),
            proposal_timeout: PROPOSAL_TIMEOUT,
            label: store.label(),
            resolver: None,
            listen: None,
            names: name_cache(self.id),
            nonce: self.store.0 as u64 ^ self.id.0,
        };
        match PreparedCluster::new(
            setup,
            installation.config.clone(),
            TimedStore::new(FlawedStore(store), &self.store_timing),
        ) {
            Err(OpenError::Mismatch(text)) if text.contains("application_version") => {
                installation.config.application_version = NEW_VERSION;
                self.prepare_cluster(rng)
            }
            prepared => {
                let mut prepared = prepared.expect("the store is intact");
                installation.is_previous_release =
                    installation.is_previous_release && prepared.imitate_previous_release();
                installation.has_run_current_release |= !installation.is_previous_release;
                Some(prepared)
            }
        }
    }

    /// The settings for the node's next start.
    pub(super) fn cluster_config(&mut self) -> &mut ClusterConfig {
        &mut self.installation.as_mut().expect("it is installed").config
    }

    fn has_run_only_previous_release(&self) -> bool {
        self.installation.as_ref().is_some_and(|own| own.is_previous_release && !own.has_run_current_release)
    }

    pub(super) fn application_version(&self) -> u64 {
        self.installation.as_ref().map_or(0, |installation| installation.config.application_version)
    }

    pub(crate) fn is_foreign(&self) -> bool {
        self.installation.as_ref().is_some_and(|installation| installation.is_foreign)
    }
}

impl World {
    /// Chooses the story, and installs the nodes.
    pub(super) fn prepare_life(&mut self, seed: u64) -> Story {
        let mut rng = Rng::stream(seed, LIFE_STREAM);
        let has_victim = self.partitions.shared.borrow().victim.is_some();
        let (mut story, class) = match rng.below(100) {
            _ if has_victim => (Story::Plain, None),
            0..24 => (Story::Plain, None),
            24..30 => (Story::Adopted, None),
            30..45 => (Story::Created, None),
            45..68 => (Story::MixedReleases, Some("releases mixed")),
            68..76 => (Story::SparesListThemselves, Some("spare nodes listed themselves")),
            76..84 => (Story::OddSetting, Some("initial node misconfigured")),
            84..93 => (Story::Restored, None),
            _ => (Story::Replacements, None),
        };
        class.into_iter().for_each(|class| self.coverage.record(class));
        let config = self.shape.cluster.as_mut().expect("the nodes run a cluster");
        let keeps_ids = rng.chance(50);
        config.session_timeout = if keeps_ids { Duration::from_secs(3600) } else { rng.micros(100_000, 2_000_000) };
        config.session_bytes_max = if rng.chance(20) { 500 } else { 1 << 20 };
        config.verify_interval = if rng.chance(30) { rng.micros(300_000, 2_000_000) } else { Duration::ZERO };
        let (config, nodes) = (config.clone(), self.nodes.len());
        for (index, node) in self.nodes.iter_mut().enumerate() {
            let mut config = config.clone();
            match story {
                Story::Created => {
                    config.join_hosts =
                        config.initial_nodes.drain(..).map(|node| named_spec(node.id).host_port()).collect();
                }
                Story::SparesListThemselves if index >= INITIAL => {
                    config.initial_nodes = (1..=nodes as u64).map(NodeId).map(node_spec).collect();
                }
                Story::Adopted if index == 0 => {
                    config.initial_nodes.truncate(1);
                    config.adopt_data = true;
                }
                Story::Adopted => config.partitions.may_bootstrap = false,
                Story::OddSetting if index == INITIAL - 1 => config.partitions.sessions_max += 1,
                _ => {}
            }
            let is_previous_release = story == Story::MixedReleases && rng.chance(80);
            node.installation = Some(Installation { is_previous_release, ..Installation::new(config, seed) });
        }
        if story == Story::Adopted {
            let data = self.make_old_data();
            self.nodes[0].machines.lock().store.replace(data);
        } else if story != Story::SparesListThemselves && !has_victim && rng.chance(15) {
            if story == Story::Plain && rng.chance(50) {
                story = Story::ForeignVoter;
            }
            self.install_foreign_store(
                if story == Story::ForeignVoter { INITIAL } else { nodes } - 1,
                config.clone(),
                &mut rng,
            );
        }
        if story == Story::ForeignVoter || story == Story::OddSetting && rng.chance(80) {
            for node in &self.nodes[..INITIAL - 1] {
                bootstrap_store(node.id, &config, &node.machines.lock().store);
            }
        }
        let backup = (story == Story::Restored).then(|| self.make_backup(&mut rng));
        let mut shared = self.partitions.shared.borrow_mut();
        shared.story = story;
        shared.session_timeout = config.session_timeout;
        shared.backup = backup;
        drop(shared);
        self.log(|_| format!("the story is {story:?}"));
        story
    }

    /// Gives a node a store from a recovery of another cluster. Its generations are higher than any in this cluster.
    fn install_foreign_store(&mut self, node: usize, config: ClusterConfig, rng: &mut Rng) {
        let node = &mut self.nodes[node];
        // With a second node, which never runs, the other cluster has no leader and so never gets an identity.
        let stores = [node.machines.lock().store.clone(), super::StoreDisk::default()];
        let stores = &stores[..1 + rng.index(2)];
        let (mut old, mut recovered) = (config.clone(), config.clone());
        old.initial_nodes = (1..=stores.len() as u64).map(|id| node_spec(NodeId(OTHER_IDS + id))).collect();
        old.initial_splits = (2..=KEYS).filter(|_| rng.chance(30)).map(|key| vec![key].into()).collect();
        recovered.initial_nodes = [node.id, NodeId(2 * OTHER_IDS)].map(node_spec)[..stores.len()].to_vec();
        old.initial_nodes.iter().zip(stores).for_each(|(spec, store)| bootstrap_store(spec.id, &old, store));
        recover(&recovered, stores).expect("the stores have partitions");
        // The checks and the operator treat the node like one whose disk is lost.
        (node.installation, node.lost) =
            (Some(Installation { is_foreign: true, ..Installation::new(config, self.partitions.seed) }), true);
        self.coverage.record("node with a foreign store");
    }

    /// Returns a store in which every key has a value from before the cluster.
    fn make_old_data(&self) -> MemoryStore {
        let (store, all) = (MemoryStore::default(), KeyRange::default());
        let mut batch = store.begin().expect("the store is in memory");
        for key in 1..=KEYS {
            batch.apply(Request::new(&vec![key].into(), &OLD_VALUE, &all)).expect("the store is in memory");
            self.partitions.shared.borrow_mut().history.preload(key, OLD_VALUE);
        }
        batch.commit(&[]).expect("the store is in memory");
        store
    }

    fn make_backup(&self, rng: &mut Rng) -> Vec<u8> {
        let store = self.make_old_data();
        let mut ranges = vec![KeyRange::default()];
        for key in (2..=KEYS).filter(|_| rng.chance(20)) {
            let left = ranges.last_mut().expect("the list is not empty");
            left.end = Some(vec![key].into());
            ranges.push(KeyRange { start: vec![key].into(), end: None });
        }
        // Small chunks give each snapshot several messages.
        pack_backup(&store, &ranges, 4).expect("the store is in memory")
    }

    /// Upgrades or downgrades a node that is about to restart.
    pub(crate) fn choose_release(&mut self, node: usize) {
        let is_mixed = self.partitions.shared.borrow().story == Story::MixedReleases && self.in_storm;
        let is_restart = self.nodes[node].incarnation > 0;
        if let Some(installation) =
            self.nodes[node].installation.as_mut().filter(|own| is_mixed && is_restart && !own.is_foreign)
        {
            installation.is_previous_release = self.rng.chance(20);
        }
    }

    /// Restarts a node with a version of the application.
    pub(super) fn install_application(&mut self, node: usize, version: u64, loses_power: bool) {
        self.log(|_| format!("node {} gets application version {version}", node + 1));
        self.nodes[node].installation.as_mut().expect("it is installed").config.application_version = version;
        self.crash(node, loses_power);
    }

    /// Restarts the nodes that have the previous release or a wrong setting with the right ones.
    pub(super) fn correct_installations(&mut self) {
        let sessions_max = self.shape.cluster.as_ref().expect("the nodes run a cluster").partitions.sessions_max;
        for node in 0..self.nodes.len() {
            let Installation { config, is_previous_release, .. } =
                self.nodes[node].installation.as_mut().expect("it is installed");
            if std::mem::take(is_previous_release)
                | (std::mem::replace(&mut config.partitions.sessions_max, sessions_max) != sessions_max)
            {
                self.crash(node, false);
            }
        }
    }

    /// Checks that the format rises only after every node with a replica has run the current release. A node may still
    /// return to the previous release before it learns of the new format.
    pub(super) fn check_releases(&mut self, node: usize, records: &[(Bytes, Bytes)]) -> Result<(), String> {
        let is_mixed = self.partitions.shared.borrow().story == Story::MixedReleases;
        if !is_mixed || self.nodes[node].lost || !uses_newest_format(records) {
            return Ok(());
        }
        if self.in_storm {
            self.coverage.record("cluster upgraded during a storm");
        }
        let leaving = self.partitions.shared.borrow().leaving;
        let is_excused = |other: &SimNode| other.lost || other.corrupted || Some(other.id) == leaving;
        // The catalog waits only for the nodes that it lists.
        let may_be_unlisted = |index: &usize| *index >= INITIAL && self.partitions.learner_hosts.contains(index);
        let has_replicas = |(index, other): &(usize, &SimNode)| {
            other.core.is_some()
                && other.has_run_only_previous_release()
                && !is_excused(other)
                && !may_be_unlisted(index)
                && !self.stored_partitions(*index).is_empty()
        };
        match self.nodes.iter().enumerate().find(has_replicas) {
            Some((_, old)) => Err(format!(
                "the cluster uses the new format, but node {} has replicas and the previous release",
                old.id
            )),
            None => Ok(()),
        }
    }

    /// Whether the operator's mistakes may make nodes reject each other.
    pub(crate) fn expects_rejections(&self) -> bool {
        self.partitions.shared.borrow().story == Story::MixedReleases
            || self.partitions.has_mixed_applications
            || self.partitions.has_had_wrong_volumes
    }
}
