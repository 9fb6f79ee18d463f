//! Translates the failure of an operation into a reply.
//!
//! Clients act on the first word of an error. After `MOVED` they try the other node, and after `TRYAGAIN` and
//! `CLUSTERDOWN` many retry automatically. These prefixes are therefore used only if the request had no effect. If the
//! operation may have been applied, or may still be applied, the error is `UNKNOWN`, which no client retries
//! automatically.

use super::address::bare_host;
use super::commands::client::Failure;
use super::front::Groups;
use super::machine::calls::table::find;
use super::membership::{ServerMembership, View};
use super::reply::Reply;
use super::reply::answer::SLOT_IS_MOVING;
use super::request::Request;
use super::slots::{SLOTS, Slots};
use futures_lite::future::Boxed;
use futures_timer::Delay;
use raftyard_node::NodeId;
use raftyard_node::errors::{NotProposed, ProposeError, ReadError, Unavailable};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long a request waits for its group to have a leader, and how often it checks.
pub(super) const LEADER_WAIT_MAX: Duration = Duration::from_secs(1);
const LEADER_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Whether a request definitely had no effect because its slot is changing leaders or groups. A node without a replica
/// treats every request in this way, unless it knows a leader that is up.
pub(super) fn is_changing_leader(failure: &Failure, membership: &ServerMembership) -> bool {
    use NotProposed::{NoSuchGroup, NotLeader, Superseded, Transferring};
    let own = membership.own();
    match failure {
        &(Failure::Write(slot, ProposeError::NotProposed(NoSuchGroup))
        | Failure::Read(slot, ReadError::Unavailable(Unavailable::NoSuchGroup))) => {
            Route::new(membership, slot).redirect_to_leader().is_none()
        }
        Failure::Write(_, ProposeError::NotProposed(NotLeader { leader }))
        | Failure::Read(_, ReadError::NotLeader { leader }) => leader.is_none_or(|leader| leader == own),
        Failure::Write(_, error) => matches!(error, ProposeError::NotProposed(Transferring | Superseded)),
        Failure::Read(_, error) => matches!(error, ReadError::LeaderChanged | ReadError::NoCommitYet),
        Failure::NotServed { .. } => true,
    }
}

/// Redirects such a request to the next leader, or fails if no leader is elected. The redirect may point to this node,
/// because a local retry could silently reorder the request after later requests of its pipeline.
pub(super) fn await_leader(
    membership: Arc<ServerMembership>,
    groups: &Groups,
    failure: Failure,
    started_at: Instant,
) -> Boxed<Result<Reply, Failure>> {
    let (Failure::Write(slot, _) | Failure::Read(slot, _) | Failure::NotServed { slot, .. }) = failure;
    let store = Arc::clone(&groups.store);
    Box::pin(async move {
        // Clients follow only a few redirects, so these must not come in quick succession.
        Delay::new(LEADER_POLL_INTERVAL.saturating_sub(started_at.elapsed())).await;
        loop {
            let route = Route::new(&membership, slot);
            let redirect = match failure {
                Failure::NotServed { generation, .. } if route.generation() == Some(generation) => None,
                _ => match store.handle(slot).status().await {
                    Ok(status) => status.leader.map(|leader| route.moved(leader)),
                    Err(Unavailable::NoSuchGroup) => route.redirect_to_leader(),
                    Err(_) => break,
                },
            };
            match redirect {
                Some(redirect) => return Ok(redirect),
                None if started_at.elapsed() >= LEADER_WAIT_MAX => break,
                None => Delay::new(LEADER_POLL_INTERVAL).await,
            }
        }
        Err(failure)
    })
}

/// Redirects a request that arrives while no node is attached, if the leader of its keys is known.
pub(super) fn redirect(membership: &ServerMembership, request: Request<'_>) -> Option<Reply> {
    let words: Vec<_> = request.from(0).collect();
    let command = find(request.name()).filter(|command| command.takes(words.len()))?;
    let slot = command.slot(&words).ok().filter(|slot| *slot < SLOTS)?;
    Route::new(membership, slot).redirect_to_leader()
}

pub(super) fn of_failure(membership: &ServerMembership, failure: Failure) -> Reply {
    let route = |slot| Route::new(membership, slot);
    match failure {
        Failure::Write(_, ProposeError::Unknown(unknown)) => {
            Reply::error(format!("UNKNOWN the write may or may not have been applied: {unknown}"))
        }
        Failure::Write(slot, ProposeError::NotProposed(error)) => of_write(&route(slot), &error),
        Failure::Read(slot, error) => of_read(&route(slot), error),
        Failure::NotServed { .. } => Reply::error(SLOT_IS_MOVING),
    }
}

fn of_write(route: &Route, error: &NotProposed) -> Reply {
    match error {
        NotProposed::NotLeader { leader } => route.to(*leader),
        NotProposed::Overloaded(_) | NotProposed::Transferring | NotProposed::Superseded => {
            Reply::error(format!("TRYAGAIN {error}"))
        }
        NotProposed::TooLarge { .. } => Reply::error(format!("ERR {error}")),
        NotProposed::DiskFull => route.redirect_to_leader_or(format!("ERR {error}")),
        NotProposed::NoSuchGroup => route.to_replica(),
        NotProposed::WalFailed | NotProposed::GroupFailed | NotProposed::ShuttingDown => {
            route.redirect_to_leader_or(format!("CLUSTERDOWN {error}"))
        }
    }
}

fn of_read(route: &Route, error: ReadError) -> Reply {
    match error {
        ReadError::NotLeader { leader } => route.to(leader),
        ReadError::Unavailable(Unavailable::Overloaded(overload)) => Reply::error(format!("TRYAGAIN {overload}")),
        ReadError::Unavailable(Unavailable::NoSuchGroup) => route.to_replica(),
        ReadError::Unavailable(error) => route.redirect_to_leader_or(format!("CLUSTERDOWN {error}")),
        // A failed read has no effect, so it can always be repeated.
        error => Reply::error(format!("TRYAGAIN {error}")),
    }
}

/// Redirects a request for a slot.
struct Route {
    view: Arc<View>,
    own: NodeId,
    slot: u16,
    /// The index of the slot's group in the view.
    group_index: usize,
}

impl Route {
    fn new(membership: &ServerMembership, slot: u16) -> Route {
        let view = membership.view();
        Route { group_index: view.layout.index_of_slot(slot, &membership.boundary), view, own: membership.own(), slot }
    }

    /// The generation of the slot's group.
    fn generation(&self) -> Option<u16> {
        Slots::from_group_id(self.view.layout.group(self.group_index)).map(Slots::generation)
    }

    /// Redirects to the leader that this node's replica knows.
    fn to(&self, leader: Option<NodeId>) -> Reply {
        let slot = self.slot;
        let Some(leader) = leader else {
            return self
                .redirect_to_leader_or(format!("CLUSTERDOWN slot {slot} currently has no leader: try again soon"));
        };
        if leader == self.own {
            return Reply::error("TRYAGAIN this node is about to become the leader");
        }
        self.moved(leader)
    }

    fn moved(&self, leader: NodeId) -> Reply {
        let slot = self.slot;
        Reply::error(match self.view.client_address(leader, self.group_index) {
            Some(address) => format!("MOVED {slot} {}:{}", bare_host(&address), address.port()),
            None => format!("CLUSTERDOWN slot {slot} is led by node {leader}, whose address is not known yet"),
        })
    }

    /// Redirects to another node that is known to be the leader, if this node has no replica that knows the leader.
    fn redirect_to_leader(&self) -> Option<Reply> {
        let view = &self.view;
        let serves = |node: &NodeId| *node != self.own && view.nodes.get(node).is_some_and(|node| node.up);
        view.groups.get(self.group_index)?.leader.filter(serves).map(|leader| self.moved(leader))
    }

    /// Redirects from a node without a replica to the leader, or otherwise to a replica that is up. That replica learns
    /// the result of an election first.
    fn to_replica(&self) -> Reply {
        let (view, own) = (&self.view, self.own);
        let mut members =
            view.groups.get(self.group_index).into_iter().flat_map(|group| &group.members).map(|(node, _)| *node);
        // Two members that both still lack their replicas must not redirect to each other.
        let is_member = members.clone().any(|node| node == own);
        let replica = members.find(|node| !is_member && view.nodes.get(node).is_some_and(|node| node.up));
        self.redirect_to_leader().or_else(|| replica.map(|node| self.moved(node))).unwrap_or_else(|| self.to(None))
    }

    fn redirect_to_leader_or(&self, error: String) -> Reply {
        self.redirect_to_leader().unwrap_or_else(|| Reply::error(error))
    }
}
