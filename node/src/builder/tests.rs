use super::*;
use crate::errors::{NotProposed, ProposeError};
use crate::machine::Engine;
use crate::testing::TestCluster;
use crate::{Commands, Responses};
use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::mpsc;
use std::time::Duration;

const GROUP: GroupId = GroupId(1);
const TIMEOUT: Duration = Duration::from_secs(60);

fn builder() -> NodeBuilder {
    Node::builder(NodeId(1), "data")
}

fn address(port: u16) -> SocketAddr {
    ([127, 0, 0, 1], port).into()
}

/// Returns the documentation of each item in `source`, by name. An item is a field, a method or a row of `settings!`.
fn documented_items(source: &str) -> BTreeMap<&str, String> {
    let (mut items, mut doc) = (BTreeMap::new(), String::new());
    for line in source.lines().map(str::trim).filter(|line| !line.starts_with("#[")) {
        if let Some(text) = line.strip_prefix("///") {
            doc.push_str(text);
        } else if !doc.is_empty() {
            let item = line.trim_start_matches("pub ").trim_start_matches("fn ");
            items.insert(item.split([':', '(', ' ']).next().unwrap_or(item), std::mem::take(&mut doc));
        }
    }
    items
}

/// Returns the documentation of each field of a struct, by name.
fn fields<'a>(source: &'a str, name: &str) -> BTreeMap<&'a str, String> {
    let (_, rest) = source.split_once(&format!("pub struct {name} {{\n")).expect("the struct exists");
    let (body, _) = rest.split_once("\n}\n").expect("the struct is closed");
    let fields = documented_items(body);
    assert_eq!(fields.len(), body.matches("\n    pub ").count(), "every field of {name} needs documentation");
    fields
}

/// Returns the value in a sentence such as "Default: 1 MiB.".
fn documented_default(doc: &str) -> Option<&str> {
    let (_, rest) = doc.split_once("Default: ")?;
    Some(rest.split_once(". ").map_or(rest.trim_end_matches('.'), |(value, _)| value))
}

#[test]
fn every_setting_has_a_builder_method_that_documents_the_same_default() {
    let methods = documented_items(include_str!("setters.rs"));
    let mut settings = fields(include_str!("../settings/config.rs"), "NodeConfig");
    settings.extend(fields(include_str!("../settings/options.rs"), "NodeOptions"));
    // These two settings are the arguments of `Node::builder`.
    assert!(settings.remove("node").and(settings.remove("data_dir")).is_some());
    for (setting, doc) in settings {
        let method = methods.get(setting).unwrap_or_else(|| panic!("NodeBuilder has no method for {setting}"));
        let default = documented_default(&doc).unwrap_or_else(|| panic!("{setting} documents no default"));
        assert_eq!(documented_default(method), Some(default), "the default of {setting}");
    }
}

#[test]
fn new_builder_has_the_default_settings() {
    let builder = builder();
    assert_eq!(builder.config(), &NodeConfig { node: NodeId(1), data_dir: "data".into(), ..NodeConfig::default() });
    assert_eq!(format!("{:?}", builder.options()), format!("{:?}", NodeOptions::default()));
    builder.validate().expect("the defaults are valid");
}

#[test]
fn an_invalid_election_timeout_is_reported_with_its_value() {
    let error =
        builder().election_timeout_max(Duration::from_millis(7)).validate().expect_err("it is below the minimum");
    assert!(error.to_string().ends_with("at most 86400s, not 7ms"), "{error}");
}

#[test]
fn methods_store_their_values() {
    let builder = builder()
        .cores(3)
        .peers([(NodeId(2), address(1)), (NodeId(3), address(3))])
        .peer(NodeId(2), address(2))
        .resolver(Arc::new(BTreeMap::new()))
        .wal_dirs(["a", "b"])
        .retain_bytes_per_core(256 << 20)
        .wal_index_bytes_max(7)
        .wal_index_bytes_max(None);
    let (config, options) = (builder.config(), builder.options());
    assert_eq!(config.cores, 3);
    assert_eq!(config.peers, [(NodeId(2), address(2)), (NodeId(3), address(3))].into());
    assert!(options.resolver.is_some());
    assert_eq!(options.wal_dirs, ["a", "b"].map(PathBuf::from));
    assert_eq!((options.retain_bytes_per_core, options.wal_index_bytes_max), (Some(256 << 20), None));
}

#[test]
fn segment_size_lowers_only_the_limits_that_were_not_set() {
    let limits = |builder: NodeBuilder| (builder.config().batch_bytes_max, builder.config().entry_bytes_max);
    assert_eq!(limits(builder().segment_bytes(1 << 20)), (256 << 10, 256 << 10));
    assert_eq!(limits(builder().segment_bytes(1 << 20).segment_bytes(1 << 30)), limits(builder()));
    assert_eq!(limits(builder().segment_bytes(1 << 20).entry_bytes_max(400_000)), (256 << 10, 400_000));
    assert_eq!(limits(builder().entry_bytes_max(400_000).segment_bytes(1 << 20)), (256 << 10, 400_000));
    assert_eq!(limits(builder().batch_bytes_max(400_000).segment_bytes(1 << 20)), (400_000, 256 << 10));

    let loaded = NodeConfig { entry_bytes_max: 400_000, ..NodeConfig::default() };
    let loaded = NodeBuilder::from_settings(loaded, NodeOptions::default());
    assert_eq!(limits(loaded.segment_bytes(1 << 20)), (256 << 10, 400_000));
}

struct Nothing;

impl StateMachine for Nothing {
    fn apply(&mut self, _: Commands<'_>, _: &mut Responses) {}
}

#[test]
fn open_rejects_an_invalid_setting_by_name_before_it_creates_the_directory() {
    let directory = tempfile::tempdir().expect("a directory");
    let data_dir = directory.path().join("data");
    let builder = || Node::builder(NodeId(1), &data_dir);
    for (builder, expected) in [
        (Node::builder(NodeId(0), &data_dir), "node = 0"),
        (builder().peer(NodeId(2), address(2)), "listen = 127.0.0.1:0"),
        (builder().segment_bytes(0), "segment_bytes = 0"),
        (builder().entry_bytes_max(8 << 20).segment_bytes(1 << 20), "entry_bytes_max = 8388608"),
        (builder().wal_index_bytes_max(0), "wal_index_bytes_max = 0"),
        (builder().engine_stall_timeout(Duration::ZERO), "engine_stall_timeout = 0ns"),
        (TestCluster::new(1).builder(NodeId(1)).reads_max(0), "reads_max = 0"),
    ] {
        let error = builder.open(|_| Nothing).expect_err(expected);
        assert!(matches!(error, OpenError::Config(_)) && error.to_string().contains(expected), "{expected}: {error}");
    }
    assert!(!data_dir.exists());
}

/// Responds with the name of the thread that applies the command.
struct ThreadName;

impl Engine for ThreadName {
    fn apply(&mut self, commands: Commands<'_>, responses: &mut Responses) -> io::Result<()> {
        let name = std::thread::current().name().unwrap_or_default().to_owned();
        commands.for_each(|_| responses.push(name.clone().into()));
        Ok(())
    }
}

fn create_group(cluster: &TestCluster, node: &Node) -> crate::GroupHandle {
    node.create_group(cluster.group_of_all(GROUP)).wait().expect("the group is created");
    let group = node.group(GROUP);
    assert_eq!(group.wait_for_leader(TIMEOUT), Ok(Some(node.id())));
    group
}

#[test]
fn engines_use_the_apply_threads_and_the_group_options() {
    for threads in [0, 1] {
        let (cluster, (sender, adjusted)) = (TestCluster::new(1), mpsc::channel());
        let builder = cluster.builder(NodeId(1)).proposal_timeout(TIMEOUT).apply_threads(threads);
        let builder = builder.group_options(move |group, _| sender.send(group).expect("the test is waiting"));
        let node = builder.open_engines(|_| Ok(ThreadName)).expect("the node opens");
        let applied = create_group(&cluster, &node).propose("").wait().expect("the command is applied");
        assert_eq!(applied.response.starts_with(b"raftyard-apply"), threads > 0, "{:?}", applied.response);
        assert_eq!(adjusted.try_recv(), Ok(GROUP));
    }
}

#[test]
fn group_options_adjust_the_options_of_the_factory() {
    let machines = (|_: GroupId| Nothing).with_options(|_| {
        let mut options = GroupOptions::default();
        options.election_priority = 5;
        options
    });
    let adjust = Arc::new(|group, options: &mut GroupOptions| options.witness = group == GROUP);
    let factory = AdjustedFactory { machines, adjust };
    assert_eq!((factory.options(GROUP).witness, factory.options(GROUP).election_priority), (true, 5));
    assert!(!factory.options(GroupId(2)).witness);
}

#[test]
fn test_cluster_uses_the_settings_of_its_builder() {
    let cluster = TestCluster::new(1);
    let node = cluster.builder(NodeId(1)).entry_bytes_max(10).open(|_| Nothing).expect("the node opens");
    let result = create_group(&cluster, &node).propose(vec![0; 11]).wait();
    assert!(matches!(result, Err(ProposeError::NotProposed(NotProposed::TooLarge { .. }))), "{result:?}");
}

#[test]
fn a_default_retention_never_overrides_the_choice_of_the_program() {
    let new = || NodeBuilder::new(NodeId(1), "data".into());
    let budget = |builder: NodeBuilder| builder.with_default_retention(7).options().retain_bytes_per_core;

    assert_eq!(budget(new()), Some(7));
    assert_eq!(budget(new().retain_entries(10)), Some(7));
    assert_eq!(budget(new().retain_bytes_per_core(u64::MAX)), Some(u64::MAX));
    assert_eq!(budget(new().retain_bytes(1 << 30)), None);
    assert_eq!(budget(new().retain_entries(1 << 30)), None);
}

#[test]
fn loaded_settings_keep_their_number_of_cores() {
    let loaded = NodeBuilder::from_settings(builder().config().clone(), NodeOptions::default());

    assert!(loaded.settings().chosen.cores);
    assert!(!builder().settings().chosen.cores);
}

#[test]
fn a_list_of_cpus_has_one_separate_cpu_per_core() {
    let parse = crate::settings::table::cpus;
    assert_eq!(parse("2-4, 8,"), Ok(vec![2, 3, 4, 8]));
    assert!(["4-2", "a", "1-", "0-99999999999"].iter().all(|text| parse(text).is_err()));

    assert_eq!(builder().cpus([2, 3]).config().cores, 2);
    for (builder, problem) in [
        (builder().cores(3).cpus([2, 3]), "has 2 CPUs, but cores = 3"),
        (builder().cpus([2, 3]).cores(1), "has 2 CPUs, but cores = 1"),
        (builder().cpus([2, 2]), "CPU 2 is listed twice"),
        (builder().cpus([1024]), "above the maximum"),
    ] {
        let error = builder.validate().expect_err(problem).to_string();
        assert!(error.contains(problem), "{error}");
    }
}
