//! Checks that a node's store, log directory and settings belong together, before the node starts.
//!
//! A store without records is either new or lost, and only the log shows which. A lost store must never be
//! bootstrapped, because the log would be replayed over initial partitions that lack any adopted or recovered data.

#[cfg(feature = "simulation")]
pub(crate) mod simulation;

use crate::addresses::names::{NameTexts, Names, format_names, parse_names, stand_in};
use crate::addresses::{Addresses, is_same_address};
use crate::catalog::{BootstrapPlan, CATALOG, FORMAT, Genesis, Head, MANIFEST_FORMAT, Manifest, Versions};
use crate::config::{ClusterConfig, names_of};
use crate::erased::OrderedMap;
use crate::error::OpenError;
use crate::identity::ClusterId;
use crate::local::{Local, NodeMetadata, Remembered};
use crate::partition::{INITIAL_POSITION, KEY_BYTES_MAX};
use crate::range::KeyRange;
use crate::store::units::check_boundary;
use crate::store::{PartitionStore, finds_data};
use raftyard_node::label::{Label, Provenance};
use raftyard_node::service::{Credentials, NameCache, PLACEHOLDER_IDS};
use raftyard_node::settings::{HostPort, Resolver};
use raftyard_node::{Node, NodeId};
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

/// What a cluster needs to know about its node.
#[derive(Clone)]
pub struct NodeSetup {
    /// The node's id.
    pub id: NodeId,
    /// The node's `entry_bytes_max`.
    pub entry_bytes_max: usize,
    /// The node's `proposal_timeout`.
    pub proposal_timeout: Duration,
    /// The label of the node's log directory.
    pub label: Label,
    /// The application's resolver.
    pub resolver: Option<Arc<dyn Resolver>>,
    /// The address at which the node listens, unless the other nodes do not use the catalog to find it.
    pub listen: Option<SocketAddr>,
    /// Resolves host names.
    pub names: NameCache,
    /// A random number, which becomes the identity if this node creates a cluster alone.
    pub nonce: u64,
}

/// A cluster's store, before its node has started.
pub struct PreparedCluster {
    pub(crate) local: Arc<Local>,
    pub(crate) config: ClusterConfig,
    pub(crate) setup: NodeSetup,
    pub(crate) addresses: Arc<Addresses>,
    pub(crate) supported: Versions,
    pub(crate) seen_head: Option<Head>,
    pub(crate) metadata: NodeMetadata,
    pub(crate) genesis: Option<Genesis>,
    /// Whether the store has no records although a node has run in the log directory.
    pub(crate) may_be_lost: bool,
    /// Whether the log directory had a cluster's identity at startup.
    pub(crate) is_log_labelled: bool,
    /// If the store was lost, the nodes that the log lists as members.
    pub(crate) former_peers: Option<BTreeSet<NodeId>>,
    /// The nodes that must reply before this node opens its replicas.
    pub(crate) awaited: Names,
    /// The node that has shown before this start that the directories are an old copy.
    pub(crate) witness: Option<NodeId>,
}

impl PreparedCluster {
    /// Reads and checks the store. If it and the log directory are new, and this node is the only initial node,
    /// also bootstraps it.
    pub fn new(
        setup: NodeSetup,
        mut config: ClusterConfig,
        store: impl PartitionStore,
    ) -> Result<PreparedCluster, OpenError> {
        config.validate().map_err(OpenError::Config)?;
        let (local, Remembered { mut seen_head, seen_names, mut metadata, is_recovered, witness, mut genesis }) =
            Local::load(setup.id, true, Box::new(store))?;
        local.limit_pages(setup.entry_bytes_max);

        let supported = Versions { format: FORMAT, application: config.application_version };
        let applied = local.catalog().as_ref().and_then(|catalog| catalog.manifest.clone());
        check_versions(supported, metadata.binding_promise(applied.as_ref()))?;
        local.set_withdrawing(supported.application < metadata.promised.application);

        if local.is_store_new() {
            let (store, all) = (local.store(), KeyRange::default());
            if !config.adopt_data && store.has_data(&all)? {
                return Err(OpenError::UnexpectedData);
            }
            // All nodes may share their settings, although only one of them has data.
            config.adopt_data = config.adopt_data && finds_data(store, &all)?;

            for key in &config.initial_splits {
                check_boundary(store, key).map_err(|text| OpenError::Config(format!("initial_splits: {text}")))?;
            }
        }
        if is_recovered && config.identity.is_some() && metadata.promised.format < MANIFEST_FORMAT {
            return Err(OpenError::Mismatch(
                "the store was recovered, and its new cluster has no identity yet; remove the setting identity"
                    .to_owned(),
            ));
        }

        let log = setup.label.read()?;
        let identity = check_identities(&local, &metadata, genesis.as_ref(), log, &config)?.map_or(0, ClusterId::get);
        let version_min = metadata.manifest.as_ref().map_or(0, |manifest| manifest.versions.application);
        local.set_credentials(Credentials { identity, version: supported.application, version_min });

        let is_initial = config.initial_nodes.iter().any(|node| node.id == setup.id);
        let asks_others = config.initial_nodes.len() > 1;
        if local.is_store_new() && config.adopt_data && !config.is_join_only() && !(is_initial && config.may_create()) {
            return Err(OpenError::Config("adopt_data needs a node that may create the cluster".to_owned()));
        }

        let may_be_lost = local.is_store_new() && (log.is_used || log.identity.is_some());
        local.prepare(|transaction| {
            if transaction.is_store_new() && is_initial && config.may_create() && !asks_others && !may_be_lost {
                let genesis = genesis.insert(lone_genesis(&config, supported, setup.nonce));
                let catalog = genesis.catalog(&config.initial_splits);

                seen_head = Some(catalog.head.clone());
                transaction.bootstrap(catalog, config.partitions.sessions_max);
                metadata = transaction.store_genesis(genesis);
                local.set_identity(&genesis.manifest);
            }
        })?;

        let mut addresses = load_addresses(&setup, &config, seen_head.as_ref(), &seen_names, &metadata);
        if seen_head.is_some() || local.identity().is_some() {
            addresses.unknown_seeds = unknown_seeds(setup.id, &config, seen_head.as_ref(), &addresses);
        }

        let awaited = seen_head.as_ref().map(|head| awaited_nodes(&setup, &config, head, &addresses));
        let awaited = awaited.unwrap_or_default();
        local.set_suspended(!awaited.is_empty() || witness.is_some());
        local.set_listed(seen_head.as_ref().is_some_and(|head| head.knows(setup.id)));

        if config.creates_alone(setup.id) && seen_head.as_ref().is_some_and(|head| head.nodes.len() > 1) {
            tracing::warn!("{}", explain_lone_creator(setup.id));
        }

        Ok(PreparedCluster {
            local,
            config,
            setup,
            addresses: Arc::new(addresses),
            supported,
            seen_head,
            metadata,
            genesis,
            may_be_lost,
            is_log_labelled: log.identity.is_some(),
            former_peers: None,
            awaited,
            witness,
        })
    }

    /// Decides whether the store was lost. Call this when the node has opened, and before the cluster starts.
    /// `members` has the nodes of all groups in the log, and is `None` if the log has never had a replica.
    pub fn check_log(&mut self, members: Option<BTreeSet<NodeId>>) -> Result<(), OpenError> {
        if !self.may_be_lost {
            return Ok(());
        }

        let is_labelled = self.setup.label.read()?.identity.is_some();
        if members.is_none() && !is_labelled {
            // The node has only waited for a cluster so far.
            return Ok(());
        }

        let members = members.unwrap_or_default();
        check_lost_store(self.local.node_id(), &members, self.config.adopt_data)?;
        self.former_peers = Some(members);

        if is_labelled {
            // The next start would reject a store that has received a snapshot and lacks this promise.
            self.metadata.promised.format = MANIFEST_FORMAT;
            self.local.write_durably(|transaction| {
                transaction.store_metadata(&self.metadata);
                Ok(())
            })?;
        }
        Ok(())
    }

    /// The resolver that the node's cores must use.
    #[must_use]
    pub fn resolver(&self) -> Arc<dyn Resolver> {
        Arc::clone(&self.addresses) as Arc<dyn Resolver>
    }
}

impl fmt::Debug for PreparedCluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PreparedCluster").field("node", &self.local.node_id()).finish_non_exhaustive()
    }
}

impl fmt::Debug for NodeSetup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NodeSetup").field("id", &self.id).finish_non_exhaustive()
    }
}

/// Returns the nodes of all groups in the log of a node that has just opened, or `None` if it has never had a replica.
pub(crate) fn logged_members(node: &Node) -> io::Result<Option<BTreeSet<NodeId>>> {
    let statuses = node.statuses().wait().map_err(io::Error::other)?;
    let members = statuses.iter().flat_map(|status| status.configuration.members());

    let is_used = !statuses.is_empty() || node.has_removals().wait().map_err(io::Error::other)?.contains(&true);
    Ok(is_used.then(|| members.map(|member| member.node).collect()))
}

/// Checks that a node whose store has lost its records can copy its replicas from the other `members`.
pub(crate) fn check_lost_store(own: NodeId, members: &BTreeSet<NodeId>, has_data: bool) -> Result<(), OpenError> {
    let remedy = if members.iter().eq([&own]) {
        "no other node has a copy. Restore the store, or empty the log directory too and start a new cluster"
    } else if has_data {
        "its data has no known position in that log. Restore the store, or empty it so that the node copies its \
         replicas from the other nodes"
    } else {
        tracing::warn!("the store is empty, but the log has been used; copying the replicas from the other nodes");
        return Ok(());
    };

    Err(OpenError::Mismatch(format!(
        "the store has none of Raftyard's records, but the log has been used, and {remedy}"
    )))
}

/// Describes the danger of a node whose `initial_nodes` list only itself, in a cluster with further nodes.
pub(crate) fn explain_lone_creator(node: NodeId) -> String {
    format!(
        "node {node} would create a second cluster from an empty directory, because its initial_nodes list no other \
         node; restart it with the addresses of the nodes in join instead of initial_nodes, or with all nodes \
         in initial_nodes if it uses TLS"
    )
}

/// Returns the length up to which the catalog's commands can carry split keys.
pub(crate) fn key_bytes_max(entry_bytes_max: usize) -> usize {
    const OTHER_BYTES: usize = 256;
    (entry_bytes_max.saturating_sub(OTHER_BYTES) / 4).clamp(1, KEY_BYTES_MAX)
}

fn lone_genesis(config: &ClusterConfig, versions: Versions, nonce: u64) -> Genesis {
    let mut manifest = Manifest::new(ClusterId::from_nonce(nonce), versions, config.shared());
    manifest.controls.names = format_names(&names_of(&config.initial_nodes));

    Genesis { plan: BootstrapPlan::new(config, &config.initial_nodes), manifest, directories: Vec::new() }
}

fn check_versions(supported: Versions, promised: Versions) -> Result<(), OpenError> {
    if supported.format < promised.format {
        Err(OpenError::Mismatch(
            "the cluster uses the formats of a later release of Raftyard; upgrade this node".to_owned(),
        ))
    } else if supported.application < promised.application {
        Err(OpenError::Mismatch(format!(
            "this node has application_version {}, but all nodes of its cluster have already run version {}; upgrade this node",
            supported.application, promised.application
        )))
    } else {
        Ok(())
    }
}

/// Returns the identity on which the store, the log directory and the settings agree, if any of them has one.
fn check_identities(
    local: &Local,
    metadata: &NodeMetadata,
    genesis: Option<&Genesis>,
    log: Provenance,
    config: &ClusterConfig,
) -> Result<Option<ClusterId>, OpenError> {
    let applied = local.catalog().as_ref().and_then(|catalog| catalog.identity());
    let stored = metadata.identity().or(applied).or(genesis.map(|genesis| genesis.manifest.identity));
    let logged = log.identity.and_then(ClusterId::new);
    let name = |identity: Option<ClusterId>| {
        identity.map_or("a cluster without an identity".to_owned(), |identity| format!("cluster {identity}"))
    };
    let is_initial = |position| position == INITIAL_POSITION;
    let has_run = metadata.manifest.is_some()
        || !local.table().values().all(|hosted| is_initial(hosted.position()))
        || local.state_of(CATALOG).is_some_and(|(position, _)| !is_initial(position));
    // A node promises the manifest's format first, then labels its log directory, and then stores the manifest.
    let is_foreign = match (stored, logged) {
        (Some(stored), Some(logged)) => stored != logged,
        (_, None) => metadata.manifest.is_some(),
        (None, Some(_)) => !local.is_store_new() && metadata.promised.format < MANIFEST_FORMAT,
    };
    let problem = if has_run && !log.is_used {
        format!(
            "the store belongs to {}, but the log directory is new; use the node's own log directory, or empty both, \
             start the node under a new id and run `replace OLD NEW`. If the majority is lost, keep the store and \
             follow the recovery procedure",
            name(stored)
        )
    } else if is_foreign {
        format!(
            "the store belongs to {}, but the log directory belongs to {}; use the store and the log directory of one node",
            name(stored),
            name(logged)
        )
    } else if let Some((found, expected)) =
        stored.or(logged).zip(config.identity).filter(|(found, expected)| found != expected)
    {
        format!(
            "this node's data belongs to cluster {found}, but the setting identity is {expected}; use the right directories, or empty them"
        )
    } else {
        return Ok(stored.or(logged).or(config.identity));
    };
    Err(OpenError::Mismatch(problem))
}

/// Combines the stored addresses with those in the settings, and gives the names a moment to resolve.
fn load_addresses(
    setup: &NodeSetup,
    config: &ClusterConfig,
    head: Option<&Head>,
    seen_names: &NameTexts,
    metadata: &NodeMetadata,
) -> Addresses {
    let is_removed = |(node, _): &(NodeId, HostPort)| head.is_some_and(|head| head.removed.contains(node));
    let (removed, seen_names): (Names, Names) = parse_names(seen_names).into_iter().partition(is_removed);
    let stored = metadata.manifest.as_ref().map_or(seen_names, |manifest| parse_names(&manifest.controls.names));

    let configured: Names = config.initial_nodes.iter().map(|node| (node.id, node.host_port())).collect();
    let mut listed: OrderedMap<_, _> = config.initial_nodes.iter().map(|node| (node.id, node.address)).collect();
    listed.extend(head.into_iter().flat_map(Head::addresses));

    // Before the bootstrap, only the settings have the names that belong to the stand-ins.
    let mut hosts: Vec<HostPort> = configured.values().cloned().chain(config.seeds()).collect();
    let by_stand_in: OrderedMap<_, _> = hosts.iter().map(|host| (stand_in(host), host.clone())).collect();
    let mut names: Names =
        listed.iter().filter_map(|(node, address)| Some((*node, by_stand_in.get(address)?.clone()))).collect();
    names.extend(stored);
    hosts.extend(names.values().cloned());

    let addresses = Addresses::new(setup.resolver.clone(), setup.names.clone(), configured, listed, head.is_some());
    addresses.extend_names(names);
    addresses.note_removed(removed);
    addresses.cache.prefetch(&hosts);
    addresses
}

/// Returns the other nodes that the settings name, if nothing shows that the stored cluster is the intended one.
fn unknown_seeds(own: NodeId, config: &ClusterConfig, head: Option<&Head>, addresses: &Addresses) -> Names {
    let seeds = other_seeds(own, config, addresses);

    // The setting `identity` confirms that the store is the right one.
    let is_confirmed = head.is_some_and(|head| config.identity.is_some() || seeds.keys().any(|node| head.knows(*node)));
    if is_confirmed { OrderedMap::new() } else { seeds }
}

/// Returns the nodes that could show that the directories are an old copy, if this node could serve without any peer.
fn awaited_nodes(setup: &NodeSetup, config: &ClusterConfig, head: &Head, addresses: &Addresses) -> Names {
    let has_other_voter = head.members.configuration.voters().any(|voter| voter.node != setup.id);
    if has_other_voter {
        return Names::new();
    }

    // A network without sockets reaches a node only by its id.
    let has_sockets = setup.listen.is_some() || setup.resolver.is_some();
    let is_own = |seed: &HostPort| {
        let listen = setup.listen.filter(|listen| !listen.ip().is_unspecified());
        seed.socket_addr().zip(listen).is_some_and(|(seed, listen)| is_same_address(listen, seed))
    };

    let mut awaited = other_seeds(setup.id, config, addresses);
    let behind_names = config.seeds().into_iter().flat_map(|seed| addresses.unlisted_hosts(&seed));
    awaited.extend(PLACEHOLDER_IDS.skip(config.seeds().len()).map(NodeId).zip(behind_names));

    awaited.retain(|node, seed| match *node {
        node if head.knows(node) => head.is_staying(node),
        node if addresses.configured.contains_key(&node) => true,
        _ => has_sockets && !is_own(seed) && !addresses.was_removed(seed),
    });
    awaited
}

/// Returns the other nodes that the settings name. An address that no listed node has gets a placeholder id.
fn other_seeds(own: NodeId, config: &ClusterConfig, addresses: &Addresses) -> Names {
    let by_address = PLACEHOLDER_IDS.map(NodeId).zip(config.seeds());
    let by_address = by_address.map(|(placeholder, seed)| (addresses.owner(&seed).unwrap_or(placeholder), seed));

    let seeds = addresses.configured.clone().into_iter().chain(by_address);
    seeds.filter(|(node, _)| *node != own).collect()
}
