//! Connects an operator command to a cluster, follows redirects, and retries on other nodes.

use super::OperatorError;
use crate::address::client_address;
use crate::credentials::{Credentials, Password, Passwords};
use crate::membership::client::{Access, Client, Trust};
use crate::membership::previous_release;
use crate::membership::protocol::{ClusterStatus, Failure, NodeStatus, Request};
use futures_lite::future::or;
use raftyard_beacon::Address;
use raftyard_terminal::{password, tls};
use serde::de::DeserializeOwned;
use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;

/// How long a request is retried after a temporary failure. This is longer than an election takes.
const RETRY_MAX: Duration = Duration::from_secs(15);
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// The timeout for an ordinary request.
const ANSWER_MAX: Duration = Duration::from_secs(10);
/// The timeout for a request that places, verifies or exports groups.
const WORK_MAX: Duration = Duration::from_secs(300);
/// How often the node is probed during such a long request.
const PROBE_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Debug, clap::Args)]
pub(super) struct TargetArgs {
    /// The client address of any node. If you give several addresses, they are tried in order.
    #[arg(long, global = true, value_name = "HOST:PORT", value_delimiter = ',', value_parser = client_address)]
    #[arg(default_value = "127.0.0.1:6379")]
    target: Vec<Address>,
    /// A file that contains the cluster's password [default: the file in RAFTYARD_PASSWORD_FILE, or the value of
    /// RAFTYARD_PASSWORD].
    #[arg(long, global = true, value_name = "FILE")]
    password_file: Option<PathBuf>,
    /// A file that contains the admin password, if the cluster has one [default: the file in
    /// RAFTYARD_ADMIN_PASSWORD_FILE, or the value of RAFTYARD_ADMIN_PASSWORD].
    #[arg(long, global = true, value_name = "FILE")]
    admin_password_file: Option<PathBuf>,
    /// Connect with TLS and trust this CA certificate.
    #[arg(long, global = true, value_name = "FILE")]
    tls_ca: Option<PathBuf>,
}

pub(super) struct Target {
    client: Client,
    /// The nodes to try if the current node does not reply.
    others: VecDeque<Address>,
    /// The addresses that the operator has named.
    named: Vec<Address>,
    /// The nodes in the latest status, or `None` before the first status.
    nodes: Option<Vec<NodeStatus>>,
    access: Access,
    runtime: Runtime,
}

impl Target {
    pub(super) fn new(args: &TargetArgs) -> Result<Target, OperatorError> {
        let credentials = Credentials {
            client: passwords("password", args.password_file.as_deref())?,
            admin: passwords("admin-password", args.admin_password_file.as_deref())?,
        };
        let tls = args.tls_ca.as_deref().map(tls::client_config).transpose()?;
        // A shell may still have the client password while the cluster has none.
        let trust = if credentials.admin.is_set() { Trust::Known } else { Trust::Exempt };
        let access = Access { credentials, tls, trust };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let client = Client::new(args.target[0].clone(), access.clone());
        Ok(Target {
            client,
            others: args.target[1..].iter().cloned().collect(),
            named: args.target.clone(),
            nodes: None,
            access,
            runtime,
        })
    }

    pub(super) fn status(&mut self) -> Result<ClusterStatus, OperatorError> {
        let status: ClusterStatus = self.ask(&Request::Status)?;
        if previous_release::is_older_cluster(&status) {
            return Err(OperatorError::at(&self.client.address, &Failure::Older));
        }

        let up = status.nodes.iter().filter(|node| node.up);
        self.others = up.filter_map(|node| Some(node.address.clone()?.clients)).collect();
        self.nodes = Some(status.nodes.clone());
        // The client reconnects if it loses its connection, and another process may have the port by then.
        self.client.set_access(self.access_to(&self.client.address));
        Ok(status)
    }

    /// Sends a request to the responsible node, following redirects and trying other nodes.
    pub(super) fn ask<T: DeserializeOwned>(&mut self, request: &Request) -> Result<T, OperatorError> {
        let (mut started_at, mut untried) = (Instant::now(), self.others.clone());
        let (mut pause, mut has_lost_node) = (Duration::ZERO, false);
        loop {
            let failure = match self.ask_once(request) {
                Ok(answer) => return Ok(answer),
                Err(failure) => failure,
            };
            let next = match &failure {
                Failure::Unreachable(_) | Failure::Older => {
                    // Waiting for the failed node may have used up the time that the other nodes need to take over.
                    if !std::mem::replace(&mut has_lost_node, true) {
                        started_at = Instant::now();
                    }
                    untried.make_contiguous().sort_by_key(|other| *other == self.client.address);
                    untried.pop_front()
                }
                Failure::Redirect(address) if started_at.elapsed() < RETRY_MAX => {
                    untried.push_back(self.client.address.clone());
                    Some(address.clone())
                }
                Failure::Later(_) if started_at.elapsed() < RETRY_MAX => Some(self.client.address.clone()),
                Failure::Refused(why) | Failure::Later(why) => return Err(OperatorError::Refused(why.clone())),
                Failure::Redirect(_) => None,
            };
            self.switch_to(&next.ok_or_else(|| OperatorError::at(&self.client.address, &failure))?);
            std::thread::sleep(std::mem::replace(&mut pause, RETRY_PAUSE));
        }
    }

    /// Sends a request to the given node only.
    pub(super) fn ask_node<T: DeserializeOwned>(
        &mut self,
        node: &Address,
        request: &Request,
    ) -> Result<T, OperatorError> {
        self.switch_to(node);
        let started_at = Instant::now();
        loop {
            match self.ask_once(request) {
                Err(Failure::Later(_)) if started_at.elapsed() < RETRY_MAX => std::thread::sleep(RETRY_PAUSE),
                answer => return answer.map_err(|failure| OperatorError::at(node, &failure)),
            }
        }
    }

    /// Sends a request to the node that replied last.
    pub(super) fn ask_for_bytes(&mut self, request: &Request) -> Result<Vec<u8>, OperatorError> {
        let answer = self.runtime.block_on(self.client.ask_for_bytes(request, ANSWER_MAX));
        answer.map_err(|failure| OperatorError::at(&self.client.address, &failure))
    }

    fn ask_once<T: DeserializeOwned>(&mut self, request: &Request) -> Result<T, Failure> {
        if !matches!(
            request,
            Request::ExportGroup { .. }
                | Request::Verify { .. }
                | Request::Change(_)
                | Request::ForcedChange(_)
                | Request::Preview(_)
        ) {
            return self.runtime.block_on(self.client.ask(request, ANSWER_MAX));
        }
        let probe = self.client_of(&self.client.address);
        self.runtime
            .block_on(or(self.client.ask(request, WORK_MAX), async { Err(wait_until_unreachable(probe).await) }))
    }

    fn switch_to(&mut self, address: &Address) {
        if *address != self.client.address {
            self.client = self.client_of(address);
        }
    }

    fn client_of(&self, address: &Address) -> Client {
        Client::new(address.clone(), self.access_to(address))
    }

    fn access_to(&self, address: &Address) -> Access {
        let is_there = |node: &&NodeStatus| node.address.as_ref().is_some_and(|ports| ports.clients == *address);
        let nodes: Vec<_> = self.nodes.iter().flatten().filter(is_there).collect();
        let reporting = nodes.iter().find(|node| node.epoch.is_some() && !node.starting);
        // A node redirects only to an address from which it has received a report. Any process may be listening at the
        // address of a member that does not report, and that address may come from the beacon.
        let trust = match reporting {
            None if !nodes.is_empty() && self.named.contains(address) => Trust::Known,
            None if !nodes.is_empty() => Trust::Unverified,
            _ => self.access.trust,
        };
        Access { trust, ..self.access.clone() }
    }
}

/// A variable in quotes yields two passwords, and the login succeeds if the cluster has either of them.
fn passwords(setting: &str, file: Option<&Path>) -> Result<Passwords, OperatorError> {
    let login = password::for_login(setting, file).map_err(OperatorError::Usage)?;
    let mut texts = login.iter().flat_map(|login| login.quoted.iter().chain([&login.password]));
    let mut next = || Password::new(texts.next()?);
    Ok(Passwords { current: next(), alternate: next() })
}

/// Returns when a node stops replying. A node that has lost its power or its network does not close its connections.
async fn wait_until_unreachable(mut node: Client) -> Failure {
    loop {
        tokio::time::sleep(PROBE_INTERVAL).await;
        let answer = node.ask_for_bytes(&Request::Report { from: None, known: None }, ANSWER_MAX).await;
        if let Err(failure @ Failure::Unreachable(_)) = answer {
            return failure;
        }
    }
}
