"""Changes single lines of a Compose file, and leaves all other text as the user wrote it. Pure."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator, Mapping, Sequence
from itertools import takewhile
from typing import Any

from ruamel.yaml import YAML
from ruamel.yaml.error import MarkedYAMLError, YAMLError
from ruamel.yaml.nodes import MappingNode, Node, ScalarNode, SequenceNode

from shardlift.errors import DriverError
from shardlift.hosts.compose.container import HOLD_MESSAGE
from shardlift.hosts.compose.file_edit import line_ending
from shardlift.hosts.configuration.change import require_short

Path = tuple[str, ...]
"""Keys from the top of a file. The last one can also be the name in a list item `NAME=value`."""

# The placeholder keeps running, so that `docker system prune` removes neither the container nor its volumes.
_HOLD = f'entrypoint: [sh, -c, "echo {HOLD_MESSAGE}; trap exit TERM; sleep infinity & wait"]'
_HOLD_NOTE = "  # temporary, see `shardlift status`"
_DISABLED = "#shardlift#"
_PLAIN = re.compile(r"[A-Za-z][\w./:@,=-]*[\w]|\d+\.\d+\.\d[\w.-]*")


class ComposeFile:
    """A parsed file. Each change returns a new text, or raises DriverError if it cannot be made line by line."""

    def __init__(self, name: str, text: str) -> None:
        require_short(text, name)
        self.name, self.text = name, text
        try:
            self._root: Node | None = YAML(typ="safe", pure=True).compose(text)
        except YAMLError as error:  # its message quotes the file, which can have passwords
            mark = error.problem_mark if isinstance(error, MarkedYAMLError) else None
            place = f" at line {mark.line + 1}" if mark else ""
            raise DriverError(
                f"{name} is not one valid YAML document{place}", remedy="fix it, then try again"
            ) from None

    def find(self, *path: str) -> Node | None:
        """Return the value at this path, through aliases and merges. For `NAME=value`, that is the whole item."""
        node = self._root
        for key in path:
            node = next((value for name, _, value in _list_entries(node) if name == key), None)
        return node

    def resolve(self, *path: str) -> Any:
        """Return the value at this path as plain data. Variables are not interpolated."""
        return _to_data(self.find(*path))

    def get_source(self, node: Node) -> str:
        return self.text[node.start_mark.index : node.end_mark.index]

    def replace_source(self, node: Node, source: str) -> str:
        return self.text[: node.start_mark.index] + source + self.text[node.end_mark.index :]

    def set_value(self, path: Path, value: str) -> str:
        """Set a value in the service itself. An inherited one is overridden."""
        parent, name = self._require_own(path[:-1]), path[-1]
        is_list = isinstance(parent, SequenceNode)
        entry = f"- {_quote(f'{name}={value}')}" if is_list else f"{name}: {_quote(value)}"
        key, own = self._find_own(parent, name)
        if key is None or own is None:
            return self._insert(parent, entry)
        if not _is_alias(key, own):
            quote = self.get_source(own)[:1]
            source = f"{name}={value}" if is_list else value
            return self.replace_source(own, f"{quote}{source}{quote}" if quote in {"'", '"'} else _quote(source))
        start, end = self._find_lines(key, own)
        return self.text[:start] + re.sub(r"\*\S+", _quote(value), self.text[start:end], count=1) + self.text[end:]

    def remove(self, path: Path) -> str:
        """Remove a variable. One that comes from elsewhere gets an empty value, which the entrypoints ignore."""
        parent = self._require_own(path[:-1])
        key, own = self._find_own(parent, path[-1])
        if key is None or own is None or len(parent.value) == 1:
            return self.set_value(path, "")
        start, end = self._find_lines(key, own)
        return self.text[:start] + self.text[end:]

    def rename(self, path: Path, name: str) -> str | None:
        """Rename a variable, and keep its value as it is written. Return None if the service inherits it."""
        key, _ = self._find_own(self._require_own(path[:-1]), path[-1])
        return None if key is None else self.replace_source(key, self.get_source(key).replace(path[-1], name, 1))

    def hold(self, service: str) -> str:
        """Replace the service's program with a placeholder. Its own entrypoint becomes a comment."""
        parent = self._require_own(("services", service))
        key, own = self._find_own(parent, "entrypoint")
        if key is None or own is None:
            return self._insert(parent, _HOLD + _HOLD_NOTE)
        start, end = self._find_lines(key, own)
        if HOLD_MESSAGE in self.text[start:end]:
            return self.text
        line: str = " " * key.start_mark.column + _HOLD + _HOLD_NOTE + line_ending(self.text)
        return self.text[:start] + line + re.sub(r"(?m)^(?=.)", _DISABLED, self.text[start:end]) + self.text[end:]

    def release(self, service: str) -> str:
        """Undo `hold`."""
        key, own = self._find_own(self.find("services", service), "entrypoint")
        if key is None or own is None or HOLD_MESSAGE not in self.get_source(own):
            return self.text
        start, end = self._find_lines(key, own)
        lines = self.text[end:].split("\n")
        count = len(list(takewhile(lambda line: not line or line.startswith(_DISABLED), lines)))
        return self.text[:start] + "\n".join(
            [*(line.removeprefix(_DISABLED) for line in lines[:count]), *lines[count:]]
        )

    def list_changed_services(self, text: str) -> set[str]:
        """Return the services that differ in another text of this file."""
        before, after = self.resolve("services") or {}, ComposeFile(self.name, text).resolve("services") or {}
        return {name for name in {*before, *after} if before.get(name) != after.get(name)}

    def _require_own(self, path: Path) -> MappingNode | SequenceNode:
        """Return a block of the service that is written in place, with one entry on each line."""
        node = self.find(*path[:1])
        for name in path[1:]:
            key, node = self._find_own(node, name)
            if key is None or node is None or _is_alias(key, node):
                node = None
                break
        if not isinstance(node, MappingNode | SequenceNode) or node.flow_style:
            raise DriverError(
                f"Shardlift cannot edit {'.'.join(path)} in {self.name} without changing other lines",
                remedy=f"write {path[-1]} there as a separate block, with one entry per line",
            )
        return node

    def _find_own(self, parent: Node | None, name: str) -> tuple[Node | None, Node | None]:
        entries = _list_entries(parent, merged=False)
        return next(((key, value) for found, key, value in entries if found == name), (None, None))

    def _find_lines(self, key: Node, value: Node) -> tuple[int, int]:
        """Return the range of the whole lines of an entry."""
        last = value
        while isinstance(last, MappingNode | SequenceNode) and not last.flow_style:
            last = last.value[-1][1] if isinstance(last, MappingNode) else last.value[-1]
        end = self.text.find("\n", max(last.end_mark.index, key.end_mark.index) - 1)
        return self.text.rfind("\n", 0, key.start_mark.index) + 1, len(self.text) if end < 0 else end + 1

    def _insert(self, parent: MappingNode | SequenceNode, entry: str) -> str:
        first = parent.value[0][0] if isinstance(parent, MappingNode) else parent.value[0]
        start = self.text.rfind("\n", 0, first.start_mark.index) + 1
        line = self.text[start : first.start_mark.index]
        indent = line[: len(line) - len(line.lstrip(" "))]
        return self.text[:start] + indent + entry + line_ending(self.text) + self.text[start:]


def list_includes(file: ComposeFile) -> Iterator[str]:
    """Yield the paths of `include`, as they are written."""
    for entry in file.resolve("include") or ():
        paths = entry.get("path", ()) if isinstance(entry, Mapping) else entry
        yield from [paths] if isinstance(paths, str) else paths


def _list_entries(node: Node | None, *, merged: bool = True) -> Iterator[tuple[str, Node, Node]]:
    """Yield the name, key and value of each entry, own ones first. A list item is both key and value."""
    if isinstance(node, SequenceNode):
        yield from ((item.value.partition("=")[0], item, item) for item in node.value if isinstance(item, ScalarNode))
    elif isinstance(node, MappingNode):
        yield from ((key.value, key, value) for key, value in node.value if key.value != "<<")
        for key, value in node.value if merged else ():
            if key.value == "<<":
                sources: Sequence[Node] = value.value if isinstance(value, SequenceNode) else [value]
                yield from (entry for source in sources for entry in _list_entries(source))


def _to_data(node: Node | None) -> Any:
    if isinstance(node, MappingNode):
        return {name: _to_data(value) for name, _, value in reversed(list(_list_entries(node)))}
    if isinstance(node, SequenceNode):
        return [_to_data(item) for item in node.value]
    return None if node is None else node.value


def _is_alias(key: Node, value: Node) -> bool:
    return bool(value.start_mark.index < key.start_mark.index)


def _quote(value: str) -> str:
    is_word = value.lower() in {"true", "false", "yes", "no", "on", "off", "null"}
    return value if _PLAIN.fullmatch(value) and not is_word else json.dumps(value)
