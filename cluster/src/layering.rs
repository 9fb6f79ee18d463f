//! Keeps the modules of this crate free of upward imports.

/// The modules, from the lowest layer to the highest.
const LAYERS: &[&[&str]] = &[
    // Values and pure functions.
    &["codec", "controls", "environment", "identity", "lock", "placement", "problem", "range", "reconcile"],
    &["buffers", "quarantine", "settings", "steps", "store_error", "vitals"],
    &["addresses", "error", "events", "range_map"],
    &["partition"],
    &["config", "routes", "store"],
    &["catalog", "testing"],
    // The decisions of the catalog's leader.
    &["scheduler"],
    &["health"],
    // The state in this node's store.
    &["local"],
    &["recovery", "router", "startup"],
    // The background work.
    &["controller", "requests", "service"],
    &["backup", "partitioned_node", "status"],
    &["cluster"],
    &["admin"],
];

#[test]
fn modules_import_only_lower_layers() {
    raftyard_testkit::layers::assert_layered(env!("CARGO_MANIFEST_DIR"), LAYERS);
}
