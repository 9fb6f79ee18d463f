//! Checks which modules of a crate import each other, by reading the sources.
//!
//! A *part* is a folder or a file directly under the module that is checked, which is called the *root*. Test code is
//! exempt. The sources are read as text, so they must be formatted with rustfmt.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

/// Panics unless every part of the crate imports only parts of lower layers.
///
/// `package` is the folder of the crate's `Cargo.toml`. `layers` lists every part once, from the lowest layer to the
/// highest. Parts of the same layer must not import each other. `lib.rs` is above all layers, so a part must import an
/// item from the module that defines it, and not through a re-export in `lib.rs`.
pub fn assert_layered(package: &str, layers: &[&[&str]]) {
    assert_module_layered(package, "crate", layers);
}

/// Like [`assert_layered`], but for the parts of the module `root`, which is a path such as `crate::core`.
pub fn assert_module_layered(package: &str, root: &'static str, layers: &[&[&str]]) {
    let violations = violations(&read_sources(package, root), layers);
    assert!(violations.is_empty(), "the modules do not match their layers:\n{}", violations.join("\n"));
}

fn violations(sources: &[Source], layers: &[&[&str]]) -> Vec<String> {
    let layer_of = |part: &str| layers.iter().position(|layer| layer.contains(&part));
    let mut violations = Vec::new();
    let mut listed = BTreeSet::new();
    for part in layers.iter().copied().flatten() {
        if !listed.insert(part) {
            violations.push(format!("`{part}` is listed twice"));
        } else if sources.iter().all(|source| source.part() != *part) {
            violations.push(format!("`{part}` is listed but does not exist"));
        }
    }
    for source in sources {
        let name = source.name();
        let Some(own) = layer_of(source.part()) else {
            violations.push(format!("`{name}` is in no layer"));
            continue;
        };
        let upward = source.imports().into_iter().filter(|import| layer_of(import).is_none_or(|layer| layer >= own));
        violations.extend(upward.map(|import| format!("`{name}` imports `{import}`, which is not in a lower layer")));
    }
    violations
}

/// Reads all modules below `root`, which is `crate` or a path such as `crate::core`, in the package at `package`.
///
/// The file of the root itself is left out, and so are modules that are declared with `#[cfg(test)]`.
pub fn read_sources(package: &str, root: &'static str) -> Vec<Source> {
    let folder = root.split("::").skip(1).fold(Path::new(package).join("src"), |folder, name| folder.join(name));
    let mut sources = Vec::new();
    collect(&folder, root, &[], &mut sources);
    assert!(!sources.is_empty(), "{} contains no modules", folder.display());
    sources
}

/// Adds `module` and its submodules. `path` is the module's folder, or its file without the extension.
fn collect(path: &Path, root: &'static str, module: &[String], sources: &mut Vec<Source>) {
    let files = [path.join("mod.rs"), path.join("lib.rs"), path.with_extension("rs")];
    let text = files.iter().find_map(|file| fs::read_to_string(file).ok());
    let text = text.unwrap_or_else(|| panic!("cannot read the module at {}", path.display()));
    if !module.is_empty() {
        sources.push(Source::new(root, module.to_vec(), &text));
    }
    for name in submodules(&text) {
        collect(&path.join(name), root, &[module, &[name.to_owned()]].concat(), sources);
    }
}

/// The modules that `text` declares and that have their own files, without those for tests.
fn submodules(text: &str) -> impl Iterator<Item = &str> {
    let lines = [""].into_iter().chain(text.lines()).zip(text.lines());
    lines.filter(|(previous, _)| *previous != "#[cfg(test)]").filter_map(|(_, line)| {
        let (visibility, name) = line.strip_suffix(';')?.split_once("mod ")?;
        (visibility.is_empty() || visibility.starts_with("pub")).then_some(name)
    })
}

/// A source file without its comments and tests.
pub struct Source {
    root: &'static str,
    /// The module's path below the root.
    pub module: Vec<String>,
    /// The text up to the inline module `tests`, without the lines that contain only a comment.
    pub code: String,
}

impl Source {
    fn new(root: &'static str, module: Vec<String>, text: &str) -> Self {
        let lines = text.lines().take_while(|line| !line.ends_with("mod tests {"));
        let code: Vec<&str> = lines.filter(|line| !line.trim_start().starts_with("//")).collect();
        Self { root, module, code: code.join("\n") }
    }

    /// The part to which the file belongs.
    pub fn part(&self) -> &str {
        &self.module[0]
    }

    /// The module's path below the root, such as `log::writer`.
    pub fn name(&self) -> String {
        self.module.join("::")
    }

    /// The identifiers, keywords and numbers in the code.
    pub fn words(&self) -> impl Iterator<Item = &str> {
        self.code.split(|c| !is_in_word(c)).filter(|word| !word.is_empty())
    }

    /// The other parts, and the items of the root, to which the file refers in imports or in qualified paths.
    pub fn imports(&self) -> BTreeSet<&str> {
        let prefixes = [format!("{}::", self.root), "super::".repeat(self.module.len())];
        let paths = prefixes.iter().flat_map(|prefix| self.code.split(prefix.as_str()).skip(1));
        paths.flat_map(first_segments).filter(|part| *part != self.part()).collect()
    }

    /// Whether the file defines a struct or an enum called `name`.
    pub fn defines(&self, name: &str) -> bool {
        self.words().zip(self.words().skip(1)).any(|(kind, word)| matches!(kind, "struct" | "enum") && word == name)
    }
}

/// The first segment of the path at the start of `text`, or of each path in a group such as `{a::{b, c}, d}`.
fn first_segments(text: &str) -> Vec<&str> {
    if text.starts_with('*') {
        return vec!["*"];
    }
    if !text.starts_with('{') {
        return vec![first_word(text)];
    }
    let mut segments = Vec::new();
    let mut depth = 0;
    for (position, character) in text.char_indices() {
        depth += i32::from(character == '{') - i32::from(character == '}');
        if depth == 0 {
            break;
        }
        if depth == 1 && matches!(character, '{' | ',') {
            segments.push(first_word(text[position + 1..].trim_start()));
        }
    }
    segments.retain(|segment| !segment.is_empty());
    segments
}

/// Whether `character` can be part of an identifier.
pub fn is_in_word(character: char) -> bool {
    character.is_alphanumeric() || character == '_'
}

/// The identifier at the start of `text`. It is empty if `text` starts with anything else.
pub fn first_word(text: &str) -> &str {
    text.split(|c| !is_in_word(c)).next().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn source(name: &str, text: &str) -> Source {
        Source::new("crate", name.split("::").map(str::to_owned).collect(), text)
    }

    #[test]
    fn imports_include_groups_relative_paths_and_qualified_paths() {
        let text = "use crate::{\n    a::{x, y},\n    b,\n};\nuse super::sibling;\nuse super::super::c::z;\n\
                    use crate::own::other;\nfn f() { crate::d::g() }\n// crate::comment\nmod tests {\nuse crate::e;";
        assert_eq!(source("own::inner", text).imports(), BTreeSet::from(["a", "b", "c", "d"]));
    }

    #[test]
    fn only_imports_from_lower_layers_are_allowed() {
        let violations_of = |text| {
            let sources = [source("low", ""), source("left", text), source("right", ""), source("high", "")];
            violations(&sources, &[&["low"], &["left", "right"], &["high"]]).len()
        };
        assert_eq!(violations_of("use crate::low::A;"), 0);
        for text in ["use crate::right::A;", "use super::high::A;", "use crate::Reexported;", "use super::*;"] {
            assert_eq!(violations_of(text), 1, "{text}");
        }
    }

    #[test]
    fn layers_must_list_each_existing_part_once() {
        assert_eq!(
            violations(&[source("a", ""), source("b", "")], &[&["a", "gone"], &["a"]]),
            ["`gone` is listed but does not exist", "`a` is listed twice", "`b` is in no layer"]
        );
    }

    #[test]
    fn modules_for_tests_are_not_read() {
        let text = "mod a;\n#[cfg(test)]\nmod simulation;\npub(crate) mod b;\n//! mod c;\nmod inline {}";
        assert_eq!(submodules(text).collect::<Vec<_>>(), ["a", "b"]);
    }
}
