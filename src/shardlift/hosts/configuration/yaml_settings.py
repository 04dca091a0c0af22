"""In-place editing of YAML settings files that preserves comments, order, anchors and all other text.

Parsing follows SnakeYAML, which the engines use.
"""

import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any

from ruamel.yaml import YAML
from ruamel.yaml.error import YAMLError
from ruamel.yaml.nodes import CollectionNode, MappingNode, Node, ScalarNode, SequenceNode
from ruamel.yaml.scanner import Scanner

from shardlift.errors import DriverError
from shardlift.hosts.configuration.change import require_within_size_limit

_BRACKETS_MAX = 100  # in one line; ruamel needs 40 s for 5,000
_BYTE_ORDER_MARK = "\N{ZERO WIDTH NO-BREAK SPACE}"
_BARE_RETURN = re.compile(r"\r(?!\n)")
_NO_VALUE = re.compile(r" *:(?: +\*[^\s,\[\]{}]+)?")  # a key without a value, or with an alias


@dataclass(frozen=True, slots=True)
class Setting:
    """A setting or section in a YAML file. Positions are character offsets, and `end` is the end of the value.

    `prefix`: the part of the name that comes from enclosing sections.
    `value`: the source text of the value, with an alias resolved.
    `scalars`: the items of a list, or the single scalar value.
    `children`: the entries of a section.
    `is_inline`: the section is written in flow style, with braces.
    """

    prefix: str
    key: str
    start: int
    key_end: int
    end: int
    value: str
    scalars: tuple[str, ...] = ()
    children: tuple[Setting, ...] = ()
    is_inline: bool = False

    @property
    def name(self) -> str:
        return self.prefix + self.key

    def iter_settings(self) -> Iterator[Setting]:
        if not self.children:
            yield self
        for part in self.children:
            yield from part.iter_settings()


@dataclass(frozen=True, slots=True)
class Edits:
    """A set of changes to a settings file.

    `names` maps settings to their new names, or to None to remove them. `values` contains new values for existing
    settings, and `added` contains new settings; all values are YAML text. New settings are inserted at the first
    renamed or removed setting, or at the end of the file if there is none.
    """

    names: dict[str, str | None] = field(default_factory=dict)
    values: dict[str, str] = field(default_factory=dict)
    added: dict[str, str] = field(default_factory=dict)


_Edit = tuple[int, int, str]
"""Start and end of the text to replace, and its replacement."""


class SettingsFile:
    """A parsed settings file, indexed by full setting name.

    Raises DriverError if Shardlift or the engine cannot parse it.
    """

    def __init__(self, content: bytes, name: str) -> None:
        self.name = name
        self.text = _decode_utf8(content, name)
        self._mark = _BYTE_ORDER_MARK * self.text.startswith(_BYTE_ORDER_MARK)
        self._original = self.text.removeprefix(self._mark)
        self._body = _BARE_RETURN.sub("\n", self._original)  # YAML accepts that line ending too
        self._entries = _parse_file(self._body, name)
        self.settings: Mapping[str, Setting] = {
            setting.name: setting for entry in self._entries for setting in entry.iter_settings()
        }

    def apply_edits(self, edits: Edits) -> str:
        """Return the edited text. Raises DriverError if other settings would also change."""
        text = self._body
        entries = self._entries
        first = next(
            (entry for entry in entries if any(setting.name in edits.names for setting in entry.iter_settings())), None
        )
        indent = text[_find_line_start(text, entries[0].start) : entries[0].start] if entries else ""
        end = "\r\n" if "\r\n" in text else "\n"
        top = len(text) if first is None else _find_line_start(text, first.start)
        changes = [
            edit
            for entry in entries
            for edit in _generate_replacements(text, entry, edits, (_find_line_start(text, entry.start), indent))
        ]
        if edits.added:
            before = end if top == len(text) and text and not text.endswith("\n") else ""
            lines = "".join(f"{indent}{name}: {value}{end}" for name, value in edits.added.items())
            changes.append((top, top, before + lines))
        self._require_settings(_apply_replacements(text, changes), edits)
        return self._render_changes(changes)

    def map_values(self, change: Callable[[Setting, str], str]) -> str:
        """Return the text with each value replaced by the result of `change(setting, text_after_key)`."""
        changes = [
            (setting.key_end, setting.end, change(setting, self._body[setting.key_end : setting.end]))
            for setting in self.settings.values()
        ]
        return self._render_changes(changes)

    def _render_changes(self, changes: Iterable[_Edit]) -> str:
        """Apply replacements to the original text, preserving its line endings and byte order mark."""
        changed = _apply_replacements(self._original, changes)
        only_returns = "\r" in self._original and "\n" not in self._original
        return self._mark + (changed.replace("\n", "\r") if only_returns else changed)

    def _require_settings(self, text: str, edits: Edits) -> None:
        """Parse the edited text, and raise DriverError unless it has exactly the expected settings."""
        expected = dict(edits.added)
        for name, setting in self.settings.items():
            if (new := edits.names.get(name, name)) is not None:
                expected[new] = edits.values.get(name, setting.value)
        try:
            actual = {item.name: item.value for entry in _parse_file(text, self.name) for item in entry.iter_settings()}
        except DriverError:
            actual = {}
        if actual != expected:
            names = ", ".join([*edits.names, *edits.values, *edits.added])
            raise DriverError(
                f"Shardlift cannot change {names} in {self.name} without affecting other settings",
                remedy="put each setting on its own line, without shared YAML anchors, then try again",
            )


class _Scanner(Scanner):
    """A YAML scanner that accepts tabs after a plain value, like SnakeYAML and unlike ruamel."""

    def scan_plain_spaces(self, indent: Any, start_mark: Any) -> Any:
        length = 0
        while self.reader.peek(length) in " \t":
            length += 1
        spaces = self.reader.prefix(length)
        if "\t" in spaces:
            self.reader.forward(length)
        return super().scan_plain_spaces(indent, start_mark) or ([spaces] if "\t" in spaces else [])


def _decode_utf8(content: bytes, file: str) -> str:
    try:
        return content.decode("utf-8")
    except UnicodeDecodeError as error:
        line = content.count(b"\n", 0, error.start) + 1
        raise DriverError(
            f"line {line} of {file} is not UTF-8, so the engine would also reject it",
            remedy="save the file as UTF-8, then try again",
        ) from None


def _parse_file(text: str, file: str) -> tuple[Setting, ...]:
    """Return the top-level entries of the file."""
    require_within_size_limit(text, file)
    for number, line in enumerate(text.split("\n"), 1):
        if line.count("[") + line.count("{") > _BRACKETS_MAX:
            raise DriverError(
                f"line {number} of {file} has more than {_BRACKETS_MAX} brackets",
                remedy="split the line, then try again",
            )
    reader = YAML(typ="safe", pure=True)
    reader.Scanner = _Scanner
    reader.composer.warn_double_anchors = False
    try:
        root = reader.compose(text)
    except (YAMLError, RecursionError, ValueError, OverflowError) as error:  # the last two: `"\\U99999999"`
        mark = getattr(error, "problem_mark", None)
        problem = str(getattr(error, "problem", "it is not valid YAML"))
        where = f"line {mark.line + 1} of {file}" if mark else file
        if "\\t" in problem:
            problem = "it contains a tab where YAML allows only spaces"
        raise DriverError(f"Shardlift cannot read {where}: {problem}", remedy="fix it, then try again") from None
    if root is None:
        return ()
    if not isinstance(root, MappingNode):
        raise DriverError(f"{file} has no settings of the form `name: value`", remedy="fix it, then try again")
    entries = tuple(_parse_section(root, text, "", file))
    seen: dict[str, Setting] = {}
    for setting in (setting for entry in entries for setting in entry.iter_settings()):
        first = seen.setdefault(setting.name, setting)
        if first is not setting:
            lines = " and ".join(str(text.count("\n", 0, occurrence.start) + 1) for occurrence in (first, setting))
            raise DriverError(
                f"{file} sets {setting.name} twice, on lines {lines}", remedy="remove one of them, then try again"
            )
    return entries


def _parse_section(section: MappingNode, text: str, prefix: str, file: str) -> Iterator[Setting]:
    for key, value in section.value:
        start = key.start_mark.index
        key_end = key.end_mark.index
        if not isinstance(key, ScalarNode):
            line = key.start_mark.line + 1
            raise DriverError(f"line {line} of {file} has a key that is not a string", remedy="fix it, then try again")
        value_start = value.start_mark.index
        end = _find_content_end(value, text)
        content = text[value_start:end]
        parts: tuple[Setting, ...] = ()
        # ruamel reports the anchor's position for an alias, and the next key's position for an empty value.
        if value_start < start or value.start_mark.index == value.end_mark.index:
            match = _NO_VALUE.match(text, key_end)
            end = match.end() if match else key_end
        elif isinstance(value, MappingNode):
            parts = tuple(_parse_section(value, text, f"{prefix}{key.value}.", file))
        in_line = isinstance(value, CollectionNode) and bool(value.flow_style)
        yield Setting(prefix, key.value, start, key_end, end, content, _list_scalar_values(value), parts, in_line)


def _list_scalar_values(value: Node) -> tuple[str, ...]:
    items = value.value if isinstance(value, SequenceNode) else [value]
    return tuple(str(item.value) for item in items if isinstance(item, ScalarNode))


def _find_content_end(node: Node, text: str) -> int:
    """Return the end offset of a YAML node, without the trailing comments and blank lines that ruamel includes."""
    while isinstance(node, CollectionNode) and not node.flow_style and node.value:
        last = node.value[-1]
        node = last[1] if isinstance(last, tuple) else last
    start: int = node.start_mark.index
    end: int = node.end_mark.index
    return start + len(text[start:end].rstrip())


def _generate_replacements(text: str, entry: Setting, edits: Edits, top: tuple[int, str]) -> Iterator[_Edit]:
    """Yield the text replacements that apply `edits` to one setting or section.

    A renamed setting may no longer belong in its section. It is then inserted at the offset and indentation in `top`.
    """
    settings = list(entry.iter_settings())
    names = [(setting.prefix, edits.names.get(setting.name, setting.name)) for setting in settings]
    leaves = all(new is None or not new.startswith(prefix) for prefix, new in names)
    if entry.children and (not entry.is_inline or any(setting.name in edits.values for setting in settings)):
        if leaves:  # the engine rejects an empty section
            yield _find_line_start(text, entry.start), _find_line_end(text, entry.key_end), ""
        for part in entry.children:
            yield from _generate_replacements(text, part, edits, top)
        return
    if entry.name in edits.values:
        yield entry.key_end, entry.end, f": {edits.values[entry.name]}"
    if all(setting.name not in edits.names for setting in settings):
        return
    start = _find_line_start(text, entry.start)
    end = _find_line_end(text, entry.end)
    new = edits.names.get(entry.name)
    if new is not None and new.startswith(entry.prefix):
        key = text[entry.start : entry.key_end].replace(entry.key, new.removeprefix(entry.prefix))
        yield entry.start, entry.key_end, key
    elif leaves:
        yield start, end, ""
        if new is not None:
            line = top[1] + new + text[entry.key_end : end]
            yield top[0], top[0], line if line.endswith("\n") else line + "\n"


def _apply_replacements(text: str, edits: Iterable[_Edit]) -> str:
    out: list[str] = []
    offset = 0
    for start, end, replacement in sorted(edits, key=lambda edit: edit[:2]):
        out += text[offset:start], replacement
        offset = end
    return "".join([*out, text[offset:]])


def _find_line_start(text: str, offset: int) -> int:
    return text.rfind("\n", 0, offset) + 1


def _find_line_end(text: str, offset: int) -> int:
    newline = text.find("\n", offset)
    return len(text) if newline < 0 else newline + 1
