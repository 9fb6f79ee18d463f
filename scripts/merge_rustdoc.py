#!/usr/bin/env python3
"""Merges the rustdoc JSON of several crates, as if the first crate defined everything that it re-exports.

cargo-semver-checks does not follow re-exports across crates. Checking each inner crate separately would miss a removed
re-export, and would report changes to items that users cannot import.

Usage: scripts/merge_rustdoc.py DIRECTORY CRATE...    (reads DIRECTORY/CRATE.json, and prints the result)
"""

import json
import sys
from pathlib import Path
from typing import Any

Json = dict[str, Any]
# The name of a crate, and an id in that crate's file.
Reference = tuple[str, int]

# The keys under which rustdoc stores an id or a list of ids.
ID_KEYS = {"id", "items", "impls", "implementations", "variants", "fields", "tuple"}
HIDDEN = {"other": "#[doc(hidden)]"}


class Merger:
    """Copies the items that are reachable from a crate's root, and gives them new ids."""

    def __init__(self, crates: dict[str, Json]) -> None:
        self.crates = crates
        self.definitions = {
            (*summary["path"], summary["kind"]): (name, int(old))
            for name, crate in crates.items()
            for old, summary in crate["paths"].items()
            if summary["crate_id"] == 0
        }
        self.ids: dict[Reference, int] = {}
        self.queue: list[Reference] = []
        self.external_crates: dict[str, int] = {}

    def merge(self, facade: str) -> Json:
        root = self.new_id(facade, self.crates[facade]["root"])
        index, paths = {}, {}
        while self.queue:
            name, old = reference = self.queue.pop()
            crate, new = self.crates[name], self.ids[reference]
            if summary := crate["paths"].get(str(old)):
                paths[new] = summary | {"crate_id": self.new_crate_id(name, summary["crate_id"])}
            if item := crate["index"].get(str(old)):
                index[new] = self.copy_item(name, item, is_root=new == root)
        external = {
            new: {"name": name, "html_root_url": None, "path": ""} for name, new in self.external_crates.items()
        }
        return self.crates[facade] | {"root": root, "index": index, "paths": paths, "external_crates": external}

    def copy_item(self, name: str, item: Json, *, is_root: bool) -> Json:
        inner, attributes = item["inner"], item["attrs"]
        if module := inner.get("module"):
            index = self.crates[name]["index"]
            public = [child for child in module["items"] if index[str(child)]["visibility"] == "public"]
            inner = {"module": module | {"items": public, "is_crate": is_root}}
        elif "use" in inner:
            # A hidden re-export is a path of an earlier release, which must keep working.
            attributes = [attribute for attribute in attributes if attribute != HIDDEN]
        return item | {
            "id": self.new_id(name, item["id"]),
            "crate_id": self.new_crate_id(name, item["crate_id"]),
            "attrs": attributes,
            "docs": None,
            "links": {},
            "inner": self.renumber(name, inner),
        }

    def renumber(self, name: str, value: object, key: str = "") -> object:
        if isinstance(value, dict):
            return {inner_key: self.renumber(name, inner, inner_key) for inner_key, inner in value.items()}
        if isinstance(value, list):
            kept = [element for element in value if key != "impls" or not self.is_blanket_impl(name, element)]
            return [self.renumber(name, element, key) for element in kept]
        return self.new_id(name, value) if isinstance(value, int) and key in ID_KEYS else value

    def is_blanket_impl(self, name: str, old: int) -> bool:
        """Blanket implementations follow from the other implementations, and would be most of the output."""
        return self.crates[name]["index"][str(old)]["inner"]["impl"]["blanket_impl"] is not None

    def new_id(self, name: str, old: int) -> int:
        reference = (name, old)
        summary = self.crates[name]["paths"].get(str(old))
        if summary and summary["crate_id"] != 0:
            reference = self.definitions.get((*summary["path"], summary["kind"]), reference)
            is_missing = reference == (name, old) and summary["path"][0] in self.crates
            if is_missing:
                sys.exit(f"{name} uses {'::'.join(summary['path'])}, whose definition was not found")
        if reference not in self.ids:
            self.ids[reference] = len(self.ids)
            self.queue.append(reference)
        return self.ids[reference]

    def new_crate_id(self, name: str, old: int) -> int:
        owner = self.crates[name]["external_crates"][str(old)]["name"] if old else name
        return 0 if owner in self.crates else self.external_crates.setdefault(owner, len(self.external_crates) + 1)


def main() -> None:
    directory, *names = sys.argv[1:]
    crates = {name: json.loads(Path(directory, f"{name}.json").read_bytes()) for name in names}
    sys.stdout.write(json.dumps(Merger(crates).merge(names[0])))


if __name__ == "__main__":
    main()
