//! The Raft protocol for one replica of one group.
//!
//! This crate implements elections, replication, commitment, membership changes, reads, leases and leadership transfer. It must
//! never access a clock, a socket, a disk, a thread or a source of randomness. Time and seeds are inputs, and every action is an
//! output that the caller polls. The caller is a core of `raftyard-runtime`, or a test.
//!
//! **This crate is internal to Raftyard, and its API may change in any release.** Applications depend on the `raftyard` crate.
#![no_std]
#![forbid(unsafe_code)]

extern crate alloc;

mod authority;
mod binding;
mod check;
mod coalesced;
mod codec;
mod configuration;
mod election;
mod fetch;
mod flags;
mod follower;
mod inflight;
mod leader;
mod limit;
mod log;
mod membership;
mod message;
mod output;
mod pacing;
mod prefetch;
mod progress;
mod promotion;
mod raft;
mod random;
mod read_check;
mod reads;
mod restore;
mod runs;
mod settings;
mod snapshot;
mod status;
mod steady;
mod transfer;
mod types;

pub use check::MessageError;
pub use codec::ConfigurationEntry;
pub use configuration::{Configuration, ConfigurationError, MemberChange};
pub use election::CampaignError;
pub use fetch::{Fetch, Purpose};
pub use limit::DiskLoss;
pub use membership::{ChangeError, ForceError};
pub use message::{Body, Durability, Entries, Message, Outgoing, Sender};
pub use output::{Persist, Receipt};
pub use pacing::{Channel, Offer, Pace};
pub use prefetch::Viewer;
pub use raft::{ProposeError, Raft};
pub use read_check::ReadCheck;
pub use reads::{ReadError, ReadState, ReadTicket};
pub use restore::{Base, Paged, RestoreError, Restored};
pub use settings::{Settings, SettingsError};
pub use snapshot::CompactError;
pub use status::{Peer, Role};
pub use steady::Steady;
pub use transfer::TransferError;
pub use types::{
    Entry, EntryKind, GroupId, HardState, Instant, LogIndex, LogPosition, Member, NodeId, ReplicaId, Term,
};
