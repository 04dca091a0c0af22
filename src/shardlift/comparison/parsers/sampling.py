"""Sampling that reduces a query file of any size to what a comparison needs. Only log lines are dropped."""

import hashlib
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field

from shardlift.comparison.application_queries import compute_query_shape_key
from shardlift.comparison.parsers.entries import Skip
from shardlift.comparison.parsers.slow_log import parse_log_line
from shardlift.model.comparison import Omission, Query

SAMPLE_BYTES_MAX = 1 << 20
_QUERIES_MAX = 1000
_PER_SHAPE = 3
_LINES_LISTED = 100


def join_log_entries(lines: Iterable[tuple[str, int]]) -> Iterator[tuple[str, int]]:
    """Join the lines of each pretty-printed log entry, as printed by `jq .`.

    Each item is a line and its size in bytes.
    """
    block: list[tuple[str, int]] = []
    block_bytes = 0
    for text, size_bytes in lines:
        if block and text == "}":
            joined = "\n".join([*(part for part, _ in block), text])
            if parse_log_line(_to_one_line(joined), 0) is not None:
                yield joined, block_bytes + size_bytes
                block, block_bytes = [], 0
                continue
        if block and not (text.startswith((" ", "\t")) and block_bytes < SAMPLE_BYTES_MAX):
            yield from block
            block, block_bytes = [], 0
        if block or text == "{":
            block.append((text, size_bytes))
            block_bytes += size_bytes
        else:
            yield text, size_bytes
    yield from block


def _to_one_line(text: str) -> str:
    return " ".join(line.strip() for line in text.split("\n")) if "\n" in text else text


@dataclass(slots=True)
class LogSampler:
    """A streaming sampler for the lines of a query file.

    `gaps` counts the lines that were dropped before each kept line.
    """

    sampled_lines: list[str] = field(default_factory=list)
    gaps: Counter[int] = field(default_factory=Counter)
    _lines: int = 0
    _may_be_document: bool = False
    _queries: int = 0
    _bytes: int = 0
    _shapes: dict[bytes, list[Query]] = field(default_factory=dict)
    _counts: Counter[Skip] = field(default_factory=Counter)
    _first_lines: defaultdict[Skip, list[str]] = field(default_factory=lambda: defaultdict(list))

    def add(self, text: str) -> bool:
        """Process the next line or multi-line log entry, and return whether it is a log entry."""
        first, self._lines = self._lines + 1, self._lines + 1 + text.count("\n")
        entry = parse_log_line(line := _to_one_line(text), first)
        # A document can resemble a log entry. If it were dropped, its write request would consume the next entry.
        is_document = entry is Skip.OTHER_LOG and self._may_be_document and line.startswith("{")
        self._may_be_document = entry is None if line.strip() else self._may_be_document
        entry = None if is_document else entry
        reason = self._admit_query(entry, len(line.encode()) + 1) if isinstance(entry, Query) else entry
        if reason is None:
            self.sampled_lines.append(line)
        else:
            self._counts[reason] += 1
            if self._counts[reason] <= _LINES_LISTED:
                self._first_lines[reason].append(str(first))
        if dropped := text.count("\n") + (reason is not None):
            self.gaps[len(self.sampled_lines) + 1] += dropped
        return entry is not None

    @property
    def omissions(self) -> list[Omission]:
        return [Omission(reason, count, tuple(self._first_lines[reason])) for reason, count in self._counts.items()]

    def _admit_query(self, query: Query, size_bytes: int) -> Skip | None:
        """Add the query to the sample, or return the reason for skipping it.

        Once the sample is half full, it accepts only queries whose structure it does not contain yet.
        """
        key = hashlib.sha256(compute_query_shape_key(query).encode()).digest()
        similar = self._shapes.get(key, [])
        used = max((self._queries + 1) / _QUERIES_MAX, (self._bytes + size_bytes) / SAMPLE_BYTES_MAX)
        if similar and (
            len(similar) == _PER_SHAPE or 2 * used > 1 or any(other.body == query.body for other in similar)
        ):
            return Skip.SAME_SHAPE
        if used > 1:
            return Skip.SAMPLE_FULL
        self._shapes[key] = [*similar, query]
        self._queries += 1
        self._bytes += size_bytes
        return None
