//! The client ports. They outlive the node, which is attached after it has read its logs.

use super::{Port, bind};
use crate::commands::client::Store;
use crate::error::ServeError;
use crate::front::counters::Counters;
use crate::front::{Frontend, Groups};
use crate::membership::ServerMembership;
use crate::options::{OptionError, Options};
use crate::tls::Tls;
use raftyard_node::Node;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use tokio::runtime::{Builder, Handle};

/// How long `detach` waits for pending replies.
const DETACH_MAX: Duration = Duration::from_secs(1);
const DETACH_POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Serves clients on a dedicated thread and on the cores, until the process exits.
pub(crate) struct Server {
    front: Arc<Frontend>,
    /// The node's port, then those of its cores.
    ports: Vec<Arc<Port>>,
    runtime: Handle,
    listens: AtomicBool,
}

impl Server {
    /// Checks that the ports are free, and does not open them yet. `tls` is used if the options ask for it.
    pub(crate) fn start(
        address: SocketAddr,
        options: &Options,
        membership: Arc<ServerMembership>,
        tls: Option<Tls>,
    ) -> Result<Server, ServeError> {
        let front = Arc::new(Frontend::new(options, membership));
        let tls = tls.filter(|_| options.tls_clients);
        let mut ports = Vec::new();
        for (address, core) in addresses(address, options)? {
            bind(address).map_err(|error| listen_error(address, core, error))?;
            ports.push(Arc::new(Port::new(Arc::clone(&front), address, core, tls.clone())));
        }
        let runtime = Builder::new_current_thread().enable_all().build().map_err(ServeError::System)?;
        let server = Server { front, ports, runtime: runtime.handle().clone(), listens: AtomicBool::new(false) };
        let thread = std::thread::Builder::new().name("clients".to_owned());
        thread.spawn(move || runtime.block_on(std::future::pending::<()>())).map_err(ServeError::System)?;
        Ok(server)
    }

    /// Opens the ports, unless they are open.
    pub(crate) fn listen(&self) -> Result<(), ServeError> {
        if self.listens.swap(true, Ordering::Relaxed) {
            return Ok(());
        }
        let _entered = self.runtime.enter();
        for port in &self.ports {
            port.listen().map_err(|error| listen_error(port.address, port.core, error))?;
        }
        Ok(())
    }

    /// Sends requests to the groups of this node from now on.
    pub(crate) fn attach(&self, node: &Node, store: Arc<Store>) {
        self.ports.iter().for_each(|port| port.attach(node));
        self.set_store(store);
    }

    /// Replaces the store. Each connection switches to it when its requests in flight have completed.
    pub(crate) fn set_store(&self, store: Arc<Store>) {
        self.front.set_groups(Some(Arc::new(Groups::start(store, &self.runtime))));
    }

    /// Stops sending requests to the node, and blocks for up to one second until the in-flight requests have completed.
    /// Then closes the connections to the per-core ports.
    pub(crate) fn detach(&self) {
        self.front.set_groups(None);
        let (started_at, mut owed) = (Instant::now(), self.front.clients.list());
        while !owed.is_empty() && started_at.elapsed() < DETACH_MAX {
            std::thread::sleep(DETACH_POLL_INTERVAL);
            owed.retain(|client| client.busy.load(Ordering::SeqCst));
        }
        self.ports.iter().for_each(|port| port.detach());
    }

    /// Rejects settings that would turn authentication off, because a truncated or emptied file looks the same.
    pub(crate) fn check_reload(&self, options: &Options) -> Result<(), OptionError> {
        let (old, new) = (self.front.credentials(), &options.credentials);
        for (setting, old, new) in [("password", &old.client, &new.client), ("admin_password", &old.admin, &new.admin)]
        {
            if old.is_set() && !new.is_set() {
                return Err(OptionError::PasswordRemoved(setting));
            }
        }
        Ok(())
    }

    /// Uses the passwords of `options` from now on. Connections that have authenticated keep their role.
    pub(crate) fn reload(&self, options: &Options) {
        self.front.set_credentials(options.credentials.clone());
    }

    pub(crate) fn counters(&self) -> Arc<Counters> {
        Arc::clone(&self.front.counters)
    }
}

/// The address of each port, with its core.
fn addresses(node: SocketAddr, options: &Options) -> Result<Vec<(SocketAddr, Option<u16>)>, ServeError> {
    let mut addresses = vec![(node, None)];
    let Some(first) = options.core_port else { return Ok(addresses) };
    for core in 0..options.node.cores {
        let port = first.checked_add(core).filter(|port| *port != node.port()).ok_or_else(|| {
            let error =
                io::Error::other("the per-core ports must be below 65536 and must not include the node's client port");
            ServeError::CorePort { address: SocketAddr::new(node.ip(), first), error }
        })?;
        addresses.push((SocketAddr::new(node.ip(), port), Some(core)));
    }
    Ok(addresses)
}

fn listen_error(address: SocketAddr, core: Option<u16>, error: io::Error) -> ServeError {
    if core.is_some() { ServeError::CorePort { address, error } } else { ServeError::Listen { address, error } }
}
