"""Reading of what a new cluster needs before it can restore this cluster's snapshots."""

import posixpath
from collections.abc import Iterable
from contextlib import suppress

from shardlift.engine.protocol import Engine
from shardlift.errors import EngineError
from shardlift.model.backups import select_source_snapshots
from shardlift.model.cluster_origin import ClusterOrigin, RepositoryDefinition, SecurityKind
from shardlift.model.repository_storage import find_directory


async def read_origin(engine: Engine, indices: Iterable[str]) -> ClusterOrigin:
    """Read the repositories and plugins of a cluster that has these indices. Raises EngineError."""
    definitions = await engine.fetch_repository_definitions()
    repositories = {name: RepositoryDefinition.without_secrets(body) for name, body in definitions.items()}
    plugins = {plugin.name for node in await engine.fetch_nodes() for plugin in node.plugins}
    directories = filter(None, map(find_directory, definitions.values()))
    has_relative_location = not all(map(posixpath.isabs, directories))
    return ClusterOrigin(
        repositories,
        tuple(sorted(plugins)),
        SecurityKind.from_indices(indices),
        await _find_mount_sources(engine, repositories),
        await _fetch_repository_root(engine) if has_relative_location else "",
    )


async def _find_mount_sources(engine: Engine, repositories: Iterable[str]) -> tuple[str, ...]:
    mounts = await engine.list_mounted_indices()
    sources = []
    for name in repositories if mounts else ():
        with suppress(EngineError):  # a new cluster could not read it either
            if select_source_snapshots(mounts, await engine.list_snapshots(name, ())):
                sources.append(name)
    return tuple(sources)


async def _fetch_repository_root(engine: Engine) -> str:
    """Return the first directory in `path.repo`, to which the engine resolves a relative location."""
    nodes = (await engine.fetch_repository_roots()).values()
    return next(filter(None, (node.resolve("") for node in nodes)), "")
