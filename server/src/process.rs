//! The lifecycle of the process: admission to a cluster, opening the node, serving, transferring leadership, and
//! exiting.

use super::admin::Admin;
use super::commands::client::Store;
use super::error::ServeError;
use super::machine::{Clocks, Machine};
use super::membership::client::Access;
use super::membership::{DataDir, Phase, Progress, ServerMembership};
use super::nodes::Nodes;
use super::options::{Options, ServeArgs};
use super::port::Server;
use super::tls::Tls;
use super::{front, handover, log};
use raftyard_node::errors::{CoreLost, OpenError};
use raftyard_node::settings::NodeOptions;
use raftyard_node::{Node, NodeBuilder};
use raftyard_terminal::interrupt::Signals;
use raftyard_terminal::log_writer::LogWriter;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::ffi::OsString;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

const LOG_TARGET: &str = "raftyard::serve::process";

/// How often a node checks whether it can proceed or should shut down.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Open files of each core's executor and port.
const DESCRIPTORS_PER_CORE: u64 = 16;
/// The size of the applied entries that all groups of a core retain, unless the operator has raised `retain_bytes`.
const RETAIN_BYTES_PER_CORE: u64 = 256 << 20;

struct Process<'a> {
    args: &'a ServeArgs,
    options: Options,
    signals: Signals,
    tls: Option<Tls>,
    membership: Arc<ServerMembership>,
    server: Server,
    admin: Admin,
}

fn variable(name: &str) -> Option<OsString> {
    std::env::var_os(name)
}

/// Runs a node until it is asked to shut down or is removed from its cluster.
pub(crate) fn run(args: &ServeArgs) -> Result<(), ServeError> {
    let process = Process::start(args)?;
    while process.wait_for(|| process.membership.admit())? {
        match process.run_node() {
            // The next start discards the replicas of the outdated data directory.
            Err(ServeError::Lost(CoreLost::Outdated { .. })) => {}
            ended => ended?,
        }
    }

    // The topology may have changed since the last periodic save.
    let saved = process.membership.block_on(process.membership.save());
    if process.membership.is_removed() {
        tracing::warn!(target: LOG_TARGET, "{}", ServeError::Removed(process.membership.own()));
        saved?;
    } else if let Err(error) = saved {
        tracing::warn!(target: LOG_TARGET, "{error}");
    }
    process.admin.check()?;
    process.membership.nodes().shutdown()?;
    process.admin.record_clean_shutdown();
    Ok(())
}

/// Checks the log directories before the node asks for admission. Otherwise the cluster could add a member that cannot
/// start.
fn check_wal_dirs(options: &Options) -> Result<(), OpenError> {
    // The early check is for durable nodes, and would reject a test's directories in memory.
    if options.node.durability == raftyard_node::settings::Durability::None {
        return Ok(());
    }

    let mut node_options = NodeOptions::default();
    node_options.wal_dirs.clone_from(&options.wal_dirs);
    node_options.check_wal_dirs(&options.node.data_dir)
}

impl Process<'_> {
    fn start(args: &ServeArgs) -> Result<Process<'_>, ServeError> {
        let signals = Signals::listen().map_err(ServeError::Signals)?;
        let mut options = Options::read(args, variable)?;
        log::configure(&options);
        super::memory::fit_log(&mut options.node);
        let mut cluster = options.cluster(variable)?;
        if options.node.data_dir.as_os_str().is_empty() {
            let name = cluster.own().map_or(cluster.own_ports().clients.port().into(), |own| own.0);
            options.node.data_dir = format!("raftyard-{name}").into();
        }
        if !DataDir::has_logs(&options.node.data_dir) {
            options.check_identity(&cluster)?;
        }
        options.resolve_listen(&mut cluster)?;
        options.check_exposure(&cluster)?;

        let tls = options.tls_dir.as_deref().map(Tls::load).transpose()?;
        let directory = DataDir::open(&options.node.data_dir)?;
        check_wal_dirs(&options)?;
        let nodes = Nodes::find(&options, cluster)?;
        let ports: Vec<_> = [&nodes.ports].into_iter().chain(nodes.peers.values()).cloned().collect();
        let listen = SocketAddr::new(options.listen_ip(), nodes.ports.clients.port());
        let membership =
            ServerMembership::start(&options, directory, nodes, access(&options, options.tls_clients, tls.as_ref()))?;
        let server = Server::start(listen, &options, Arc::clone(&membership), tls.clone())?;
        let admin = Admin::start(&options, &ports, Arc::clone(&membership), server.counters(), tls.clone())?;
        Ok(Process { args, options, signals, tls, membership, server, admin })
    }

    /// Handles signals. Returns whether the process should keep running.
    fn poll(&self) -> bool {
        if self.signals.take_reload()
            && let Err(error) = self.reload()
        {
            tracing::error!(target: LOG_TARGET, "no settings were reloaded: {error}");
        }
        let has_failed = self.admin.check().is_err() || self.membership.nodes().has_ended();
        !(self.signals.should_stop() || self.membership.is_removed() || has_failed)
    }

    /// The phase to report while the node is being closed. A node that will be reopened must not notify systemd that it
    /// is stopping.
    fn closing_phase(&self) -> Phase {
        if self.poll() { Phase::Loading } else { Phase::Leaving }
    }

    fn reload(&self) -> Result<(), ServeError> {
        let options = Options::read(self.args, variable)?;
        self.server.check_reload(&options)?;
        self.tls.iter().try_for_each(Tls::reload)?;
        self.membership.set_access(access(&options, self.options.tls_clients, self.tls.as_ref()));
        self.membership.memory.set_limit(options.maxmemory);
        self.server.reload(&options);
        self.admin.reload(&options);
        options.reload_warnings(&self.options).iter().for_each(|warning| {
            tracing::warn!(target: LOG_TARGET, "{warning}");
        });
        Ok(())
    }

    /// Retries a startup step, and returns whether it completed. A node that has to wait opens its client port and
    /// reports the reason there. A node that is only reading its logs opens the port when it is ready to serve.
    fn wait_for(&self, mut step: impl FnMut() -> Result<Progress, ServeError>) -> Result<bool, ServeError> {
        while self.poll() {
            match step()? {
                Progress::Done => {
                    self.membership.set_phase(Phase::Loading);
                    return Ok(true);
                }
                Progress::Again => break,
                Progress::Waiting(reason) => self.membership.set_phase(Phase::Waiting(reason)),
            }
            self.server.listen()?;
            std::thread::sleep(POLL_INTERVAL);
        }
        Ok(false)
    }

    fn run_node(&self) -> Result<(), ServeError> {
        let (config, mut node_options) = self.membership.node_config(&self.options);
        // A node that was assigned a different id than it requested needs a certificate for the assigned id.
        let certify = || {
            let Some(tls) = &self.tls else { return Ok(Progress::Done) };
            match tls.reload().and_then(|()| tls.for_node(config.cluster, config.node, self.options.tls_peers)) {
                Ok(tls) => node_options.tls = Some(tls),
                Err(error) if self.membership.nodes().asked == Some(config.node.0) => return Err(error.into()),
                Err(error) => return Ok(Progress::Waiting(error.to_string())),
            }
            Ok(Progress::Done)
        };
        if !self.wait_for(certify)? {
            return Ok(());
        }
        let clocks = Arc::new(Clocks::new(config.node, Arc::clone(&self.membership.memory.usage)));
        let (of_groups, descriptors) = (Arc::clone(&clocks), config.descriptors_max());
        let boundary = Arc::clone(&self.membership.boundary);
        let machines = move |group| Machine::of_group(group, Some(of_groups.of(group)), Some(Arc::clone(&boundary)));
        let builder = NodeBuilder::from_settings(config, node_options).with_default_retention(RETAIN_BYTES_PER_CORE);
        let mut node = Arc::new(builder.open(machines)?);
        let served = allow_clients(&self.options, descriptors).and_then(|()| self.serve(&node, &clocks));
        self.admin.detach();
        self.membership.detach(self.closing_phase());
        self.server.detach();
        loop {
            match Arc::try_unwrap(node) {
                // If a core has failed, its error is the root cause of any later failure.
                Ok(node) => return node.shutdown().map_err(ServeError::from).and(served),
                Err(shared) => node = shared,
            }
            std::thread::yield_now();
        }
    }

    fn serve(&self, node: &Arc<Node>, clocks: &Arc<Clocks>) -> Result<(), ServeError> {
        let membership = &self.membership;
        if !self.wait_for(|| membership.derive_topology(node, &self.options))? {
            return Ok(());
        }
        membership.attach(node)?;
        self.admin.attach(node);
        let may_serve = || self.poll() && !node.has_ended() && membership.reason_not_to_serve().is_none();
        if !membership.wait_for_replay(node, may_serve) {
            return Ok(());
        }
        let mut store = Arc::new(Store::new(node, clocks, Arc::clone(membership), &self.options.node));
        membership.set_phase(Phase::Serving);
        self.server.attach(node, Arc::clone(&store));
        self.server.listen()?;
        self.admin.set_accepts_clients();
        LogWriter::new(io::stdout()).send(format!(
            "node {} serves clients at {}\n",
            node.id(),
            membership.nodes().ports.clients
        ));
        let ends = async {
            while may_serve() {
                let layout = membership.view().layout;
                if layout != store.layout {
                    store = Arc::new(store.with_layout(layout, node, clocks));
                    self.server.set_store(Arc::clone(&store));
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        membership.block_on(async {
            tokio::select! {
                () = ends => {}
                () = membership.maintain(node) => {}
            }
            membership.set_phase(self.closing_phase());
            handover::transfer_leadership(node, membership).await;
        });
        Ok(())
    }
}

/// The settings for connecting to the client ports of other nodes, which are configured like this node's port.
fn access(options: &Options, tls_clients: bool, tls: Option<&Tls>) -> Access {
    let tls = tls.filter(|_| tls_clients).map(Tls::client_config);
    Access { credentials: options.credentials.for_peers(), tls, ..Access::default() }
}

/// Raises the limit on open files, so that it covers every client connection in addition to the node's files.
fn allow_clients(options: &Options, of_node: u64) -> Result<(), ServeError> {
    let limit = getrlimit(Resource::Nofile);
    let wanted = options.limits.connections_max;
    let needed =
        of_node + (wanted + front::clients::RESERVE) as u64 + DESCRIPTORS_PER_CORE * u64::from(options.node.cores);
    if let Some(limit) = limit.maximum.filter(|limit| *limit < needed) {
        return Err(ServeError::Descriptors { wanted, needed, limit });
    }
    // Raise the limit as far as possible, because nodes may be added later.
    let raised = Rlimit { current: limit.maximum.or(limit.current.map(|current| current.max(needed))), ..limit };
    setrlimit(Resource::Nofile, raised).map_err(|error| ServeError::System(error.into()))
}
