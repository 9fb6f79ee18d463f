//! Calls to the other members. Each member has one connection, each call has a deadline, and the calls in flight are limited.

use super::config::{BeaconConfig, ServiceName};
use super::configuration::{Stamp, Term};
use super::mailbox::{Input, MemberAnswer};
use super::member::{Address, MemberId};
use super::tls::Tls;
use super::wire::raft::{HBeat, ReqVote};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Semaphore, mpsc};
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::{Channel, Endpoint, Error};
use tonic::{Request, Status, client::Grpc};
use tonic_prost::ProstCodec;

const LOG_TARGET: &str = "raftyard::beacon::peers";

/// Maximum number of calls in flight to one member. Further calls are dropped, because the next heartbeat repeats the state.
const CALLS_MAX: usize = 4;

/// A connection with calls in flight is pinged after this much silence, and closed after the same time again. The member may
/// have moved, and reconnecting resolves its name again. TCP would take about fifteen minutes to detect the failure.
const SILENCE_MAX: Duration = Duration::from_secs(2);

/// The connections to the other members.
#[derive(Debug)]
pub(super) struct Peers {
    links: BTreeMap<MemberId, Link>,
    mailbox: mpsc::Sender<Input>,
    /// A call is abandoned after this time. The protocol sends it again.
    call_timeout: Duration,
    heartbeat: PathAndQuery,
    vote: PathAndQuery,
}

#[derive(Debug)]
struct Link {
    address: Address,
    channel: Channel,
    calls: Arc<Semaphore>,
}

impl Peers {
    /// Must be called inside the runtime that will run the calls. Connections are established on first use.
    pub(super) fn new(config: &BeaconConfig, tls: Option<&Tls>, mailbox: mpsc::Sender<Input>) -> Result<Peers, Error> {
        let call_timeout = config.election_timeout_min / 2;
        let link = |address: &Address| {
            let channel = endpoint(address, tls, call_timeout)?.connect_lazy();
            Ok(Link { address: address.clone(), channel, calls: Arc::new(Semaphore::new(CALLS_MAX)) })
        };
        let links = config.others().map(|(id, address)| Ok((id.clone(), link(address)?)));
        let (heartbeat, vote) = match config.service {
            ServiceName::Raft => ("/raft.Raft/heartbeat", "/raft.Raft/requestVote"),
            ServiceName::Rafts => ("/rafts.Raft/heartbeat", "/rafts.Raft/requestVote"),
        };
        Ok(Peers {
            links: links.collect::<Result<_, Error>>()?,
            mailbox,
            call_timeout,
            heartbeat: PathAndQuery::from_static(heartbeat),
            vote: PathAndQuery::from_static(vote),
        })
    }

    /// Uses a new certificate for future calls. Calls in flight finish on their old connections.
    pub(super) fn renew(&mut self, tls: &Tls) {
        for link in self.links.values_mut() {
            match endpoint(&link.address, Some(tls), self.call_timeout) {
                Ok(endpoint) => link.channel = endpoint.connect_lazy(),
                Err(error) => {
                    tracing::warn!(
                        target: LOG_TARGET,
                        member = %link.address,
                        "cannot use the new certificate for connections to this peer, so the previous certificate \
                         stays in use: {error}"
                    )
                }
            }
        }
    }

    /// Sends a heartbeat. Any response is delivered to the mailbox.
    pub(super) fn heartbeat(&self, to: &MemberId, beat: HBeat) {
        // A probe has a negative term, and therefore no stamp.
        let sent = Stamp::new(beat.term, beat.version);
        self.call(to, self.heartbeat.clone(), beat, move |answer| match sent {
            Some(sent) => MemberAnswer::Heartbeat(sent, answer),
            None => MemberAnswer::Probe(answer),
        });
    }

    /// Requests a vote. Any response is delivered to the mailbox.
    pub(super) fn vote(&self, to: &MemberId, request: ReqVote) {
        let asked = Term::new(request.term).expect("a candidate's own term");
        self.call(to, self.vote.clone(), request, move |answer| MemberAnswer::Vote(asked, answer));
    }

    fn call<Q, A>(
        &self,
        to: &MemberId,
        path: PathAndQuery,
        question: Q,
        wrap: impl FnOnce(A) -> MemberAnswer + Send + 'static,
    ) where
        Q: prost::Message + Send + Sync + 'static,
        A: prost::Message + Default + Send + Sync + 'static,
    {
        let link = &self.links[to];
        let Ok(permit) = Arc::clone(&link.calls).try_acquire_owned() else { return };
        let (channel, mailbox, timeout, to) =
            (link.channel.clone(), self.mailbox.clone(), self.call_timeout, to.clone());
        tokio::spawn(async move {
            let answered = tokio::time::timeout(timeout, unary(channel, path, question)).await;
            drop(permit);
            match answered {
                // The beacon may have stopped in the meantime.
                Ok(Ok(answer)) => drop(mailbox.send(Input::Answered(to, wrap(answer))).await),
                Ok(Err(status)) => tracing::debug!(target: LOG_TARGET, member = %to, %status, "a call failed"),
                Err(_) => tracing::debug!(target: LOG_TARGET, member = %to, "a call timed out"),
            }
        });
    }
}

async fn unary<Q, A>(channel: Channel, path: PathAndQuery, question: Q) -> Result<A, Status>
where
    Q: prost::Message + Send + Sync + 'static,
    A: prost::Message + Default + Send + Sync + 'static,
{
    let mut client = Grpc::new(channel);
    client.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
    let codec = ProstCodec::<Q, A>::default();
    Ok(client.unary(Request::new(question), path, codec).await?.into_inner())
}

/// Builds the endpoint settings for connecting to a member.
pub(super) fn endpoint(address: &Address, tls: Option<&Tls>, connect_timeout: Duration) -> Result<Endpoint, Error> {
    let scheme = if tls.is_some() { "https" } else { "http" };
    let endpoint = Endpoint::from_shared(format!("{scheme}://{address}"))?
        .connect_timeout(connect_timeout)
        .http2_keep_alive_interval(SILENCE_MAX)
        .keep_alive_timeout(SILENCE_MAX)
        .tcp_nodelay(true);
    match tls {
        Some(tls) => endpoint.tls_config(tls.client(address)),
        None => Ok(endpoint),
    }
}
