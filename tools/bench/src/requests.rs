//! Starts requests on the nodes in this process, and classifies their results.

use super::cluster::Cluster;
use super::load::{Answer, Retry};
use super::options::BenchArgs;
#[cfg(feature = "cluster")]
use super::partitions::{index_of, key_of};
#[cfg(feature = "lsm")]
use super::records;
#[cfg(feature = "cluster")]
use raftyard_cluster::{Operation, RequestError};
use raftyard_node::errors::{Limit, NotProposed, ProposeError, ReadError, Unknown};
use raftyard_node::requests::{Propose, Read};
use raftyard_node::{Bytes, ReadMode};
use std::pin::Pin;
use std::task::{Context, Poll};

/// Sends requests through the handles of the groups, or through a `Cluster`.
pub(super) struct Requests<'a> {
    cluster: &'a Cluster,
    keys: Keys,
    read_mode: ReadMode,
}

/// The meaning of the load's keys.
enum Keys {
    Groups,
    /// The only key of each partition.
    #[cfg(feature = "cluster")]
    Partitions(Vec<Bytes>),
    #[cfg(feature = "lsm")]
    Records {
        partitions: u32,
    },
}

/// A request in flight.
pub(super) enum Request {
    Write(Propose),
    Read(Read),
    #[cfg(feature = "cluster")]
    Routed(Operation<Result<Bytes, RequestError>>),
    #[cfg(feature = "lsm")]
    RecordRead(Operation<Result<Bytes, RequestError>>, records::Key),
}

impl<'a> Requests<'a> {
    pub(super) fn new(args: &BenchArgs, cluster: &'a Cluster) -> Requests<'a> {
        Requests { cluster, keys: Keys::of(args), read_mode: args.read_mode.into() }
    }

    /// Starts a write of `value`, or a read if `value` is `None`.
    pub(super) fn start(&self, node: u16, key: u32, value: Option<Vec<u8>>) -> Request {
        match &self.keys {
            Keys::Groups => match value {
                Some(value) => Request::Write(self.cluster.handle(node, key).propose(value)),
                None => Request::Read(self.cluster.handle(node, key).read(self.read_mode, Bytes::new())),
            },
            #[cfg(feature = "cluster")]
            Keys::Partitions(keys) => {
                let key = keys[key as usize].clone();
                Request::Routed(match value {
                    Some(value) => self.cluster.partitions(node).propose(key, value),
                    None => self.cluster.partitions(node).read(key, Bytes::new()),
                })
            }
            #[cfg(feature = "lsm")]
            Keys::Records { partitions } => {
                let key = records::key_of(key, *partitions);
                match value {
                    Some(value) => Request::Routed(self.cluster.partitions(node).propose(key.to_vec(), value)),
                    None => Request::RecordRead(self.cluster.partitions(node).read(key.to_vec(), Bytes::new()), key),
                }
            }
        }
    }
}

impl Keys {
    #[cfg_attr(not(feature = "cluster"), expect(unused_variables))]
    fn of(args: &BenchArgs) -> Keys {
        #[cfg(feature = "lsm")]
        if args.records.is_some() {
            return Keys::Records { partitions: args.groups };
        }

        #[cfg(feature = "cluster")]
        if args.path.has_partitions() {
            return Keys::Partitions((0..args.groups).map(key_of).collect());
        }

        Keys::Groups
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
            Request::Routed(operation) => Pin::new(operation)
                .poll(context)
                .map(|result| result.map_or_else(not_routed, |response| Answer::Done(index_of(&response)))),
            #[cfg(feature = "lsm")]
            Request::RecordRead(operation, key) => Pin::new(operation)
                .poll(context)
                .map(|result| result.map_or_else(not_routed, |record| Answer::Done(records::version_of(key, &record)))),
        }
    }
}

#[cfg(feature = "cluster")]
fn not_routed(error: RequestError) -> Answer {
    match error {
        RequestError::Unavailable(_) => Answer::Refused("unavailable", Retry::Later),
        RequestError::Failed(_) => Answer::Refused("failed", Retry::Later),
        _ => Answer::Unknown("unknown_outcome"),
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
