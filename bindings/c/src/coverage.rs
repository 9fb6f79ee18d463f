//! Checks in the source text that C, C++ and Go offer the whole API of `Cluster`.
//!
//! The Rust types are non-exhaustive, so the compiler does not notice a method, a field or a variant without a binding.

use Binding::{Named, Omitted};
use std::fs;
use std::path::Path;

const HEADER: &str = include_str!("../include/raftyard.h");

/// How C offers a method or a field, if it does not use the usual name.
#[derive(Clone, Copy)]
enum Binding {
    Named(&'static str),
    /// There is no binding, for this reason.
    Omitted(&'static str),
}

/// The methods that have no function `raftyard_cluster_METHOD`.
const METHODS: &[(&str, Binding)] = &[
    ("activate_node", Named("raftyard_cluster_set_node_state")),
    ("add_node_at", Named("raftyard_cluster_command")),
    ("change_settings", Named("raftyard_cluster_set_option")),
    ("drain_node", Named("raftyard_cluster_set_node_state")),
    ("into_node", Omitted("One handle is both the cluster and its node.")),
    ("is_healthy", Omitted("A cluster is healthy if its list of problems is empty.")),
    ("leader_of", Named("raftyard_cluster_route")),
    ("metrics", Named("raftyard_node_metrics")),
    ("node", Omitted("One handle is both the cluster and its node.")),
    ("open", Named("raftyard_open_cluster")),
    ("propose_borrowed", Named("raftyard_cluster_propose")),
    ("remove_node", Named("raftyard_cluster_set_node_state")),
    ("resume_backup_to", Omitted("It exists only for the simulator.")),
    ("scan", Named("raftyard_cluster_scan_page")),
    ("shutdown", Named("raftyard_node_shutdown")),
    ("shutdown_gracefully", Named("raftyard_node_hand_over")),
    ("summary_json", Named("raftyard_cluster_command")),
    ("to_json", Named("raftyard_cluster_command")),
    ("with_timeout", Named("raftyard_within")),
];

/// The Rust structs that describe a cluster, with their C structs.
const STRUCTS: &[(&str, &str)] = &[
    ("Backup", "raftyard_backup_info"),
    ("CatalogStatus", "raftyard_catalog_info"),
    ("ClusterEvent", "raftyard_cluster_event"),
    ("ClusterProblem", "raftyard_problem"),
    ("ClusterStatus", "raftyard_cluster_info"),
    ("JobStatus", "raftyard_job_info"),
    ("NodeStatus", "raftyard_node_info"),
    ("OperationStatus", "raftyard_operation_info"),
    ("PartitionStatus", "raftyard_partition_info"),
    ("QuarantinedReplica", "raftyard_quarantine_info"),
    ("RecoveredRange<'a>", "raftyard_recovered_range"),
    ("SharedSettings", "raftyard_shared_settings"),
    ("Space", "raftyard_node_info"),
    ("Usage", "raftyard_partition_info"),
    ("Verification", "raftyard_comparison"),
];

/// The fields whose name in C is neither `FIELD` nor `FIELD_us`.
const FIELDS: &[(&str, Binding)] = &[
    ("JobStatus::kind", Named("is_restore")),
    ("NodeStatus::space", Named("free_bytes")),
    ("NodeStatus::spec", Named("address")),
    ("NodeStatus::usage", Named("load")),
    ("PartitionStatus::descriptor", Named("partition")),
    ("PartitionStatus::differing", Named("quarantined")),
    ("PartitionStatus::members", Named("membership")),
    ("PartitionStatus::usage", Named("load")),
    ("RecoveredRange<'a>::condition", Named("is_lost")),
    ("Space::capacity", Named("capacity_bytes")),
    ("Space::free", Named("free_bytes")),
];

/// The Rust enums whose variants are constants, with the prefix of those constants.
const ENUMS: &[(&str, &str)] = &[
    ("NodeCondition", "RAFTYARD_CONDITION"),
    ("NodeState", "RAFTYARD_NODE"),
    ("OperationReason", "RAFTYARD_REASON"),
    ("OperationState", "RAFTYARD_OPERATION"),
    ("QuarantineReason", "RAFTYARD_QUARANTINE"),
];

#[test]
fn every_method_of_a_cluster_has_a_binding_in_each_language_or_a_reason() {
    let rust = code_in("cluster/src");
    let languages = ["bindings/c/include", "bindings/cpp/include", "bindings/go"].map(|path| (path, code_in(path)));

    let signatures = ["impl Cluster {", "impl ClusterStatus {"].iter().flat_map(|start| body_lines(&rust, start));
    let methods: Vec<_> =
        signatures.filter_map(|line| words(line.strip_prefix("    pub ")?.split_once("fn ")?.1).next()).collect();

    for method in &methods {
        let usual = format!("raftyard_cluster_{method}");
        let Some(function) = name_in_c(METHODS, method, &usual) else { continue };

        for (path, code) in &languages {
            assert!(has_word(code, function), "{path} lacks {function}; bind {method}, or state a reason in METHODS");
        }
    }

    for (method, _) in METHODS {
        assert!(methods.contains(method), "{method} does not exist; remove it from METHODS");
    }
}

#[test]
fn every_field_of_a_status_reaches_c() {
    let rust = code_in("cluster/src");

    for (name, c_name) in STRUCTS {
        let bound: Vec<_> = c_fields(c_name).map(|field| field.trim_end_matches("_us")).collect();
        let lines = body_lines(&rust, &format!("pub struct {name} {{"));

        for field in lines.iter().filter_map(|line| words(line.strip_prefix("    pub ")?).next()) {
            let path = format!("{name}::{field}");
            let is_covered = name_in_c(FIELDS, &path, field).is_none_or(|field| bound.contains(&field));
            assert!(is_covered, "{c_name} lacks {path}; add the field, or state a reason in FIELDS");
        }
    }

    // A macro declares the fields of this struct.
    for name in raftyard_cluster::SharedSettings::SETTINGS.iter().map(|setting| setting.name()) {
        let is_bound = c_fields("raftyard_shared_settings").any(|field| field.trim_end_matches("_us") == name);
        assert!(is_bound, "raftyard_shared_settings lacks {name}; add the field");
    }
}

/// C++ uses the structs of C.
#[test]
fn every_field_of_a_status_reaches_go() {
    let go = code_in("bindings/go");

    for (_, c_name) in STRUCTS {
        // cgo prefixes a field with an underscore if its name is a keyword.
        let conversion = body_lines(&go, &format!(" *C.{c_name}) ")).join("\n").replace("._", ".");

        for field in c_fields(c_name) {
            assert!(has_word(&conversion, field), "Go does not convert the field {field} of {c_name}");
        }
    }
}

#[test]
fn every_variant_in_a_status_has_a_constant_in_c_and_go() {
    let rust = code_in("cluster/src");
    let go = code_in("bindings/go");

    for (name, prefix) in ENUMS {
        let lines = body_lines(&rust, &format!("pub enum {name} {{"));

        for variant in lines.iter().filter_map(|line| line.trim().strip_suffix(',')) {
            let letters = variant.chars().flat_map(|letter| [letter.is_uppercase().then_some('_'), Some(letter)]);
            let constant = prefix.chars().chain(letters.flatten()).collect::<String>().to_uppercase();
            assert!(has_word(HEADER, &constant) && has_word(&go, &constant), "C or Go lacks {constant}");
        }
    }
}

#[test]
fn every_cause_has_a_code_in_c_and_go() {
    let codes = include_str!("codes.rs");
    let go = include_str!("../../go/codes.go");

    let lines = body_lines(include_str!("../../../runtime/src/cause.rs"), "pub enum Cause {");
    let causes = lines.iter().filter(|line| !is_comment(line)).filter_map(|line| words(line).next());

    for cause in causes.filter(|cause| *cause != "Other") {
        let arm = codes.split_once(&format!("Cause::{cause} =>"));
        let code = arm.and_then(|(_, rest)| words(rest).next());
        let code = code.unwrap_or_else(|| panic!("code_of in codes.rs lacks Cause::{cause}"));
        assert!(has_word(HEADER, code), "the header lacks {code}; run bindings/c/header.sh");
        assert!(has_word(go, code), "codes.go lacks a constant for {code}");
    }
}

/// Returns `None` if the item has a reason for its omission.
fn name_in_c<'a>(exceptions: &[(&str, Binding)], item: &str, usual: &'a str) -> Option<&'a str> {
    match exceptions.iter().find(|(name, _)| *name == item) {
        Some((_, Named(name))) => Some(name),
        Some((_, Omitted(reason))) if !reason.is_empty() => None,
        _ => Some(usual),
    }
}

fn c_fields(name: &str) -> impl Iterator<Item = &'static str> {
    let lines = body_lines(HEADER, &format!("typedef struct {name} {{"));
    lines.into_iter().filter(|line| !is_comment(line)).filter_map(|line| words(line).last())
}

/// Returns the lines inside the top-level items whose first line contains `start`.
fn body_lines<'a>(code: &'a str, start: &str) -> Vec<&'a str> {
    let body = |rest: &'a str| rest.lines().skip(1).take_while(|line| !line.starts_with('}'));
    let lines: Vec<_> = code.split(start).skip(1).flat_map(body).collect();

    assert!(!lines.is_empty(), "no item has {start:?}");
    lines
}

/// Returns the source code below a directory of the repository, without the lines that are comments.
fn code_in(directory: impl AsRef<Path>) -> String {
    let mut code = String::new();

    for entry in fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(directory)).unwrap() {
        let path = entry.unwrap().path();
        let extension = path.extension().and_then(|extension| extension.to_str());

        if path.is_dir() {
            code += &code_in(path);
        } else if matches!(extension, Some("rs" | "c" | "h" | "hpp" | "go")) {
            code.extend(fs::read_to_string(path).unwrap().split_inclusive('\n').filter(|line| !is_comment(line)));
        }
    }
    code
}

fn is_comment(line: &str) -> bool {
    line.trim_start().starts_with("//")
}

fn has_word(code: &str, word: &str) -> bool {
    code.lines().filter(|line| line.contains(word)).flat_map(words).any(|found| found == word)
}

fn words(code: &str) -> impl Iterator<Item = &str> {
    code.split(|letter: char| !letter.is_alphanumeric() && letter != '_').filter(|word| !word.is_empty())
}
