//! The builder that configures and starts a node.

use crate::label::Label;
use crate::machine::{ApplyThreads, EngineFactory, StateMachineFactory};
use crate::settings::config::NodeConfig;
use crate::settings::node_settings::NodeSettings;
use crate::settings::options::NodeOptions;
use crate::settings::{AddressBook, GroupOptions, HostPort};
use crate::startup::core_count::default_cores;
use crate::startup::error::OpenError;
use crate::store::Store;
use crate::testing::Simulation;
use crate::{GroupId, Node, NodeId, StateMachine};
use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;

type AdjustOptions = Arc<dyn Fn(GroupId, &mut GroupOptions) + Send + Sync>;

/// Configures and starts a [`Node`]. Get one from [`Node::builder`].
///
/// Every setting has a method with the same name, and a usable default. In a cluster, set at least
/// [`listen`](NodeBuilder::listen) and [`peers`](NodeBuilder::peers). Then start the node with
/// [`open`](NodeBuilder::open) if your groups have state machines, or with [`open_engines`](NodeBuilder::open_engines) if
/// they have engines.
///
/// You can set the settings in any order, because they are validated only when the node opens. `docs/configuration.md`
/// lists the range of each setting. That page also states which settings can change at a restart, and which must match
/// between nodes.
///
/// # Examples
///
/// ```no_run
/// # use raftyard_testkit::doc_examples as example;
/// # use example::Counter;
/// use raftyard::{Node, NodeId};
///
/// let node = Node::builder(NodeId(1), "/var/lib/example")
///     .listen("10.0.0.1:7000".parse()?)
///     .peer(NodeId(2), "10.0.0.2:7000".parse()?)
///     .peer(NodeId(3), "10.0.0.3:7000".parse()?)
///     .cores(4)
///     .retain_bytes_per_core(256 << 20)
///     .open(|_group| Counter::default())?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone)]
#[must_use = "a builder does nothing until you open the node"]
pub struct NodeBuilder {
    settings: NodeSettings,
    /// The peers that have host names. The settings have only placeholders for them.
    peer_names: BTreeMap<NodeId, HostPort>,
    group_options: Option<AdjustOptions>,
    /// Replaces the disk and the network if the builder comes from a `TestCluster`.
    simulation: Option<Simulation>,
}

/// # Opening the node
impl NodeBuilder {
    /// Starts the node, and blocks until it is serving.
    ///
    /// The node first checks the settings, the host and the data directory. It then recovers its groups from the
    /// directory, and calls `machines` to open the [`StateMachine`] of each group.
    ///
    /// The node starts even if an individual group fails. A group fails if its state machine cannot be opened. It also
    /// fails if the state machine has lost commands that the log no longer contains. The other groups keep running. See
    /// [`GroupStatus::failure`](crate::status::GroupStatus::failure) and
    /// [`GroupHandle::restart`](crate::GroupHandle::restart).
    ///
    /// # Errors
    /// Returns an error if the node could not start. [`OpenError::Config`] names the first invalid setting. A failed
    /// attempt does not damage the node's data, and it leaves nothing running.
    ///
    /// # Examples
    ///
    /// ```
    /// # use raftyard_testkit::doc_examples as example;
    /// # use example::Counter;
    /// use raftyard::{Node, NodeId};
    ///
    /// # let directory = tempfile::tempdir()?;
    /// # let data_dir = directory.path().join("data");
    /// let node = Node::builder(NodeId(1), data_dir).pin(false).segment_bytes(1 << 20).open(|_| Counter::default())?;
    /// node.shutdown()?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn open(mut self, machines: impl StateMachineFactory + 'static) -> Result<Node, OpenError> {
        let machines: Arc<dyn StateMachineFactory> = match self.group_options.take() {
            Some(adjust) => Arc::new(AdjustedFactory { machines, adjust }),
            None => Arc::new(machines),
        };
        self.validate()?;

        if !self.peer_names.is_empty() && self.settings.options.resolver.is_none() && self.simulation.is_none() {
            let listed = self.settings.config.peers.iter().map(|(node, address)| (*node, HostPort::from(*address)));
            self.settings.options.resolver = Some(Arc::new(AddressBook::new(listed.chain(self.peer_names))));
        }

        match &self.simulation {
            Some(simulation) => simulation.start(&self.settings, machines),
            None => Node::start(&self.settings, machines),
        }
    }

    /// Starts the node like [`open`](NodeBuilder::open), but with an [`Engine`](crate::machine::Engine) for each group.
    /// The engines may block, because they run on the [`apply_threads`](NodeBuilder::apply_threads).
    ///
    /// # Errors
    /// Returns the same errors as [`open`](NodeBuilder::open). It also fails if an engine takes longer than
    /// [`engine_open_timeout`](NodeBuilder::engine_open_timeout) to open. The call that opens the engine then keeps
    /// running in the background, and the data directory stays locked until that call returns.
    ///
    /// # Examples
    ///
    /// ```
    /// use raftyard::errors::OpenError;
    /// use raftyard::machine::EngineFactory;
    /// use raftyard::{Node, NodeId};
    ///
    /// fn start(engines: impl EngineFactory + 'static) -> Result<Node, OpenError> {
    ///     Node::builder(NodeId(1), "/var/lib/example").apply_threads(8).open_engines(engines)
    /// }
    /// ```
    pub fn open_engines(self, engines: impl EngineFactory + 'static) -> Result<Node, OpenError> {
        self.validate()?;
        let options = &self.settings.options;
        let threads = ApplyThreads::with_stacks(options.apply_threads, options.apply_stack_bytes, engines);
        threads.grow_to(options.apply_threads_max);
        self.open(threads)
    }

    /// Starts the node like [`open_engines`](NodeBuilder::open_engines), but with one [`Store`] that holds the data of all
    /// groups. This is the recommended way to connect a storage engine. `docs/library/stores.md` has an example.
    ///
    /// # Errors
    /// Returns the same errors as [`open_engines`](NodeBuilder::open_engines).
    pub fn open_store(self, store: Arc<impl Store>) -> Result<Node, OpenError> {
        if self.settings.config.cores > 1 && !store.accepts_concurrent_batches() {
            tracing::warn!(
                target: "raftyard::startup",
                cores = self.settings.config.cores,
                "the store applies one batch at a time, so all cores together write at most as fast as one thread \
                 applies, and a slow batch delays all of them; return true from accepts_concurrent_batches if it is safe"
            );
        }

        self.validate()?;
        let options = &self.settings.options;
        let layout = self.settings.layout();
        let threads =
            ApplyThreads::with_store_per_core(options.apply_threads, layout, options.apply_stack_bytes, store);
        self.open(threads)
    }

    /// Starts the node like [`open_engines`](NodeBuilder::open_engines), but runs each engine on its group's core. This
    /// is intended for thread-per-core engines with async I/O.
    ///
    /// Such an engine must wait for futures with [`block_on`](crate::cores::block_on), and must not block in any other
    /// way. See [`ApplyThreads::on_cores`] for details.
    ///
    /// # Errors
    /// Returns the same errors as [`open_engines`](NodeBuilder::open_engines).
    #[cfg(feature = "executor")]
    pub fn open_async_engines(self, engines: impl EngineFactory + 'static) -> Result<Node, OpenError> {
        self.open(ApplyThreads::on_cores(engines))
    }

    /// Checks that every setting is within its range, without starting the node or accessing the disk.
    ///
    /// # Errors
    /// Returns the first invalid setting, with its name and the allowed range.
    ///
    /// # Examples
    ///
    /// ```
    /// use raftyard::{Node, NodeId};
    ///
    /// let error = Node::builder(NodeId(1), "data").cores(0).validate().unwrap_err();
    /// assert_eq!(error.to_string(), "cores = 0: must be from 1 to 1024");
    /// ```
    pub fn validate(&self) -> Result<(), OpenError> {
        self.settings.validate()
    }
}

// This module comes after the block above, so that the documentation lists the ways to open a node first.
mod setters;
#[cfg(test)]
mod tests;

/// # Settings as data
impl NodeBuilder {
    /// Creates a builder from settings that the program has computed or loaded. The builder's methods can then change
    /// individual values.
    ///
    /// # Examples
    ///
    /// ```
    /// use raftyard::settings::{NodeConfig, NodeOptions};
    /// use raftyard::{NodeBuilder, NodeId};
    ///
    /// let loaded = NodeConfig { node: NodeId(1), data_dir: "data".into(), ..NodeConfig::default() };
    /// let builder = NodeBuilder::from_settings(loaded, NodeOptions::default()).leases(true);
    /// assert!(builder.config().leases);
    /// ```
    pub fn from_settings(config: NodeConfig, options: NodeOptions) -> NodeBuilder {
        NodeBuilder {
            settings: NodeSettings::new(config, options),
            peer_names: BTreeMap::new(),
            group_options: None,
            simulation: None,
        }
    }

    /// Returns the current values of the basic settings.
    #[must_use]
    pub fn config(&self) -> &NodeConfig {
        &self.settings.config
    }

    /// Returns the current values of the advanced settings.
    #[must_use]
    pub fn options(&self) -> &NodeOptions {
        &self.settings.options
    }

    /// Returns the label of the node's data directory. This is not part of the supported API.
    #[doc(hidden)]
    #[must_use]
    pub fn label(&self) -> Label {
        match &self.simulation {
            Some(simulation) => Label::Memory(simulation.provenance(self.settings.config.node)),
            None => Label::Directory(self.settings.config.data_dir.clone()),
        }
    }

    /// Sets `retain_bytes_per_core`, unless the program has chosen its retention. This is not part of the supported
    /// API.
    #[doc(hidden)]
    pub fn with_default_retention(mut self, bytes_per_core: u64) -> NodeBuilder {
        if !self.settings.has_explicit_retention() {
            self.settings.options.retain_bytes_per_core = Some(bytes_per_core);
            self.settings.has_default_budget = true;
        }
        self
    }

    /// Lets the number of cores follow the data directory or the host, unless the program has chosen it. This is not
    /// part of the supported API.
    #[doc(hidden)]
    pub fn with_default_cores(mut self, can_use_several: bool) -> Result<NodeBuilder, OpenError> {
        let is_chosen = self.settings.chosen.cores || !self.settings.options.cpus.is_empty();

        if !is_chosen && self.simulation.is_none() {
            self.settings.config.cores = default_cores(&self.settings, can_use_several)?;
        }
        Ok(self)
    }

    /// Changes the node's id. This is not part of the supported API.
    #[doc(hidden)]
    pub fn with_node(mut self, node: NodeId) -> NodeBuilder {
        self.settings.config.node = node;
        self
    }

    /// Moves the node and all of its logs into a subdirectory of `data_dir`. This is not part of the supported API.
    #[doc(hidden)]
    pub fn in_subdirectory(mut self, name: &str) -> NodeBuilder {
        self.settings.config.data_dir.push(name);
        self.settings.options.wal_dirs.clear();
        self
    }

    pub(crate) fn new(node: NodeId, data_dir: PathBuf) -> NodeBuilder {
        let config = NodeConfig { node, data_dir, ..NodeConfig::default() };

        let mut builder = NodeBuilder::from_settings(config, NodeOptions::default());
        builder.settings.chosen.cores = false;
        builder
    }

    #[cfg(test)]
    pub(crate) fn settings(&self) -> &NodeSettings {
        &self.settings
    }

    pub(crate) fn simulated(self, simulation: Simulation) -> NodeBuilder {
        NodeBuilder { simulation: Some(simulation), ..self }
    }
}

impl fmt::Debug for NodeBuilder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NodeBuilder")
            .field("config", &self.settings.config)
            .field("options", &self.settings.options)
            .finish_non_exhaustive()
    }
}

/// Applies [`NodeBuilder::group_options`] to the options of a factory.
struct AdjustedFactory<M> {
    machines: M,
    adjust: AdjustOptions,
}

impl<M: StateMachineFactory> StateMachineFactory for AdjustedFactory<M> {
    fn open(&self, group: GroupId) -> Box<dyn StateMachine> {
        self.machines.open(group)
    }

    fn options(&self, group: GroupId) -> GroupOptions {
        let mut options = self.machines.options(group);
        (self.adjust)(group, &mut options);
        options
    }

    fn apply_threads(&self) -> Option<&ApplyThreads> {
        self.machines.apply_threads()
    }
}
