//! Keeps the modules of this crate free of upward imports.

use raftyard_testkit::layers::{Source, assert_layered, assert_module_layered, is_in_word, read_sources};

/// The modules, from the lowest layer to the highest.
const LAYERS: &[&[&str]] = &[
    // Values and pure functions.
    &["erased"],
    &["display", "identity", "job_status", "lock", "placement", "problem", "range", "reconcile"],
    &["addresses", "codec", "quarantine", "steps", "vitals"],
    &["environment", "error", "store"],
    &["audit", "partition"],
    &["config", "previous_release", "routes"],
    &["settings"],
    &["catalog", "context", "testing"],
    &["migrate"],
    // The decisions of the catalog's leader.
    &["scheduler"],
    &["health"],
    // The state in this node's store.
    &["local"],
    &["conformance", "recovery", "router", "startup"],
    // The background work.
    &["controller", "requests", "service", "tasks"],
    &["backup", "partitioned_node", "status"],
    &["cluster"],
    &["admin", "pending"],
];

/// The parts of the controller, from the lowest layer to the highest. Only `controller/mod.rs` sees all of them.
const CONTROLLER_LAYERS: &[&[&str]] = &[
    // Values, and small records that several parts share.
    &["conflicts", "faults", "history", "lag", "messages", "warnings", "work"],
    &["lease", "presync", "space", "view", "write_behind"],
    // The access to the catalog, and the parts that need little else.
    &["client", "command_rules"],
    &["cores", "integrity", "merging", "mismatches", "moments", "naming", "reporter", "rollback"],
    &["enrollment", "first_partition", "importer", "recovering", "splitter", "watchdog"],
    &["survey"],
    // The main tasks, which do not know each other.
    &["bootstrap", "expiring", "follower", "groups", "leader", "probes"],
    &["calls", "discovery"],
];

/// In the controller, only `mod.rs` may name these types.
const WHOLE_NODE: &[&str] = &["Local", "Router"];

/// The types of the views, each with its field in `NodeViews`. Any part may use `NodeContext`.
const VIEWS: &[(&str, &str)] = &[
    ("Node", "node"),
    ("Network", "network"),
    ("GroupClient", "groups"),
    ("MembershipTracker", "membership"),
    ("LocalGroups", "local"),
    ("ReplicaIntegrity", "integrity"),
    ("Storage", "storage"),
];

/// The views that each part of the controller uses, in the order of [`VIEWS`]. The other parts use no view.
const VIEWS_OF_PARTS: &[(&str, &[&str])] = &[
    ("bootstrap", &["node", "network", "membership", "local", "storage"]),
    ("calls", &["node", "network", "groups", "local", "integrity", "storage"]),
    ("client", &["groups", "membership", "local"]),
    ("command_rules", &["network", "groups", "local", "storage"]),
    ("conflicts", &["membership"]),
    ("cores", &["node", "local"]),
    ("discovery", &["node", "network", "membership", "local"]),
    ("enrollment", &["network", "membership"]),
    ("expiring", &["groups", "local", "storage"]),
    ("first_partition", &["node", "network", "local", "storage"]),
    ("follower", &["node", "network", "membership", "local", "storage"]),
    ("groups", &["node", "network", "groups", "local", "integrity", "storage"]),
    ("importer", &["node", "groups", "local", "storage"]),
    ("integrity", &["node", "network", "groups", "local", "integrity", "storage"]),
    ("leader", &["node", "network", "local"]),
    ("lease", &["network"]),
    ("merging", &["groups", "local", "storage"]),
    ("mismatches", &["node", "network"]),
    ("moments", &["groups", "storage"]),
    ("naming", &["local"]),
    ("presync", &["node", "groups", "storage"]),
    ("probes", &["node", "network", "membership", "storage"]),
    ("recovering", &["node", "network", "groups", "local", "integrity", "storage"]),
    ("reporter", &["local"]),
    ("rollback", &["membership"]),
    ("space", &["network", "groups", "local", "storage"]),
    ("splitter", &["groups", "local", "integrity", "storage"]),
    ("survey", &["node", "network", "groups", "local"]),
    ("watchdog", &["node", "network", "local", "storage"]),
    ("write_behind", &["storage"]),
];

/// The modules of the controller that only decide.
const PURE_MODULES: &[&str] = &[
    "bootstrap::state",
    "bootstrap::votes",
    "cores::balance",
    "follower::peers",
    "follower::polling",
    "groups::action",
    "groups::schedule",
    "history",
    "leader::contacts",
    "space::fills",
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
    let impure = ["async", "CatalogClient", "Environment", "Instant", "Mutex", "NodeContext", "NodeViews"];

    for name in PURE_MODULES {
        let source = sources.iter().find(|source| source.name() == *name).expect("the module exists");
        assert_eq!(source.words().find(|word| impure.contains(word)), None, "in `{name}`");
        assert_eq!(VIEWS.iter().find(|(view, field)| uses_view(source, view, field)), None, "in `{name}`");
    }
}

#[test]
fn parts_of_the_controller_use_only_their_listed_views() {
    let sources = read_sources(env!("CARGO_MANIFEST_DIR"), "crate::controller");

    for part in CONTROLLER_LAYERS.iter().copied().flatten() {
        let files = || sources.iter().filter(|source| source.part() == *part);
        let used = VIEWS.iter().filter(|(view, field)| files().any(|source| uses_view(source, view, field)));
        let used: Vec<&str> = used.map(|(_, field)| *field).collect();

        let listed = VIEWS_OF_PARTS.iter().find(|(name, _)| name == part).map(|(_, views)| *views);
        assert_eq!(used, listed.unwrap_or_default(), "in `{part}`");
    }
}

#[test]
fn parts_of_the_controller_cannot_reach_the_whole_node() {
    for source in read_sources(env!("CARGO_MANIFEST_DIR"), "crate::controller") {
        let name = source.name();
        assert_eq!(source.words().find(|word| WHOLE_NODE.contains(word)), None, "in `{name}`");

        // Apart from its import, `NodeViews` is only the first parameter of a constructor.
        let code: String = source.code.split_whitespace().collect();
        let constructors = code.matches("fnnew(views:&NodeViews").count();
        let mentions = code.matches("NodeViews").count();
        assert_eq!(mentions.saturating_sub(1), constructors, "`{name}` keeps all views");
    }
}

#[test]
fn views_do_not_hand_out_the_whole_node() {
    let sources = read_sources(env!("CARGO_MANIFEST_DIR"), "crate");
    let views: Vec<&str> =
        VIEWS.iter().map(|(view, _)| *view).chain(["BlockingStore", "NodeContext", "NodeViews"]).collect();

    for item in sources.iter().flat_map(|source| source.code.split("\n}")) {
        let declares =
            |view: &&&str| ["struct", "impl", "for"].iter().any(|kind| item.contains(&format!("{kind} {view} {{")));
        let Some(view) = views.iter().find(declares) else { continue };
        assert!(!item.contains("Deref for"), "`{view}` implements `Deref`");

        // Each of these pieces starts with a field or with a method's signature.
        for member in item.split("\n    pub(crate) ").skip(1).filter(|member| !member.starts_with("fn new(")) {
            let declaration = member.split('{').next().unwrap_or_default();
            assert!(!words(declaration).any(|word| WHOLE_NODE.contains(&word)), "`{view}` has `{declaration}`");
        }
    }
}

/// Whether a file imports a view, or takes it from `NodeViews`. Other mentions may be variants with the same name.
fn uses_view(source: &Source, view: &str, field: &str) -> bool {
    let imports = source.code.split("use ").skip(1).filter_map(|rest| rest.split(';').next());
    let mut imported = imports.flat_map(words);

    imported.any(|word| word == view) || source.code.contains(&format!("views.{field}"))
}

fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|character| !is_in_word(character))
}
