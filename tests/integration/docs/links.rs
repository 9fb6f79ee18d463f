//! Checks the links in all Markdown files: the target must exist, and so must the heading that an anchor names.
//! Repository paths in code spans, such as `src/lib.rs`, must exist too. Links to other sites are not fetched.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

fn read(path: &Path) -> String {
    std::fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// Lists the tracked Markdown files. A source archive has no git metadata, so there it lists all of them.
fn markdown_files() -> Vec<PathBuf> {
    if !root().join(".git").exists() {
        return markdown_files_under(root());
    }
    let output = Command::new("git").current_dir(root()).args(["ls-files", "-z", "*.md"]).output().expect("git runs");
    assert!(output.status.success(), "git ls-files failed: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).split_terminator('\0').map(|name| root().join(name)).collect()
}

fn markdown_files_under(directory: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for entry in std::fs::read_dir(directory).expect("the directory is readable") {
        let path = entry.expect("the directory is readable").path();
        if path.is_dir() && !path.ends_with("target") {
            files.extend(markdown_files_under(&path));
        } else if is_markdown(&path) {
            files.push(path);
        }
    }
    files
}

fn is_markdown(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "md")
}

/// Returns the lines outside fenced code blocks, with their line numbers.
fn prose(page: &str) -> impl Iterator<Item = (usize, &str)> {
    let mut in_code = false;
    (1..).zip(page.lines()).filter(move |(_, line)| {
        let is_fence = line.trim_start().starts_with("```");
        in_code ^= is_fence;
        !in_code && !is_fence
    })
}

/// Returns the anchors that GitHub generates for a page's headings. A repeated heading gets the suffix `-1`, `-2` and so on.
fn anchors(page: &str) -> BTreeSet<String> {
    let mut anchors = BTreeSet::new();
    for (_, line) in prose(page).filter(|(_, line)| line.starts_with('#')) {
        let Some(mut heading) = line.trim_start_matches('#').strip_prefix(' ').map(str::to_lowercase) else { continue };
        for target in link_targets(&heading) {
            heading = heading.replace(&format!("]({target})"), "");
        }
        heading.retain(|character| character.is_alphanumeric() || " -_".contains(character));
        let anchor = heading.trim().replace(' ', "-");
        let mut candidates = std::iter::once(anchor.clone()).chain((1..).map(|number| format!("{anchor}-{number}")));
        anchors.extend(candidates.find(|candidate| !anchors.contains(candidate)));
    }
    anchors
}

/// Returns the targets of the inline links, images and link definitions in a line.
fn link_targets(line: &str) -> Vec<String> {
    let without_code: String = line.split('`').step_by(2).collect();
    let inline = without_code.split("](").skip(1).filter_map(|rest| rest.split([')', ' ']).next());
    let definition = without_code.strip_prefix('[').and_then(|rest| rest.split_once(']')?.1.strip_prefix(": "));
    inline.chain(definition.and_then(|rest| rest.split(' ').next())).map(str::to_owned).collect()
}

/// Returns the code spans in a line that start with a path into one of the repository's top-level directories.
fn repository_paths(line: &str) -> impl Iterator<Item = &str> {
    const DIRECTORIES: [&str; 17] = [
        "beacon", "benches", "cluster", "docs", "examples", "fuzz", "lsm", "node", "raft", "runtime", "scripts",
        "server", "src", "storage", "testkit", "tests", "tools",
    ];
    // Tools create these directories, so a fresh clone does not have them.
    const GENERATED: [&str; 2] = ["fuzz/artifacts", "fuzz/corpus"];
    let first_words = line.split('`').skip(1).step_by(2).filter_map(|span| span.split(' ').next());
    first_words
        .filter(|word| word.split_once('/').is_some_and(|(top, _)| DIRECTORIES.contains(&top)))
        .filter(|word| !GENERATED.iter().any(|generated| word.starts_with(generated)))
        // Skip patterns and placeholders.
        .filter(|word| word.chars().all(|character| character.is_ascii_alphanumeric() || "/._-".contains(character)))
}

/// Describes every broken link and path in the page at `path`.
fn problems(root: &Path, path: &Path) -> Vec<String> {
    let directory = path.parent().expect("a file has a parent");
    let page = read(path);
    let mut problems = Vec::new();
    for (number, line) in prose(&page) {
        for target in link_targets(line).iter().filter(|target| !target.contains("://")) {
            let (file, anchor) = target.split_once('#').unwrap_or((target, ""));
            let file = if file.is_empty() { path.to_owned() } else { directory.join(file) };
            if !file.exists() {
                problems.push(format!("line {number}: no such file: {target}"));
            } else if !anchor.is_empty() && is_markdown(&file) && !anchors(&read(&file)).contains(anchor) {
                problems.push(format!("line {number}: no such heading: {target}"));
            }
        }
        // A page inside a crate may name paths relative to that crate.
        let bases = || directory.ancestors().take_while(|base| base.starts_with(root));
        for named in repository_paths(line).filter(|named| !bases().any(|base| base.join(named).exists())) {
            problems.push(format!("line {number}: no such path: {named}"));
        }
    }
    problems
}

#[test]
fn links_and_paths_in_all_pages_resolve() {
    let files = markdown_files();
    assert!(files.contains(&root().join("docs/library/tutorial.md")), "the documentation was not found");
    let mut report = String::new();
    for file in files {
        for problem in problems(root(), &file) {
            report += &format!("\n{}, {problem}", file.display());
        }
    }
    assert!(report.is_empty(), "{report}");
}

#[test]
fn broken_links_anchors_and_paths_are_reported() {
    let directory = tempfile::tempdir().expect("a directory");
    let write = |name, text| std::fs::write(directory.path().join(name), text).expect("the file is written");
    write("other.md", "# 1. Use `durable()`\n## Twice\n## Twice\n## A [Link](page.md)\n```sh\n# Comment\n```\n");
    write(
        "page.md",
        "# Top\n\
         [a](other.md#1-use-durable) [b](other.md#twice-1) [c](other.md#a-link) [d](#top) [e](https://example.com/x)\n\
         `[code](ignored.md)` `tests/*.rs`\n\
         [f](missing.md) ![g](missing.svg)\n\
         [h](other.md#comment) [`i`](#bottom)\n\
         [j]: defined.md\n\
         `scripts/missing.sh --flag`\n",
    );
    assert_eq!(
        problems(directory.path(), &directory.path().join("page.md")),
        [
            "line 4: no such file: missing.md",
            "line 4: no such file: missing.svg",
            "line 5: no such heading: other.md#comment",
            "line 5: no such heading: #bottom",
            "line 6: no such file: defined.md",
            "line 7: no such path: scripts/missing.sh",
        ]
    );
}

#[test]
fn every_code_block_in_the_library_guide_is_compiled() {
    let doctests = read(&root().join("src/guide.rs"));
    for path in markdown_files_under(&root().join("docs/library")) {
        let name = path.strip_prefix(root()).expect("the page is in the repository").display();
        let page = read(&path);
        let has_rust = page.lines().any(|line| line.starts_with("```rust"));
        assert!(!has_rust || doctests.contains(&format!("\"../{name}\"")), "add {name} to src/guide.rs");
        assert!(!page.lines().any(|line| line.starts_with("```") && line.contains("ignore")), "{name} ignores a block");
    }
}

/// The pages that messages, alerts, deployment files, help texts and API documentation name, each with a heading that
/// their reader needs. If a page moves, update those texts too.
const NAMED_HEADINGS: &[(&str, &str)] = &[
    ("docs/beacon.md", "settings"),
    ("docs/configuration.md", "clusterconfig"),
    ("docs/configuration.md", "nodeconfig"),
    ("docs/library/c.md", "raftyard-from-c"),
    ("docs/library/cpp.md", "raftyard-from-c"),
    ("docs/library/engine-contract.md", "the-storage-contract"),
    ("docs/library/go.md", "raftyard-from-go"),
    ("docs/library/monitoring.md", "monitoring-and-recovery"),
    ("docs/library/partitions.md", "build-a-partitioned-database"),
    ("docs/library/stores.md", "stores-and-state-machines"),
    ("docs/library/tutorial.md", "tutorial-a-partitioned-database"),
    ("docs/migrating-from-tiglabs.md", "migrating-from-tiglabsraft"),
    ("docs/operations.md", "moving-a-log"),
    ("docs/performance.md", "performance"),
    ("docs/runbooks/partitions.md", "a-node-is-unhealthy"),
    ("docs/runbooks/partitions.md", "compare-replicas"),
    ("docs/runbooks/partitions.md", "recover-from-the-loss-of-a-majority"),
    ("docs/security.md", "certificates"),
    ("docs/security.md", "in-a-program"),
];

#[test]
fn paths_that_the_product_names_lead_to_their_content() {
    for (path, anchor) in NAMED_HEADINGS {
        let page = read(&root().join(path));

        assert!(anchors(&page).contains(*anchor), "the product names {path}, so it must keep the heading #{anchor}");
    }
}
