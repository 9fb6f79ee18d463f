//! Checks the structure that ARCHITECTURE.md describes under "A core", by reading the sources.
//!
//! A *part* is a folder or a file directly under `core/`. Test code is exempt from all rules.

use raftyard_testkit::layers::{Source, first_word, is_in_word, read_sources};
use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

/// The parts that hold no logic about groups, from the lowest to the highest, each with the parts that it imports.
const BASE: &[(&str, &[&str])] = &[
    ("ids", &[]),
    ("counters", &[]),
    ("permits", &[]),
    ("fair_queue", &[]),
    ("tracer", &[]),
    ("machine", &[]),
    ("placement", &["ids"]),
    ("config", &["ids", "permits", "placement"]),
    ("throughput", &["config"]),
    ("call_cost", &["throughput"]),
    ("jobs", &["ids", "machine"]),
    ("port", &["ids", "jobs"]),
    ("context", &["ids", "counters", "tracer", "placement", "config", "throughput", "call_cost", "jobs", "port"]),
];

/// The other parts, from the lowest to the highest, each with the parts that it imports in addition to [`BASE`].
const LAYERS: &[(&str, &[&str])] = &[
    ("group", &[]),
    ("log", &["group"]),
    ("transport", &["group", "log"]),
    ("liveness", &["group", "transport"]),
    ("operations", &["group", "transport", "liveness"]),
    ("calls", &["group", "transport"]),
    ("readers", &["group", "log", "transport", "liveness"]),
    ("apply", &["group", "log", "transport", "liveness"]),
    ("requests", &["group", "transport", "liveness", "operations"]),
    ("read_checks", &["group", "transport", "liveness", "operations"]),
    ("admission", &["group", "transport", "liveness", "operations"]),
    ("consistency", &["group", "transport", "liveness", "operations"]),
    ("identity", &["group", "transport", "liveness", "operations"]),
    ("lifecycle", &["group", "log", "transport", "liveness", "operations"]),
    ("snapshot", &["group", "log", "transport", "liveness", "operations"]),
    ("leadership", &["group", "transport", "liveness", "apply"]),
    ("status", &["group", "transport", "liveness", "apply"]),
];

/// The parts that connect all others. Each may import every part that precedes it.
const TOP: &[&str] = &["host", "event_loop"];

/// Names that only some parts may use.
const RESTRICTED: &[(&str, &[&str])] = &[
    ("Host", &["host", "event_loop"]),
    // With the key, code could change a replica's Raft state without applying the pending heartbeats first.
    ("ProtocolKey", &["group", "liveness"]),
    ("unlock", &["group", "liveness"]),
];

/// The modules that may borrow a type mutably, apart from [`TOP`]. An entry includes its submodules.
const MUTABLE_BORROWS: &[(&str, &[&str])] = &[
    ("Links", &["transport"]),
    ("Wal", &["log", "transport", "operations::identity", "identity", "lifecycle::arrival", "snapshot"]),
    ("Log", &["log", "transport", "lifecycle"]),
];

/// The fields of `Replica` that code outside `group` may name. The type of each field keeps its own state private.
const OPEN_FIELDS: &[&str] = &["raft", "reads", "wal_hint", "stored"];

/// Paths that lead to I/O, threads or a clock. Grouped imports from `std` and `crate` are listed because they would hide such a path.
const IMPURE: &[&str] = &[
    "crate::driver",
    "super::driver",
    "std::fs",
    "std::net",
    "std::thread",
    "SystemTime",
    "Instant::now",
    "clock_gettime",
    "std::{",
    "crate::{",
];

/// Maximum number of methods of `Host`, apart from those that lend views. A new operation usually belongs to a component.
const HOST_METHODS_MAX: usize = 20;

/// The types to which the file adds methods. Implementations of traits do not count.
fn extended_types(source: &Source) -> impl Iterator<Item = &str> {
    let headers = source.code.lines().filter(|line| first_word(line) == "impl" && !line.contains(" for "));
    headers.map(|header| {
        let after_generics = if header.starts_with("impl<") { header.split_once("> ") } else { header.split_once(' ') };
        first_word(after_generics.map_or("", |(_, name)| name))
    })
}

/// Whether the file belongs to [`TOP`], to one of `modules`, or to one of their submodules.
fn is_top_or_in(source: &Source, modules: &[&str]) -> bool {
    let path = source.name() + "::";
    TOP.iter().chain(modules).any(|module| path.starts_with(&format!("{module}::")))
}

/// Whether the file contains `&mut Name`, with or without a lifetime or a path before the name.
fn borrows_mutably(source: &Source, name: &str) -> bool {
    let paths = source.code.split("mut ").skip(1).filter_map(|rest| rest.split(|c| !is_in_word(c) && c != ':').next());
    paths.filter_map(|path| path.rsplit("::").next()).any(|last| last == name)
}

fn sources() -> Vec<Source> {
    read_sources(env!("CARGO_MANIFEST_DIR"), "crate::core")
}

/// Every part with all parts that it may import, from the lowest part to the highest.
fn allowed_imports() -> Vec<(&'static str, Vec<&'static str>)> {
    let mut parts: Vec<_> = BASE.iter().map(|(part, imports)| (*part, imports.to_vec())).collect();
    for (part, imports) in LAYERS {
        parts.push((part, BASE.iter().map(|(base, _)| *base).chain(imports.iter().copied()).collect()));
    }
    for part in TOP {
        parts.push((part, parts.iter().map(|(lower, _)| *lower).collect()));
    }
    parts
}

#[test]
fn table_of_imports_has_no_cycle() {
    let mut lower = BTreeSet::new();
    for (part, imports) in allowed_imports() {
        assert!(
            imports.iter().all(|import| lower.contains(import)),
            "{part} must come after the parts that it imports"
        );
        assert!(lower.insert(part), "{part} is listed twice");
    }
}

#[test]
fn parts_import_only_the_parts_in_the_table() {
    let table = allowed_imports();
    for source in sources() {
        let Some((_, allowed)) = table.iter().find(|(part, _)| *part == source.part()) else {
            panic!("add {} to the table in this file and to ARCHITECTURE.md", source.part());
        };
        for import in source.imports() {
            assert!(allowed.contains(&import), "{} must not import `core::{import}`", source.name());
        }
    }
}

#[test]
fn table_lists_no_unused_import() {
    let sources = sources();
    for (part, imports) in BASE.iter().chain(LAYERS) {
        let used: BTreeSet<&str> =
            sources.iter().filter(|source| source.part() == *part).flat_map(Source::imports).collect();
        for import in *imports {
            assert!(used.contains(import), "{part} no longer imports {import}; remove the import from the table");
        }
    }
}

#[test]
fn restricted_names_are_used_only_by_their_parts() {
    for source in sources() {
        for (name, _) in RESTRICTED.iter().filter(|(_, parts)| !parts.contains(&source.part())) {
            assert!(source.words().all(|word| word != *name), "{} must not use `{name}`", source.name());
        }
    }
}

#[test]
fn only_listed_modules_borrow_the_links_or_the_log_mutably() {
    let sources = sources();
    for (name, modules) in MUTABLE_BORROWS {
        let borrowers: Vec<_> = sources.iter().filter(|source| borrows_mutably(source, name)).collect();
        assert!(!borrowers.is_empty(), "no module borrows `{name}` mutably; update the table");
        for source in borrowers {
            assert!(
                is_top_or_in(source, modules),
                "{} must take an `Outbox`, a `WalReader` or a shared reference instead of `&mut {name}`",
                source.name()
            );
        }
    }
}

#[test]
fn replica_opens_only_the_fields_that_guard_themselves() {
    let sources = sources();
    let replica = sources.iter().find(|source| source.name() == "group::replica").expect("the module exists");
    let (_, fields) = replica.code.split_once("struct Replica {").expect("the module defines the struct");
    let fields = fields.lines().take_while(|line| *line != "}");
    let open: Vec<&str> =
        fields.filter_map(|line| line.trim().strip_prefix("pub(in crate::core) ")).map(first_word).collect();
    assert_eq!(open, OPEN_FIELDS, "give `Replica` a method for the change instead of opening a field");
}

#[test]
fn core_names_no_driver_io_thread_or_clock() {
    for source in sources() {
        for path in IMPURE {
            assert!(!source.code.contains(path), "{} must not use `{path}`", source.name());
        }
        let only_durations = source.code.split("std::time").skip(1).all(|rest| rest.starts_with("::Duration"));
        assert!(only_durations, "{} may use only `Duration` from `std::time`", source.name());
    }
}

/// This rule also keeps `impl Host` under `host/`, and `impl Core` under `event_loop/`.
#[test]
fn methods_are_in_the_module_of_their_type() {
    let sources = sources();
    for source in &sources {
        for name in extended_types(source) {
            let is_owner = |owner: &Source| source.module.starts_with(&owner.module) && owner.defines(name);
            assert!(
                sources.iter().any(is_owner),
                "{} adds methods to {name}, which another module defines",
                source.name()
            );
        }
    }
}

#[test]
fn host_has_few_methods() {
    let sources = sources();
    let operations = sources.iter().filter(|source| source.part() == "host" && source.name() != "host::views");
    let is_method = |line: &&str| line.starts_with("    ") && line.contains("fn ");
    let methods = operations.flat_map(|source| source.code.lines()).filter(is_method).count();
    assert!((1..=HOST_METHODS_MAX).contains(&methods), "Host has {methods} methods");
}

#[test]
fn architecture_page_lists_the_same_imports() {
    let page = Path::new(env!("CARGO_MANIFEST_DIR")).join("../ARCHITECTURE.md");
    let page = fs::read_to_string(page).expect("the test runs in the repository");
    let section =
        page.split("\n### ").find(|section| section.starts_with("A core")).expect("the page describes a core");
    for (part, imports) in LAYERS {
        let is_row = |line: &&str| line.strip_prefix("| `").is_some_and(|cells| first_word(cells) == *part);
        let row = section.lines().find(is_row).unwrap_or_else(|| panic!("ARCHITECTURE.md has no row for {part}"));
        let last_cell = row.rsplit('|').nth(1).unwrap_or_default();
        let listed: Vec<&str> = last_cell.split('`').skip(1).step_by(2).collect();
        assert_eq!(listed, *imports, "the imports of {part} in ARCHITECTURE.md");
    }
}
