"""Reduces a file of any size to what a comparison needs. Only log lines are ever dropped."""

from __future__ import annotations

import hashlib
from collections import Counter, defaultdict
from dataclasses import dataclass, field

from shardlift.comparing.own import shape_key
from shardlift.comparing.reading.entries import Skip
from shardlift.comparing.reading.slow_log import parse_log_line
from shardlift.model.comparison import Omitted, Query

SAMPLE_BYTES_MAX = 1 << 20
_QUERIES_MAX, _PER_SHAPE, _LINES_LISTED = 1000, 3, 100


@dataclass(slots=True)
class LogSampler:
    """Takes the lines of a file in order. `gaps`: how many lines were dropped before each kept line, if any."""

    kept: list[str] = field(default_factory=list)
    gaps: Counter[int] = field(default_factory=Counter)
    _lines: int = 0
    _queries: int = 0
    _bytes: int = 0
    _shapes: dict[bytes, list[Query]] = field(default_factory=dict)
    _counts: Counter[Skip] = field(default_factory=Counter)
    _first_lines: defaultdict[Skip, list[str]] = field(default_factory=lambda: defaultdict(list))

    def add(self, text: str) -> bool:
        """Keep or count the next line. Return whether it is a log line."""
        self._lines += 1
        entry = parse_log_line(text, self._lines)
        reason = self._admit(entry, len(text.encode()) + 1) if isinstance(entry, Query) else entry
        if reason is None:
            self.kept.append(text)
        else:
            self.gaps[len(self.kept) + 1] += 1
            self._counts[reason] += 1
            if self._counts[reason] <= _LINES_LISTED:
                self._first_lines[reason].append(str(self._lines))
        return entry is not None

    @property
    def skipped(self) -> list[Omitted]:
        return [Omitted(reason, count, tuple(self._first_lines[reason])) for reason, count in self._counts.items()]

    def _admit(self, query: Query, size_bytes: int) -> Skip | None:
        """The second half of the sample is reserved for new shapes."""
        key = hashlib.sha256(shape_key(query).encode()).digest()
        similar = self._shapes.get(key, [])
        used = max((self._queries + 1) / _QUERIES_MAX, (self._bytes + size_bytes) / SAMPLE_BYTES_MAX)
        if similar and (len(similar) == _PER_SHAPE or 2 * used > 1 or any(one.body == query.body for one in similar)):
            return Skip.SAME_SHAPE
        if used > 1:
            return Skip.SAMPLE_FULL
        self._shapes[key] = [*similar, query]
        self._queries += 1
        self._bytes += size_bytes
        return None
