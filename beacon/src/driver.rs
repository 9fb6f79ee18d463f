//! Runs the protocol with real I/O, on one thread with one runtime that waits for requests and timers.
//!
//! The same thread writes to the disk. Blocking is acceptable, because no message may be sent before the write completes, and
//! configurations change rarely.

use super::config::BeaconConfig;
use super::configuration::{Configuration, Stamp};
use super::history::History;
use super::mailbox::{Input, MemberAnswer, PublishError, Publisher, ReplaceError};
use super::member::{Address, MemberId};
use super::peers::Peers;
use super::protocol::{Guarded, MemberProblem, NotPublished, Output, Protocol, PublishId, Rejection, Role};
use super::renewal::{self, Renewals};
use super::status::BeaconStatus;
use super::store::{Disk, StoreError};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::{broadcast, mpsc, watch};
use tokio::time::Instant;

const LOG_TARGET: &str = "raftyard::beacon::driver";

/// Minimum interval between two warnings about the same kind of rejection.
const REJECTION_LOG_INTERVAL: Duration = Duration::from_secs(30);

/// The protocol and the I/O that it drives.
#[derive(Debug)]
pub(super) struct Driver {
    pub(super) member: Guarded<Disk>,
    /// The origin of the protocol's clock.
    pub(super) started_at: Instant,
    pub(super) addresses: BTreeMap<MemberId, Address>,
    pub(super) peers: Peers,
    pub(super) renewals: Renewals,
    pub(super) input: mpsc::Receiver<Input>,
    pub(super) status: watch::Sender<BeaconStatus>,
    pub(super) taken: broadcast::Sender<Configuration>,
    pub(super) history: History,
    pub(super) publishes: Publishes,
    pub(super) logged_at: BTreeMap<Rejection, Instant>,
    /// The most recently logged problem.
    pub(super) trouble: Option<MemberProblem>,
}

/// The callers that wait for the result of a publication.
#[derive(Debug, Default)]
pub(super) struct Publishes {
    last: u64,
    waiting: BTreeMap<PublishId, Publisher>,
}

impl Driver {
    /// Runs until `stop` resolves.
    ///
    /// # Errors
    /// The disk failed. The member's latest state may not be durable, so it must not send any more messages.
    pub(super) async fn run(mut self, stop: tokio::sync::oneshot::Receiver<()>) -> Result<(), StoreError> {
        let result = self.serve(stop).await;
        // A stopped member must not report that it is the leader.
        self.status.send_modify(|status| {
            status.role = Role::Follower;
            status.leader = None;
            status.leader_url = None;
        });
        result
    }

    async fn serve(&mut self, mut stop: tokio::sync::oneshot::Receiver<()>) -> Result<(), StoreError> {
        loop {
            let deadline = self.started_at + self.member.protocol().next_deadline();
            tokio::select! {
                // This also fires when the beacon's handle is dropped.
                _ = &mut stop => return Ok(()),
                () = tokio::time::sleep_until(deadline) => self.turn(Protocol::handle_time)?,
                tls = renewal::next(&mut self.renewals) => self.peers.renew(&tls),
                input = self.input.recv() => match input {
                    Some(input) => self.handle(input)?,
                    None => return Ok(()),
                },
            }
        }
    }

    fn handle(&mut self, input: Input) -> Result<(), StoreError> {
        match input {
            // Send errors are ignored, because the caller may have gone away.
            Input::Heartbeat(beat, reply) => {
                let _ = reply.send(self.turn(|protocol, now| protocol.handle_heartbeat(now, &beat))?);
            }
            Input::Vote(request, reply) => {
                let _ = reply.send(self.turn(|protocol, now| protocol.handle_vote(now, &request))?);
            }
            Input::Publish(bytes, publisher) => {
                self.publishes.last += 1;
                let id = PublishId(self.publishes.last);
                let replaces = if let Publisher::Of(stamp, _) = &publisher { Some(*stamp) } else { None };
                self.publishes.waiting.insert(id, publisher);
                self.turn(|protocol, now| protocol.handle_publish(now, id, replaces, bytes))?;
            }
            Input::Answered(from, answer) => self.turn(|protocol, now| match answer {
                MemberAnswer::Probe(answer) => protocol.handle_probe_answer(now, &from, &answer),
                MemberAnswer::Heartbeat(sent, answer) => protocol.handle_heartbeat_answer(now, &from, sent, &answer),
                MemberAnswer::Vote(asked, answer) => protocol.handle_vote_answer(now, &from, asked, &answer),
            })?,
        }
        Ok(())
    }

    /// Passes an input to the protocol, persists its state, and only then executes its outputs.
    fn turn<T>(&mut self, handle: impl FnOnce(&mut Protocol, Duration) -> T) -> Result<T, StoreError> {
        let now = self.started_at.elapsed();
        let (answer, outputs) = self.member.turn(|protocol| handle(protocol, now))?;
        for output in &outputs {
            if let Output::Taken(configuration) = output {
                self.history.add(configuration.clone());
            }
        }
        // Update and log the status before sending any message, so that the members' logs show every leader.
        self.publish_status();
        for output in outputs {
            self.execute(output);
        }
        Ok(answer)
    }

    fn execute(&mut self, output: Output) {
        match output {
            Output::Heartbeat(to, beat) => self.peers.heartbeat(&to, beat),
            Output::Vote(to, request) => self.peers.vote(&to, request),
            Output::Taken(configuration) => {
                let Configuration { stamp, bytes } = &configuration;
                tracing::info!(
                    target: LOG_TARGET,
                    term = %stamp.term, version = %stamp.version, bytes = bytes.len(), "accepted a new configuration"
                );
                // There may be no subscribers.
                let _ = self.taken.send(configuration);
            }
            Output::Published(id, result) => self.answer_publisher(id, result),
            Output::Problem(trouble) if self.trouble.as_ref() != Some(&trouble) => {
                tracing::warn!(target: LOG_TARGET, "{trouble}");
                self.trouble = Some(trouble);
            }
            Output::Problem(_) => {}
            Output::Refused(rejection, sender) => self.log_rejection(rejection, &sender),
        }
    }

    fn answer_publisher(&mut self, id: PublishId, result: Result<Stamp, NotPublished>) {
        let publisher = self.publishes.waiting.remove(&id).expect("a publication has one result");
        let result = result.map_err(|why| self.publish_error(why));
        // Send errors are ignored, because the caller may have gone away.
        match publisher {
            Publisher::Of(_, reply) => drop(reply.send(result)),
            Publisher::Any(reply) => drop(reply.send(result.map_err(|error| match error {
                ReplaceError::Publish(error) => error,
                _ => unreachable!("it replaces anything"),
            }))),
        }
    }

    fn publish_error(&self, why: NotPublished) -> ReplaceError {
        ReplaceError::Publish(match why {
            NotPublished::Outdated(current) => return ReplaceError::Outdated { current },
            NotPublished::NotLeader(leader) => PublishError::NotLeader { leader_url: self.url(leader.as_ref()) },
            NotPublished::Empty => PublishError::Empty,
            NotPublished::TooLarge { bytes, max } => PublishError::TooLarge { bytes, max },
            NotPublished::Overloaded => PublishError::Overloaded,
            NotPublished::Exhausted => PublishError::Exhausted,
            NotPublished::Unknown(stamp) => PublishError::Unknown { stamp },
        })
    }

    fn url(&self, member: Option<&MemberId>) -> Option<String> {
        Some(self.addresses[member?].to_string())
    }

    fn log_rejection(&mut self, rejection: Rejection, sender: &str) {
        let now = Instant::now();
        if self.logged_at.get(&rejection).is_none_or(|last| now.duration_since(*last) >= REJECTION_LOG_INTERVAL) {
            self.logged_at.insert(rejection, now);
            tracing::warn!(target: LOG_TARGET, who = ?sender, "rejected a message: {}", rejection.explanation());
        }
    }

    fn publish_status(&mut self) {
        let new = build_status(self.member.protocol(), &self.addresses);
        self.status.send_if_modified(|old| {
            if new.role == Role::Leader && (old.role, old.term) != (new.role, new.term) {
                tracing::info!(target: LOG_TARGET, term = %new.term, "became the leader");
            } else if (&old.leader, old.term) != (&new.leader, new.term) {
                let leader = new.leader.as_ref().map_or("nobody", MemberId::as_str);
                tracing::info!(target: LOG_TARGET, term = %new.term, leader, "the leader or term changed");
            }
            let is_new = *old != new;
            *old = new;
            is_new
        });
    }
}

/// Builds the public status from the protocol's state.
pub(super) fn build_status(protocol: &Protocol, addresses: &BTreeMap<MemberId, Address>) -> BeaconStatus {
    let leader = protocol.leader().cloned();
    BeaconStatus {
        id: protocol.id().clone(),
        role: protocol.role(),
        term: protocol.durable().term,
        leader_url: leader.as_ref().map(|leader| addresses[leader].to_string()),
        leader,
        configuration: protocol.durable().configuration.clone(),
        trouble: protocol.trouble(),
        refused: protocol.refusals().iter().map(|(rejection, times)| (rejection.to_string(), *times)).collect(),
    }
}

/// Returns the addresses of all members, including this member.
pub(super) fn addresses(config: &BeaconConfig) -> BTreeMap<MemberId, Address> {
    let others = config.others().map(|(id, address)| (id.clone(), address.clone()));
    others.chain([(config.id.clone(), config.address.clone())]).collect()
}
