"""Lists what a program written against one commit of the library loses at another commit.

usage: api_diff.py OLD.json NEW.json [--list] [--documented] [--known FILE]
--documented: only items and methods that OLD did not hide.
--known: leave out the items of this list (second column).
rustdoc.rs makes the two files.
It compares paths, fields, variants, signatures, trait items and trait implementations, also of hidden items.
It does not compare generic bounds or the values of constants. Exit code 1: something is broken.
"""

import collections
import gc
import json
import sys
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any

Item = dict[str, Any]
ItemPath = tuple[str, ...]
# The kind of each break, and its details.
Breaks = Iterator[tuple[str, str]]

VALUES = {"function", "constant", "static"}
IGNORED_TRAITS = {
    "Freeze",
    "UnsafeUnpin",
    "Unpin",
    "UnwindSafe",
    "RefUnwindSafe",
    "StructuralPartialEq",
    "TrivialClone",
}


def kind(item: Item) -> str:
    return str(next(iter(item["inner"])))


def inner(item: Item) -> Any:
    return item["inner"][kind(item)]


def has(item: Item, word: str) -> bool:
    return word in json.dumps(item["attrs"])


class Library:
    def __init__(self, file: str) -> None:
        crate = json.loads(Path(file).read_bytes())
        self.items = {int(key): item for key, item in crate["index"].items()}
        self.origins: dict[int, list[str]] = {int(key): entry["path"] for key, entry in crate["paths"].items()}
        self.paths: dict[tuple[ItemPath, bool], int] = {}  # (path, is a value) -> id
        self.shown: set[int] = set()  # ids with a path that is not hidden
        self.names: dict[int, str] = {}  # id -> the name under which types are compared
        self.walk(crate["root"], (), False, ())

    def walk(self, module: int, path: ItemPath, hidden: bool, above: tuple[int, ...], glob: bool = False) -> None:
        for member in inner(self.items[module])["items"]:
            item = self.items[member]
            name, target, hide = item["name"], member, hidden or has(item, "hidden")
            if kind(item) == "use":
                use = inner(item)
                name, target = use["name"], use["id"]
                if use["is_glob"]:
                    if target in self.items and kind(self.items[target]) == "module":
                        self.walk(target, path, hide, above + (module,), glob=True)
                    continue
            found = self.items.get(target)
            if found is None or kind(found) == "impl":
                continue
            hide = hide or has(found, "hidden")
            key = (path + (name,), kind(found) in VALUES)
            if not glob or key not in self.paths:
                self.paths[key] = target
            if not hide:
                self.shown.add(target)
            if kind(found) == "module" and target not in above + (module,):
                self.walk(target, path + (name,), hide, above + (module,))

    def behind_alias(self, id: int) -> int:
        item = self.items.get(id)
        if item and kind(item) == "type_alias":
            target = inner(item)["type"].get("resolved_path")
            if target and target["id"] in self.items and self.items[target["id"]]["crate_id"] == 0:
                return self.behind_alias(target["id"])
        return id

    def text(self, node: Any) -> str:
        """A type without ids, lifetimes and aliases."""
        if isinstance(node, list):
            return "(" + ", ".join(filter(None, map(self.text, node))) + ")"
        if not isinstance(node, dict):
            return "" if node in (None, False) else str(node)
        if "resolved_path" in node:
            item = self.items.get(node["resolved_path"]["id"])
            if item and kind(item) == "type_alias" and not inner(item)["generics"]["params"]:
                return self.text(inner(item)["type"])
        if "id" in node and "path" in node:
            id = self.behind_alias(node["id"])
            return self.names.get(id, self.origins.get(id, [node["path"]])[-1]) + self.text(node.get("args"))
        if "generic" in node and node["generic"] != "Self":
            return "<generic>"
        if "impl_trait" in node:
            return "<generic>" + self.text(node["impl_trait"])
        if "array" in node:
            return f"[{self.text(node['array']['type'])}; {node['array']['len']}]"
        if "borrowed_ref" in node:
            return ("&mut " if node["borrowed_ref"]["is_mutable"] else "&") + self.text(node["borrowed_ref"]["type"])
        parts = [
            self.text(value) for key, value in node.items() if key not in ("lifetime", "modifier", "outlives", "use")
        ]
        return " ".join(part for part in parts if part not in ("", "()"))

    def signature(self, item: Item) -> str:
        if kind(item) == "function":
            sig = inner(item)["sig"]
            return f"{self.text([type for _, type in sig['inputs']])} -> {self.text(sig['output'])}"
        return self.text(inner(item).get("type"))

    def fields(self, shape: Any) -> tuple[dict[str, str], bool]:
        """The public fields, and whether there are no others."""
        if isinstance(shape, str):
            return {}, True
        form, body = next(iter(shape.items()))
        ids = body if form == "tuple" else body["fields"]
        complete = None not in ids if form == "tuple" else not body["has_stripped_fields"]
        return {self.items[id]["name"]: self.text(inner(self.items[id])) for id in ids if id is not None}, complete

    def members(self, item: Item) -> tuple[dict[str, Item], set[str]]:
        methods: dict[str, Item] = {}
        traits = set()
        for id in inner(item).get("impls", []):
            block = inner(self.items[id])
            if block["trait"] is None:
                methods.update((self.items[m]["name"], self.items[m]) for m in block["items"])
            elif not block["blanket_impl"] and not block["is_negative"]:
                name = block["trait"]["path"].split("::")[-1]
                if name not in IGNORED_TRAITS:
                    traits.add(self.text(block["trait"]))
        return methods, traits

    def count(self, ids: Iterable[int]) -> dict[str, int]:
        counts: collections.Counter[str] = collections.Counter()
        for item in (self.items[id] for id in ids):
            if kind(item) == "module":
                continue
            counts["items"] += 1
            if kind(item) in ("struct", "enum"):
                counts["methods"] += len(self.members(item)[0])
            if kind(item) == "struct":
                fields, complete = self.fields(inner(item)["kind"])
                counts["fields"] += len(fields)
                counts["structs that cannot gain a field"] += complete and not has(item, "non_exhaustive")
            if kind(item) == "enum":
                counts["variants"] += len(inner(item)["variants"])
                counts["enums that cannot gain a variant"] += not has(item, "non_exhaustive")
        return dict(sorted(counts.items()))


def change(a: str, b: str) -> str:
    """A type that became generic usually accepts the old one. It is listed, but not counted."""
    return "more general" if b.count("<generic>") > a.count("<generic>") else "other type"


def compare_fields(old: Library, new: Library, before: Item, after: Item, prefix: str) -> Breaks:
    (a, complete), (b, still) = old.fields(inner(before)["kind"]), new.fields(inner(after)["kind"])
    for name in a:
        if name not in b:
            yield "removed", f"field {prefix}{name}"
        elif a[name] != b[name]:
            yield change(a[name], b[name]), f"field {prefix}{name}: {a[name]} => {b[name]}"
    closed = not still or has(after, "non_exhaustive")
    if complete and not has(before, "non_exhaustive") and (b.keys() - a.keys() or closed):
        yield "new field", prefix + (", ".join(sorted(b.keys() - a.keys())) or "(private)")


def compare_named(old: Library, new: Library, before: dict[str, Item], after: dict[str, Item]) -> Breaks:
    for name, item in before.items():
        if name and "--documented" in sys.argv and has(item, "hidden"):
            continue
        if name not in after:
            yield "removed", name
        elif old.signature(item) != new.signature(after[name]):
            a, b = old.signature(item), new.signature(after[name])
            yield change(a, b), f"{name}: {a} => {b}"


def compare(old: Library, new: Library, before: Item, after: Item) -> Breaks:
    def named(library: Library, ids: list[int]) -> dict[str, Item]:
        return {library.items[id]["name"]: library.items[id] for id in ids}

    what = kind(before)
    if what != kind(after):
        yield "other type", f"{what} => {kind(after)}"
    elif what in VALUES or what == "type_alias":
        yield from compare_named(old, new, {"": before}, {"": after})
    elif what == "trait":
        a, b = named(old, inner(before)["items"]), named(new, inner(after)["items"])
        yield from compare_named(old, new, a, b)
        for name in b.keys() - a.keys():
            if not inner(b[name]).get("has_body"):
                yield "new required method", name
    elif what in ("struct", "enum"):
        if what == "struct":
            yield from compare_fields(old, new, before, after, "")
        else:
            a, b = named(old, inner(before)["variants"]), named(new, inner(after)["variants"])
            for name in a:
                yield from compare_fields(old, new, a[name], b[name], name + ".") if name in b else [("removed", name)]
            if not has(before, "non_exhaustive") and (b.keys() - a.keys() or has(after, "non_exhaustive")):
                yield "new variant", ", ".join(sorted(b.keys() - a.keys()))
        (methods, traits), (methods_now, traits_now) = old.members(before), new.members(after)
        yield from compare_named(old, new, methods, methods_now)
        # rustdoc lists no Send and Sync for a hidden type, and no From of a type for itself.
        traits_now |= {"Send", "Sync"} if has(after, "hidden") else set()
        traits_now.add(f"From({new.names.get(after['id'])})")
        for name in sorted(traits - traits_now):
            yield "lost trait", name


def needs_real_name(library: Library, item: Item) -> bool:
    """`use Alias::Variant` and `Alias(1)` do not compile. `pub use New as Old` has no such limit."""
    if kind(item) != "struct":
        return kind(item) == "enum"
    shape = inner(item)["kind"]
    return "plain" not in shape and library.fields(shape)[1]


def main() -> int:
    # The collector would take most of the time while the large files load.
    gc.disable()
    old, new = Library(sys.argv[1]), Library(sys.argv[2])
    pairs: dict[tuple[int, int], ItemPath] = {}
    breaks = []
    known = set()
    if "--known" in sys.argv:
        rows = Path(sys.argv[sys.argv.index("--known") + 1]).read_text().splitlines()
        known = {row.split("\t")[1] for row in rows}
    offered = {key[0] for key, id in old.paths.items() if old.behind_alias(id) in old.shown or id in old.shown}
    for key, id in sorted(old.paths.items(), key=lambda entry: (len(entry[0][0]), entry[0])):
        if key in new.paths:
            before, after = old.behind_alias(id), new.behind_alias(new.paths[key])
            pairs.setdefault((before, after), key[0])
            was, now = old.items[id], new.items[new.paths[key]]
            if kind(now) == "type_alias" and needs_real_name(old, was):
                breaks.append(
                    (
                        key[0],
                        after in new.shown,
                        "type alias",
                        "its variants cannot be imported, or its constructor called",
                    )
                )
            if kind(old.items[before]) != "module":
                old.names[before] = new.names[after] = new.names.get(after) or "::".join(key[0][-2:])
        elif len(key[0]) == 1 or (key[0][:-1], False) in new.paths:
            breaks.append((key[0], False, "removed", "path"))
    for (before, after), path in pairs.items():
        for what, detail in compare(old, new, old.items[before], new.items[after]):
            breaks.append((path, after in new.shown, what, detail))
    table: dict[str, collections.Counter[str]] = collections.defaultdict(collections.Counter)
    broken = collections.defaultdict(set)
    for path, shown, what, detail in sorted(breaks):
        if "::".join(path) in known or ("--documented" in sys.argv and path not in offered):
            continue
        group = "documented" if shown else "hidden"
        if what != "more general":
            table[group][what] += 1
            broken[group].add(path)
        if "--list" in sys.argv:
            print(f"{group}\t{'::'.join(path)}\t{what}\t{detail}")
    for name, library in (("old", old), ("new", new)):
        print(f"{name}: {len(library.paths)} paths; all {library.count(set(library.paths.values()))}")
        print(f"{name}: not hidden {library.count(library.shown)}")
    for group in sorted(table):
        print(f"{group}: {len(broken[group])} items, {sum(table[group].values())} breaks: {dict(table[group])}")
    print(f"broken items: {sum(map(len, broken.values()))}")
    return bool(broken)


if __name__ == "__main__":
    sys.exit(main())
