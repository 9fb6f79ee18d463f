//! Keeps the modules of this crate free of upward imports.

use raftyard_testkit::layers::{assert_layered, assert_module_layered, read_sources};

/// The modules, from the lowest layer to the highest.
const LAYERS: &[&[&str]] = &[
    // Values and pure functions.
    &["display", "identity", "job_status", "lock", "placement", "problem", "range", "reconcile"],
    &["addresses", "codec", "quarantine", "settings", "steps", "vitals"],
    &["environment", "error", "store"],
    &["audit", "partition"],
    &["config", "previous_release", "routes"],
    &["catalog", "testing"],
    &["conformance", "migrate"],
    // The decisions of the catalog's leader.
    &["scheduler"],
    &["health"],
    // The state in this node's store.
    &["local"],
    &["recovery", "router", "startup"],
    // The background work.
    &["controller", "requests", "service", "tasks"],
    &["backup", "partitioned_node", "status"],
    &["cluster"],
    &["admin"],
];

/// The parts of the controller, from the lowest layer to the highest. Only `controller/mod.rs` sees all of them.
const CONTROLLER_LAYERS: &[&[&str]] = &[
    // Values, and small records that several parts share.
    &["conflicts", "core_balance", "faults", "history", "lag", "messages", "verification", "warnings", "work"],
    &["lease", "merging", "presync", "view", "write_behind"],
    // The access to the catalog, and the parts that need little else.
    &["client"],
    &["core_mover", "throttle", "trails"],
    &["integrity", "mismatches", "naming", "reporter", "requested_merges", "rollback"],
    &["importer", "recovering", "relocation", "replacing", "splitter", "survey", "watchdog"],
    &["last_known", "node_report"],
    // The main tasks, which do not know each other.
    &["bootstrap", "expiring", "follower", "groups", "leader", "verifier"],
    &["calls", "discovery"],
];

/// The modules of the controller that only decide.
const PURE_MODULES: &[&str] = &[
    "bootstrap::state",
    "bootstrap::votes",
    "follower::peers",
    "follower::polling",
    "groups::action",
    "groups::schedule",
    "history",
    "leader::contacts",
    "view",
];

#[test]
fn modules_import_only_lower_layers() {
    assert_layered(env!("CARGO_MANIFEST_DIR"), LAYERS);
}

#[test]
fn parts_of_the_controller_import_only_lower_layers() {
    assert_module_layered(env!("CARGO_MANIFEST_DIR"), "crate::controller", CONTROLLER_LAYERS);
}

#[test]
fn decisions_of_the_controller_use_no_io_clock_or_lock() {
    let sources = read_sources(env!("CARGO_MANIFEST_DIR"), "crate::controller");
    let impure = ["async", "CatalogClient", "Environment", "Instant", "Local", "Mutex", "Router"];

    for name in PURE_MODULES {
        let source = sources.iter().find(|source| source.name() == *name).expect("the module exists");
        assert_eq!(source.words().find(|word| impure.contains(word)), None, "in `{name}`");
    }
}
