//! The leader's logic: it sends its configuration to all members, tracks which members have it, and publishes new
//! configurations.

use super::{Output, Protocol, Rejection, State};
use crate::configuration::{Configuration, Stamp, Version};
use crate::member::MemberId;
use crate::wire::raft::{HBeat, HBeatReturn};
use bytes::Bytes;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// Identifies a publication between the protocol and its driver.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct PublishId(pub(crate) u64);

/// The reason why a publication failed. Except after `Unknown`, the configuration was not published and never will be.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum NotPublished {
    /// This member is not the leader. Contains the leader, if known.
    NotLeader(Option<MemberId>),
    /// Empty bytes are reserved for "no configuration".
    Empty,
    /// The configuration exceeds `configuration_bytes_max`.
    TooLarge { bytes: usize, max: usize },
    /// The queue is full, or the publication timed out in the queue.
    Overloaded,
    /// There is no next version.
    Exhausted,
    /// The current configuration has this stamp instead of the expected stamp.
    Outdated(Stamp),
    /// This member accepted the configuration, but a majority did not confirm it in time. It may be overwritten, or may still
    /// take effect.
    Unknown(Stamp),
}

/// State that only a leader has.
#[derive(Debug)]
pub(super) struct Leading {
    beat_at: Duration,
    others: BTreeMap<MemberId, Progress>,
    /// The publication that is waiting for a majority. Only one is in flight, so that a majority stores each confirmed
    /// configuration before the next replaces it.
    current: Option<PendingPublish>,
    waiting: VecDeque<WaitingPublish>,
}

#[derive(Debug)]
struct Progress {
    last_contact: Duration,
    /// The newest stamp that the member has stored durably.
    taken: Stamp,
}

#[derive(Debug)]
struct PendingPublish {
    id: PublishId,
    stamp: Stamp,
    give_up_at: Duration,
}

#[derive(Debug)]
struct WaitingPublish {
    id: PublishId,
    /// The stamp that must be current when this publication starts. `None` if the publication is unconditional.
    replaces: Option<Stamp>,
    bytes: Bytes,
    give_up_at: Duration,
}

impl Leading {
    pub(super) fn next_deadline(&self) -> Duration {
        self.beat_at
    }
}

impl Protocol {
    /// Becomes the leader after a majority has voted for this member.
    pub(super) fn lead(&mut self, now: Duration) {
        let term = self.durable.term;
        assert!(self.durable.leader.is_none(), "a term has one leader");
        self.durable.leader = Some(self.settings.id.clone());
        self.leader = Some(self.settings.id.clone());
        let progress = || Progress { last_contact: now, taken: Stamp::default() };
        let others = self.settings.others.iter().map(|other| (other.clone(), progress())).collect();
        self.state = State::Leading(Leading { beat_at: now, others, current: None, waiting: VecDeque::new() });
        // Restamp the configuration with this term before announcing the leadership. Otherwise an earlier leader's publication
        // could lose against an older configuration that another member holds.
        let Configuration { stamp, bytes } = self.durable.configuration.clone();
        // Keep the version, unless a leader of another implementation has used up more than half of the range. Resetting it is
        // safe, because the higher term already makes the stamp newer.
        let version = if stamp.version.get() > Version::MAX.get() / 2 { Version::default() } else { stamp.version };
        self.take(Configuration { stamp: Stamp { term, version }, bytes });
        self.broadcast_heartbeat(now);
    }

    /// Handles the leader's timers. Steps down if a majority has not responded within the minimum election timeout.
    pub(super) fn handle_leader_timers(&mut self, now: Duration) {
        let State::Leading(leading) = &mut self.state else { return };
        let silence_max = self.settings.election_timeout_min;
        let last_contact = leading.others.values().filter(|other| now < other.last_contact + silence_max).count();
        if last_contact + 1 < self.settings.majority() {
            return self.follow(now, None);
        }
        if let Some(late) = leading.current.take_if(|current| now >= current.give_up_at) {
            self.outputs.push(Output::Published(late.id, Err(NotPublished::Unknown(late.stamp))));
        }
        while let Some(late) = leading.waiting.pop_front_if(|waiting| now >= waiting.give_up_at) {
            self.outputs.push(Output::Published(late.id, Err(NotPublished::Overloaded)));
        }
        if now >= leading.beat_at {
            self.broadcast_heartbeat(now);
        }
        self.publish_next(now);
    }

    /// Sends the configuration to all other members. This message is also the heartbeat.
    fn broadcast_heartbeat(&mut self, now: Duration) {
        let State::Leading(leading) = &mut self.state else { return };
        leading.beat_at = now + self.settings.heartbeat_interval;
        let Configuration { stamp, bytes } = &self.durable.configuration;
        assert_eq!(stamp.term, self.durable.term, "a leader's configuration is of its term");
        let beat = HBeat {
            term: stamp.term.get(),
            leader_id: self.settings.id.to_string(),
            version: stamp.version.get(),
            config: bytes.clone(),
            store: self.durable.store.to_wire(),
        };
        for other in &self.settings.others {
            self.outputs.push(Output::Heartbeat(other.clone(), beat.clone()));
        }
    }

    /// Handles the response to a heartbeat that carried the stamp `sent`.
    pub(crate) fn handle_heartbeat_answer(
        &mut self,
        now: Duration,
        from: &MemberId,
        sent: Stamp,
        answer: &HBeatReturn,
    ) {
        if !self.is_current_response(now, from, answer.store, answer.term) {
            return;
        }
        let State::Leading(leading) = &mut self.state else { return };
        let progress = leading.others.get_mut(from).expect("only members are asked");
        progress.last_contact = now;
        if answer.success {
            // A response to a heartbeat from an earlier term cannot confirm a current publication, because its stamp is lower.
            progress.taken = progress.taken.max(sent);
            self.confirm(now);
        } else {
            // Only count the rejection. A leader steps down for a higher term, not for a rejection.
            self.reject(Rejection::HeartbeatRejected, from.as_str());
        }
    }

    /// Queues a publication, whose result is reported by an [`Output::Published`]. With `replaces`, it succeeds only if that
    /// stamp is current when it leaves the queue, so it cannot overwrite a change that the caller has not read.
    pub(crate) fn handle_publish(&mut self, now: Duration, id: PublishId, replaces: Option<Stamp>, bytes: Bytes) {
        let max = self.settings.configuration_bytes_max;
        let refused = match &self.state {
            _ if bytes.is_empty() => Some(NotPublished::Empty),
            _ if bytes.len() > max => Some(NotPublished::TooLarge { bytes: bytes.len(), max }),
            State::Leading(leading) if leading.waiting.len() < self.settings.publishes_max => None,
            State::Leading(_) => Some(NotPublished::Overloaded),
            _ => Some(NotPublished::NotLeader(self.leader.clone())),
        };
        if let Some(why) = refused {
            return self.outputs.push(Output::Published(id, Err(why)));
        }
        if let State::Leading(leading) = &mut self.state {
            let give_up_at = now + self.settings.publish_timeout;
            leading.waiting.push_back(WaitingPublish { id, replaces, bytes, give_up_at });
        }
        self.publish_next(now);
    }

    fn publish_next(&mut self, now: Duration) {
        let State::Leading(leading) = &mut self.state else { return };
        if leading.current.is_some() {
            return;
        }
        let last = self.durable.configuration.stamp;
        while let Some(WaitingPublish { id, replaces, bytes, give_up_at }) = leading.waiting.pop_front() {
            let refused = match last.version.next() {
                _ if replaces.is_some_and(|replaces| replaces != last) => NotPublished::Outdated(last),
                None => NotPublished::Exhausted,
                Some(version) => {
                    let stamp = Stamp { version, ..last };
                    leading.current = Some(PendingPublish { id, stamp, give_up_at });
                    self.take(Configuration { stamp, bytes });
                    self.broadcast_heartbeat(now);
                    return self.confirm(now);
                }
            };
            self.outputs.push(Output::Published(id, Err(refused)));
        }
    }

    /// Completes the current publication if a majority has it. The leader's own copy counts, because it is persisted before any
    /// output is released.
    fn confirm(&mut self, now: Duration) {
        let State::Leading(leading) = &mut self.state else { return };
        let Some(current) = &leading.current else { return };
        let have = leading.others.values().filter(|other| other.taken >= current.stamp).count();
        if have + 1 >= self.settings.majority() {
            self.outputs.push(Output::Published(current.id, Ok(current.stamp)));
            leading.current = None;
            self.publish_next(now);
        }
    }

    /// Fails the pending publications of a member that is no longer the leader.
    pub(super) fn abandon_publishes(&mut self, leading: Leading) {
        if let Some(current) = leading.current {
            self.outputs.push(Output::Published(current.id, Err(NotPublished::Unknown(current.stamp))));
        }
        for waiting in leading.waiting {
            let elsewhere = NotPublished::NotLeader(self.leader.clone());
            self.outputs.push(Output::Published(waiting.id, Err(elsewhere)));
        }
    }
}
