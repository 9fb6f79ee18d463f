//! Rejects a restore that cannot fit, before it changes anything.

use super::source::Source;
use crate::backup::file::Part;
use crate::backup::{BackupError, ClusterClient};
use crate::catalog::Head;
use crate::controller::{Survey, with_survey};
use crate::problem::Problem;
use raftyard_node::errors::Cause;
use raftyard_node::notation::size;

/// The compression of a backup is estimated at the start of at most this many of its ranges.
const SAMPLES_MAX: usize = 16;

/// The space that the nodes have for the copies of the data.
struct Capacity {
    copies: u64,
    /// The usable bytes of each node. They are unlimited if the node has not reported its space.
    usable: Vec<u64>,
}

pub(super) async fn check_fits(
    cluster: &ClusterClient,
    source: &Source<'_>,
    parts: &[Part],
) -> Result<(), BackupError> {
    let capacity =
        with_survey(&cluster.catalog, &cluster.network, |_, head, survey| Capacity::new(head, survey)).await?;

    let bytes = parts.iter().map(|part| part.bytes).fold(0, u64::saturating_add);
    if capacity.lacking_for(bytes) == 0 {
        return Ok(());
    }

    let bytes = (bytes as f64 * compressed_share(cluster, source, parts).await?) as u64;
    let lacking = capacity.lacking_for(bytes);
    if lacking == 0 {
        return Ok(());
    }

    let details = format!(
        "each copy of the backup's data needs about {}, and the stores lack {} for that; enlarge the volumes, or add nodes",
        size(bytes),
        size(lacking)
    );
    Err(Problem::new(Cause::DiskFull, details).into_failed().into())
}

/// Estimates the share of the backup's size that its data needs in a store that compresses it.
async fn compressed_share(cluster: &ClusterClient, source: &Source<'_>, parts: &[Part]) -> Result<f64, BackupError> {
    let mut total = 0.0;
    let mut compressed = 0.0;

    for part in parts.iter().step_by(parts.len().div_ceil(SAMPLES_MAX)) {
        let sample = source.read(&mut part.start()).await?.concat();
        let measure = move || Ok(lz4_flex::block::compress(&sample).len() as f64 / sample.len().max(1) as f64);

        total += part.bytes as f64;
        compressed += part.bytes as f64 * cluster.context.unblock(measure).await?.min(1.0);
    }
    Ok(compressed / total.max(1.0))
}

impl Capacity {
    fn new(head: &Head, survey: Option<&Survey>) -> Capacity {
        let usable_on = |node| Some(survey?.reports.get(node)?.space?.usable());
        let nodes = head.nodes.keys().filter(|node| head.is_staying(**node));
        let usable: Vec<u64> = nodes.map(|node| usable_on(node).unwrap_or(u64::MAX)).collect();

        Capacity { copies: head.replicas.min(usable.len()) as u64, usable }
    }

    /// Returns how much space is missing for all copies of `bytes`. A node never holds more than one copy.
    fn lacking_for(&self, bytes: u64) -> u64 {
        let placed = self.usable.iter().map(|usable| bytes.min(*usable)).fold(0, u64::saturating_add);
        bytes.saturating_mul(self.copies).saturating_sub(placed)
    }
}
