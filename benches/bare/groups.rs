//! The memory of a node's groups. A replica has to visit its state at least twice per write: to append the entry, and to apply it
//! after the disk write. With many groups, that state is no longer in the CPU's caches.

use raftyard_storage::prefetch::prefetch;
use raftyard_testkit::Rng;
use std::sync::Mutex;

/// The size of a cache line.
const LINE_BYTES: usize = 64;
/// The number of groups that are prefetched together, so that their cache misses overlap.
const PREFETCH_MAX: usize = 32;
/// Maximum number of writes that the state machines of a node keep together.
const APPLIED_MAX: usize = 1 << 22;

pub(crate) struct Groups {
    lines: Vec<[u8; LINE_BYTES]>,
    lines_per_group: usize,
    /// Like the state machine of `raftyard bench`, each group locks a list and adds 16 bytes per write. A runtime cannot prefetch this
    /// memory, because it belongs to the application.
    machines: Vec<Mutex<Vec<[u8; 16]>>>,
    /// The groups of the writes in flight.
    written: Vec<usize>,
    rng: Rng,
}

impl Groups {
    pub(crate) fn new(count: usize, state_bytes: usize) -> Groups {
        let lines_per_group = state_bytes.div_ceil(LINE_BYTES);
        Groups {
            lines: vec![[1; LINE_BYTES]; count * lines_per_group],
            lines_per_group,
            machines: (0..count).map(|_| Mutex::default()).collect(),
            written: Vec::new(),
            rng: Rng::new(1),
        }
    }

    /// Starts each write in a random group.
    pub(crate) fn append(&mut self, writes: usize) {
        self.written.clear();
        self.written.extend((0..writes).map(|_| self.rng.index(self.machines.len())));
        self.visit(|_| ());
    }

    /// Applies the writes of the last [`append`](Groups::append).
    pub(crate) fn apply(&mut self) {
        let applied_max = APPLIED_MAX / self.machines.len();
        self.visit(|machine| {
            let mut applied = machine.lock().expect("only this thread takes the lock");
            if applied.len() == applied_max {
                applied.clear();
            }
            applied.push([1; 16]);
        });
    }

    /// Changes every cache line of the groups that are being written, and passes their state machines to `each`.
    fn visit(&mut self, each: impl Fn(&Mutex<Vec<[u8; 16]>>)) {
        let lines_of = |group: usize| group * self.lines_per_group..(group + 1) * self.lines_per_group;
        for groups in self.written.chunks(PREFETCH_MAX) {
            groups.iter().for_each(|&group| prefetch(&self.lines[lines_of(group)]));
            for &group in groups {
                self.lines[lines_of(group)].iter_mut().for_each(|line| line[0] = line[0].wrapping_add(1));
                each(&self.machines[group]);
            }
        }
    }
}
