"""One cache of compiled SQL statements for all tests of a process.

SQLAlchemy has a cache for each engine. Each test and each command opens a new engine, which compiles everything again.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from sqlalchemy import Connection, Engine, event
from sqlalchemy.util import LRUCache

_STATEMENTS_MAX = 2000


class _SharedCache:
    """SQLAlchemy's keys start with the engine's own dialect object. These start with its class."""

    def __init__(self) -> None:
        self._statements: LRUCache[tuple[Any, ...], Any] = LRUCache(_STATEMENTS_MAX)

    def get(self, key: tuple[Any, ...]) -> Any:
        return self._statements.get((type(key[0]), *key[1:]))

    def __setitem__(self, key: tuple[Any, ...], statement: Any) -> None:
        self._statements[type(key[0]), *key[1:]] = statement


@contextmanager
def sharing_compiled_statements() -> Iterator[None]:
    """Share the cache among the asynchronous engines. Shardlift configures all engines of one dialect alike."""
    cache: Any = _SharedCache()

    def use_cache(connection: Connection) -> None:
        if connection.dialect.is_async:
            connection.execution_options(compiled_cache=cache)

    event.listen(Engine, "engine_connect", use_cache)
    try:
        yield
    finally:
        event.remove(Engine, "engine_connect", use_cache)
