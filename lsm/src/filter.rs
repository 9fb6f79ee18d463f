//! Runs inside each compaction, to discard garbage and to set the pace.

use crate::changes::entry_bytes;
use crate::layout::LiveKeys;
use crate::lock;
use crate::writeback::Writeback;
use lsm_tree::compaction::filter::Context;
use lsm_tree::compaction::{CompactionFilter, Factory, ItemAccessor, Verdict};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

/// Unless a compaction is urgent, it rests after each step for as long as that step has taken, up to this limit.
const REST_MAX: Duration = Duration::from_millis(20);

pub(crate) struct Filters {
    /// The keys of the last durable layout.
    live: Mutex<Arc<LiveKeys>>,
    next_writeback: Mutex<Option<Writeback>>,
    is_urgent: Arc<AtomicBool>,
}

impl Filters {
    pub(crate) fn new() -> Filters {
        Filters {
            live: Mutex::new(Arc::new(LiveKeys::all())),
            next_writeback: Mutex::default(),
            is_urgent: Arc::default(),
        }
    }

    pub(crate) fn live_keys(&self) -> Arc<LiveKeys> {
        Arc::clone(&lock(&self.live))
    }

    /// Allows the deletion of all other keys. The layout must be durable, or a crash could bring those keys back.
    pub(crate) fn set_live_keys(&self, live: LiveKeys) {
        *lock(&self.live) = Arc::new(live);
    }

    /// Also affects a compaction that is running.
    pub(crate) fn set_urgent(&self, is_urgent: bool) {
        self.is_urgent.store(is_urgent, Ordering::Relaxed);
    }

    pub(crate) fn prepare_compaction(&self, writeback: Writeback) {
        *lock(&self.next_writeback) = Some(writeback);
    }
}

impl Factory for Filters {
    fn name(&self) -> &str {
        "raftyard"
    }

    fn make_filter(&self, _: &Context) -> Box<dyn CompactionFilter> {
        Box::new(Filter {
            live: self.live_keys(),
            writeback: lock(&self.next_writeback).take().expect("each compaction is prepared"),
            is_urgent: Arc::clone(&self.is_urgent),
            step_started: Instant::now(),
        })
    }
}

struct Filter {
    live: Arc<LiveKeys>,
    writeback: Writeback,
    is_urgent: Arc<AtomicBool>,
    step_started: Instant,
}

impl Filter {
    fn rest(&mut self) {
        if !self.is_urgent.load(Ordering::Relaxed) {
            std::thread::sleep(self.step_started.elapsed().min(REST_MAX));
        }
        self.step_started = Instant::now();
    }
}

impl CompactionFilter for Filter {
    fn filter_item(&mut self, item: ItemAccessor<'_>, _: &Context) -> lsm_tree::Result<Verdict> {
        if !self.live.contains(item.key()) {
            return Ok(Verdict::Destroy);
        }

        if self.writeback.note_entry(entry_bytes(item.key(), &item.value()?)) {
            self.rest();
        }
        Ok(Verdict::Keep)
    }
}
