"""Names and versions to complete. This only reads files, and never creates a state directory or contacts a server."""

import os
import re
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
lazy import sqlite3

from shardlift.config.state_dir import get_default_state_dir, impersonate_owner
lazy from shardlift.hosts.kinds import CREATED_KINDS
lazy from shardlift.images.catalog import ImageCatalog
lazy from shardlift.releases.references import add_known_releases

_BUSY_TIMEOUT_S = 0.2
_SHELL_SAFE = re.compile(r"[A-Za-z0-9_.-]+")  # the shell evaluates completions
_Query = Callable[..., list[str]]


def complete_value(kind: str, cluster: str, prefix: str, *, is_remote: bool = False) -> list[str]:
    """Return the values of a kind in `_SOURCES` that start with a prefix. `cluster` is the command's argument."""
    query: _Query = (lambda *_: []) if is_remote or os.environ.get("SHARDLIFT_URL") else _query_database
    return [name for name in _SOURCES[kind](query, cluster) if name.startswith(prefix) and _SHELL_SAFE.fullmatch(name)]


def _list_cluster_names(query: _Query, _cluster: str) -> list[str]:
    return query("SELECT DISTINCT name FROM cluster ORDER BY name")


def _list_snapshot_names(query: _Query, cluster: str) -> list[str]:
    """Return the snapshots that Shardlift has taken of the cluster."""
    names = "SELECT snapshot_note.name FROM snapshot_note JOIN cluster ON cluster.id = cluster_id"
    return query(f"{names} WHERE ? IN (cluster.name, cluster.id) ORDER BY 1", cluster)


def _list_target_versions(query: _Query, cluster: str) -> list[str]:
    """Return all versions, limited to those that the cluster can use if the cluster is known."""
    engines = query("SELECT engine FROM cluster WHERE ? IN (name, id)", cluster)
    drivers = query("SELECT driver FROM cluster WHERE ? IN (name, id)", cluster)
    try:
        with impersonate_owner(_get_state_dir()):
            images = ImageCatalog(_get_state_dir() / "images").list_images()
    except OSError:
        return []
    if not any(driver in CREATED_KINDS for driver in drivers):
        images = add_known_releases(images)
    versions = sorted({image.version for image in images if not engines or image.engine in engines})
    return list(map(str, versions))


_SOURCES = {
    "cluster_name": _list_cluster_names,
    "snapshot_name": _list_snapshot_names,
    "target_version": _list_target_versions,
}


def _get_state_dir() -> Path:
    return Path(os.environ.get("SHARDLIFT_HOME") or get_default_state_dir()).expanduser()


def _query_database(statement: str, *values: str) -> list[str]:
    """Run a query and return its first column. Empty if the state directory has no readable SQLite database."""
    database = _get_state_dir() / "shardlift.db"
    try:
        with impersonate_owner(database.parent):
            # SQLite would create these two files unless the database is opened as immutable.
            in_use = all(database.with_name(database.name + end).exists() for end in ("-wal", "-shm"))
            uri = f"{database.absolute().as_uri()}?{'mode=ro' if in_use else 'mode=ro&immutable=1'}"
            with closing(sqlite3.connect(uri, uri=True, timeout=_BUSY_TIMEOUT_S)) as connection:
                return [str(row[0]) for row in connection.execute(statement, values)]
    except OSError, sqlite3.Error:
        return []
