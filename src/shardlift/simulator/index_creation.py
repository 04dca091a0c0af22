"""The creation of simulated indices, on request or by a rollover. Source: `MetadataRolloverService`."""

from fnmatch import fnmatchcase
from http import HTTPStatus

from shardlift.engine.failures import INDEX_EXISTS
from shardlift.errors import EngineError
from shardlift.model import IndexBody
from shardlift.model.cluster_objects import Body, ObjectKind
from shardlift.simulator.entities import IndexSpec, SimIndex
from shardlift.simulator.world import SimWorld

SHARDS = "index.number_of_shards"
REPLICAS = "index.number_of_replicas"
CREATED = "index.version.created"


def make_refusal(kind: str, reason: str, status: int = HTTPStatus.BAD_REQUEST) -> EngineError:
    return EngineError(f"{kind}: {reason}", status=status, types={kind})


def create_index(world: SimWorld, body: IndexBody) -> SimIndex:
    """Create an index, with what the matching template adds. Only the top level of the mappings is merged."""
    if body.name in world.indices:
        raise make_refusal(INDEX_EXISTS, f"index [{body.name}]")
    template = _find_template(world, body.name)
    requested = {**template.get("settings", {}), **body.settings}
    settings = {key: str(value) for key, value in requested.items() if key not in {SHARDS, REPLICAS, CREATED}}
    settings.pop("index.uuid", None)
    world.create_index(
        IndexSpec(body.name, int(requested.get(SHARDS, 1)), int(requested.get(REPLICAS, 1)), 1, settings)
    )
    index = world.indices[body.name]
    index.mappings, index.used = {**template.get("mappings", {}), **body.mappings}, False
    index.aliases = {name: dict(properties) for name, properties in template.get("aliases", {}).items()}
    return index


def _find_template(world: SimWorld, index: str) -> Body:
    matching = [
        template
        for template in world.surroundings.templates.values()
        if any(fnmatchcase(index, pattern) for pattern in template["index_patterns"])
    ]
    chosen: Body = max(matching, key=lambda entry: entry.get("priority", 0), default={})
    components = world.surroundings.objects.get(ObjectKind.COMPONENT_TEMPLATE, {})
    parts = [
        body.get("template", {})
        for body in (*(components.get(name, {}) for name in chosen.get("composed_of", ())), chosen)
    ]
    return {
        section: {key: value for part in parts for key, value in part.get(section, {}).items()}
        for section in ("settings", "mappings", "aliases")
    }


def find_write_index(world: SimWorld, name: str) -> SimIndex | None:
    """Return the write index of an alias or a data stream. Indices that were added to a stream lack its prefix."""
    members = [index for index in world.indices.values() if name in index.aliases]
    for index in members:
        if index.aliases[name].get("is_write_index", len(members) == 1):
            return index
    backing = (index for index in world.indices.values() if index.data_stream == name and index.name.startswith(".ds-"))
    return max(backing, key=lambda index: index.name, default=None)


def roll_over(world: SimWorld, name: str) -> None:
    """Create the next index of an alias or a data stream. It has only what its template defines."""
    old = find_write_index(world, name)
    if old is None or not old.name.rpartition("-")[2].isdecimal():
        raise make_refusal("illegal_argument_exception", f"cannot derive the next index of [{name}]")
    stem, _, number = old.name.rpartition("-")
    new = create_index(world, IndexBody(f"{stem}-{int(number) + 1:06}"))
    new.data_stream, new.used = old.data_stream, True
    if name in old.aliases and "is_write_index" in old.aliases[name]:
        new.aliases[name], old.aliases[name] = {"is_write_index": True}, {"is_write_index": False}
    elif name in old.aliases:
        new.aliases[name] = old.aliases.pop(name)
    old.used, old.rolled_over_ms = False, world.to_wall_time_ms(world.now_s)
    world.surroundings.rollovers[old.name] = name
