//! Checks that no module of the server imports a module of its own or a higher layer.

/// From the lowest layer to the highest.
const LAYERS: &[&[&str]] = &[
    // Formats and resources that know nothing about a node.
    &["address", "credentials", "files", "memory", "problem", "reply", "request", "slots", "text", "tls"],
    &["archive", "layout", "options"],
    // The replicated data and the cluster.
    &["error", "log", "machine"],
    &["nodes"],
    &["membership"],
    &["commands", "handover", "operator"],
    // The path of a client's request, in reverse.
    &["front"],
    &["admin", "outcome", "session"],
    &["cluster"],
    &["connection"],
    &["port"],
    &["process"],
];

#[test]
fn modules_import_only_lower_layers() {
    raftyard_testkit::layers::assert_layered(env!("CARGO_MANIFEST_DIR"), LAYERS);
}
