//! Checks the tables in docs/server/configuration.md against the settings that the server accepts.

use super::Options;
use super::keys::{KEYS, Key};
use super::tests::read;
use raftyard_node::NodeId;
use raftyard_node::settings::NodeConfig;

/// The page is outside this package, so the tests read it at run time.
const REFERENCE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/server/configuration.md");

/// One setting's row in the reference.
struct Row {
    key: &'static Key,
    kind: &'static str,
    default: &'static str,
    range: &'static str,
    change: &'static str,
}

fn rows() -> Vec<Row> {
    let row = |line: &'static str| {
        let cells: Vec<_> = line.trim_matches('|').split('|').map(str::trim).collect();
        let [names, kind, default, range, change, _description] = cells[..] else { panic!("not six cells: {line}") };
        let names_of = |key: &Key| format!("`--{}`<br>`{}`<br>`{}`", key.flag, key.variable(), key.in_file());
        let keys: &'static [Key] = &KEYS;
        let key = keys.iter().find(|key| names_of(key) == names).unwrap_or_else(|| panic!("unknown setting {names}"));
        Row { key, kind, default, range, change }
    };
    let page = std::fs::read_to_string(REFERENCE).expect("the reference page is readable").leak();
    page.lines().filter(|line| line.starts_with("| `--")).map(row).collect()
}

/// The value in a cell that consists of a single code span.
fn literal(cell: &str) -> Option<&str> {
    cell.strip_prefix('`')?.strip_suffix('`').filter(|value| !value.contains('`'))
}

/// The options with one flag set. `tls_dir` is always set, because other TLS settings require it.
fn with(key: &Key, value: &str) -> Result<Options, String> {
    read(&[&format!("--{}={value}", key.flag)], &[("RAFTYARD_TLS_DIR", "certs")], None)
}

/// The options in a comparable form, with the defaults that are applied after parsing filled in.
fn effective(mut options: Options) -> String {
    options.slots = Some(options.slots_of_new());
    options.entry_bytes_max = Some(options.node.entry_bytes_max);
    format!("{options:?}")
}

fn node_accepts(options: Options) -> bool {
    NodeConfig { node: NodeId(1), data_dir: "data".into(), ..options.node }.validate().is_ok()
}

#[test]
fn every_setting_has_exactly_one_row() {
    let rows = rows();
    for key in &KEYS {
        let count = rows.iter().filter(|row| row.key.flag == key.flag).count();
        assert_eq!(count, 1, "rows for --{} in docs/server/configuration.md", key.flag);
    }
    for row in &rows {
        assert!(["Restart", "SIGHUP", "Never"].contains(&row.change), "--{}: {}", row.key.flag, row.change);
    }
}

#[test]
fn documented_defaults_match_the_code_and_the_help() {
    let unset = effective(read(&[], &[("RAFTYARD_TLS_DIR", "certs")], None).expect("the defaults are valid"));
    for Row { key, default, .. } in rows() {
        let in_help = key.help.split_once("[default: ").and_then(|(_, rest)| rest.strip_suffix(']'));
        if let Some(default) = literal(default) {
            assert_eq!(with(key, default).map(effective).as_ref(), Ok(&unset), "--{}", key.flag);
            assert_eq!(in_help, Some(default), "--{}", key.flag);
        } else {
            assert!(in_help.is_none_or(|text| text.parse::<u64>().is_err()), "--{} has a fixed default", key.flag);
        }
    }
}

#[test]
fn documented_integer_ranges_match_the_code() {
    for Row { key, range, .. } in rows().into_iter().filter(|row| row.kind == "integer") {
        let (min, max) = range.split_once(" to ").expect("MIN to MAX");
        let [min, max] = [min, max].map(|bound| bound.parse::<i128>().expect("a number"));
        for (inside, outside) in [(min, min - 1), (max, max + 1)] {
            let accepted = with(key, &inside.to_string()).expect("the bound is accepted");
            // Where the parser is more lenient than the reference, the node must enforce the bound.
            if let Ok(beyond) = with(key, &outside.to_string()) {
                assert!(node_accepts(accepted), "--{} {inside} is rejected", key.flag);
                assert!(!node_accepts(beyond), "--{} {outside} is accepted", key.flag);
            }
        }
    }
}

#[test]
fn documented_choices_match_the_code() {
    for Row { key, range, .. } in rows().into_iter().filter(|row| ["choice", "boolean"].contains(&row.kind)) {
        let choices: Vec<_> = range.split(", ").map(|choice| literal(choice).expect("a code span")).collect();
        for choice in &choices {
            with(key, choice).expect("a documented choice is accepted");
        }
        let error = with(key, "unlisted").expect_err("any other value is rejected");
        let (_, expected) = error.split_once("expected ").expect("the error lists the choices");
        assert_eq!(expected.replace(" or ", ", "), choices.join(", "), "--{}", key.flag);
    }
}
