"""Translation of `jvm.options` for another release: keeps the operator's lines and replaces the vendor's defaults.

These functions are pure, so the upgrade makes exactly the changes that the rehearsal showed.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Iterable
from difflib import SequenceMatcher
from itertools import pairwise

from shardlift.hosts.configuration.change import (
    ConfigChange,
    decode_config,
    encode_config,
    redact_config,
    require_within_size_limit,
)
from shardlift.releases.default_java_options import infer_default_jvm_options
from shardlift.releases.engine_release import EngineRelease
from shardlift.releases.removed_java_options import is_java_option_rejected

JVM_OPTIONS_FILE = "jvm.options"
LOG4J_FILE = "log4j2.properties"
_LINE_END = re.compile("\r\n|\r|\n")  # as Java reads lines
_JAVA_VERSION_PREFIX = re.compile(r"(\d{1,9})(-)?(\d{1,9})?:(?=-)")
_HEAP = re.compile(r"-X?m[sx]\d|-XX:(?:(?:Initial|Min|Max)(?:HeapSize|RAMPercentage|RAMFraction)|MaxRAM)=")
_FRACTION = re.compile(r"(-XX:(?:Initial|Min|Max)RAM)Fraction=([1-9]\d*)")
_COLLECTOR = re.compile(r"-XX:[+-]Use(?:Serial|Parallel|ConcMarkSweep|G1|Z|Shenandoah|Epsilon)GC\b")
_NAME = re.compile(r"-Xmn|-Xss|-Xlog:[^:]*|-XX:[+-]?(?!CompileCommand)\w+|-D[^=]+")


def merge_defaults(
    name: str, own: bytes, new: bytes | None, java: int, old: bytes | EngineRelease | None
) -> ConfigChange:
    """Merge a release's new defaults into a configuration file. If that is not possible, keep the file unchanged."""
    if new is not None and own == old:
        return ConfigChange(new, "", ())  # silently replace an unmodified file, as package managers do
    if new is not None and old is not None and name == JVM_OPTIONS_FILE:
        return translate_jvm_options(own, new, java, old)
    if new is not None and isinstance(old, bytes) and name == LOG4J_FILE and new != old:
        require_within_size_limit(decode_config(own), name)
        return ConfigChange.from_texts(name, decode_config(own), decode_config(merge_lines(own, old, new)), ())
    return ConfigChange(own, "", ())


def translate_jvm_options(own: bytes, new: bytes, java: int, old: bytes | EngineRelease) -> ConfigChange:
    """Merge the new release's default JVM options with the operator's changes.

    The operator's lines are kept unless Java rejects them. Files in jvm.options.d are left alone and take precedence,
    because Java reads them later.

    `own`: the node's file.
    `new`: the new release's default file.
    `java`: the Java feature release that will run the node.
    `old`: the current release's default file, or the release itself if the file is unavailable.
    """
    text = decode_config(own)
    require_within_size_limit(text, JVM_OPTIONS_FILE)
    current_lines = _split_lines(text)
    new_lines = _split_lines(decode_config(new))
    if isinstance(old, bytes):
        defaults = _strip_lines(_split_lines(decode_config(old)))
    else:
        defaults = infer_default_jvm_options(old.engine, old.version, _strip_lines(current_lines))
    known = defaults | _strip_lines(new_lines)
    refused = {line for line in current_lines if line.strip() not in known and _is_rejected(line, java)}
    deleted = _collect_option_names(defaults, java) - _collect_option_names(current_lines, java)
    notes = [_describe_rejected_option(line, java) for line in current_lines if line in refused]
    current_lines = [_convert_to_percentage(line) if line in refused else line for line in current_lines]
    kept = {
        line.strip()
        for line in current_lines
        if line not in refused and (line.strip() not in known or _is_heap_option(line))
    }
    # If both files set an option, Java uses the last one. So the operator's line replaces the new one.
    unwanted = deleted | _collect_option_names(kept, java)
    return ConfigChange.from_texts(
        JVM_OPTIONS_FILE,
        text,
        _interleave_lines(
            current_lines, new_lines, kept, lambda line: not _collect_option_names([line], java) & unwanted
        ),
        notes,
    )


def merge_lines(own: bytes, old: bytes, new: bytes) -> bytes:
    """Three-way merge a file of independent lines: apply the changes between `old` and `own` to `new`."""
    current_lines, before, new_lines = (_split_lines(decode_config(content)) for content in (own, old, new))
    deleted = _strip_lines(before) - _strip_lines(current_lines)
    kept = _strip_lines(current_lines) - _strip_lines(before)
    return encode_config(_interleave_lines(current_lines, new_lines, kept, lambda line: line.strip() not in deleted))


def _interleave_lines(
    current_lines: list[str], new_lines: list[str], kept: Collection[str], wanted: Callable[[str], bool]
) -> str:
    """Merge the lines to keep from the current file into the new file, and return the text.

    A line that the new file adds is included only if the `wanted` predicate accepts it. Each line in `kept` is placed
    after the line that precedes it in the current file.
    """
    merged: list[str] = []
    matcher = SequenceMatcher(
        None, [line.strip() for line in current_lines], [line.strip() for line in new_lines], autojunk=False
    )
    for kind, first, last, new_first, new_last in matcher.get_opcodes():
        if kind == "equal":
            merged += current_lines[first:last]
            continue
        merged += [line for line in new_lines[new_first:new_last] if wanted(line)]
        for before, line in pairwise(["#", *current_lines][first : last + 1]):
            if line.strip() in kept:
                if not before.strip() and merged and merged[-1].strip():
                    merged.append("")
                merged.append(line)
        if (
            merged
            and merged[-1].strip() in kept
            and not current_lines[last - 1].strip()
            and "".join(current_lines[last : last + 1])
        ):
            merged.append("")
    return "".join(f"{line}\n" for line in merged)


def _split_lines(text: str) -> list[str]:
    lines = _LINE_END.split(text)
    return lines if lines[-1] else lines[:-1]


def _strip_lines(lines: Iterable[str]) -> frozenset[str]:
    return frozenset(line.strip() for line in lines)


def _strip_version_prefix(line: str) -> str:
    """Return an option line without its Java version prefix. Comments are returned whole."""
    return _JAVA_VERSION_PREFIX.sub("", line.strip(), count=1)


def _is_applicable(line: str, java: int) -> bool:
    """Return whether the line is an option that applies to this Java version."""
    match = _JAVA_VERSION_PREFIX.match(line)
    if match is None:
        return line.startswith("-")
    first, dash, last = match.groups()
    return int(first) <= java <= int(last or (java if dash else first))


def _is_rejected(line: str, java: int) -> bool:
    return _is_applicable(line, java) and is_java_option_rejected(java, _strip_version_prefix(line))


def _is_heap_option(line: str) -> bool:
    return _HEAP.match(_strip_version_prefix(line)) is not None


def _convert_to_percentage(line: str) -> str:
    return _FRACTION.sub(lambda match: f"{match[1]}Percentage={100 / int(match[2]):.1f}", line)


def _describe_rejected_option(line: str, java: int) -> str:
    instead = _convert_to_percentage(line)
    if instead != line:
        return f"Shardlift writes {instead.strip()} instead of {line.strip()}, which Java {java} rejects"
    return f"Shardlift omits {redact_config(line.strip())}, which Java {java} rejects"


def _collect_option_names(lines: Iterable[str], java: int) -> set[str]:
    """Return the names of the options that apply to this Java version. Options with the same name conflict."""
    return {_get_option_name(_strip_version_prefix(line)) for line in lines if _is_applicable(line, java)}


def _get_option_name(option: str) -> str:
    if _HEAP.match(option):
        return "heap"
    if _COLLECTOR.match(option):
        return "collector"
    match = _NAME.match(option)
    return re.sub(r"^(-XX:)[+-]", r"\1", match[0]) if match else option
