//! The startup steps that turn a data directory into a node with its groups. All functions here block.

use super::admission::{self, Admission};
use super::client::Access;
use super::cluster_state::ClusterState;
use super::data_dir::{DataDir, Record};
use super::exports::Exports;
use super::protocol::{BootstrapSettings, Identity, Report};
use super::topology::{Id, LEVEL, Topology, initial_config};
use super::{Phase, ServerMembership, TICK, contradiction, lock};
use crate::archive::{self, BackupManifest, MANIFEST};
use crate::error::ServeError;
use crate::nodes::Nodes;
use crate::options::Options;
use crate::slots::Slots;
use crate::text::list;
use raftyard_beacon::Directory;
use raftyard_node::errors::{BackupError, ControlError, CreateGroupError, OpenError};
use raftyard_node::settings::{NodeConfig, NodeOptions};
use raftyard_node::{Node, NodeId};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

const LOG_TARGET: &str = "raftyard::serve::membership::opening";

/// How long a new member waits for the other members to learn about it.
const SPREAD_MAX: Duration = Duration::from_secs(5);

/// The result of a startup step.
pub(crate) enum Progress {
    Done,
    Waiting(String),
    /// The node must be closed and go through admission again.
    Again,
}

impl ServerMembership {
    /// Reads the data directory's record and starts polling the other nodes.
    pub(crate) fn start(
        options: &Options,
        data_dir: DataDir,
        nodes: Nodes,
        access: Access,
    ) -> Result<Arc<ServerMembership>, ServeError> {
        let (record, inherited) = data_dir.load()?;
        check_settings(options, &nodes, &record)?;

        let contradiction = data_dir.load_contradiction()?;
        let mut cluster_state = ClusterState::new(identity(options, &nodes, &record)?, &record, Instant::now());
        cluster_state.contradiction.clone_from(&contradiction);

        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(ServeError::System)?;
        let membership = Arc::new(ServerMembership {
            nodes,
            resolver: Arc::new(Directory::fixed(BTreeMap::new()).map_err(ServeError::System)?),
            exports: Exports::new(&data_dir.path),
            monitor: Default::default(),
            earlier_boundary: Default::default(),
            may_have_groups: DataDir::has_logs(&data_dir.path).into(),
            data_dir,
            inherited,
            saved: record.into(),
            saved_contradiction: contradiction.into(),
            boundary: Arc::clone(&cluster_state.boundary),
            cluster_state: Mutex::new(cluster_state),
            access: Mutex::new(access),
            node: Mutex::default(),
            executor: runtime.handle().clone(),
            last_poll: Instant::now().into(),
            view: Mutex::default(),
            own: Default::default(),
            memory: Arc::new(crate::memory::Memory::new(options.maxmemory)),
        });
        membership.publish();
        let gossip = Arc::clone(&membership).gossip();
        let thread = std::thread::Builder::new().name("membership".to_owned());
        thread.spawn(move || runtime.block_on(gossip)).map_err(ServeError::System)?;
        membership.announce();
        Ok(membership)
    }

    /// Obtains an id under which this node may be opened.
    pub(crate) fn admit(self: &Arc<Self>) -> Result<Progress, ServeError> {
        if self.topology().is_some() {
            let reason = self.reason_not_to_serve();
            self.save_contradiction();
            return Ok(reason.map_or(Progress::Done, Progress::Waiting));
        }
        if self.may_have_groups.load(Ordering::Relaxed) {
            return if self.nodes.initial_members.is_empty() { Err(ServeError::NotEmpty) } else { Ok(Progress::Done) };
        }
        let admission = admission::decide(&self.cluster_state(), &self.nodes.seeds);
        match admission {
            Admission::Wait(reason) => Ok(Progress::Waiting(reason)),
            Admission::Member(node, topology) => self.become_member(node, topology).map(|()| Progress::Done),
        }
    }

    /// A failure is not fatal, because a restart would forget the contradiction. The next call tries again.
    fn save_contradiction(&self) {
        let current = contradiction::current(&self.cluster_state());
        let mut saved = lock(&self.saved_contradiction);
        if current == *saved {
            return;
        }

        match self.data_dir.save_contradiction(current.as_ref()) {
            Ok(()) => *saved = current,
            Err(error) => tracing::warn!(target: LOG_TARGET, "{error}"),
        }
    }

    fn become_member(&self, node: Id, topology: Arc<Topology>) -> Result<(), ServeError> {
        self.data_dir.discard_logs()?;
        let is_initial_member = topology.epoch == 1 || topology.initial.iter().any(|nodes| nodes.contains(&node));
        let has_started_empty = is_initial_member && self.cluster_state().own.identity.founding.backup.is_none();

        // The record must be durable before another node sees it, so that this node cannot bootstrap a cluster twice.
        let mut saved = self.saved.blocking_lock();
        let (asked, recorded) = (self.nodes.asked, Some(Arc::clone(&topology)));
        *saved = Record { node, asked, topology: recorded, has_started_empty, ..saved.clone() };
        self.data_dir.save(&saved)?;

        let mut cluster_state = self.cluster_state();
        cluster_state.own.node = node;
        (cluster_state.has_started_empty, cluster_state.is_confirmed) = (has_started_empty, true);
        cluster_state.set_topology(topology);
        drop(cluster_state);

        self.wait_until_known(node);
        Ok(())
    }

    /// Waits until the serving members know this node, before it connects to them. After a rejected connection, the
    /// node does not reconnect for a while. During that time it could receive a leadership transfer and be unable to
    /// win the election.
    fn wait_until_known(&self, own: Id) {
        self.set_phase(Phase::Loading);
        let is_known = |cluster_state: &ClusterState| {
            let is_unaware = |report: &Report| {
                report.serves() && report.topology.as_ref().is_some_and(|theirs| !theirs.has_used(own))
            };
            cluster_state
                .addresses
                .keys()
                .all(|id| cluster_state.answer(*id).is_some_and(|answer| !answer.is_ok_and(is_unaware)))
        };
        let started_at = Instant::now();
        while !is_known(&self.cluster_state()) && started_at.elapsed() < SPREAD_MAX {
            std::thread::sleep(TICK);
        }
    }

    /// Returns the reason why this node must not serve even though it has a topology.
    pub(crate) fn reason_not_to_serve(&self) -> Option<String> {
        let mut cluster_state = self.cluster_state();
        let witnesses = contradiction::witnesses(&cluster_state, &self.nodes);
        let reason = contradiction::reason_not_to_serve(&cluster_state, &witnesses);

        cluster_state.is_confirmed |= reason.is_none();
        reason
    }

    /// The settings of the library's node.
    pub(crate) fn node_config(&self, options: &Options) -> (NodeConfig, NodeOptions) {
        let members = self.topology().map(|topology| topology.nodes.keys().copied().collect());
        let members: BTreeSet<Id> = members.unwrap_or_else(|| self.nodes.initial_members.clone());
        let (nowhere, ports) = (SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0)), &self.nodes.ports);
        let config = NodeConfig {
            node: self.own(),
            listen: SocketAddr::new(options.listen_ip(), ports.replication),
            peers: members.into_iter().map(|id| (NodeId(id), nowhere)).collect(),
            ..options.node.clone()
        };
        let mut further = NodeOptions::default();
        further.wal_index_bytes_max = options.wal_index_bytes_max;
        further.resolver = Some(Arc::clone(&self.resolver) as _);
        further.placement_cores = options.placement_cores;
        further.busy_poll = options.busy_poll;
        further.io_driver = options.io_driver;
        further.wal_dirs.clone_from(&options.wal_dirs);
        (config, further)
    }

    /// Creates the groups of which this node is an initial member, and starts serving requests about the node.
    pub(crate) fn attach(self: &Arc<Self>, node: &Arc<Node>) -> Result<(), ServeError> {
        let topology = self.topology().expect("it was admitted, or has implied one");
        if !self.cluster_state().created {
            let created = self.create_groups(node, &topology)?;
            self.cluster_state().created = created;
        }
        // If the disk is full, the node still serves and retries the save later.
        if self.executor.block_on(self.save()).is_ok() && self.cluster_state().created {
            drop(fs::remove_dir_all(archive::staged(&self.data_dir.path)));
        }
        self.cluster_state().own.has_lost_records = node.has_lost_records();
        self.cluster_state().replay = None;
        self.cluster_state().caught_up = false;
        *lock(&self.node) = Arc::downgrade(node);
        self.executor.block_on(self.poll_groups());
        Ok(())
    }

    pub(crate) fn detach(&self, phase: Phase) {
        *lock(&self.node) = Default::default();
        self.cluster_state().observe(Vec::new(), Instant::now());
        self.set_phase(phase);
    }

    /// Returns whether nothing is left to create.
    fn create_groups(&self, node: &Node, topology: &Topology) -> Result<bool, ServeError> {
        let restores = self.cluster_state().own.identity.founding.backup.is_some();
        let (mut configs, mut refused) = (Vec::new(), Vec::new());
        for (group_index, nodes) in
            topology.initial.iter().enumerate().filter(|(_, nodes)| nodes.contains(&node.id().0))
        {
            let group = topology.layout().group(group_index);
            let config = initial_config(group, nodes)?;
            if !restores || group_index == topology.topology_group_index() {
                configs.push(config);
                continue;
            }
            match node
                .import_group(config, archive::staged(&self.data_dir.path).join(archive::file_name(group_index)))
                .wait()
            {
                Ok(()) | Err(BackupError::Snapshot(ControlError::HasState)) => {}
                Err(BackupError::Create(error)) => refused.push((group, error)),
                Err(error) => return Err(ServeError::Import(error)),
            }
        }
        let failed = node.create_groups(configs).wait().err().into_iter().flat_map(|error| error.refused);
        for (group, error) in failed.chain(refused) {
            match error {
                CreateGroupError::Exists(_) | CreateGroupError::Removed { .. } => {}
                // The node joins these groups later, when their leaders list it as a member.
                CreateGroupError::UnknownNode { .. } | CreateGroupError::Forgetful { .. } => {}
                CreateGroupError::DiskFull if topology.upgraded => return Ok(false),
                error => return Err(ServeError::Create { group, error }),
            }
        }
        Ok(true)
    }
}

fn identity(options: &Options, nodes: &Nodes, record: &Record) -> Result<Identity, ServeError> {
    let staged = archive::staged(&options.node.data_dir);
    let backup =
        (staged.exists() && !record.created).then(|| File::open(staged.join(MANIFEST)).and_then(BackupManifest::read));
    let backup = backup.transpose().map_err(ServeError::Staged)?;
    let slots = backup.as_ref().map_or(options.slots_of_new(), BackupManifest::slots);
    check_slots(options, slots)?;
    Ok(Identity {
        cluster_id: options.node.cluster,
        asked: nodes.asked,
        disk: record.disk,
        address: nodes.ports.clone(),
        zone: options.zone.clone(),
        cores: options.node.cores,
        core_port: options.core_port,
        version: env!("CARGO_PKG_VERSION").to_owned(),
        level: LEVEL,
        groups: options.slots.map(Slots::groups),
        join: nodes.seeds.iter().map(ToString::to_string).collect(),
        founding: BootstrapSettings {
            nodes: nodes.initial_members.clone(),
            groups: slots.groups(),
            replicas: options.replicas,
            backup: backup.as_ref().map(BackupManifest::checksum),
        },
    })
}

pub(super) fn check_slots(options: &Options, found: Slots) -> Result<(), ServeError> {
    match options.slots {
        Some(wanted) if wanted.groups() != found.groups() => {
            Err(ServeError::Groups { wanted: wanted.groups(), found: found.groups() })
        }
        _ => Ok(()),
    }
}

/// Compares the settings with the record in the data directory.
fn check_settings(options: &Options, nodes: &Nodes, record: &Record) -> Result<(), ServeError> {
    let Some(topology) = &record.topology else { return Ok(()) };
    if let Some(asked) = nodes.asked.filter(|asked| *asked != record.node && Some(*asked) != record.asked) {
        let path = options.node.data_dir.clone();
        return Err(OpenError::OtherNode { path, found: NodeId(record.node), expected: NodeId(asked) }.into());
    }
    if topology.removed.contains(&record.node) {
        return Err(ServeError::Removed(NodeId(record.node)));
    }
    if nodes.initial_members.iter().any(|id| !topology.has_used(*id)) {
        let differs = ServeError::Nodes { listed: list(&nodes.initial_members), found: list(topology.nodes.keys()) };
        // These nodes may have been added while this node was down, or may be waiting to be added.
        tracing::warn!(target: LOG_TARGET, "{differs}");
    }
    if nodes.initial_members.len() == 1 && nodes.seeds.is_empty() && topology.nodes.len() > 1 {
        tracing::warn!(
            target: LOG_TARGET,
            "this node would create a new, empty cluster if it lost its data directory; set `join` to the addresses of \
             the other nodes"
        );
    }
    if let Some(replicas) = options.replicas.filter(|replicas| *replicas != topology.replicas) {
        tracing::warn!(
            target: LOG_TARGET,
            "replicas = {replicas} is ignored: the cluster has {} replicas per group; use `raftyard cluster rebalance \
             --replicas N` to change the number",
            topology.replicas
        );
    }
    match check_slots(options, topology.layout().current) {
        Err(ServeError::Groups { wanted, found }) if topology.layout().was_resharded() => {
            tracing::warn!(
                target: LOG_TARGET,
                "groups = {wanted} is ignored: the cluster has been resharded and has {found} groups; remove the setting"
            );
            Ok(())
        }
        checked => checked,
    }
}
