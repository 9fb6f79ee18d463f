"""Packages the crates from a copy of the repository, which gets their READMEs and the project's address."""

import shutil
from pathlib import Path
from typing import Any

from release import ROOT, Release, code_blocks, replace_once, run, tracked_files

# The crates compile only for Linux, and docs.rs would otherwise try other systems too.
DOCS_RS = """
[package.metadata.docs.rs]
all-features = true
targets = ["x86_64-unknown-linux-gnu"]
"""


def package(release: Release, workspace: Any, output: Path) -> None:
    """Writes the packages to `output/crates`. The copy stays in `output/source`, from where cargo publishes them."""
    source = output / "source"
    for path in tracked_files(ROOT):
        (source / path).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(ROOT / path, source / path, follow_symlinks=False)

    published = [crate for crate in workspace["packages"] if crate["publish"] != []]
    for crate in published:
        manifest = source / Path(crate["manifest_path"]).relative_to(ROOT)
        replace_once(manifest, "readme.workspace = true", f'readme = "README.md"\nrepository = "{release.address}"')
        manifest.write_text(manifest.read_text() + DOCS_RS)
        manifest.with_name("README.md").write_text(readme(release, crate))

    target = Path(workspace["target_directory"])
    selection = [f"--package={crate['name']}" for crate in published]
    run("cargo", "package", "--quiet", "--locked", "--no-verify", "--target-dir", target, *selection, cwd=source)

    (output / "crates").mkdir()
    for crate in published:
        shutil.copy(target / "package" / f"{crate['name']}-{crate['version']}.crate", output / "crates")


def readme(release: Release, crate: Any) -> str:
    return f"""\
# {crate["name"]}

{crate["description"]}.

{usage(crate["name"])}

[Raftyard's repository]({release.address}) has the guides, the limitations and the changelog. The crate runs only on
Linux, and its licence is {crate["license"]}.
"""


def usage(name: str) -> str:
    match name.removeprefix("raftyard-"):
        case "raftyard":
            program = code_blocks("README.md", "rust,no_run")[0]
            return f"Run `cargo add raftyard`. This program prints `be: 2`.\n\n```rust,no_run\n{program}```"
        case "cli":
            return "Run `cargo install raftyard-cli --locked`, which needs a C compiler, and then `raftyard --help`."
        case "beacon" | "cluster" | "lsm" as feature:
            return (
                f"Depend on the crate `raftyard`, whose feature `{feature}` exports this API as `raftyard::{feature}`."
            )
        case "node":
            return "Depend on the crate `raftyard`, which exports this API."
        case _:
            return "This crate has no stable API. Depend on the crate `raftyard`, or install `raftyard-cli`."
