//! The results of requests to a core, and the errors that explain why a request failed.

mod availability;
mod control;
mod lifecycle;
mod log;
mod membership;
mod proposals;
mod reads;

pub use availability::{Limit, Overload, Unavailable};
pub use control::ControlError;
pub use lifecycle::{CreateGroupError, GroupLocation, RestartError};
pub use log::{CompactError, EntriesError};
pub use membership::{ChangeError, Changed};
pub use proposals::{Applied, NotProposed, ProposeError, Unknown};
pub use reads::{Lease, ReadAnswer, ReadError, ReadMode};

use raftyard_raft::NodeId;

fn leader_hint(leader: &Option<NodeId>) -> String {
    match leader {
        Some(node) => format!("; node {node} leads"),
        None => "; no leader is known".to_owned(),
    }
}
