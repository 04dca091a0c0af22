"""Shell completion. It only reads files, and never creates a state directory or contacts a server."""

from __future__ import annotations

import os
import re
from collections.abc import Iterable
from contextlib import closing
from pathlib import Path

import typer

from shardlift.config.state_dir import get_default_state_dir, impersonate_owner

_BUSY_TIMEOUT_S = 0.2
_SHELL_SAFE = re.compile(r"[A-Za-z0-9_.-]+")  # the shell evaluates completions


def complete_cluster_name(context: typer.Context, incomplete: str) -> list[str]:
    """Return the cluster names with the given prefix. Empty with --url or a PostgreSQL database."""
    return _filter_by_prefix(_query_database(context, "SELECT DISTINCT name FROM cluster ORDER BY name"), incomplete)


def complete_snapshot_name(context: typer.Context, incomplete: str) -> list[str]:
    """Return the matching snapshots that Shardlift has taken of the cluster named on the command line."""
    query = "SELECT snapshot_note.name FROM snapshot_note JOIN cluster ON cluster.id = cluster_id"
    names = _query_database(
        context, f"{query} WHERE ? IN (cluster.name, cluster.id) ORDER BY 1", _get_cluster_argument(context)
    )
    return _filter_by_prefix(names, incomplete)


def complete_target_version(context: typer.Context, incomplete: str) -> list[str]:
    """Return the matching versions, limited to those that the cluster can use if the cluster is known."""
    from shardlift.hosts.kinds import CREATED_KINDS  # noqa: PLC0415 - as below
    from shardlift.images.catalog import ImageCatalog  # noqa: PLC0415 - slow to import, and only needed after Tab
    from shardlift.releases.references import add_known_releases  # noqa: PLC0415 - as above

    cluster = _get_cluster_argument(context)
    engines = _query_database(context, "SELECT engine FROM cluster WHERE ? IN (name, id)", cluster)
    drivers = _query_database(context, "SELECT driver FROM cluster WHERE ? IN (name, id)", cluster)
    try:
        with impersonate_owner(_get_state_dir()):
            images = ImageCatalog(_get_state_dir() / "images").list_images()
    except OSError:
        return []
    if not any(driver in CREATED_KINDS for driver in drivers):
        images = add_known_releases(images)
    versions = sorted({image.version for image in images if not engines or image.engine in engines})
    return _filter_by_prefix(map(str, versions), incomplete)


def _filter_by_prefix(names: Iterable[str], incomplete: str) -> list[str]:
    return [name for name in names if name.startswith(incomplete) and _SHELL_SAFE.fullmatch(name)]


def _get_cluster_argument(context: typer.Context) -> str:
    """Return the cluster argument of the command line that is being completed.

    While an option still lacks its value, positional arguments are left unparsed in `context.args`.
    """
    return str(context.params.get("cluster") or next(iter(context.args), ""))


def _get_state_dir() -> Path:
    return Path(os.environ.get("SHARDLIFT_HOME") or get_default_state_dir()).expanduser()


def _query_database(context: typer.Context, statement: str, *values: str) -> list[str]:
    """Run a query and return its first column. Empty if the state directory has no readable SQLite database."""
    if context.find_root().params.get("url") or os.environ.get("SHARDLIFT_URL"):
        return []
    import sqlite3  # noqa: PLC0415 - as above

    database = _get_state_dir() / "shardlift.db"
    try:
        with impersonate_owner(database.parent):
            # SQLite would create these two files unless the database is opened as immutable.
            in_use = all(database.with_name(database.name + end).exists() for end in ("-wal", "-shm"))
            uri = f"{database.absolute().as_uri()}?{'mode=ro' if in_use else 'mode=ro&immutable=1'}"
            with closing(sqlite3.connect(uri, uri=True, timeout=_BUSY_TIMEOUT_S)) as connection:
                return [str(row[0]) for row in connection.execute(statement, values)]
    except (OSError, sqlite3.Error):
        return []
