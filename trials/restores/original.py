"""An Elasticsearch cluster with ILM, SLM, edited built-in objects and settings, which a restore must bring back."""

import random

from shardlift.model import IndexBody
from shardlift.model.cluster_objects import ILM_POLICY, ROLLOVER_ALIAS, Body, ObjectKind
from shardlift.simulator import lifecycle
from shardlift.simulator.global_state import list_objects
from shardlift.simulator.index_creation import create_index
from shardlift.simulator.objects import put_object
from shardlift.simulator.snapshots import REPOSITORY
from shardlift.simulator.world import SimWorld
from trials.scenario import flip_coin

BACKUP_POLICY = "nightly"

_MERGE: Body = {"actions": {"forcemerge": {"max_num_segments": 1}}}
_SETTINGS = (  # a task changes the last three, too
    ("persistent", "action.auto_create_index", "false"),
    ("persistent", "cluster.max_shards_per_node", "2000"),
    ("transient", "search.max_buckets", "20000"),
    ("persistent", "indices.recovery.max_bytes_per_sec", "80mb"),
    ("persistent", "cluster.routing.allocation.exclude._name", "retired"),
    ("persistent", "cluster.routing.rebalance.enable", "primaries"),
)


def configure_cluster(world: SimWorld, rng: random.Random) -> None:
    """Create the settings, the objects, and three series. Only a policy that waits for a snapshot deletes early."""
    for layer, key, value in rng.sample(_SETTINGS, rng.randint(1, len(_SETTINGS))):
        world.put_cluster_setting(layer, key, value)
    schedule = rng.choice(("0 30 1 * * ?", "0 15 0/12 * * ?", "18h"))
    backup = {"name": "<snap-{now/d}>", "schedule": schedule, "repository": REPOSITORY.name}
    put_object(world, ObjectKind.SLM_POLICY, BACKUP_POLICY, {**backup, "retention": {"max_count": 30}})
    hot = {"actions": {"rollover": {"max_age": f"{rng.randint(14, 40)}h"}}}
    late = {"min_age": "30d", "actions": {"delete": {}}}
    early = {"min_age": "6h", "actions": {"wait_for_snapshot": {"policy": BACKUP_POLICY}, "delete": {}}}
    _put_policy(world, "app-retention", {"hot": hot, "warm": _MERGE, "delete": late})
    _put_policy(world, "audit-retention", {"hot": hot, "delete": early if flip_coin(rng, 0.6) else late})
    _put_policy(world, "compaction", {"warm": _MERGE})
    _put_policy(world, "rollover-only", {"hot": hot})
    _edit_built_in_objects(world, rng, {"hot": hot, "delete": late})
    put_object(world, ObjectKind.STORED_SCRIPT, "mask", {"script": {"lang": "painless", "source": "ctx.ip = null"}})
    put_object(world, ObjectKind.INGEST_PIPELINE, "enrich", {"processors": [{"script": {"id": "mask"}}]})
    put_object(world, ObjectKind.LEGACY_TEMPLATE, "old-style", {"index_patterns": ["legacy-*"], "order": 1})
    shared = {"template": {"settings": {"index.default_pipeline": "enrich"}}}
    put_object(world, ObjectKind.COMPONENT_TEMPLATE, "shared-settings", shared)
    for series in ("app", "audit"):
        _create_series(world, series, "shared-settings", {ILM_POLICY: f"{series}-retention"})
    _create_series(world, "cpu", "metrics@settings", {})
    create_index(world, IndexBody("customers"))


def add_odd_indices(world: SimWorld, rng: random.Random) -> None:
    """Add some indices whose policy fails, is missing, is in a long force merge, or has not started.

    ILM is stopped for the last of them, and stays so.
    """
    world.surroundings.merge_durations_s = [3600.0]
    for name, policy in (("no-alias", "rollover-only"), ("dangling", "nosuch"), ("merging", "compaction")):
        if flip_coin(rng, 0.5):
            create_index(world, IndexBody(name, {ILM_POLICY: policy}))
    world.advance()
    lifecycle.run_policies(world)
    if flip_coin(rng, 0.3):
        world.surroundings.is_ilm_stopped = True
        create_index(world, IndexBody("unstarted", {ILM_POLICY: "compaction"}))


def _put_policy(world: SimWorld, name: str, phases: Body) -> None:
    put_object(world, ObjectKind.ILM_POLICY, name, {"policy": {"phases": phases}})


def _edit_built_in_objects(world: SimWorld, rng: random.Random, phases: Body) -> None:
    """Edit them as Kibana does, which keeps their metadata and version."""
    objects = list_objects(world)
    if flip_coin(rng, 0.7):
        policy = objects[ObjectKind.ILM_POLICY]["metrics"]["policy"]
        put_object(world, ObjectKind.ILM_POLICY, "metrics", {"policy": {**policy, "phases": phases}})
    if flip_coin(rng, 0.5):
        component = objects[ObjectKind.COMPONENT_TEMPLATE]["metrics@settings"]
        template = {"settings": {**component["template"]["settings"], "index.refresh_interval": "30s"}}
        put_object(world, ObjectKind.COMPONENT_TEMPLATE, "metrics@settings", {**component, "template": template})


def _create_series(world: SimWorld, name: str, component: str, settings: Body) -> None:
    template = {"settings": {**settings, ROLLOVER_ALIAS: name}}
    body = {"index_patterns": [f"{name}-*"], "composed_of": [component], "template": template}
    put_object(world, ObjectKind.INDEX_TEMPLATE, f"{name}-template", body)
    create_index(world, IndexBody(f"{name}-000001")).aliases[name] = {"is_write_index": True}
