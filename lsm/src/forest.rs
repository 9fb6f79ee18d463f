//! Divides all keys among the trees, and orders the commits.
//!
//! The bounds of the trees follow the ranges of the requests, so each partition gets its own tree. Only speed and the
//! reach of damage depend on that. Any operation may span any number of trees.
//!
//! A commit holds the *lane* of its core. Whatever needs several trees at one moment holds all lanes, and thus sees
//! each commit completely or not at all.

use crate::budget::Budget;
use crate::buffer::{Write, as_write};
use crate::changes::Changes;
use crate::contents::Contents;
use crate::journal::{Epoch, Record, StoredTree, Unsynced};
use crate::keys::{self, Entry, Span};
use crate::lock;
use crate::map::{SharedMap, Value};
use crate::moment::Moment;
use crate::run::Run;
use crate::tree::{ChangedTrees, Tree};
use raftyard_node::service::sync::{Published, Sharded};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

/// The trees by their first keys.
type Trees = SharedMap<Arc<Tree>>;

pub(crate) struct Forest {
    trees: Published<Trees>,
    /// The locks are taken in the order of these fields, and before that of a tree. This one has the last changes of
    /// the trees that were retired since the last sync.
    retired: Mutex<Vec<Record>>,
    lanes: Sharded<Mutex<Lane>>,
    next_commit: AtomicU64,
    changed: Arc<ChangedTrees>,
    budget: Arc<Budget>,
}

#[derive(Default)]
struct Lane {
    /// Whether every holder of all lanes knows this lane.
    is_known: bool,
    /// Raftyard's records with the numbers of their commits. All cores write records, so they reach their tree later.
    records: Vec<(u64, Entry)>,
}

impl Forest {
    /// The spans must be adjacent, and must cover all keys.
    pub(crate) fn new(parts: Vec<StoredTree>, budget: &Arc<Budget>) -> Forest {
        let changed = Arc::default();

        let mut trees = Trees::default();
        for (span, contents, unsynced) in parts {
            insert(&mut trees, Tree::new(span, contents, unsynced, budget, &changed));
        }

        Forest {
            trees: Published::new(trees),
            retired: Mutex::default(),
            lanes: Sharded::default(),
            next_commit: AtomicU64::new(0),
            changed,
            budget: Arc::clone(budget),
        }
    }

    /// Returns the trees that overlap `span`, in ascending order. They may be retired at any time.
    pub(crate) fn trees(&self, span: &Span) -> Vec<Arc<Tree>> {
        overlapping(&self.trees.load(), span).into_iter().cloned().collect()
    }

    pub(crate) fn all_trees(&self) -> Vec<Arc<Tree>> {
        self.trees(&keys::full_span())
    }

    /// Returns a view of a partition, which gets its own tree if it has none.
    #[inline]
    pub(crate) fn partition(&self, span: &Span) -> Moment {
        if let Some(moment) = self.try_view(span, |own| own == span) {
            return moment;
        }

        self.align(span);
        self.moment(span)
    }

    /// Returns a view of any data.
    pub(crate) fn moment(&self, span: &Span) -> Moment {
        self.try_view(span, |own| keys::covers(own, span)).unwrap_or_else(|| {
            let _retired = lock(&self.retired);
            let _lanes = self.lanes.lock_all();

            self.view(span)
        })
    }

    pub(crate) fn records(&self) -> Moment {
        let _retired = lock(&self.retired);
        let records = take_records(&mut self.lanes.lock_all());

        self.write_records(records);
        self.view(&keys::record_span())
    }

    /// Makes one tree have exactly the keys of `span`. This changes no file, but takes time for each buffered entry.
    #[cold]
    pub(crate) fn align(&self, span: &Span) {
        let mut retired = lock(&self.retired);
        let _lanes = self.lanes.lock_all();

        let old = self.trees(span);
        let (Some(first), Some(last)) = (old.first(), old.last()) else { return };
        if first.span == *span {
            return;
        }

        let mut sources = Vec::new();
        let mut image_epoch = Epoch::MAX;
        for tree in &old {
            let (contents, epoch, record) = tree.retire();
            sources.push(contents);
            image_epoch = image_epoch.min(epoch);
            retired.push(record);
        }

        let spans =
            [first.span.start.clone()..span.start.clone(), span.clone(), span.end.clone()..last.span.end.clone()];
        self.trees.update(|trees| {
            trees.remove(&(first.span.start.clone()..last.span.end.clone()), &mut |_, _| {});

            for span in spans.into_iter().filter(|span| !span.is_empty()) {
                let contents = Contents::gather(&sources, &span);
                let tree = Tree::new(span, contents, Unsynced::new(image_epoch), &self.budget, &self.changed);
                insert(trees, tree);
            }
        });
    }

    /// `bytes` is the size of the changes in the journal.
    pub(crate) fn commit(&self, changes: Changes, bytes: u64) {
        let Changes { cleared, ingested, writes, records } = changes;
        let writes = writes.to_vec();

        let mut lane = self.own_lane();
        self.budget.note_unsynced(bytes);

        let number = self.next_commit.fetch_add(1, Ordering::Relaxed);
        lane.records.extend(records.into_iter().map(|record| (number, record)));

        let trees = self.trees.load();
        let mut parts = divide(&trees, &writes);
        parts.extend(cleared.iter().flat_map(|span| overlapping(&trees, span)).map(|tree| (tree, &[][..])));

        // The sort is stable, so the writes of one tree keep their order.
        parts.sort_by_key(|(tree, _)| Arc::as_ptr(tree));
        for own in parts.chunk_by(|(left, _), (right, _)| Arc::ptr_eq(left, right)) {
            own[0].0.commit(&cleared, &ingested, own.iter().map(|(_, writes)| *writes));
        }
    }

    pub(crate) fn commit_count(&self) -> u64 {
        self.next_commit.load(Ordering::Relaxed)
    }

    /// Returns the changes of all commits since the last call, and the bytes that those commits have counted.
    pub(crate) fn take_unsynced(&self, epoch: Epoch) -> (Vec<Record>, u64) {
        let mut retired = lock(&self.retired);
        let mut lanes = self.lanes.lock_all();

        let changed = std::iter::from_fn(|| self.changed.pop()).take(self.changed.len());
        let mut taken = std::mem::take(&mut *retired);
        taken.extend(changed.filter_map(|tree| tree.upgrade()?.take_record(epoch)));

        let bytes = self.budget.unsynced_bytes();
        let records = take_records(&mut lanes);
        drop(lanes);

        taken.extend(self.write_records(records).take_record(epoch));
        (taken, bytes)
    }

    /// Takes no lock but that of the tree, and succeeds if one tree is enough.
    #[inline]
    fn try_view(&self, span: &Span, is_suitable: impl Fn(&Span) -> bool) -> Option<Moment> {
        if span.is_empty() {
            return Some(Moment::new(Vec::new()));
        }

        let trees = self.trees.load();
        let tree = trees.floor(&span.start).filter(|tree| is_suitable(&tree.span))?;
        Some(Moment::new(vec![(Arc::clone(tree), tree.contents()?)]))
    }

    /// The caller must keep the trees from being retired.
    fn view(&self, span: &Span) -> Moment {
        let with_contents = |tree: Arc<Tree>| {
            let contents = tree.contents().expect("the tree is in use");
            (tree, contents)
        };
        Moment::new(self.trees(span).into_iter().map(with_contents).collect())
    }

    #[inline]
    fn own_lane(&self) -> MutexGuard<'_, Lane> {
        let own = self.lanes.own();
        let lane = lock(own);
        if lane.is_known {
            return lane;
        }

        // Another thread may have locked all lanes before this lane existed.
        drop(lane);
        let _retired = lock(&self.retired);
        let mut lane = lock(own);
        lane.is_known = true;
        lane
    }

    /// Returns the tree of the records.
    fn write_records(&self, mut records: Vec<(u64, Entry)>) -> Arc<Tree> {
        records.sort_by_key(|(number, _)| *number);
        let mut latest = BTreeMap::new();
        latest.extend(records.into_iter().map(|(_, record)| record));
        let latest = Vec::from_iter(latest);
        let writes: Vec<_> = latest.iter().map(as_write).collect();

        let tree = self.trees(&keys::record_span()).remove(0);
        tree.commit(&[], &Run::default(), [&writes[..]]);
        tree
    }
}

fn insert(trees: &mut Trees, tree: Arc<Tree>) {
    trees.insert(&tree.span.start.clone(), Value::Object(tree), |_| {});
}

/// Divides the writes wherever the next write belongs to another tree.
fn divide<'a>(trees: &'a Trees, mut writes: &'a [Write<'a>]) -> Vec<(&'a Arc<Tree>, &'a [Write<'a>])> {
    let mut parts = Vec::new();

    while let Some((first, _)) = writes.first() {
        let tree = trees.floor(first).expect("the trees cover all keys");
        let start = tree.span.start.as_slice();
        let end = tree.span.end.as_slice();
        let is_inside = |key: &[u8]| keys::compare(start, key).is_le() && keys::compare(key, end).is_lt();

        let own;
        (own, writes) = writes.split_at(1 + writes[1..].iter().take_while(|(key, _)| is_inside(key)).count());
        parts.push((tree, own));
    }
    parts
}

fn take_records(lanes: &mut [MutexGuard<'_, Lane>]) -> Vec<(u64, Entry)> {
    lanes.iter_mut().flat_map(|lane| std::mem::take(&mut lane.records)).collect()
}

fn overlapping<'a>(trees: &'a Trees, span: &Span) -> Vec<&'a Arc<Tree>> {
    let mut found = Vec::new();

    if let Some(first) = trees.floor(&span.start).filter(|_| !span.is_empty()) {
        trees.for_each(&(first.span.start.clone()..span.end.clone()), &mut |_, value| {
            if let Value::Object(tree) = value {
                found.push(tree);
            }
        });
    }
    found
}
