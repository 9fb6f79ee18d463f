//! Checks docs/configuration.md against the code: the names of the settings, their types, defaults, units and ranges.
//! Also checks the settings in docs/beacon.md. The server checks its own reference.

use raftyard::settings::table::{Setting, assign};
use raftyard::settings::{GroupOptions, NodeConfig, NodeOptions};
use raftyard::{NodeBuilder, NodeId};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::time::Duration;

const PAGE: &str = include_str!("../../../docs/configuration.md");
const SOURCES: [(&str, &str); 5] = [
    ("ClusterConfig", include_str!("../../../cluster/src/config.rs")),
    ("PartitionConfig", include_str!("../../../cluster/src/config.rs")),
    ("NodeConfig", include_str!("../../../node/src/settings/config.rs")),
    ("NodeOptions", include_str!("../../../node/src/settings/options.rs")),
    ("GroupOptions", include_str!("../../../runtime/src/group.rs")),
];

/// A row of the page.
struct Row {
    kind: &'static str,
    default: &'static str,
    range: &'static str,
}

/// Returns the rows in the page's section on a type, by setting.
fn rows(section: &str) -> BTreeMap<&'static str, Row> {
    let text = PAGE.split("\n## ").find(|text| text.lines().next() == Some(section)).expect("the section exists");
    let row = |line: &'static str| {
        let cells: Vec<_> = line.trim_matches('|').split('|').map(|cell| cell.trim().trim_matches('`')).collect();
        let columns = if matches!(section, "ClusterConfig" | "PartitionConfig") { 7 } else { 5 };
        assert!(cells.len() == columns && !cells.contains(&""), "a row needs {columns} values: {line}");
        (cells[0], Row { kind: cells[1], default: cells[2], range: cells[3] })
    };
    text.lines().filter(|line| line.starts_with("| `")).map(row).collect()
}

/// Returns the type and the documentation of each field of a struct, by field name.
fn fields(name: &str, source: &'static str) -> BTreeMap<&'static str, (String, String)> {
    let (_, body) = source.split_once(&format!("pub struct {name} {{\n")).expect("the struct exists");
    let (mut fields, mut doc) = (BTreeMap::new(), String::new());
    for line in body.lines().take_while(|line| *line != "}").map(str::trim) {
        if let Some(text) = line.strip_prefix("///") {
            doc.push_str(text);
        } else if let Some((field, kind)) = line.strip_prefix("pub ").and_then(|line| line.split_once(": ")) {
            fields
                .insert(field, (kind.trim_end_matches(',').replace("crate::settings::", ""), std::mem::take(&mut doc)));
        }
    }
    fields
}

/// Parses a count, a size in bytes or a duration in nanoseconds, such as `8,192`, `64 MiB` or `100 ms`.
fn quantity(text: &str) -> Option<u64> {
    let (number, unit) = text.split_once(' ').unwrap_or((text, ""));
    let factor = match unit {
        "" | "ns" => 1,
        "KiB" => 1 << 10,
        "MiB" => 1 << 20,
        "GiB" => 1 << 30,
        "TiB" => 1 << 40,
        "ms" => 1_000_000,
        "s" => 1_000_000_000,
        "min" => 60_000_000_000,
        "h" => 3_600_000_000_000,
        _ => return None,
    };
    Some(number.replace(',', "").parse::<u64>().ok()? * factor)
}

/// `actual` is the `Debug` form of the default settings.
fn check_defaults(section: &str, actual: &str) {
    let actual = actual.replace(" }", ",");

    for (setting, row) in rows(section) {
        if setting == "tls" && !cfg!(feature = "tls") {
            continue;
        }
        let expected = match (row.default, quantity(row.default)) {
            (_, Some(nanos)) if row.kind == "Duration" => format!("{:?}", Duration::from_nanos(nanos)),
            (_, Some(number)) => number.to_string(),
            ("required", _) if setting == "node" => format!("{:?}", NodeId(0)),
            ("required", _) => "\"\"".to_owned(),
            ("empty", _) if row.kind.starts_with("Vec") => "[]".to_owned(),
            ("empty", _) => "{}".to_owned(),
            ("unlimited", _) => usize::MAX.to_string(),
            // The section of the nested type has these defaults.
            ("its defaults", _) => continue,
            (text, None) => text.to_owned(),
        };
        let field = format!(" {setting}: {expected},");
        assert!(actual.contains(&field), "the default of {section}::{setting} is not {expected} in {actual}");
    }
}

/// Checks that the table has exactly the settings of these sections, apart from `exceptions`. Also checks the
/// defaults on the page, and that each parser reads them correctly.
fn check_table<T: Clone + Debug>(sections: &[&str], table: &[Setting<T>], defaults: &T, exceptions: &[&'static str]) {
    let rows: BTreeMap<_, _> = sections.iter().copied().flat_map(rows).collect();
    let mut names: Vec<_> = table.iter().map(Setting::name).chain(exceptions.iter().copied()).collect();
    names.sort_unstable();
    assert_eq!(names, Vec::from_iter(rows.keys().copied()));

    for section in sections {
        check_defaults(section, &format!("{defaults:?}"));
    }

    for setting in table {
        let text = match rows[setting.name()].default {
            "empty" => String::new(),
            "unlimited" => usize::MAX.to_string(),
            "0 ns" => "0".to_owned(),
            text => text.replace(',', ""),
        };

        let mut assigned = defaults.clone();
        assert_eq!((setting.set)(&mut assigned, &text), Ok(()), "{}", setting.path);
        assert_eq!(format!("{assigned:?}"), format!("{defaults:?}"), "{}", setting.path);
    }
}

#[test]
fn every_exported_settings_type_is_checked() {
    let exports = concat!(
        include_str!("../../../node/src/settings/mod.rs"),
        include_str!("../../../cluster/src/lib.rs"),
        include_str!("../../../beacon/src/lib.rs"),
    );
    let is_settings =
        |word: &&str| ["Config", "Options", "Settings"].iter().any(|end| word.ends_with(end) && word != end);
    let exported: BTreeSet<_> = exports.split(|letter: char| !letter.is_alphanumeric()).filter(is_settings).collect();
    // These two types have separate tests below.
    let checked = SOURCES.iter().map(|(name, _)| *name).chain(["BeaconConfig", "SharedSettings"]);
    assert_eq!(exported, checked.collect());
}

#[test]
fn the_page_lists_every_field_with_its_type() {
    for (name, source) in SOURCES {
        let documented: Vec<_> = rows(name).into_iter().map(|(field, row)| (field, row.kind.to_owned())).collect();
        let declared: Vec<_> = fields(name, source).into_iter().map(|(field, (kind, _))| (field, kind)).collect();
        assert_eq!(documented, declared, "{name}");
    }
}

#[test]
fn each_field_documents_the_same_default_as_the_page() {
    for (name, source) in SOURCES {
        let fields = fields(name, source);
        for (setting, row) in rows(name) {
            let (_, doc) = &fields[setting];
            let expected = match row.default {
                "required" => "You must set it".to_owned(),
                default => format!("Default: {default}."),
            };
            assert!(doc.contains(&expected), "the documentation of {name}::{setting} lacks {expected:?}");
        }
    }
}

#[test]
fn the_page_has_the_names_units_and_defaults_of_a_node() {
    let builder = NodeBuilder::from_settings(NodeConfig::default(), NodeOptions::default());
    let exceptions = ["node", "data_dir", "peers", "resolver", "tls", "trace"];

    check_table(&["NodeConfig", "NodeOptions"], NodeBuilder::SETTINGS, &builder, &exceptions);
    check_table(&["GroupOptions"], NodeBuilder::GROUP_SETTINGS, &GroupOptions::default(), &[]);
}

#[cfg(feature = "cluster")]
#[test]
fn the_page_has_the_names_units_and_defaults_of_a_cluster() {
    use raftyard::cluster::{ClusterConfig, PartitionConfig};
    let config = ClusterConfig::join([]);
    assert_eq!(config.partitions, PartitionConfig::default());

    let exceptions = ["join", "initial_splits", "partitions"];
    check_table(&["ClusterConfig", "PartitionConfig"], ClusterConfig::SETTINGS, &config, &exceptions);
}

#[cfg(feature = "cluster")]
#[test]
fn the_page_marks_exactly_the_shared_settings() {
    let shared = PAGE.lines().filter(|line| line.contains("| Shared |")).filter_map(|line| line.split('`').nth(1));
    let declared = raftyard::cluster::SharedSettings::SETTINGS.iter().map(Setting::name);
    assert_eq!(shared.collect::<BTreeSet<_>>(), declared.collect());
}

#[cfg(feature = "beacon")]
#[test]
fn the_page_of_the_beacon_lists_every_setting_with_its_default() {
    use raftyard::beacon::BeaconConfig;
    let page = include_str!("../../../docs/beacon.md");
    let section = page.split("\n## ").find(|text| text.starts_with("Settings\n")).expect("the section exists");
    for setting in BeaconConfig::SETTINGS {
        for name in [setting.variable, setting.key] {
            assert!(section.contains(&format!("`{name}`")), "{name} is missing");
        }
    }
    // `members` and `tls` are set through the keys `cluster` and `tls_*`.
    for field in fields("BeaconConfig", include_str!("../../../beacon/src/config.rs")).into_keys() {
        assert!(field == "members" || section.contains(&format!("`{field}")), "{field} is missing");
    }

    let config = BeaconConfig::new("1".parse().expect("an id"), "host:1".parse().expect("an address"));
    let elections = [config.election_timeout_min, config.election_timeout_max].map(|time| time.as_millis());
    for (key, default) in [
        ("heartbeat_interval_ms", config.heartbeat_interval.as_millis().to_string()),
        ("election_timeout_max_ms", format!("{} and {}", elections[0], elections[1])),
        ("publish_timeout_ms", config.publish_timeout.as_millis().to_string()),
        ("configuration_bytes_max", config.configuration_bytes_max.to_string()),
        ("publishes_max", config.publishes_max.to_string()),
    ] {
        assert!(section.contains(&format!("`{key}` | {default} |")), "the default of {key} is {default}");
    }
}

/// A valid configuration in which the settings restrict each other as little as possible.
fn permissive() -> NodeConfig {
    NodeConfig {
        node: NodeId(1),
        data_dir: "data".into(),
        listen: ([127, 0, 0, 1], 1000).into(),
        batch_bytes_max: 1,
        entry_bytes_max: 1,
        ..NodeConfig::default()
    }
}

/// Returns whether the node accepts `value` for a numeric setting. Nanoseconds are rounded up to whole microseconds,
/// which is the resolution of the parser.
fn accepts(setting: &str, kind: &str, value: u64) -> bool {
    let text = if kind.contains("Duration") { format!("{}us", value.div_ceil(1000)) } else { value.to_string() };
    let mut builder = NodeBuilder::from_settings(permissive(), NodeOptions::default());

    assert_eq!(assign(NodeBuilder::SETTINGS, &mut builder, setting, &text), Ok(true), "{setting} = {text}");
    builder.validate().is_ok()
}

#[test]
fn the_documented_ranges_are_the_accepted_ranges() {
    let mut checked = 0;
    for (setting, Row { kind, range, .. }) in rows("NodeConfig").into_iter().chain(rows("NodeOptions")) {
        let (min, max) = match range.split_once(" to ") {
            Some((min, max)) => (Some(min), Some(max)),
            None => (range.strip_prefix("at least "), range.strip_prefix("at most ")),
        };
        let step = if setting == "segment_bytes" { 4096 } else { 1 };
        for (bound, outward) in [(min, -step), (max, step)] {
            let Some(bound) = bound.map(|text| quantity(text).expect("a bound is a quantity")) else { continue };
            assert!(accepts(setting, kind, bound), "{setting} = {bound} is rejected");
            assert!(!accepts(setting, kind, bound.strict_add_signed(outward)), "{setting} is accepted beyond {bound}");
            checked += 1;
        }
    }
    assert!(checked >= 40, "only {checked} bounds were found on the page");
}

#[test]
fn the_dependent_limits_hold() {
    type Set = fn(&mut NodeConfig, u16);
    // Each case is valid with an excess of 0, and invalid with an excess of 1.
    let cases: [Set; 6] = [
        |config, excess| (config.entry_bytes_max, config.log_bytes_max) = (100 + usize::from(excess), 100),
        |config, excess| (config.entry_bytes_max, config.uncommitted_bytes_max) = (100 + usize::from(excess), 100),
        |config, excess| config.send_buffer_bytes_max = config.entry_bytes_max + (64 << 10) - usize::from(excess),
        |config, excess| {
            config.election_timeout_min = config.election_timeout_max - Duration::from_nanos((1 - excess).into())
        },
        |config, excess| {
            config.heartbeat_interval = config.election_timeout_min / 2 + Duration::from_nanos(excess.into())
        },
        |config, excess| {
            config.peers.insert(NodeId(2), config.listen);
            config.listen.set_port(1 - excess);
        },
    ];
    for (case, set) in cases.into_iter().enumerate() {
        for excess in [0, 1] {
            let mut config = permissive();
            set(&mut config, excess);
            assert_eq!(config.validate().is_ok(), excess == 0, "case {case} with an excess of {excess}");
        }
    }
}
