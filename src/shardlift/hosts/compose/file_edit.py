"""File edits that can be applied and undone in any order, even if other lines have changed. Performs no I/O."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from difflib import SequenceMatcher, unified_diff

from shardlift.errors import DriverError
from shardlift.hosts.configuration.change import redact_config
from shardlift.messages.remedy import advise


class EditConflictError(DriverError):
    """A line that Shardlift needs to change has been edited since the change was planned."""


@dataclass(frozen=True, slots=True)
class File:
    """A file on the Docker host.

    If `volume` is set, `path` is relative to that volume or bind mount. An empty `path` means that the file itself is
    mounted.
    """

    path: str
    volume: str = ""

    def __str__(self) -> str:
        return "/".join(filter(None, (self.volume, self.path)))


@dataclass(frozen=True, slots=True)
class FileEdit:
    """The whole text of a file before and after one change."""

    file: File
    before: str = field(repr=False)
    after: str = field(repr=False)

    @property
    def diff(self) -> str:
        """A unified diff of the edit, with passwords masked.

        Context lines are omitted because they could contain a password under a name that the masking does not
        recognize.
        """
        before = redact_config(self.before).splitlines()
        after = redact_config(self.after).splitlines()
        return "\n".join(unified_diff(before, after, str(self.file), f"{self.file} (new)", n=0, lineterm=""))

    def apply(self, text: str) -> str:
        """Apply this edit to `text` and return the result. Raises EditConflictError on a conflict."""
        return self._patch_text(text, forward=True)

    def undo(self, text: str) -> str:
        """Undo this edit in `text` and return the result. Lines that were edited afterward are left unchanged."""
        return self._patch_text(text, forward=False)

    def _patch_text(self, text: str, *, forward: bool) -> str:
        if text in {self.before, self.after}:
            return self.after if forward else self.before
        before = _split_lines(self.before)
        after = _split_lines(self.after)
        lines = _split_lines(text)
        positions = {
            old + offset: new + offset
            for old, new, size in _find_matching_blocks(before, lines)
            for offset in range(size)
        }
        for start, end, new in reversed(list(_find_hunks(before, after))):
            # The hunk lies between the nearest unchanged lines.
            low = next((positions[at] + 1 for at in reversed(range(start)) if at in positions), 0)
            high = next((positions[at] for at in range(end, len(before)) if at in positions), len(lines))
            source, target = (before[start:end], new) if forward else (new, before[start:end])
            if source and (position := _find_sublist(lines, source, low, high)) is not None:
                # Keep a block that this edit created if other entries have been added to it.
                following = _measure_indent(lines[position + len(source) :])
                if forward or not following > _measure_indent(source) >= _measure_indent(before[end:]):
                    lines[position : position + len(source)] = target
            elif target and _find_sublist(lines, target, low, high) is None:
                if not source:
                    lines[low:low] = target
                elif forward:
                    raise EditConflictError(
                        f"line {start + 1} of {self.file} was edited after Shardlift planned its change",
                        remedy=advise("set it back to `{}`, then try again", redact_config(source[0]).strip()),
                    )
        joined = "".join(lines)
        return joined if text.endswith("\n") else joined.removesuffix(detect_line_ending(text))


def detect_line_ending(text: str) -> str:
    return "\r\n" if "\r\n" in text else "\n"


def _split_lines(text: str) -> list[str]:
    """Split text into lines, keeping the line endings and adding a final one if it is missing."""
    whole = text if text.endswith("\n") else text + detect_line_ending(text)
    return [f"{line}\n" for line in whole.split("\n")[:-1]]


def _measure_indent(lines: Sequence[str]) -> int:
    """Return the indentation of the first line that is neither empty nor a comment."""
    first = next((line for line in lines if line.strip() and not line.lstrip().startswith("#")), "")
    return len(first) - len(first.lstrip(" "))


def _prefix_lines_with_parent_keys(lines: Sequence[str]) -> list[tuple[str, ...]]:
    """Prefix each line with the keys that enclose it, so that equal lines of different services never match."""
    parents: dict[int, str] = {}
    qualified = []
    for line in lines:
        content = line.lstrip(" ")
        if not content.strip() or content.startswith("#"):
            qualified.append((*list(parents.values())[:2], line))
            continue
        indent = len(line) - len(content)
        parents = {depth: key for depth, key in parents.items() if depth < indent}
        qualified.append((*parents.values(), line))
        parents[indent] = content.partition(":")[0]
    return qualified


def _find_matching_blocks(first: Sequence[str], second: Sequence[str]) -> Sequence[tuple[int, int, int]]:
    return SequenceMatcher(
        None, _prefix_lines_with_parent_keys(first), _prefix_lines_with_parent_keys(second), autojunk=False
    ).get_matching_blocks()


def _find_hunks(before: list[str], after: list[str]) -> Iterator[tuple[int, int, list[str]]]:
    """Yield `(start, end, new_lines)` for each range of lines in `before` that differs in `after`."""
    old_end = new_end = 0
    for old, new, size in _find_matching_blocks(before, after):
        if (old, new) != (old_end, new_end):
            yield old_end, old, after[new_end:new]
        old_end, new_end = old + size, new + size


def _find_sublist(lines: list[str], wanted: list[str], low: int, high: int) -> int | None:
    return next((at for at in range(low, high - len(wanted) + 1) if lines[at : at + len(wanted)] == wanted), None)
