"""Line handling for the merges of configuration files."""

import re
from collections.abc import Callable, Collection, Iterable
from difflib import SequenceMatcher
from itertools import pairwise

_LINE_END = re.compile("\r\n|\r|\n")  # as Java reads lines


def interleave_lines(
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


def split_lines(text: str) -> list[str]:
    lines = _LINE_END.split(text)
    return lines if lines[-1] else lines[:-1]


def strip_lines(lines: Iterable[str]) -> frozenset[str]:
    return frozenset(line.strip() for line in lines)
