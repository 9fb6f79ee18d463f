//! The in-process cluster as a backend of the load. It checks that no read is stale.

use super::cluster::{Cluster, ClusterError};
use super::load::{Answer, Backend, Retry};
use super::options::BenchArgs;
#[cfg(feature = "cluster")]
use super::partitions::{Routes, index_of};
use super::slots::Slots;
#[cfg(feature = "cluster")]
use raftyard_cluster::{Operation, RequestError};
use raftyard_node::entries::LogIndex;
use raftyard_node::errors::{Limit, NotProposed, ProposeError, ReadError, Unknown};
use raftyard_node::requests::{Propose, Read};
use raftyard_node::{Bytes, GroupId, ReadMode};
use raftyard_terminal::interrupt::Interrupt;
use raftyard_terminal::progress::Progress;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

/// Sends requests through the handles of the groups, or through a `Cluster`. Only the thread that created it may use it.
pub(super) struct Local<'a> {
    cluster: &'a Cluster,
    #[cfg(feature = "cluster")]
    path: super::options::PathArg,
    /// Present only if the groups are partitions.
    #[cfg(feature = "cluster")]
    routes: Option<Routes>,
    nodes: u16,
    slots: Slots<Request>,
    read_mode: ReadMode,
    /// None in a load without reads.
    check: Option<ReadCheck>,
}

enum Request {
    Write(Propose),
    Read(Read),
    #[cfg(feature = "cluster")]
    Routed(Operation<Result<Bytes, RequestError>>),
}

/// Checks that a read is at least as new as every reply that its group returned before the read started.
struct ReadCheck {
    /// The highest index in any reply, by group.
    newest: Vec<LogIndex>,
    /// By slot: the group, and its `newest` at the time of the request.
    expected: Vec<(usize, LogIndex)>,
    stale: u64,
}

impl Local<'_> {
    pub(super) fn new<'a>(args: &BenchArgs, cluster: &'a Cluster) -> Local<'a> {
        let slots = args.concurrency as usize;
        let check = (args.reads > 0).then(|| ReadCheck::new(args.groups as usize, slots));

        Local {
            cluster,
            #[cfg(feature = "cluster")]
            path: args.path,
            #[cfg(feature = "cluster")]
            routes: None,
            nodes: args.nodes,
            slots: Slots::new(slots),
            read_mode: args.read_mode.into(),
            check,
        }
    }

    /// Waits until all groups exist and can serve, and returns the zero-based node of each leader.
    pub(super) fn prepare(&mut self, progress: &mut Progress, interrupt: &Interrupt) -> Result<Vec<u16>, ClusterError> {
        #[cfg(feature = "cluster")]
        if self.path.has_partitions() {
            let status = self.cluster.wait_for_partitions(progress, interrupt)?;
            let routes = self.routes.insert(Routes::new(self.path, &status));
            return Ok(routes.leaders());
        }

        self.cluster.create_groups(progress, interrupt)?;
        self.cluster.wait_for_leaders(progress, interrupt)
    }

    /// None in a load without reads.
    pub(super) fn stale_reads(&self) -> Option<u64> {
        self.check.as_ref().map(|check| check.stale)
    }
}

impl Backend for Local<'_> {
    fn nodes(&self) -> u16 {
        self.nodes
    }

    fn submit(&mut self, slot: usize, node: u16, group: u32, value: Option<Vec<u8>>) {
        if let Some(check) = &mut self.check {
            check.start(slot, group as usize);
        }
        let reader = |leader: u16| (leader + u16::from(self.read_mode == ReadMode::Follower)) % self.nodes;

        #[cfg(feature = "cluster")]
        if let Some(routes) = &mut self.routes {
            let (key, node) = routes.next(group, |node, key| self.cluster.partitions(node).leader_of(key));
            let operation = match value {
                Some(value) => self.cluster.partitions(node).propose(key, value),
                None if routes.forwards() => self.cluster.partitions(node).read(key, Bytes::new()),
                None => self.cluster.partitions(reader(node)).read(key, Bytes::new()),
            };
            return self.slots.put(slot, Request::Routed(operation));
        }

        let request = match value {
            Some(value) => Request::Write(self.cluster.handle(node, group).propose(value)),
            None => Request::Read(self.cluster.handle(reader(node), group).read(self.read_mode, Bytes::new())),
        };
        self.slots.put(slot, request);
    }

    fn poll_reply(&mut self) -> Option<(usize, Answer)> {
        let (slot, answer) = self.slots.poll_completed()?;
        if let (Some(check), Answer::Done(index)) = (&mut self.check, answer) {
            check.end(slot, index);
        }
        Some((slot, answer))
    }

    fn wait(&mut self, at_most: Duration) {
        if !at_most.is_zero() {
            self.slots.sleep(at_most);
        }
    }

    fn group_id(&self, group: u32) -> GroupId {
        #[cfg(feature = "cluster")]
        if let Some(routes) = &self.routes {
            return routes.group(group);
        }

        GroupId(u64::from(group) + 1)
    }
}

impl ReadCheck {
    fn new(groups: usize, slots: usize) -> ReadCheck {
        ReadCheck { newest: vec![LogIndex(0); groups], expected: vec![(0, LogIndex(0)); slots], stale: 0 }
    }

    fn start(&mut self, slot: usize, group: usize) {
        self.expected[slot] = (group, self.newest[group]);
    }

    fn end(&mut self, slot: usize, index: LogIndex) {
        let (group, expected) = self.expected[slot];
        self.stale += u64::from(index < expected);
        self.newest[group] = self.newest[group].max(index);
    }
}

impl Future for Request {
    type Output = Answer;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Answer> {
        match self.get_mut() {
            Request::Write(write) => Pin::new(write).poll(context).map(|result| match result {
                Ok(applied) => Answer::Done(applied.index),
                Err(ProposeError::Unknown(why)) => Answer::Unknown(unknown_name(why)),
                Err(ProposeError::NotProposed(why)) => refused(why),
            }),
            Request::Read(read) => {
                Pin::new(read).poll(context).map(|result| result.map_or_else(read_refused, |it| Answer::Done(it.index)))
            }
            #[cfg(feature = "cluster")]
            Request::Routed(operation) => Pin::new(operation).poll(context).map(|result| match result {
                Ok(response) => Answer::Done(index_of(&response)),
                Err(RequestError::Unavailable(_)) => Answer::Refused("unavailable", Retry::Later),
                Err(RequestError::Failed(_)) => Answer::Refused("failed", Retry::Later),
                Err(_) => Answer::Unknown("unknown_outcome"),
            }),
        }
    }
}

fn refused(why: NotProposed) -> Answer {
    let retry = match why {
        NotProposed::NotLeader { leader: Some(leader) } => Retry::Leader((leader.0 - 1) as u16),
        NotProposed::Overloaded(_) | NotProposed::Superseded | NotProposed::TooLarge { .. } => Retry::Later,
        _ => Retry::NextNode,
    };
    Answer::Refused(not_proposed_name(why), retry)
}

fn read_refused(why: ReadError) -> Answer {
    let name = match why {
        ReadError::NotLeader { leader } => return refused(NotProposed::NotLeader { leader }),
        ReadError::Unavailable(why) => return refused(why.into()),
        ReadError::NoCommitYet => "no_commit_yet",
        ReadError::LeasesOff | ReadError::NoLease => "no_lease",
        ReadError::LeaderChanged => "read_leader_changed",
        ReadError::TimedOut => "read_timed_out",
    };
    Answer::Refused(name, Retry::Later)
}

fn not_proposed_name(why: NotProposed) -> &'static str {
    match why {
        NotProposed::NotLeader { .. } => "not_leader",
        NotProposed::Overloaded(overload) => overloaded_name(overload.limit),
        NotProposed::NoSuchGroup => "no_such_group",
        NotProposed::TooLarge { .. } => "too_large",
        NotProposed::Transferring => "transferring",
        NotProposed::Superseded => "superseded",
        NotProposed::DiskFull => "disk_full",
        NotProposed::WalFailed => "wal_failed",
        NotProposed::GroupFailed => "group_failed",
        NotProposed::ShuttingDown => "shutting_down",
    }
}

fn overloaded_name(limit: Limit) -> &'static str {
    match limit {
        Limit::Mailbox => "overloaded_mailbox",
        Limit::MailboxBytes => "overloaded_mailbox_bytes",
        Limit::Proposals => "overloaded_proposals",
        Limit::LogMemory => "overloaded_log_memory",
        Limit::Uncommitted => "overloaded_uncommitted",
        Limit::Reads => "overloaded_reads",
        Limit::Compactions => "overloaded_compactions",
        Limit::Surveys => "overloaded_surveys",
        Limit::Moves => "overloaded_moves",
    }
}

fn unknown_name(why: Unknown) -> &'static str {
    match why {
        Unknown::TimedOut => "unknown_timed_out",
        Unknown::LeaderChanged => "unknown_leader_changed",
        Unknown::Stopped => "unknown_stopped",
        Unknown::WalFailed => "unknown_wal_failed",
        Unknown::GroupFailed => "unknown_group_failed",
        Unknown::GroupRemoved => "unknown_group_removed",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_read_is_stale_only_if_it_misses_a_write_that_completed_before_it_started() {
        let mut check = ReadCheck::new(1, 2);
        check.start(0, 0);
        check.start(1, 0);
        check.end(0, LogIndex(5));
        check.end(1, LogIndex(4));
        assert_eq!(check.stale, 0);
        check.start(1, 0);
        check.end(1, LogIndex(4));
        assert_eq!(check.stale, 1);
    }
}
