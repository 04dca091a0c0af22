"""Parsing of a Compose file into YAML nodes with source positions. Performs no I/O."""

import copy
from collections.abc import Iterator, Sequence
from typing import Any

from ruamel.yaml import YAML
from ruamel.yaml.composer import Composer
from ruamel.yaml.error import MarkedYAMLError, YAMLError
from ruamel.yaml.events import AliasEvent
from ruamel.yaml.nodes import MappingNode, Node, ScalarNode, SequenceNode

from shardlift.errors import DriverError


class _AliasComposer(Composer):
    """A YAML composer that gives each alias its own source position instead of that of its anchor."""

    def __init__(self, loader: Any = None) -> None:
        super().__init__(loader)
        self.warn_double_anchors = False
        self.aliases: dict[Node, Node] = {}

    def compose_node(self, parent: Any, index: Any) -> Any:
        event = self.parser.peek_event()
        node = super().compose_node(parent, index)
        if not isinstance(event, AliasEvent):
            return node
        alias = copy.copy(node)
        alias.start_mark, alias.end_mark = event.start_mark, event.end_mark
        self.aliases[alias] = node
        return alias


def parse_nodes(name: str, text: str) -> tuple[Node | None, dict[Node, Node]]:
    """Parse YAML and return the root node and a map from aliases to their targets.

    Raises DriverError if the text is invalid or contains more than one document.
    """
    reader = YAML(typ="safe", pure=True)
    reader.Composer = _AliasComposer
    try:
        documents = list(reader.compose_all("\n".join(map(_replace_tabs, text.split("\n")))))
    except YAMLError as error:  # its message quotes the file, which can have passwords
        mark = error.problem_mark if isinstance(error, MarkedYAMLError) else None
        location = f" at line {mark.line + 1}" if mark else ""
        raise DriverError(
            f"Shardlift cannot parse {name}{location}", remedy="correct or simplify the YAML there, then try again"
        ) from None
    documents = [document for document in documents if document.value]
    if len(documents) > 1:
        raise DriverError(
            f"{name} has several YAML documents, and Shardlift can edit only one",
            remedy="merge them, then try again",
        )
    return next(iter(documents), None), reader.composer.aliases


def _replace_tabs(line: str) -> str:
    """Replace tabs outside the indentation with single spaces. Compose accepts them, but ruamel does not."""
    content = line.lstrip()
    start = 0 if not content or content.startswith("#") else len(line) - len(content)
    return line[:start] + line[start:].replace("\t", " ")


def list_entries(node: Node | None, *, merged: bool = True) -> Iterator[tuple[str, Node, Node]]:
    """Yield `(name, key_node, value_node)` for each entry of a mapping or list, in order of precedence.

    For a list item such as `NAME=value`, the item itself is yielded as both the key node and the value node.
    """
    if isinstance(node, SequenceNode):
        items = (item for item in reversed(node.value) if isinstance(item, ScalarNode))
        yield from ((item.value.partition("=")[0], item, item) for item in items)
    elif isinstance(node, MappingNode):
        yield from ((key.value, key, value) for key, value in node.value if key.value != "<<")
        for key, value in node.value if merged else ():
            if key.value == "<<":
                sources: Sequence[Node] = value.value if isinstance(value, SequenceNode) else [value]
                yield from (entry for source in sources for entry in list_entries(source))


def convert_to_data(node: Node | None) -> Any:
    """Convert a YAML node to dictionaries, lists and strings, applying merge keys."""
    if isinstance(node, MappingNode):
        return {name: convert_to_data(value) for name, _, value in reversed(list(list_entries(node)))}
    if isinstance(node, SequenceNode):
        return [convert_to_data(item) for item in node.value]
    return None if node is None else node.value
