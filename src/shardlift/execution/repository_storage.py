"""The search on the hosts for the directories of file system repositories. What cannot be found out stays unknown."""

from collections.abc import Collection, Mapping
from contextlib import suppress
from dataclasses import replace

from shardlift.engine.protocol import Engine
from shardlift.errors import DriverError, EngineError
from shardlift.hosts.concurrency import map_concurrently
from shardlift.hosts.protocol import Hosts
from shardlift.model import Node, TaskKind
from shardlift.model.repository_storage import DEFAULT_DIRECTORY, Place, RepositoryStorage, find_directory
from shardlift.planning.roles import is_data_node, is_master_eligible
from shardlift.planning.rules.rule_input import RuleInput
from shardlift.timing.deadlines import active_timeout

_HOST_TIMEOUT_S = 20.0
_SNAPSHOTS_READ_MAX = 20  # with more, any index counts as saved
_SHALLOW_COPY = "remote_store_index_shallow_copy"


async def add_repository_storage(engine: Engine, hosts: Hosts | None, rule_input: RuleInput) -> RuleInput:
    """Return the input of `repositories_survive` and `snapshot_possible`. Pass no hosts if they must not be queried."""
    down = {name for name, report in rule_input.hosts.items() if report.unreachable_reason}
    nodes = [node for node in rule_input.cluster.nodes if node.name in rule_input.observation.members.keys() - down]
    takes_snapshot = rule_input.kind is TaskKind.UPGRADING and rule_input.snapshot is not False
    with suppress(EngineError):
        storage = await inspect_repositories(engine, hosts, nodes, with_default=takes_snapshot)
        return replace(rule_input, repository_storage=storage)
    return rule_input


async def inspect_repositories(
    engine: Engine,
    hosts: Hosts | None,
    nodes: Collection[Node],
    only: str | None = None,
    *,
    with_default: bool = False,
) -> dict[str, RepositoryStorage]:
    """Describe the file system repositories, or `only` one of them, by name. Raises EngineError."""
    definitions = await engine.fetch_repository_definitions()
    found = ((name, find_directory(definition)) for name, definition in definitions.items() if only in {None, name})
    locations = {name: location for name, location in found if location is not None}
    wanted = locations | ({DEFAULT_DIRECTORY: ""} if with_default else {})
    places = await _find_places(engine, hosts, nodes, wanted) if wanted and hosts and hosts.has_disks else {}
    storage = {name: RepositoryStorage(places.get(name, {})) for name in locations}
    for name in locations.keys() & places.keys():
        settings = definitions[name].get("settings")
        is_shallow = isinstance(settings, Mapping) and settings.get(_SHALLOW_COPY) == "true"  # it copies no segments
        with suppress(EngineError):
            storage[name] = await _add_contents(engine, name, storage[name], with_indices=not is_shallow)
    if DEFAULT_DIRECTORY in places:
        storage[DEFAULT_DIRECTORY] = RepositoryStorage(places[DEFAULT_DIRECTORY], False, frozenset())
    return storage


async def inspect_directories(hosts: Hosts, node: Node, paths: Collection[str]) -> Mapping[str, Place]:
    """Like `Hosts.inspect_directories`, but a host that fails or is slow gives an empty result."""
    with suppress(DriverError, TimeoutError):
        async with active_timeout(_HOST_TIMEOUT_S):
            return await hosts.inspect_directories(node, sorted(paths)) if paths else {}
    return {}


async def _find_places(
    engine: Engine, hosts: Hosts, nodes: Collection[Node], locations: Mapping[str, str]
) -> dict[str, dict[str, Place]]:
    roots = await engine.fetch_repository_roots()
    places: dict[str, dict[str, Place]] = {}

    async def examine(node: Node) -> dict[str, Place]:
        resolved = {name: roots[node.name].resolve(location) for name, location in locations.items()}
        paths = {name: path for name, path in resolved.items() if path and "\n" not in path}
        found = await inspect_directories(hosts, node, set(paths.values()))
        return {name: found[path] for name, path in paths.items() if path in found}

    users = [node for node in nodes if node.name in roots and _uses_repositories(node)]
    for node, found in zip(users, await map_concurrently(users, examine), strict=True):
        for name, place in found.items():
            places.setdefault(name, {})[node.name] = place
    return places


def _uses_repositories(node: Node) -> bool:
    return is_data_node(node, None) or is_master_eligible(node, None)


async def _add_contents(
    engine: Engine, repository: str, storage: RepositoryStorage, *, with_indices: bool
) -> RepositoryStorage:
    listed = await engine.list_snapshots(repository, ())
    storage = replace(storage, has_snapshots=bool(listed))
    if not with_indices or len(listed) > _SNAPSHOTS_READ_MAX:
        return storage
    snapshots = await engine.add_snapshot_indices(listed) if listed else ()
    return replace(storage, saved_indices=frozenset(index for entry in snapshots for index in entry.indices or ()))
