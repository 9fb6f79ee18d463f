//! Reports a node's health to operators and their tools: problem reports, metrics, probes, a status page, and systemd
//! notifications.
//!
//! This module runs on a dedicated thread, so it responds while the node is loading, waiting or overloaded. It only
//! observes the node and never changes it.

mod certificates;
pub(crate) mod command;
mod exposure;
mod http;
mod memo;
mod metrics;
mod monitor;
mod notify_socket;
mod page;
mod problem_log;
mod problems;
mod resharding;
mod sample;
mod status;
mod systemd;
mod tables;
mod trends;

use super::address::Ports;
use super::error::AdminError;
use super::front::counters::Counters;
use super::log;
use super::membership::ServerMembership;
use super::options::{AdminPort, Options};
use super::tls::Tls;
use certificates::Certificates;
use monitor::Monitor;
use raftyard_node::Node;
use std::net::{Ipv4Addr, TcpListener};
use std::sync::Arc;
use tokio::runtime::Handle;
use tokio::sync::oneshot;

const LOG_TARGET: &str = "raftyard::serve::admin";

/// The default offset of the admin port from the client port.
const PORT_OFFSET: u16 = 20_000;
const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Monitors a node until this value is dropped.
pub(super) struct Admin {
    monitor: Arc<Monitor>,
    runtime: Handle,
    /// The thread exits when this is dropped.
    _running: oneshot::Sender<()>,
}

impl Admin {
    /// Opens the admin port. `ports` are those of this node, followed by those of its peers.
    pub(super) fn start(
        options: &Options,
        ports: &[Ports],
        membership: Arc<ServerMembership>,
        counters: Arc<Counters>,
        tls: Option<Tls>,
    ) -> Result<Admin, AdminError> {
        let certificates = Certificates { node: tls.clone(), beacon: membership.nodes().beacon_tls.clone() };
        let tls = tls.filter(|_| options.tls_admin);
        let listener = match options.admin {
            AdminPort::At(address) => {
                Ok(TcpListener::bind(address).map_err(|error| AdminError::Listen { address, error })?)
            }
            AdminPort::Default => {
                bind_default(options, ports).map_err(|why| format!("off ({why}; choose a port with --admin)"))
            }
            AdminPort::Off => Err("off".to_owned()),
        };
        let url = match &listener {
            Ok(listener) => format!("{}://{}", if tls.is_some() { "https" } else { "http" }, listener.local_addr()?),
            Err(off) => off.clone(),
        };
        let address = listener.as_ref().ok().map(TcpListener::local_addr).transpose()?;
        let warnings = exposure::warnings(options, membership.nodes(), address);
        let queries = membership.problem_queries();
        let monitor = Arc::new(Monitor::new(membership, counters, options.node.data_dir.clone(), url, warnings));
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        if let Ok(listener) = listener {
            let _context = runtime.enter();
            listener.set_nonblocking(true)?;
            runtime.spawn(http::serve(listener.try_into()?, tls, Arc::clone(&monitor)));
        }
        runtime.spawn(Arc::clone(&monitor).watch(certificates));
        runtime.spawn(Arc::clone(&monitor).answer(queries));
        runtime.spawn(Arc::clone(&monitor).record_progress());
        let (_running, dropped) = oneshot::channel();
        let admin = Admin { monitor, runtime: runtime.handle().clone(), _running };
        std::thread::Builder::new().name("admin".to_owned()).spawn(move || runtime.block_on(dropped))?;
        Ok(admin)
    }

    /// Watches this node from now on.
    pub(super) fn attach(&self, node: &Arc<Node>) {
        self.runtime.spawn(Arc::clone(&self.monitor).count_events(node.events()));
        self.monitor.log_start();
        self.monitor.record_start();
        self.monitor.set_node(Arc::downgrade(node));
    }

    /// Records that clients can reach the attached node. The node is not reported as ready before this call.
    pub(super) fn set_accepts_clients(&self) {
        self.monitor.set_accepts_clients();
    }

    /// When this returns, nothing here holds the node.
    pub(super) fn detach(&self) {
        self.monitor.set_node(Default::default());
    }

    /// Records that the next start does not follow a crash.
    pub(super) fn record_clean_shutdown(&self) {
        self.monitor.record_clean_shutdown();
    }

    /// Applies the configured log level and format.
    pub(super) fn reload(&self, options: &Options) {
        log::configure(options);
        tracing::info!(
            target: LOG_TARGET,
            "reloaded the passwords, certificates, maxmemory and log settings; changes to other settings need a restart"
        );
    }

    /// Fails shortly after a core's log has failed. Only a restart can recover from that.
    pub(super) fn check(&self) -> Result<(), AdminError> {
        self.monitor.failed_log().map_or(Ok(()), |(core, reason)| Err(AdminError::LogFailed { core, reason }))
    }
}

impl Drop for Admin {
    fn drop(&mut self) {
        self.monitor.log_stop();
    }
}

/// The operator did not request this port, so it must not prevent this node or a peer on the same host from starting.
fn bind_default(options: &Options, ports: &[Ports]) -> Result<TcpListener, String> {
    let port = ports.first().and_then(|own| own.clients.port().checked_add(PORT_OFFSET));
    let port = port.ok_or_else(|| format!("the client port + {PORT_OFFSET} is not a valid port"))?;
    let is_of_a_core = |first: u16| port.checked_sub(first).is_some_and(|core| core < options.node.cores);
    if options.core_port.is_some_and(is_of_a_core)
        || ports.iter().any(|node| node.clients.port() == port || is_of_a_core(node.replication))
    {
        return Err(format!("the cluster already uses port {port}"));
    }
    TcpListener::bind((Ipv4Addr::LOCALHOST, port)).map_err(|error| format!("port {port}: {error}"))
}
