//! The memory of a node's groups. Each write changes the state of one random group, which is the least that a replica has to do.
//! With many groups, that state is no longer in the CPU's caches.

use raftyard_storage::prefetch::prefetch;
use raftyard_testkit::Rng;

/// The size of a cache line.
const LINE_BYTES: usize = 64;
/// The number of groups that are prefetched together, so that their cache misses overlap.
const PREFETCH_MAX: usize = 32;

pub(crate) struct Groups {
    lines: Vec<[u8; LINE_BYTES]>,
    lines_per_group: usize,
    rng: Rng,
}

impl Groups {
    pub(crate) fn new(count: usize, state_bytes: usize) -> Groups {
        let lines_per_group = state_bytes.div_ceil(LINE_BYTES);
        Groups { lines: vec![[1; LINE_BYTES]; count * lines_per_group], lines_per_group, rng: Rng::new(1) }
    }

    /// Changes every cache line of one group for each write.
    pub(crate) fn update(&mut self, writes: usize) {
        let (lines, count) = (self.lines_per_group, self.lines.len() / self.lines_per_group);
        for done in (0..writes).step_by(PREFETCH_MAX) {
            let starts = [(); PREFETCH_MAX].map(|()| self.rng.index(count) * lines);
            let starts = &starts[..PREFETCH_MAX.min(writes - done)];
            starts.iter().for_each(|&start| prefetch(&self.lines[start..start + lines]));
            for &start in starts {
                self.lines[start..start + lines].iter_mut().for_each(|line| line[0] = line[0].wrapping_add(1));
            }
        }
    }
}
