"""Three-way merge of `log4j2.properties`.

Its lines are not independent. A component, such as an appender or its layout, consists of all properties with one
prefix. The engine does not start if a component is incomplete, or if a logger refers to a missing appender.
"""

import re
from collections.abc import Collection, Iterable, Mapping

from shardlift.hosts.configuration.lines import interleave_lines, split_lines, strip_lines

LOG4J_FILE = "log4j2.properties"
_KEY_END = re.compile(r"[=:\s]")
_COMMENT_MARKS = ("#", "!")
_DEPTH_MAX = 16
_TOP_LEVEL = 2  # the length of `appender.NAME` and `logger.NAME`

_Key = tuple[str, ...]  # a property's name, split at its dots; empty for comments and blank lines
_Properties = Mapping[_Key, str]


def merge_logging_config(own: str, old: str, new: str) -> str:
    """Apply the operator's changes, which are the differences between `old` and `own`, to the `new` defaults."""
    own_entries, old_entries, new_entries = map(_split_entries, (own, old, new))
    own_keys = _select_own_keys(*map(_parse_properties, (own_entries, old_entries, new_entries)))
    changed_text = strip_lines(own_entries) ^ strip_lines(old_entries)

    def is_own(entry: str) -> bool:
        key, _ = _parse_entry(entry)
        return key in own_keys if key else entry.strip() in changed_text

    kept = strip_lines(filter(is_own, own_entries))
    return interleave_lines(own_entries, new_entries, kept, lambda entry: not is_own(entry))


def _select_own_keys(own: _Properties, old: _Properties, new: _Properties) -> set[_Key]:
    """Return the properties that stay as in the operator's file, including those that stay absent."""
    keys = {*own, *old, *new}
    changed = {key for key in keys if own.get(key) != old.get(key)}
    edited = {component for key in changed for component in _list_prefixes(key)}

    # An edited component stays whole if the vendor has added it, removed it or changed its type.
    conflicts = {component for component in edited if _get_identity(old, component) != _get_identity(new, component)}
    own_keys = changed | _select_members(keys, conflicts)

    # If the operator has deleted a component or changed its type, it gets no new attributes or child components.
    replaced = {component for component in edited if _get_identity(old, component) != _get_identity(own, component)}
    own_keys |= {
        key
        for key in new.keys() - own.keys()
        for component in _list_prefixes(key)
        if component in replaced and _get_identity(own, key[: len(component) + 1]) is None
    }

    # An appender that the vendor has removed stays in use if the operator has edited it or refers to it.
    own_references, new_appenders = _find_references(own), _find_appenders(new)
    referenced = {name for key, name in own_references.items() if key in own_keys}
    retained = {
        name: component
        for name, component in _find_appenders(own).items()
        if name not in new_appenders and (component in conflicts or name in referenced)
    }
    own_keys |= _select_members(keys, set(retained.values()))
    own_keys |= {key for key, name in own_references.items() if name in retained and _has_logger(new, key)}

    # The vendor's new references to an appender that the operator has deleted are omitted.
    merged = {key: file[key] for key in keys if key in (file := own if key in own_keys else new)}
    appenders = _find_appenders(merged)
    return own_keys | {key for key, name in _find_references(merged).items() if name not in appenders}


def _get_identity(file: _Properties, component: _Key) -> str | None:
    """Return a component's type, or a logger's name. Return None if the file has no such component."""
    return file.get((*component, "type")) or file.get((*component, "name"))


def _has_logger(file: _Properties, reference: _Key) -> bool:
    return reference[0] == "rootLogger" or _get_identity(file, reference[:_TOP_LEVEL]) is not None


def _list_prefixes(key: _Key) -> list[_Key]:
    return [key[:length] for length in range(_TOP_LEVEL, len(key))]


def _select_members(keys: Iterable[_Key], components: Collection[_Key]) -> set[_Key]:
    return {key for key in keys if any(prefix in components for prefix in _list_prefixes(key))}


def _find_appenders(file: _Properties) -> dict[str, _Key]:
    """Return the prefix of each appender, by the name that loggers use for it."""
    return {name: key[:-1] for key, name in file.items() if key[0] == "appender" and key[_TOP_LEVEL:] == ("name",)}


def _find_references(file: _Properties) -> _Properties:
    return {key: name for key, name in file.items() if key[-1] == "ref"}


def _split_entries(text: str) -> list[str]:
    """Split a file into lines, but keep a property together with the lines that a backslash continues."""
    entries: list[list[str]] = []
    is_continued = False
    for line in split_lines(text):
        is_comment = not is_continued and line.lstrip().startswith(_COMMENT_MARKS)
        if not is_continued:
            entries.append([])
        entries[-1].append(line)
        backslashes = len(line) - len(line.rstrip("\\"))
        is_continued = not is_comment and backslashes % 2 == 1
    return ["\n".join(lines) for lines in entries]


def _parse_entry(entry: str) -> tuple[_Key, str]:
    text = "".join(part.lstrip() for part in entry.split("\\\n"))
    if not text or text.startswith(_COMMENT_MARKS):
        return (), ""
    name = _KEY_END.split(text, maxsplit=1)[0]
    return tuple(name.split(".", _DEPTH_MAX)), text.removeprefix(name).lstrip(" \t=:").rstrip()


def _parse_properties(entries: Iterable[str]) -> _Properties:
    return {key: value for key, value in map(_parse_entry, entries) if key}
