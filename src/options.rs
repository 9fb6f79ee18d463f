//! Settings of a node beyond its [`NodeConfig`].

use crate::config::check_ranges;
use crate::{ConfigError, NodeConfig, Resolver, StartError, Trace};
use raftyard_raft::Settings;
use raftyard_runtime::core::{CoreConfig, Permits};
use raftyard_runtime::driver::CoreOptions;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

/// Settings for [`Node::open_with_options`](crate::Node::open_with_options), which few programs need. Nodes of a cluster may
/// differ in them. More may be added, so begin with [`NodeOptions::default`].
#[derive(Clone)]
#[non_exhaustive]
pub struct NodeOptions {
    /// Says where the other nodes are, in the place of [`NodeConfig::peers`]: see [`Node::open_with`](crate::Node::open_with).
    pub resolver: Option<Arc<dyn Resolver>>,
    /// Most bytes of entries in one message to a follower; a larger entry travels alone. 1 MiB by default, at most
    /// [`NodeOptions::APPEND_BYTES_MAX`], and lowered to what [`NodeConfig::send_buffer_bytes_max`] has room for.
    pub append_bytes_max: usize,
    /// Most such messages of a group that one follower has not answered. 256 by default, at most 65,536.
    pub inflight_appends_max: usize,
    /// No further one leaves while so many bytes are unanswered. 8 MiB by default, and lowered likewise.
    pub inflight_bytes_max: usize,
    /// Most bytes of entries that an [`Engine`](crate::Engine) is given in one call; a larger entry comes alone. As many
    /// again may wait for it. 1 MiB by default.
    pub apply_bytes_max: usize,
    /// Most snapshots that all cores together send to other nodes at a time, and as many that they receive. The others wait.
    /// By default only [`NodeConfig::snapshots_max`] of each core limits them.
    pub snapshot_transfers_max: usize,
    /// How long work may wait for a group's state machine before the replica counts as
    /// [stalled](crate::ApplyState::Stalled). A stalled leader transfers its leadership to a replica that keeps up. Choose
    /// a value above three times the longest [`Engine`](crate::Engine) call that you consider normal, because under load a
    /// command waits for two earlier calls and for its own. Default: `None`, which means 3 seconds, or
    /// [`NodeConfig::election_timeout_max`] if that is longer.
    ///
    /// A leader whose engine was slow in its last `snapshot` or `on_leader_change` call gets up to five times as long for the
    /// next such call, because any other leader would have to repeat it.
    ///
    /// Creating, restarting and removing a group wait for an engine call for this long or for twice
    /// [`NodeConfig::proposal_timeout`], whichever is longer.
    pub engine_stall_timeout: Option<Duration>,
    /// Receives timestamps along the way of proposals. None by default.
    pub trace: Option<Trace>,
    /// Certificates for TLS with the other nodes. By default they talk in plain text, and whoever reaches their ports is
    /// believed. With a certificate for another node the start fails with [`StartError::Bind`].
    #[cfg(feature = "tls")]
    pub tls: Option<crate::NodeTls>,
}

impl Default for NodeOptions {
    fn default() -> NodeOptions {
        let core = CoreConfig::default();
        NodeOptions {
            resolver: None,
            append_bytes_max: core.raft.append_bytes_max,
            inflight_appends_max: core.raft.inflight_appends_max,
            inflight_bytes_max: core.raft.inflight_bytes_max,
            apply_bytes_max: core.apply_bytes_max,
            snapshot_transfers_max: usize::MAX,
            engine_stall_timeout: None,
            trace: None,
            #[cfg(feature = "tls")]
            tls: None,
        }
    }
}

impl NodeOptions {
    /// Highest `append_bytes_max`: half of the frame that every node accepts.
    pub const APPEND_BYTES_MAX: usize = 8 << 20;

    /// Checks every value.
    ///
    /// # Errors
    /// The first invalid value, with its name and the allowed range.
    pub fn validate(&self) -> Result<(), ConfigError> {
        if let Some(value) = self.engine_stall_timeout
            && (value.is_zero() || value > NodeConfig::DURATION_MAX)
        {
            return Err(ConfigError::Duration { field: "engine_stall_timeout", value });
        }
        check_ranges(&[
            ("append_bytes_max", self.append_bytes_max, Self::APPEND_BYTES_MAX),
            ("inflight_appends_max", self.inflight_appends_max, Settings::INFLIGHT_APPENDS_MOST),
            ("inflight_bytes_max", self.inflight_bytes_max, NodeConfig::SEND_BUFFER_BYTES_MAX),
            ("apply_bytes_max", self.apply_bytes_max, NodeConfig::LOG_BYTES_MAX),
            ("snapshot_transfers_max", self.snapshot_transfers_max, usize::MAX),
        ])
    }

    /// Checks that the certificate is for this node, and warns if other machines can connect without one.
    pub(crate) fn check_tls(&self, config: &NodeConfig) -> Result<(), StartError> {
        let address = config.listen;
        #[cfg(feature = "tls")]
        if let Some(tls) = &self.tls {
            let bound = tls.bind(config.cluster, config.node);
            bound.map_err(|error| StartError::Bind { address, error: std::io::Error::other(error) })?;
            if tls.mode() == crate::TlsMode::Require {
                return Ok(());
            }
        }
        if !address.ip().to_canonical().is_loopback() {
            tracing::warn!(
                "nodes may connect to {address} without TLS: whoever reaches it can read and change all data; see docs/security.md"
            );
        }
        Ok(())
    }

    /// What the driver of each core is given.
    pub(crate) fn driver(&self) -> CoreOptions {
        let mut options = CoreOptions::default();
        options.engine_stall_timeout = self.engine_stall_timeout;
        options.trace.clone_from(&self.trace);
        #[cfg(feature = "tls")]
        options.tls.clone_from(&self.tls);
        options
    }

    /// What all cores of a node have in common beside their [`NodeConfig`].
    pub(crate) fn shared(&self) -> CoreConfig {
        let NodeOptions { append_bytes_max, inflight_appends_max, inflight_bytes_max, apply_bytes_max, .. } = *self;
        CoreConfig {
            raft: Settings { append_bytes_max, inflight_appends_max, inflight_bytes_max, ..Settings::default() },
            apply_bytes_max,
            snapshots_out: Permits::new(self.snapshot_transfers_max),
            snapshots_in: Permits::new(self.snapshot_transfers_max),
            ..CoreConfig::default()
        }
    }
}

impl fmt::Debug for NodeOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NodeOptions")
            .field("append_bytes_max", &self.append_bytes_max)
            .field("inflight_appends_max", &self.inflight_appends_max)
            .field("inflight_bytes_max", &self.inflight_bytes_max)
            .field("apply_bytes_max", &self.apply_bytes_max)
            .field("snapshot_transfers_max", &self.snapshot_transfers_max)
            .field("engine_stall_timeout", &self.engine_stall_timeout)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::CoreId;
    use raftyard_storage::starts::Starts;
    use raftyard_storage::wal::StoreId;

    #[test]
    fn sizes_reach_the_core_as_far_as_its_send_buffer_has_room() {
        let (append_bytes_max, inflight_appends_max, inflight_bytes_max, apply_bytes_max) = (3, 5, 1 << 30, 7);
        let options = NodeOptions {
            append_bytes_max,
            inflight_appends_max,
            inflight_bytes_max,
            apply_bytes_max,
            ..NodeOptions::default()
        };
        let config = NodeConfig::default();
        let core = config.core(options.shared(), CoreId(0), StoreId(1), 1, &Starts::default());
        assert_eq!((core.raft.append_bytes_max, core.raft.inflight_appends_max, core.apply_bytes_max), (3, 5, 7));
        assert_eq!(core.raft.inflight_bytes_max, config.send_buffer_bytes_max - NodeConfig::SEND_OVERHEAD_BYTES);
        let refused = NodeOptions { inflight_appends_max: 0, ..options }.validate().expect_err("nothing would be sent");
        assert_eq!(refused.to_string(), "inflight_appends_max = 0: allowed are 1 to 65536");
    }
}
