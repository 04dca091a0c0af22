"""The requests and responses that tell where repositories are, and how full the data disks are."""

from shardlift.engine.calls import Call, Effect
from shardlift.engine.transport import Json
from shardlift.model.observation import Disk
from shardlift.model.repository_storage import RepositoryRoots

_CLEAN_UP_EXTRA_TIMEOUT_S = 30.0


def build_clean_up_call(repository_path: str) -> Call:
    """Build the request that deletes the files that no snapshot refers to. Elasticsearch has it since 7.4."""
    return Call(
        "POST",
        f"{repository_path}/_cleanup",
        extra_timeout_s=_CLEAN_UP_EXTRA_TIMEOUT_S,
        accepts_master_timeout=True,
        declared_effect=Effect.REPEATABLE,
    )


def parse_repository_roots(info: Json) -> dict[str, RepositoryRoots]:
    """Return each node's paths by its name. `path.repo` is a list, or text with commas."""
    roots = {}
    for node in info.get("nodes", {}).values():
        paths = node.get("settings", {}).get("path", {})
        listed = paths.get("repo", ())
        parts = listed.split(",") if isinstance(listed, str) else listed
        roots[node["name"]] = RepositoryRoots(paths.get("home", ""), tuple(part.strip() for part in parts if part))
    return roots


def parse_data_disks(stats: Json) -> dict[str, tuple[Disk, ...]]:
    """Return the file system of each data path, by node name. The engine caches these figures for a second."""
    return {
        node["name"]: tuple(
            Disk(path["total_in_bytes"], path["available_in_bytes"])
            for path in node.get("fs", {}).get("data", ())
            if path.get("total_in_bytes") and "available_in_bytes" in path
        )
        for node in stats.get("nodes", {}).values()
    }
