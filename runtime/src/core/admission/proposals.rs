//! Appends an admitted proposal to its replica.

use crate::core::context::Context;
use crate::core::ids::Row;
use crate::core::liveness::replicas::{Replicas, SyncedReplica};
use crate::core::throughput::units_of;
use crate::core::transport::Links;
use crate::request::{Answer, Applied, Limit, NotProposed, ProposeError, Reply};
use bytes::Bytes;
use raftyard_raft::{Instant, LogPosition};

/// The reply channel of a proposal.
pub(in crate::core) type ProposeReply = Reply<Result<Applied, ProposeError>>;

/// Proposes a command. A witness rejects it, because it has no state machine that could produce a response.
#[inline(always)]
fn propose(replica: &mut SyncedReplica<'_>, data: Bytes) -> Result<LogPosition, raftyard_raft::ProposeError> {
    if replica.is_witness() {
        return Err(raftyard_raft::ProposeError::NotLeader { leader: replica.other_leader() });
    }
    replica.raft_mut().propose(data)
}

/// Proposes a command for a group that has not used up its share of this turn.
#[inline(always)]
pub(in crate::core) fn append_proposal(
    cx: &mut Context,
    replicas: &mut Replicas,
    links: &Links,
    expires: Instant,
    row: Row,
    data: Bytes,
    reply: ProposeReply,
) {
    let units = units_of(data.len());
    let proposed = replicas.update(
        cx,
        links,
        row,
        #[inline(always)]
        |replica, cx| match propose(replica, data) {
            Ok(position) => {
                replica.wait(cx, (position, units), expires, reply);
                replica.charge_share(units);
                if let Some(tracer) = &mut cx.tracer {
                    tracer.note_proposed(&replica.raft);
                }
                Ok(())
            }
            Err(error) => Err((error, reply)),
        },
    );
    if let Err((error, reply)) = proposed {
        let why = not_proposed(cx, error);
        cx.answer(Answer::Propose(reply, Err(ProposeError::NotProposed(why))));
    }
}

fn not_proposed(cx: &Context, error: raftyard_raft::ProposeError) -> NotProposed {
    match error {
        raftyard_raft::ProposeError::NotLeader { leader } => {
            NotProposed::NotLeader { leader: leader.map(|leader| leader.node) }
        }
        raftyard_raft::ProposeError::Transferring { .. } => NotProposed::Transferring,
        raftyard_raft::ProposeError::Uncommitted => NotProposed::Overloaded(cx.overload(Limit::Uncommitted)),
    }
}
