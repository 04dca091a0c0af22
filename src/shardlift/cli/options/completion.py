"""What the shell offers after Tab. This only reads files: it creates no home, and asks no server."""

from __future__ import annotations

import os
import re
from contextlib import closing
from pathlib import Path

import typer

from shardlift.config.home import as_owner, default_home

_WAIT_S = 0.2
_HARMLESS = re.compile(r"[A-Za-z0-9_.-]+")  # a shell evaluates what it offers


def cluster_names(context: typer.Context, incomplete: str) -> list[str]:
    """Return the clusters of this home whose names begin like this. Return none for --url or a PostgreSQL database."""
    if context.find_root().params.get("url") or os.environ.get("SHARDLIFT_URL"):
        return []
    import sqlite3  # noqa: PLC0415 - slow to import, and only needed after Tab

    home = Path(os.environ.get("SHARDLIFT_HOME") or default_home()).expanduser()
    try:
        with as_owner(home):
            names = _names(home / "shardlift.db")
    except (OSError, sqlite3.Error):
        return []
    return [name for name in names if name.startswith(incomplete) and _HARMLESS.fullmatch(name)]


def _names(database: Path) -> list[str]:
    import sqlite3  # noqa: PLC0415 - as above

    # SQLite would create these two files beside the database, unless it may take the database for immutable.
    in_use = all(database.with_name(database.name + end).exists() for end in ("-wal", "-shm"))
    mode = "mode=ro" if in_use else "mode=ro&immutable=1"
    with closing(sqlite3.connect(f"{database.absolute().as_uri()}?{mode}", uri=True, timeout=_WAIT_S)) as connection:
        return [str(name) for (name,) in connection.execute("SELECT DISTINCT name FROM cluster ORDER BY name")]
