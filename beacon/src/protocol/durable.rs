//! A member's durable state, and the rule that no output is released before that state is persisted.

use super::{Output, Protocol};
use crate::configuration::{Configuration, Term};
use crate::member::MemberId;
use std::collections::BTreeMap;
use std::num::NonZeroU64;

/// The random id of a data directory, generated when the directory is created. It distinguishes a member that lost its
/// directory, and with it its votes, from the member that it was before.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct StoreId(pub(crate) NonZeroU64);

impl StoreId {
    /// Converts from the wire format, in which 0 denotes a member of another implementation.
    pub(crate) fn from_wire(number: u64) -> Option<StoreId> {
        NonZeroU64::new(number).map(StoreId)
    }

    pub(crate) fn to_wire(self) -> u64 {
        self.0.get()
    }
}

/// The state that a member stores on disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Durable {
    pub(crate) store: StoreId,
    /// Whether every other member has recorded this directory. Until then, this member neither votes nor leads, because it may
    /// have taken part earlier with a directory that was lost.
    pub(crate) admitted: bool,
    pub(crate) term: Term,
    /// The candidate for which this member voted in the current term.
    pub(crate) vote: Option<MemberId>,
    /// The leader of the current term. Invariant: once set, it never changes within a term.
    pub(crate) leader: Option<MemberId>,
    /// The directory id that was first seen for each other member.
    pub(crate) stores: BTreeMap<MemberId, StoreId>,
    pub(crate) configuration: Configuration,
}

impl Durable {
    /// Returns the state of a member that has never run.
    pub(crate) fn fresh(store: StoreId) -> Durable {
        Durable {
            store,
            admitted: false,
            term: Term::default(),
            vote: None,
            leader: None,
            stores: BTreeMap::new(),
            configuration: Configuration::default(),
        }
    }
}

/// Storage for the durable state: a real or a simulated disk.
pub(crate) trait Store {
    type Error;

    /// Returns only after the state would survive a power loss.
    fn save(&mut self, state: &Durable) -> Result<(), Self::Error>;
}

/// Wraps the protocol, and releases its responses and outputs only after the state on which they depend is durable.
#[derive(Debug)]
pub(crate) struct Guarded<S> {
    protocol: Protocol,
    store: S,
}

impl<S: Store> Guarded<S> {
    pub(crate) fn new(protocol: Protocol, store: S) -> Guarded<S> {
        Guarded { protocol, store }
    }

    pub(crate) fn protocol(&self) -> &Protocol {
        &self.protocol
    }

    /// Passes an input to the protocol, persists any changed state, and returns the response and the outputs.
    ///
    /// # Errors
    /// The disk failed. The state in memory is then ahead of the state on disk, so the protocol must not be used again.
    pub(crate) fn turn<T>(&mut self, handle: impl FnOnce(&mut Protocol) -> T) -> Result<(T, Vec<Output>), S::Error> {
        let answer = handle(&mut self.protocol);
        if self.protocol.take_unsaved() {
            self.store.save(self.protocol.durable())?;
        }
        Ok((answer, self.protocol.take_outputs()))
    }
}
