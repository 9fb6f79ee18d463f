//! The file `monitor.json` in the data directory, which carries the monitor's observations across restarts.
//!
//! The node only displays these values. The file is therefore not fsynced, and a missing or corrupt file counts as empty.

use raftyard_node::files::private_file;
use serde::{Deserialize, Serialize};
use std::io::Write;
use std::path::Path;

const LOG_TARGET: &str = "raftyard::serve::admin::monitor";

const FILE: &str = "monitor.json";
/// The file is padded and overwritten in place, so that neither a kill nor a full disk leaves it empty.
const FILE_BYTES: usize = 256;
/// This number of crashes within `CRASH_WINDOW_SECONDS` is a problem.
pub(super) const CRASHES_MAX: usize = 3;
pub(super) const CRASH_WINDOW_SECONDS: u64 = 30 * 60;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Memo {
    /// Whether a process has opened the node and has not shut down cleanly.
    running: bool,
    /// The Unix times of the latest starts after a crash, since the last clean shutdown.
    crashes: Vec<u64>,
    /// The last known encoded [`Boundary`](crate::layout::Boundary).
    pub(super) boundary: u32,
}

impl Memo {
    pub(super) fn load(data_dir: &Path) -> Memo {
        serde_json::from_slice(&std::fs::read(data_dir.join(FILE)).unwrap_or_default()).unwrap_or_default()
    }

    pub(super) fn save(&self, data_dir: &Path) {
        let mut json = serde_json::to_vec(self).expect("plain data");
        json.resize(FILE_BYTES, b' ');
        let file = private_file().create(true).truncate(false).open(data_dir.join(FILE));
        if let Err(error) = file.and_then(|mut file| file.write_all(&json)) {
            tracing::debug!(target: LOG_TARGET, "cannot write {FILE}: {error}");
        }
    }

    pub(super) fn handle_start(&mut self, now: u64) {
        if std::mem::replace(&mut self.running, true) {
            self.crashes.insert(0, now);
            self.crashes.truncate(CRASHES_MAX);
        }
    }

    pub(super) fn handle_clean_shutdown(&mut self) {
        (self.running, self.crashes) = (false, Vec::new());
    }

    pub(super) fn recent_crashes(&self, now: u64) -> usize {
        self.crashes.iter().filter(|time| time.abs_diff(now) < CRASH_WINDOW_SECONDS).count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn crashes_count_until_they_are_old_or_the_node_is_restarted_cleanly() {
        let mut memo = Memo::default();
        [0, 10, 20, 30].into_iter().for_each(|now| memo.handle_start(now));
        assert_eq!([30, 10 + CRASH_WINDOW_SECONDS].map(|now| memo.recent_crashes(now)), [3, 2]);
        memo.handle_clean_shutdown();
        memo.handle_start(40);
        assert_eq!(memo.recent_crashes(40), 0);
    }
}
