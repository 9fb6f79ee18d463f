//! Fits a change into the nodes' memory.
//!
//! The coordinator asks all nodes for their sizes ([`measurement`]), and combines the replies in a [`census`]. It then adapts
//! the change's placement, which balances only the number of groups ([`packing`]), and predicts each node's usage
//! ([`forecast`]). Only the measurement performs I/O.

mod census;
mod forecast;
mod measurement;
mod packing;
#[cfg(test)]
mod tests;

pub(super) use census::Census;
pub(crate) use forecast::{Forecast, NodeMemory};

use super::changes::Edit;
use super::protocol::Change;
use super::topology::Topology;
use super::{placement, resharding};

/// Applies the edit of a change, and places the groups by their memory.
pub(super) fn plan(topology: &mut Topology, change: &Change, edit: Edit, census: &Census) -> Result<Forecast, String> {
    let before = topology.clone();
    edit(topology)?;
    let starts_resharding = before.layout().next.is_none() && topology.layout().next.is_some();
    let places = starts_resharding
        || matches!(change, Change::Rebalance { .. })
        || (&before.nodes, before.replicas) != (&topology.nodes, topology.replicas)
        || (before.layout() == topology.layout() && before.placement != topology.placement);
    if places {
        let candidates = match starts_resharding {
            true => packing::for_resharding(topology, census),
            false => packing::for_nodes(&before, topology, census),
        };
        let best = candidates.into_iter().min_by_key(|candidate| Forecast::new(candidate, census).pressure());
        if let Some(best) = best.filter(|best| best.placement != topology.placement) {
            *topology = best;
            placement::balance_leaders(topology);
            if starts_resharding {
                resharding::choose_creators(topology)?;
            }
        }
    }
    // A repeated command only waits for its change, and a recovery has no alternative.
    let is_binding = places && *topology != before && !matches!(change, Change::Abandon { .. });
    Ok(Forecast { is_binding, ..Forecast::new(topology, census) })
}
