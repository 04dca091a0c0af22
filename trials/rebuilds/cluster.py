"""Gives the indices of a rebuild scenario their age, policies, aliases and templates."""

from shardlift.model import WRITE_BLOCK, IndexBody, Version
from shardlift.model.cluster_objects import ILM_POLICY, ROLLOVER_ALIAS, Body
from shardlift.model.ism import ISM_ROLLOVER_ALIAS
from shardlift.simulator import flood_stage, ism, lifecycle
from shardlift.simulator.entities import MIB, SimIndex
from shardlift.simulator.index_creation import create_index
from shardlift.simulator.world import SimWorld
from trials.ism_policies import State, build_policy
from trials.rebuilds.scenario import IndexKind, RebuildScenario
from trials.scenario import has_ism

DAY_S = 86_400
RETENTION_DAYS = 30
"""How long each policy keeps an index after its creation or its rollover."""

_DISK_BYTES = 1500 * MIB
_POLL_S = 20.0
_SERIES_AGE_DAYS = 400
_SHRINK_DAYS = 7
_FIRST_ISM_RUNS = 9  # enough to reach the last state that is due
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
_SHRINK: Body = {"shrink": {"num_new_shards": 1, "target_index_name_template": {"source": "{{ctx.index}}.shrunk"}}}
_CATCH_ALL = {"settings": {"index.refresh_interval": "9s"}, "mappings": {"dynamic": "strict"}}


def prepare_cluster(world: SimWorld, scenario: RebuildScenario) -> None:
    """Make the indices old, and start the policies and the engine's disk monitor."""
    for node in world.nodes.values():
        node.disk_bytes, node.filler_bytes = _DISK_BYTES, _DISK_BYTES // 5
    world.surroundings.rollover_bytes = min(world.surroundings.rollover_bytes, MIB)  # the disks are small
    is_ism = has_ism(scenario.seed)
    if is_ism:
        _put_ism_policies(world, has_catch_all=scenario.has_catch_all)
    else:
        world.surroundings.policies |= _POLICIES
    for kind, spec in zip(scenario.kinds, scenario.indices, strict=True):
        index = world.indices[spec.name]
        index.created_on = Version(1, 3, 20) if is_ism else Version(7, 17, 28)
        _prepare_index(world, index, kind, scenario.due_s, is_ism=is_ism)
    if scenario.has_catch_all:
        world.surroundings.templates["all"] = {"index_patterns": ["*"], "template": _CATCH_ALL}
    world.write()
    lifecycle.run_policies(world)
    for _ in range(_FIRST_ISM_RUNS * is_ism):
        ism.run_jobs(world)
    lifecycle.start_polling(world, _POLL_S)
    flood_stage.start_disk_monitor(world)


def _put_ism_policies(world: SimWorld, *, has_catch_all: bool) -> None:
    """Store the equivalents of the ILM policies. Another one would delete every copy after a day."""
    retention = {"min_index_age": f"{RETENTION_DAYS}d"}
    allocation: Body = {"allocation": {}}
    rollover = {"rollover": {"min_index_age": f"{_SERIES_AGE_DAYS}d"}}
    policies: dict[str, dict[str, State]] = {
        "tiers": {
            "hot": ((), {"min_index_age": "2d"}),
            "warm": ((allocation, {"snapshot": {}}), {"min_index_age": "10d"}),
            "cold": ((allocation,), retention),
        },
        "shrink": {"hot": ((), {"min_index_age": f"{_SHRINK_DAYS}d"}), "warm": ((_SHRINK,), retention)},
        "rollover": {"hot": ((rollover,), {}), "warm": ((), {"min_state_age": f"{RETENTION_DAYS}d"})},
    }
    for name, states in policies.items():
        ism.put_policy(world, name, build_policy(states, "policy-series-*" if name == "rollover" else ""))
    if has_catch_all:
        ism.put_policy(world, "all", build_policy({"hot": ((), {"min_index_age": "1d"})}, "rebuilt-*", priority=200))


def _prepare_index(world: SimWorld, index: SimIndex, kind: IndexKind, due_s: float, *, is_ism: bool) -> None:
    policy, age_s = {
        IndexKind.TIERED: ("tiers", 12.5 * DAY_S),
        IndexKind.EXPIRING: ("tiers", RETENTION_DAYS * DAY_S - due_s),
        IndexKind.SHRINKING: ("shrink", max(0, _SHRINK_DAYS * DAY_S - due_s)),
        IndexKind.POLICY_SERIES: ("rollover", _SERIES_AGE_DAYS * DAY_S - due_s),
        IndexKind.IMPLICIT_SERIES: ("rollover", _SERIES_AGE_DAYS * DAY_S - due_s),
        IndexKind.STREAM: ("rollover", _SERIES_AGE_DAYS * DAY_S - due_s),
    }.get(kind, ("", DAY_S))
    managed = {ILM_POLICY: policy} if policy and not is_ism else {}
    if policy == "rollover" and kind is not IndexKind.STREAM:
        managed[ISM_ROLLOVER_ALIAS if is_ism else ROLLOVER_ALIAS] = kind
    if policy and is_ism:
        ism.add_policy(world, index.name, policy)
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
