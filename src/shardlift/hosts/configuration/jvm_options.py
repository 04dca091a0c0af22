"""Translation of `jvm.options` for another release: keeps the operator's lines and replaces the vendor's defaults.

These functions are pure, so the upgrade makes exactly the changes that the rehearsal showed.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Iterable
from difflib import SequenceMatcher
from itertools import pairwise

from shardlift.hosts.configuration.change import Change, decoded, encoded, require_short, shown
from shardlift.hosts.configuration.translate import Release
from shardlift.releases.default_java_options import default_options
from shardlift.releases.removed_java_options import refuses

OPTIONS, LOGGING = "jvm.options", "log4j2.properties"
_LINE_END = re.compile("\r\n|\r|\n")  # as Java reads lines
_FOR_JAVA = re.compile(r"(\d{1,9})(-)?(\d{1,9})?:(?=-)")
_HEAP = re.compile(r"-X?m[sx]\d|-XX:(?:(?:Initial|Min|Max)(?:HeapSize|RAMPercentage|RAMFraction)|MaxRAM)=")
_FRACTION = re.compile(r"(-XX:(?:Initial|Min|Max)RAM)Fraction=([1-9]\d*)")
_COLLECTOR = re.compile(r"-XX:[+-]Use(?:Serial|Parallel|ConcMarkSweep|G1|Z|Shenandoah|Epsilon)GC\b")
_NAME = re.compile(r"-Xmn|-Xss|-Xlog:[^:]*|-XX:[+-]?(?!CompileCommand)\w+|-D[^=]+")


def with_defaults(name: str, own: bytes, new: bytes | None, java: int, old: bytes | Release | None) -> Change:
    """Merge a release's new defaults into a configuration file. If that is not possible, keep the file unchanged."""
    if new is not None and own == old:
        return Change(new, "", ())  # silently replace an unmodified file, as package managers do
    if new is not None and old is not None and name == OPTIONS:
        return translate_jvm_options(own, new, java, old)
    if new is not None and isinstance(old, bytes) and name == LOGGING and new != old:
        require_short(decoded(own), name)
        return Change.of(name, decoded(own), decoded(merge_lines(own, old, new)), ())
    return Change(own, "", ())


def translate_jvm_options(own: bytes, new: bytes, java: int, old: bytes | Release) -> Change:
    """Merge the new release's default JVM options with the operator's changes.

    The operator's lines are kept unless Java rejects them. Files in jvm.options.d are left alone and take precedence,
    because Java reads them later.

    `own`: the node's file.
    `new`: the new release's default file.
    `java`: the Java feature release that will run the node.
    `old`: the current release's default file, or the release itself if the file is unavailable.
    """
    text = decoded(own)
    require_short(text, OPTIONS)
    mine, theirs = _lines(text), _lines(decoded(new))
    if isinstance(old, bytes):
        defaults = _stripped(_lines(decoded(old)))
    else:
        defaults = default_options(old.engine, old.version, _stripped(mine))
    known = defaults | _stripped(theirs)
    refused = {line for line in mine if line.strip() not in known and _is_refused(line, java)}
    deleted = _names(defaults, java) - _names(mine, java)
    notes = [_why_refused(line, java) for line in mine if line in refused]
    mine = [_as_percentage(line) if line in refused else line for line in mine]
    kept = {line.strip() for line in mine if line not in refused and (line.strip() not in known or _sets_heap(line))}
    # If both files set an option, Java uses the last one. So the operator's line replaces the new one.
    unwanted = deleted | _names(kept, java)
    return Change.of(OPTIONS, text, _merge(mine, theirs, kept, lambda line: not _names([line], java) & unwanted), notes)


def merge_lines(own: bytes, old: bytes, new: bytes) -> bytes:
    """Three-way merge a file of independent lines: apply the changes between `old` and `own` to `new`."""
    mine, before, theirs = (_lines(decoded(content)) for content in (own, old, new))
    deleted = _stripped(before) - _stripped(mine)
    kept = _stripped(mine) - _stripped(before)
    return encoded(_merge(mine, theirs, kept, lambda line: line.strip() not in deleted))


def _merge(mine: list[str], theirs: list[str], kept: Collection[str], wanted: Callable[[str], bool]) -> str:
    """Combine the wanted lines of the new file with the kept lines, each placed after its current predecessor."""
    merged: list[str] = []
    matcher = SequenceMatcher(None, [line.strip() for line in mine], [line.strip() for line in theirs], autojunk=False)
    for kind, first, last, new_first, new_last in matcher.get_opcodes():
        if kind == "equal":
            merged += mine[first:last]
            continue
        merged += [line for line in theirs[new_first:new_last] if wanted(line)]
        for before, line in pairwise(["#", *mine][first : last + 1]):
            if line.strip() in kept:
                if not before.strip() and merged and merged[-1].strip():
                    merged.append("")
                merged.append(line)
        if merged and merged[-1].strip() in kept and not mine[last - 1].strip() and "".join(mine[last : last + 1]):
            merged.append("")
    return "".join(f"{line}\n" for line in merged)


def _lines(text: str) -> list[str]:
    lines = _LINE_END.split(text)
    return lines if lines[-1] else lines[:-1]


def _stripped(lines: Iterable[str]) -> frozenset[str]:
    return frozenset(line.strip() for line in lines)


def _option(line: str) -> str:
    """Return an option line without its Java version prefix. Comments are returned whole."""
    return _FOR_JAVA.sub("", line.strip(), count=1)


def _is_for(line: str, java: int) -> bool:
    """Return whether the line is an option that applies to this Java version."""
    found = _FOR_JAVA.match(line)
    if found is None:
        return line.startswith("-")
    first, dash, last = found.groups()
    return int(first) <= java <= int(last or (java if dash else first))


def _is_refused(line: str, java: int) -> bool:
    return _is_for(line, java) and refuses(java, _option(line))


def _sets_heap(line: str) -> bool:
    return _HEAP.match(_option(line)) is not None


def _as_percentage(line: str) -> str:
    return _FRACTION.sub(lambda found: f"{found[1]}Percentage={100 / int(found[2]):.1f}", line)


def _why_refused(line: str, java: int) -> str:
    instead = _as_percentage(line)
    if instead != line:
        return f"Shardlift writes {instead.strip()} instead of {line.strip()}, which Java {java} rejects"
    return f"Shardlift omits {shown(line.strip())}, which Java {java} rejects"


def _names(lines: Iterable[str], java: int) -> set[str]:
    """Return the names of the options that apply to this Java version. Options with the same name conflict."""
    return {_name(_option(line)) for line in lines if _is_for(line, java)}


def _name(option: str) -> str:
    if _HEAP.match(option):
        return "heap"
    if _COLLECTOR.match(option):
        return "collector"
    found = _NAME.match(option)
    return re.sub(r"^(-XX:)[+-]", r"\1", found[0]) if found else option
