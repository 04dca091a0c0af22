"""Gives the indices of a rebuild scenario their age, policies, aliases and templates."""

from shardlift.model import WRITE_BLOCK, IndexBody, Version
from shardlift.model.cluster_objects import ILM_POLICY, ROLLOVER_ALIAS, Body
from shardlift.simulator import flood_stage, lifecycle
from shardlift.simulator.entities import MIB, SimIndex
from shardlift.simulator.index_creation import create_index
from shardlift.simulator.world import SimWorld
from trials.rebuilds.scenario import IndexKind, RebuildScenario

DAY_S = 86_400
RETENTION_DAYS = 30
"""How long each policy keeps an index after its creation or its rollover."""

_DISK_BYTES = 1500 * MIB
_POLL_S = 20.0
_SERIES_AGE_DAYS = 400
_SHRINK_DAYS = 7
_DELETION = {"delete": {"min_age": f"{RETENTION_DAYS}d", "actions": {"delete": {}}}}
_POLICIES: dict[str, Body] = {
    "tiers": {
        "warm": {"min_age": "2d", "actions": {"allocate": {}, "forcemerge": {}}},
        "cold": {"min_age": "10d", "actions": {"allocate": {}}},
        **_DELETION,
    },
    "shrink": {"warm": {"min_age": f"{_SHRINK_DAYS}d", "actions": {"shrink": {}}}, **_DELETION},
    "rollover": {"hot": {"actions": {"rollover": {"max_age": f"{_SERIES_AGE_DAYS}d"}}}, **_DELETION},
}
_CATCH_ALL = {"settings": {"index.refresh_interval": "9s"}, "mappings": {"dynamic": "strict"}}


def prepare_cluster(world: SimWorld, scenario: RebuildScenario) -> None:
    """Make the indices old, and start ILM and the engine's disk monitor."""
    for node in world.nodes.values():
        node.disk_bytes, node.filler_bytes = _DISK_BYTES, _DISK_BYTES // 5
    world.surroundings.rollover_bytes = min(world.surroundings.rollover_bytes, MIB)  # the disks are small
    world.surroundings.policies |= _POLICIES
    for kind, spec in zip(scenario.kinds, scenario.indices, strict=True):
        index = world.indices[spec.name]
        index.created_on = Version(7, 17, 28)
        _prepare_index(world, index, kind, scenario.due_s)
    if scenario.has_catch_all:
        world.surroundings.templates["all"] = {"index_patterns": ["*"], "template": _CATCH_ALL}
    world.write()
    lifecycle.run_policies(world)
    lifecycle.start_polling(world, _POLL_S)
    flood_stage.start_disk_monitor(world)


def _prepare_index(world: SimWorld, index: SimIndex, kind: IndexKind, due_s: float) -> None:
    policy, age_s = {
        IndexKind.TIERED: ("tiers", 12.5 * DAY_S),
        IndexKind.EXPIRING: ("tiers", RETENTION_DAYS * DAY_S - due_s),
        IndexKind.SHRINKING: ("shrink", max(0, _SHRINK_DAYS * DAY_S - due_s)),
        IndexKind.POLICY_SERIES: ("rollover", _SERIES_AGE_DAYS * DAY_S - due_s),
        IndexKind.IMPLICIT_SERIES: ("rollover", _SERIES_AGE_DAYS * DAY_S - due_s),
        IndexKind.STREAM: ("rollover", _SERIES_AGE_DAYS * DAY_S - due_s),
    }.get(kind, ("", DAY_S))
    managed = {ILM_POLICY: policy} if policy else {}
    if policy == "rollover" and kind is not IndexKind.STREAM:
        managed[ROLLOVER_ALIAS] = kind
    index.settings |= {**managed, "index.creation_date": str(world.to_wall_time_ms(world.now_s - age_s))}
    if kind is IndexKind.BLOCKED:
        index.settings[WRITE_BLOCK] = "true"
    if kind is IndexKind.STREAM:
        index.data_stream = kind
    elif kind.endswith("series"):
        index.aliases[kind] = {} if kind is IndexKind.IMPLICIT_SERIES else {"is_write_index": True}
    if kind is IndexKind.CRON_SERIES:
        earlier = create_index(world, IndexBody(f"{kind}-000001"))
        earlier.aliases[kind], earlier.rolled_over_ms = {"is_write_index": False}, 1
        world.surroundings.rollovers[earlier.name] = kind
    if index.aliases or index.data_stream:
        patterns = [f"{kind}-*", f".ds-{kind}-*"]
        template = {"settings": managed, "mappings": {"dynamic": "true"}}
        world.surroundings.templates[kind] = {"index_patterns": patterns, "priority": 1, "template": template}
