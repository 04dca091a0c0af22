"""Translation of `jvm.options` for another release: keeps the operator's lines and replaces the vendor's defaults.

These functions are pure, so the upgrade makes exactly the changes that the rehearsal showed.
"""

import re
from collections.abc import Iterable

from shardlift.hosts.configuration.change import (
    ConfigChange,
    decode_config,
    redact_config,
    require_within_size_limit,
)
from shardlift.hosts.configuration.lines import interleave_lines, split_lines, strip_lines
from shardlift.hosts.configuration.log4j import LOG4J_FILE, merge_logging_config
from shardlift.releases.default_java_options import infer_default_jvm_options
from shardlift.releases.engine_release import EngineRelease
from shardlift.releases.removed_java_options import is_java_option_rejected

JVM_OPTIONS_FILE = "jvm.options"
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
        text = decode_config(own)
        require_within_size_limit(text, name)
        merged = merge_logging_config(text, decode_config(old), decode_config(new))
        return ConfigChange.from_texts(name, text, merged, ())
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
    current_lines = split_lines(text)
    new_lines = split_lines(decode_config(new))
    if isinstance(old, bytes):
        defaults = strip_lines(split_lines(decode_config(old)))
    else:
        defaults = infer_default_jvm_options(old.engine, old.version, strip_lines(current_lines))
    known = defaults | strip_lines(new_lines)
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
        interleave_lines(
            current_lines, new_lines, kept, lambda line: not _collect_option_names([line], java) & unwanted
        ),
        notes,
    )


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
        return f"{JVM_OPTIONS_FILE}: replace {line.strip()} with {instead.strip()} (Java {java} rejects it)"
    return f"{JVM_OPTIONS_FILE}: remove {redact_config(line.strip())} (Java {java} rejects it)"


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
