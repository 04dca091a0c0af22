"""A cache of compiled SQL statements that all tests in a process share.

SQLAlchemy keeps one cache per engine. Each test and each command creates a new engine, which would recompile every
statement.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from sqlalchemy import Connection, Engine, event
from sqlalchemy.util import LRUCache

_STATEMENTS_MAX = 2000


class _SharedCache:
    """A statement cache keyed by dialect class, instead of by each engine's dialect instance."""

    def __init__(self) -> None:
        self._statements: LRUCache[tuple[Any, ...], Any] = LRUCache(_STATEMENTS_MAX)

    def get(self, key: tuple[Any, ...]) -> Any:
        return self._statements.get((type(key[0]), *key[1:]))

    def __setitem__(self, key: tuple[Any, ...], statement: Any) -> None:
        self._statements[type(key[0]), *key[1:]] = statement


@contextmanager
def share_compiled_statements() -> Iterator[None]:
    """Share one statement cache among all asynchronous engines.

    This is safe because Shardlift configures all engines of a dialect identically.
    """
    cache: Any = _SharedCache()

    def use_cache(connection: Connection) -> None:
        if connection.dialect.is_async:
            connection.execution_options(compiled_cache=cache)

    event.listen(Engine, "engine_connect", use_cache)
    try:
        yield
    finally:
        event.remove(Engine, "engine_connect", use_cache)
