//! Calls to the other members: one connection each, a deadline on every call, and a limit on calls that wait.

use super::config::{BeaconConfig, ServiceName};
use super::configuration::{Stamp, Term};
use super::mailbox::{Mail, MemberAnswer};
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

/// Calls to one member that may wait for an answer. What comes on top is dropped: the next heartbeat says it again.
const CALLS_MAX: usize = 4;

/// A connection on which calls wait and nothing comes for so long is tried, and given up after as long again: the member
/// may be elsewhere by now, and its name be looked up anew. TCP alone would take a quarter of an hour.
const SILENCE_MAX: Duration = Duration::from_secs(2);

/// The other members, as this one calls them.
#[derive(Debug)]
pub(super) struct Peers {
    links: BTreeMap<MemberId, Link>,
    mailbox: mpsc::Sender<Mail>,
    /// A member that doesn't answer for so long is as good as gone; the protocol asks again.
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
    /// To be called on the runtime that the calls are to run on. Connects to nobody yet.
    pub(super) fn new(config: &BeaconConfig, tls: Option<&Tls>, mailbox: mpsc::Sender<Mail>) -> Result<Peers, Error> {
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

    /// Shows the others another certificate from now on. What is under way ends as it began.
    pub(super) fn renew(&mut self, tls: &Tls) {
        for link in self.links.values_mut() {
            match endpoint(&link.address, Some(tls), self.call_timeout) {
                Ok(endpoint) => link.channel = endpoint.connect_lazy(),
                Err(error) => {
                    tracing::warn!(
                        member = %link.address,
                        "cannot use the new certificate for connections to this peer, so the previous certificate \
                         stays in use: {error}"
                    )
                }
            }
        }
    }

    /// Sends a heartbeat. Its answer, if one comes, goes to the mailbox.
    pub(super) fn heartbeat(&self, to: &MemberId, beat: HBeat) {
        // A question has a negative term, and no stamp.
        let sent = Stamp::new(beat.term, beat.version);
        self.call(to, self.heartbeat.clone(), beat, move |answer| match sent {
            Some(sent) => MemberAnswer::Heartbeat(sent, answer),
            None => MemberAnswer::Question(answer),
        });
    }

    /// Asks for a vote. The answer, if one comes, goes to the mailbox.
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
                // The beacon may be gone by now.
                Ok(Ok(answer)) => drop(mailbox.send(Mail::Answered(to, wrap(answer))).await),
                Ok(Err(status)) => tracing::debug!(member = %to, %status, "a call failed"),
                Err(_) => tracing::debug!(member = %to, "a call timed out"),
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

/// How any member is dialled.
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
