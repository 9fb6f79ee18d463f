//! The memory limit of a node, and the memory that its keys use.
//!
//! A leader checks the limit before it proposes a command (see `commands::admission`). Replicas never check it: they
//! apply every committed entry, because a replica that skipped one would diverge from the others.

mod limit;
mod usage;

pub(super) use limit::Setting;
pub(super) use usage::{Gauge, Usage};

use raftyard_node::NodeId;
use raftyard_node::service::available_memory;
use raftyard_node::settings::NodeConfig;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// The limit of a node that has none.
pub(super) const UNLIMITED: u64 = u64::MAX;
/// A node counts as full for this long after it has rejected a write.
const FULL_AFTER_REJECTION: Duration = Duration::from_secs(10);
/// By default, the log entries in memory take at most the available memory divided by this number.
const LOG_DIVISOR: u64 = 8;

/// The memory of this node.
#[derive(Debug)]
pub(super) struct Memory {
    pub(super) usage: Arc<Usage>,
    limit: AtomicU64,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    setting: Setting,
    replicas: Replicas,
    rejected_writes: u64,
    last_rejection: Option<Instant>,
}

/// Figures about this node's replicas, which are updated several times per second.
#[derive(Clone, Debug, Default)]
pub(super) struct Replicas {
    pub(super) keys: u64,
    pub(super) expiring_keys: u64,
    /// See [`Summary::replay_bytes`].
    pub(super) replay_bytes: u64,
    /// See [`Report::unshared_bytes`].
    pub(super) unshared_bytes: BTreeMap<u64, u64>,
    /// The size of each of this node's voters, by the id of its group.
    pub(super) group_bytes: Vec<(u64, u64)>,
    /// The last limit that each peer has reported.
    pub(super) peer_limits: Vec<(u64, u64)>,
}

/// The figures from which the coordinator predicts the effect of a change. The keys are the ids of groups or nodes.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Sizes {
    /// The size of each slot that has keys, for the groups that the node leads.
    pub(super) slot_bytes: BTreeMap<u64, Vec<(u16, u64)>>,
    pub(super) group_bytes: BTreeMap<u64, u64>,
    /// The limits of the node and of its peers, including peers that are down.
    pub(super) limits: BTreeMap<u64, u64>,
}

/// What a node reports to its peers about its memory.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Report {
    /// Zero if the node has no limit.
    limit_bytes: u64,
    /// For each peer, the size of the groups that the node holds and the peer does not. Zeros are omitted. The peer takes
    /// the sizes of the other groups from its own replicas, which is also correct while this node lags or is down.
    unshared_bytes: BTreeMap<u64, u64>,
}

/// The figures that operators see.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Summary {
    /// The estimated size of all keys in this node's replicas.
    pub(super) used_bytes: u64,
    /// The maximum memory that the keys could use while the node replays its logs after a restart.
    pub(super) replay_bytes: u64,
    /// Zero if the node has no limit.
    pub(super) limit_bytes: u64,
    pub(super) keys: u64,
    pub(super) expiring_keys: u64,
    pub(super) rejected_writes: u64,
    /// Whether the node is within 1 % of its limit, or has recently rejected a write because a replica was full.
    pub(super) full: bool,
}

impl Memory {
    pub(super) fn new(setting: Setting) -> Memory {
        let state = Mutex::new(State { setting, ..State::default() });
        Memory { usage: Arc::default(), limit: setting.resolve(available_memory()).into(), state }
    }

    pub(super) fn set_limit(&self, setting: Setting) {
        self.state().setting = setting;
        self.update_limit();
    }

    /// Determines the available memory again. The usable address space is known only when all threads have started.
    pub(super) fn update_limit(&self) {
        let state = self.state();
        self.limit.store(state.setting.resolve(available_memory()), Relaxed);
    }

    /// The limit in bytes, or [`UNLIMITED`].
    pub(super) fn limit(&self) -> u64 {
        self.limit.load(Relaxed)
    }

    pub(super) fn set_replicas(&self, replicas: Replicas) {
        self.state().replicas = replicas;
    }

    pub(super) fn count_rejection(&self) {
        let mut state = self.state();
        state.rejected_writes += 1;
        state.last_rejection = Some(Instant::now());
    }

    pub(super) fn report(&self) -> Report {
        Report { limit_bytes: self.shown_limit(), unshared_bytes: self.state().replicas.unshared_bytes.clone() }
    }

    /// The caller adds the sizes of the slots.
    pub(super) fn sizes(&self, own: NodeId) -> Sizes {
        let replicas = &self.state().replicas;
        let limits = replicas.peer_limits.iter().copied().chain([(own.0, self.limit())]).collect();
        Sizes { slot_bytes: BTreeMap::new(), group_bytes: replicas.group_bytes.iter().copied().collect(), limits }
    }

    pub(super) fn summary(&self) -> Summary {
        let (state, used_bytes, limit) = (self.state(), self.usage.bytes(), self.limit());
        let has_rejected = state.last_rejection.is_some_and(|at| at.elapsed() < FULL_AFTER_REJECTION);
        Summary {
            used_bytes,
            replay_bytes: state.replicas.replay_bytes.max(used_bytes),
            limit_bytes: self.shown_limit(),
            keys: state.replicas.keys,
            expiring_keys: state.replicas.expiring_keys,
            rejected_writes: state.rejected_writes,
            full: has_rejected || used_bytes >= limit - limit / 100,
        }
    }

    fn shown_limit(&self) -> u64 {
        Some(self.limit()).filter(|limit| *limit != UNLIMITED).unwrap_or(0)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Report {
    /// The limit in bytes, or [`UNLIMITED`].
    pub(super) fn limit(&self) -> u64 {
        if self.limit_bytes == 0 { UNLIMITED } else { self.limit_bytes }
    }

    /// The memory use of node `own` at which the reporting peer reaches its limit. `own_unshared` is the size of the
    /// groups that `own` holds and the peer does not.
    pub(super) fn ceiling(&self, own: NodeId, own_unshared: u64) -> u64 {
        if self.limit_bytes == 0 {
            return UNLIMITED;
        }
        let unshared = self.unshared_bytes.get(&own.0).copied().unwrap_or(0);
        self.limit_bytes.saturating_add(own_unshared).saturating_sub(unshared)
    }
}

/// Lowers the default of `log_bytes_max` on a small host. Otherwise, overwriting the same keys could fill the memory with
/// log entries while the keys stay far below `maxmemory`.
pub(super) fn fit_log(config: &mut NodeConfig) {
    if let Some(available) = available_memory().filter(|_| config.log_bytes_max == NodeConfig::default().log_bytes_max)
    {
        let share = usize::try_from(available / LOG_DIVISOR / u64::from(config.cores)).unwrap_or(usize::MAX);
        config.log_bytes_max = config.log_bytes_max.min(share.max(config.entry_bytes_max.saturating_mul(4)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peers_ceiling_accounts_for_groups_that_only_one_of_the_nodes_holds() {
        let report = Report { limit_bytes: 1000, unshared_bytes: [(1, 300), (2, 5000)].into() };
        assert_eq!([1, 2, 3].map(|own| report.ceiling(NodeId(own), 50)), [750, 0, 1050]);
        assert_eq!(Report { limit_bytes: 0, ..report }.ceiling(NodeId(2), 0), UNLIMITED);
    }
}
