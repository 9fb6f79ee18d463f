//! Checks the structure of `src/wal` against the table in `docs/internals/wal.md`, by reading the source.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{read_dir, read_to_string};
use std::path::{Path, PathBuf};

const CRATE: &str = env!("CARGO_MANIFEST_DIR");

#[test]
fn methods_of_wal_are_only_in_the_log_folder() {
    let files = sources(&Path::new(CRATE).join("src"));
    let has_impl = |code: &str| code.lines().any(|line| line.starts_with("impl") && line.ends_with(" Wal {"));
    let found: Vec<_> = files.iter().filter(|(_, code)| has_impl(code)).map(|(path, _)| path).collect();
    assert!(!found.is_empty(), "the search no longer recognises `impl Wal`");
    for path in found {
        assert!(path.starts_with("wal/log"), "{} adds methods to `Wal`; give the part its own struct", path.display());
    }
}

#[test]
fn parts_import_exactly_the_documented_parts() {
    let mut imports: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for (path, code) in sources(&Path::new(CRATE).join("src/wal")) {
        if path == Path::new("mod.rs") {
            continue;
        }
        // A relative path out of the part would hide an import from this test.
        let depth = path.components().count() - usize::from(path.ends_with("mod.rs"));
        assert!(!code.contains(&"super::".repeat(depth)), "{} must import through `crate::wal`", path.display());
        let part = leading_name(path.to_str().unwrap());
        let used = code.split("crate::wal::").skip(1).map(leading_name).filter(|name| *name != part);
        imports.entry(part.clone()).or_default().extend(used);
    }
    let documented: BTreeMap<_, _> = documented_parts().into_iter().collect();
    assert!(imports.keys().eq(documented.keys()), "docs/internals/wal.md must list {:?}", imports.keys());
    for (part, used) in imports {
        assert_eq!(used, documented[&part], "the imports of `{part}` differ from docs/internals/wal.md");
    }
}

#[test]
fn parts_have_no_cyclic_imports() {
    let mut above = BTreeSet::new();
    for (part, imports) in documented_parts() {
        assert!(imports.is_subset(&above), "`{part}` imports a part that is not listed above it");
        above.insert(part);
    }
}

/// Returns the rows of the table of parts: each part, and the parts that it imports.
fn documented_parts() -> Vec<(String, BTreeSet<String>)> {
    let page = read_to_string(Path::new(CRATE).join("../docs/internals/wal.md")).unwrap();
    let rows = page.lines().filter_map(|line| line.strip_prefix("| `")).map(|row| {
        let imports = row.split('|').nth(2).unwrap().split('`').skip(1).step_by(2);
        (leading_name(row), imports.map(str::to_owned).collect())
    });
    rows.collect()
}

fn leading_name(text: &str) -> String {
    text.chars().take_while(|c| c.is_alphanumeric() || *c == '_').collect()
}

/// Returns the relative path and the code of each file below `root`, without comments and unit tests.
fn sources(root: &Path) -> Vec<(PathBuf, String)> {
    let (mut pending, mut files) = (vec![root.to_owned()], Vec::new());
    while let Some(path) = pending.pop() {
        if path.is_dir() {
            pending.extend(read_dir(&path).unwrap().map(|entry| entry.unwrap().path()));
            continue;
        }
        let text = read_to_string(&path).unwrap();
        let lines = text.lines().take_while(|line| *line != "mod tests {");
        let code: Vec<_> = lines.filter(|line| !line.trim_start().starts_with("//")).collect();
        files.push((path.strip_prefix(root).unwrap().to_owned(), code.join("\n")));
    }
    files
}
