"""Line-level editing of Compose files that preserves all other text. Performs no I/O."""

import json
import re
from collections.abc import Iterator, Mapping
from itertools import takewhile
from typing import Any

from ruamel.yaml.nodes import MappingNode, Node, ScalarNode, SequenceNode

from shardlift.errors import DriverError
from shardlift.hosts.compose.container import HOLD_MESSAGE
from shardlift.hosts.compose.file_edit import detect_line_ending
from shardlift.hosts.compose.yaml_nodes import convert_to_data, list_entries, parse_nodes
from shardlift.hosts.configuration.change import require_within_size_limit

Path = tuple[str, ...]
"""A key path from the document root. The last key can also be the name in a `NAME=value` list item."""

# The placeholder keeps running, so that `docker system prune` removes neither the container nor its volumes.
_HOLD = f'entrypoint: [sh, -c, "echo {HOLD_MESSAGE}; trap exit TERM; sleep infinity & wait"]'
_HOLD_NOTE = "  # temporary, see `shardlift status`"
_DISABLED = "#shardlift#"
_ANCHOR_KEY = "x-shardlift-shared"
_PROPERTIES = re.compile(r"(?:[&!]\S{1,200}\s{1,200}){0,2}")  # an anchor and a tag
_PLAIN = re.compile(r"[A-Za-z][\w./:@,=-]*[\w]|\d+\.\d+\.\d[\w.-]*")


class ComposeFile:
    """A parsed Compose file.

    Each edit returns the new text, or raises DriverError if no line-level edit is possible.
    """

    def __init__(self, name: str, text: str) -> None:
        require_within_size_limit(text, name)
        self.name = name
        self.text = text
        self._root, self._aliases = parse_nodes(name, text)

    def find(self, *path: str) -> Node | None:
        """Return the YAML node at a path, following aliases and merge keys.

        A list item of the form `NAME=value` is looked up by its name and returned whole.
        """
        node = self._root
        for key in path:
            node = next((value for name, _, value in list_entries(node) if name == key), None)
        return None if node is None else self._aliases.get(node, node)

    def resolve(self, *path: str) -> Any:
        """Return the value at this path as plain data. Variables are not interpolated."""
        return convert_to_data(self.find(*path))

    def get_source(self, node: Node) -> str:
        return self.text[node.start_mark.index : node.end_mark.index]

    def replace_source(self, node: Node, source: str) -> str:
        return self.text[: node.start_mark.index] + source + self.text[node.end_mark.index :]

    def set_value(self, path: Path, value: str | None) -> str:
        """Set a value directly in the service, overriding any inherited value. None unsets a variable."""
        parent = self._require_unshared_block(path[:-1])
        name = path[-1]
        is_list = isinstance(parent, SequenceNode)
        is_service = parent is self.find(*path[:2])
        if value is None:
            entry = f"- {name}" if is_list else f"{name}: null"
        else:
            value = f"{name}={value}" if is_list else value
            entry = f"- {_quote(value)}" if is_list else f"{name}: {_quote(value)}"
        key, value_node = self._find_direct_entry(parent, name)
        if key is None or value_node is None:
            return self._insert(parent, entry) if is_service else self._append(parent, entry)
        start, end = self._find_lines(key, value_node)
        if value_node in self._aliases.values():
            if not is_service:
                raise self._build_anchor_error(path)
            renamed = self.replace_source(key, _ANCHOR_KEY)  # Compose ignores this key, and the aliases keep the value
            return renamed[:start] + self._format_lines(parent, entry) + renamed[start:]
        if value is None or not value_node.value:
            return self._replace_lines(start, end, self._format_lines(parent, entry))
        return self.replace_source(value_node, _format_replacement(self.get_source(value_node), value))

    def remove(self, path: Path) -> str:
        """Remove an environment variable and return the new text.

        The variable is unset instead of removed if it is inherited, is the target of a YAML alias, or is the only entry
        in its section.
        """
        parent = self._require_unshared_block(path[:-1])
        key, value_node = self._find_direct_entry(parent, path[-1])
        if key is None or value_node is None or len(parent.value) == 1 or value_node in self._aliases.values():
            return self.set_value(path, None)
        start, end = self._find_lines(key, value_node)
        rest = ComposeFile(self.name, self._replace_lines(start, end, ""))
        return rest.text if rest.find(*path) is None else rest.remove(path)

    def rename(self, path: Path, name: str) -> str | None:
        """Rename a variable without reformatting its value. Return None if the service inherits it."""
        key, _ = self._find_direct_entry(self._require_unshared_block(path[:-1]), path[-1])
        return None if key is None else self.replace_source(key, self.get_source(key).replace(path[-1], name, 1))

    def ensure_unshared_block(self, service: str, name: str) -> str:
        """Give the service its own `name` section, if possible, and return the new text.

        A mapping that is shared through a YAML anchor is merged into the new section with `<<`, so the section can be
        edited without affecting other services.
        """
        parent = self._require_unshared_block(("services", service))
        shared = self.find("services", service, name)
        key, value_node = self._find_direct_entry(parent, name)
        if shared is None:
            return self._insert(parent, f"{name}:")
        if value_node is shared or not isinstance(shared, MappingNode) or not shared.anchor:
            return self.text
        merge = f"  <<: *{shared.anchor}"
        if key is None or value_node is None:
            return self._insert(parent, f"{name}:", merge)
        start, end = self._find_lines(key, value_node)
        return self._replace_lines(start, end, self._format_lines(parent, f"{name}:", merge))

    def add_placeholder(self, service: str) -> str:
        """Replace the service's entrypoint with a placeholder, and comment out the original."""
        parent = self._require_unshared_block(("services", service))
        key, value_node = self._find_direct_entry(parent, "entrypoint")
        if key is None or value_node is None:
            return self._insert(parent, _HOLD + _HOLD_NOTE)
        start, end = self._find_lines(key, value_node)
        if HOLD_MESSAGE in self.text[start:end]:
            return self.text
        if any(start <= anchor.start_mark.index < end for anchor in self._aliases.values()):
            raise self._build_anchor_error(("services", service, "entrypoint"))
        line: str = " " * key.start_mark.column + _HOLD + _HOLD_NOTE + detect_line_ending(self.text)
        return self.text[:start] + line + re.sub(r"(?m)^(?=.)", _DISABLED, self.text[start:end]) + self.text[end:]

    def remove_placeholder(self, service: str) -> str:
        """Remove the placeholder entrypoint and restore the original one."""
        key, value_node = self._find_direct_entry(self.find("services", service), "entrypoint")
        if key is None or value_node is None or HOLD_MESSAGE not in self.get_source(value_node):
            return self.text
        start, end = self._find_lines(key, value_node)
        lines = self.text[end:].split("\n")
        count = len(list(takewhile(lambda line: not line or line.startswith(_DISABLED), lines)))
        return self.text[:start] + "\n".join(
            [*(line.removeprefix(_DISABLED) for line in lines[:count]), *lines[count:]]
        )

    def list_changed_services(self, text: str) -> set[str]:
        """Return the services whose definitions differ between this file and `text`."""
        before = self.resolve("services") or {}
        after = ComposeFile(self.name, text).resolve("services") or {}
        return {name for name in {*before, *after} if before.get(name) != after.get(name)}

    def _require_unshared_block(self, path: Path) -> MappingNode | SequenceNode:
        """Return the YAML mapping or sequence at a path, for editing.

        Raises DriverError if it is missing, comes from an alias or merge key, or is not written with one entry per
        line.
        """
        node = self.find(*path[:1])
        for name in path[1:]:
            key, node = self._find_direct_entry(node, name)
            if key is None or node is None or node in self._aliases:
                node = None
                break
            if isinstance(node, ScalarNode) and not node.value:  # a new block, which gets the position of its key
                node = MappingNode("", [], key.start_mark, key.end_mark)
        if not isinstance(node, MappingNode | SequenceNode) or node.flow_style:
            raise DriverError(
                f"Shardlift cannot edit {'.'.join(path)} in {self.name} without changing other lines",
                remedy=f"write {path[-1]} there as a separate block, with one entry per line",
            )
        return node

    def _build_anchor_error(self, path: Path) -> DriverError:
        return DriverError(
            f"{'.'.join(path)} in {self.name} has an anchor that other lines refer to",
            remedy="move the anchor to a top-level `x-` entry",
        )

    def _find_direct_entry(self, parent: Node | None, name: str) -> tuple[Node | None, Node | None]:
        entries = list_entries(parent, merged=False)
        return next(((key, value) for entry_name, key, value in entries if entry_name == name), (None, None))

    def _find_lines(self, key: Node, value: Node) -> tuple[int, int]:
        """Return the start and end offsets of the lines that an entry occupies."""
        return self.text.rfind("\n", 0, key.start_mark.index) + 1, self._find_end(key, value)

    def _find_end(self, key: Node, value: Node) -> int:
        """Return the end offset of an entry's last line.

        The parser's end mark for a block or an empty value extends to the next entry, so it cannot be used.
        """
        if value not in self._aliases and not getattr(value, "flow_style", False):
            if isinstance(value, MappingNode) and value.value:
                return self._find_end(*value.value[-1])
            if isinstance(value, SequenceNode):
                return self._find_end(value.value[-1], value.value[-1])
        last = value if self.get_source(value) else key
        end = self.text.find("\n", last.end_mark.index - 1)
        return len(self.text) if end < 0 else end + 1

    def _find_first_line(self, parent: MappingNode | SequenceNode) -> int:
        first = parent.value[0] if parent.value else parent
        key = first[0] if isinstance(first, tuple) else first
        return self.text.rfind("\n", 0, key.start_mark.index) + 1

    def _format_lines(self, parent: MappingNode | SequenceNode, *entries: str) -> str:
        """Format entries with the block's indentation and the file's line ending."""
        rest = self.text[self._find_first_line(parent) :]
        indent = len(rest) - len(rest.lstrip(" ")) + (0 if parent.value else 2)
        return "".join(" " * indent + entry + detect_line_ending(self.text) for entry in entries)

    def _insert(self, parent: MappingNode | SequenceNode, *entries: str) -> str:
        start = self._find_first_line(parent)
        return self.text[:start] + self._format_lines(parent, *entries) + self.text[start:]

    def _append(self, parent: MappingNode | SequenceNode, entry: str) -> str:
        end = self._find_end(parent, parent)
        separator = "" if self.text[end - 1] == "\n" else detect_line_ending(self.text)
        return self._replace_lines(end, end, separator + self._format_lines(parent, entry))

    def _replace_lines(self, start: int, end: int, lines: str) -> str:
        """Replace a range of lines, without adding a final line ending to a file that has none."""
        text = self.text[:start] + lines + self.text[end:]
        return text if self.text.endswith("\n") else text.removesuffix(detect_line_ending(text))


def list_includes(file: ComposeFile) -> Iterator[str]:
    """Yield the unresolved paths in the file's `include` section."""
    for entry in file.resolve("include") or ():
        paths = entry.get("path", ()) if isinstance(entry, Mapping) else entry
        yield from [paths] if isinstance(paths, str) else paths


def _format_replacement(source: str, value: str) -> str:
    """Format a new YAML value with the anchor, tag and quoting style of the old one."""
    scalar = _PROPERTIES.sub("", source, count=1)
    quote, line_endings = scalar[:1], scalar[len(scalar.rstrip()) :]  # a block scalar includes its line endings
    can_keep_quotes = quote in {"'", '"'} and quote not in value and "\\" not in value
    return source.removesuffix(scalar) + (f"{quote}{value}{quote}" if can_keep_quotes else _quote(value)) + line_endings


def _quote(value: str) -> str:
    is_word = value.lower() in {"true", "false", "yes", "no", "on", "off", "null"}
    return value if _PLAIN.fullmatch(value) and not is_word else json.dumps(value)
