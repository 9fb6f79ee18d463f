//! Translates the failure of an operation into a reply.
//!
//! Clients act on the first word of an error. After `MOVED` they try the other node, and after `TRYAGAIN` and
//! `CLUSTERDOWN` many repeat the request automatically. So these words are only used if nothing was done. If the
//! operation may have been done, or may still be, the error is `UNKNOWN`, which no client repeats by itself.

use super::cluster::bare_host;
use super::commands::client::Failure;
use super::membership::Membership;
use super::reply::Reply;
use super::slots::Slots;
use raftyard::{NodeId, NotProposed, ProposeError, ReadError, Unavailable};

pub(super) fn of_failure(membership: &Membership, slots: Slots, failure: Failure) -> Reply {
    let route = |slot| Route { membership, slot, place: slots.place(slot) };
    match failure {
        Failure::Write(_, ProposeError::Unknown(unknown)) => {
            Reply::error(format!("UNKNOWN it may have been done, or not: {unknown}"))
        }
        Failure::Write(slot, ProposeError::NotProposed(error)) => of_write(&route(slot), &error),
        Failure::Read(slot, error) => of_read(&route(slot), error),
    }
}

fn of_write(route: &Route<'_>, error: &NotProposed) -> Reply {
    match error {
        NotProposed::NotLeader { leader } => route.to(*leader),
        NotProposed::Overloaded(_) | NotProposed::Transferring | NotProposed::Superseded => {
            Reply::error(format!("TRYAGAIN {error}"))
        }
        NotProposed::TooLarge { .. } => Reply::error(format!("ERR {error}")),
        NotProposed::DiskFull => route.elsewhere_or(format!("ERR {error}")),
        NotProposed::NoSuchGroup | NotProposed::WalFailed | NotProposed::GroupFailed | NotProposed::ShuttingDown => {
            route.elsewhere_or(format!("CLUSTERDOWN {error}"))
        }
    }
}

fn of_read(route: &Route<'_>, error: ReadError) -> Reply {
    match error {
        ReadError::NotLeader { leader } => route.to(leader),
        ReadError::Unavailable(Unavailable::Overloaded(overload)) => Reply::error(format!("TRYAGAIN {overload}")),
        ReadError::Unavailable(error) => route.elsewhere_or(format!("CLUSTERDOWN {error}")),
        // A failed read has no effect, so it can always be repeated.
        error => Reply::error(format!("TRYAGAIN {error}")),
    }
}

/// Redirects a request for a slot.
struct Route<'a> {
    membership: &'a Membership,
    slot: u16,
    /// The index of the slot's group.
    place: usize,
}

impl Route<'_> {
    /// To the leader that this node's replica knows.
    fn to(&self, leader: Option<NodeId>) -> Reply {
        let slot = self.slot;
        let Some(leader) = leader else {
            return self.elsewhere_or(format!("CLUSTERDOWN slot {slot} has no leader at the moment: try again soon"));
        };
        if leader == self.membership.own() {
            return Reply::error("TRYAGAIN this node is about to lead");
        }
        Reply::error(match self.membership.client_address(leader, self.place) {
            Some(address) => format!("MOVED {slot} {}:{}", bare_host(&address), address.port()),
            None => format!("CLUSTERDOWN slot {slot} is led by node {leader}, whose address is not known yet"),
        })
    }

    /// To another node that is known to lead, when this one has no replica that could tell.
    fn elsewhere_or(&self, error: String) -> Reply {
        let view = self.membership.view();
        let serves = |node: &NodeId| *node != self.membership.own() && view.nodes.get(node).is_some_and(|node| node.up);
        match view.groups.get(self.place).and_then(|group| group.leader).filter(serves) {
            None => Reply::error(error),
            leader => self.to(leader),
        }
    }
}
