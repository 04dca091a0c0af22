"""Shell completion. It only reads files, and never creates a state directory or contacts a server."""

from __future__ import annotations

import os
import re
from collections.abc import Iterable
from contextlib import closing
from pathlib import Path

import typer

from shardlift.config.home import as_owner, default_home

_WAIT_S = 0.2
_HARMLESS = re.compile(r"[A-Za-z0-9_.-]+")  # the shell evaluates completions


def cluster_names(context: typer.Context, incomplete: str) -> list[str]:
    """Return the cluster names with the given prefix. Empty with --url or a PostgreSQL database."""
    return _match(_query(context, "SELECT DISTINCT name FROM cluster ORDER BY name"), incomplete)


def snapshot_names(context: typer.Context, incomplete: str) -> list[str]:
    """Return the matching snapshots that Shardlift has taken of the cluster named on the command line."""
    query = "SELECT snapshot_note.name FROM snapshot_note JOIN cluster ON cluster.id = cluster_id"
    names = _query(context, f"{query} WHERE ? IN (cluster.name, cluster.id) ORDER BY 1", _get_cluster(context))
    return _match(names, incomplete)


def target_versions(context: typer.Context, incomplete: str) -> list[str]:
    """Return the matching catalog versions, limited to the cluster's engine if the cluster is known."""
    from shardlift.images.catalogue import Catalogue  # noqa: PLC0415 - slow to import, and only needed after Tab

    engines = _query(context, "SELECT engine FROM cluster WHERE ? IN (name, id)", _get_cluster(context))
    try:
        with as_owner(_get_home()):
            images = Catalogue(_get_home() / "images").all()
    except OSError:
        return []
    versions = sorted({image.version for image in images if not engines or image.engine in engines})
    return _match(map(str, versions), incomplete)


def _match(names: Iterable[str], incomplete: str) -> list[str]:
    return [name for name in names if name.startswith(incomplete) and _HARMLESS.fullmatch(name)]


def _get_cluster(context: typer.Context) -> str:
    """Return the cluster argument, which is still unparsed while an option is missing its value."""
    return str(context.params.get("cluster") or next(iter(context.args), ""))


def _get_home() -> Path:
    return Path(os.environ.get("SHARDLIFT_HOME") or default_home()).expanduser()


def _query(context: typer.Context, statement: str, *values: str) -> list[str]:
    """Run a query and return its first column. Empty if the state directory has no readable SQLite database."""
    if context.find_root().params.get("url") or os.environ.get("SHARDLIFT_URL"):
        return []
    import sqlite3  # noqa: PLC0415 - as above

    database = _get_home() / "shardlift.db"
    try:
        with as_owner(database.parent):
            # SQLite would create these two files unless the database is opened as immutable.
            in_use = all(database.with_name(database.name + end).exists() for end in ("-wal", "-shm"))
            uri = f"{database.absolute().as_uri()}?{'mode=ro' if in_use else 'mode=ro&immutable=1'}"
            with closing(sqlite3.connect(uri, uri=True, timeout=_WAIT_S)) as connection:
                return [str(row[0]) for row in connection.execute(statement, values)]
    except (OSError, sqlite3.Error):
        return []
