"""Builders for a scenario's cluster record and its simulated cluster."""

import random
import uuid
from collections.abc import Callable
from datetime import datetime
from functools import partial

from shardlift.model import Cluster, ClusterStatus, EngineKind, Image, InstanceType, Node, Strategy
from shardlift.simulator.builder import build_world, make_sim_image
from shardlift.simulator.entities import IndexSpec
from shardlift.simulator.world import SimWorld
from shardlift.timing.clock import Clock
from trials.scenario import ScenarioIndex, TrialScenario, flip_coin, has_policy

PROJECT = "trial"


OLD = make_sim_image("2.19.4")
TARGET = make_sim_image("3.4.0")
IMAGES = (OLD, TARGET)
ILM_IMAGES = tuple(make_sim_image(version, EngineKind.ELASTICSEARCH) for version in ("8.19.4", "9.1.4"))


def has_ilm(seed: int) -> bool:
    """Return whether the trial runs Elasticsearch for its policy. ISM would be idle for most of an upgrade."""
    return has_policy(seed) and flip_coin(random.Random(seed ^ 0xE5), 2 / 3)  # noqa: S311  (seeded for reproducibility)


def choose_images(seed: int) -> tuple[Image, ...]:
    """Return the images from which and to which a trial upgrades."""
    return ILM_IMAGES if has_ilm(seed) else IMAGES


def build_cluster_record(scenario: TrialScenario, now: Callable[[], datetime], image: Image = OLD) -> Cluster:
    """Build the cluster record for a scenario. IDs are derived from the seed, so that trials are reproducible."""
    rng = random.Random(scenario.seed ^ 0x1D5)  # noqa: S311  (seeded for reproducibility)
    cluster_id = _generate_id(rng)
    nodes = tuple(
        Node(
            id=_generate_id(rng),
            cluster_id=cluster_id,
            name=f"node-{at}",
            instance_type=_get_instance_type(spec.roles),
            roles=_translate_roles(spec.roles, image.engine),
            zone=spec.zone,
            address=f"127.77.0.{at}",
            http_port=9200,
            transport_port=9300,
            image_id=image.id,
        )
        for at, spec in enumerate(scenario.nodes, 1)
    )
    return Cluster(
        id=cluster_id,
        project_id=PROJECT,
        name="trial",
        engine=image.engine,
        version=image.version,
        image_id=image.id,
        driver="sim",
        strategy=Strategy.DRAIN,
        status=ClusterStatus.AVAILABLE,
        created_at=now(),
        updated_at=now(),
        heap_mib=512,
        nodes=nodes,
    )


def build_simulated_cluster(scenario: TrialScenario, cluster: Cluster, clock: Clock) -> SimWorld:
    """Build a green, stable simulated cluster with the scenario's indices and cluster settings."""
    specs = [
        IndexSpec(
            name=spec.name,
            primaries=spec.primaries,
            replicas=spec.replicas,
            copy_bytes=spec.copy_bytes,
            settings=_build_index_settings(spec),
        )
        for spec in scenario.indices
    ]
    world = build_world(cluster, clock, indices=specs)
    if scenario.seed % 2:
        world.zone_attribute = "rack"
    for spec, node in zip(scenario.nodes, cluster.nodes, strict=True):
        world.nodes[node.name].boot_s = spec.boot_s
    for layer, key, value in scenario.settings:
        world.put_cluster_setting(layer, key, value)
    for at_s, name, load in scenario.loads:
        world.schedule_callback(at_s, partial(_change_load, world, name, load))
    world.set_write_interval(scenario.writes_every_s)
    return world


def _change_load(world: SimWorld, name: str, load: float | None) -> str:
    if name in world.nodes:
        world.nodes[name].load_1m = load
    return f"the load of {name} is {load}"


def _build_index_settings(index: ScenarioIndex) -> dict[str, str]:
    settings = {} if index.expand == "false" else {"index.auto_expand_replicas": index.expand}
    settings |= {"index.routing.allocation.exclude._name": index.not_on} if index.not_on else {}
    return settings | ({"index.replication.type": "SEGMENT"} if index.segments else {})


def _translate_roles(roles: tuple[str, ...], engine: EngineKind) -> tuple[str, ...]:
    is_elasticsearch = engine is EngineKind.ELASTICSEARCH
    return tuple("master" if is_elasticsearch and role == "cluster_manager" else role for role in roles)


def _get_instance_type(roles: tuple[str, ...]) -> InstanceType:
    if "data" in roles:
        return InstanceType.ESS
    return InstanceType.MASTER if "cluster_manager" in roles else InstanceType.CLIENT


def _generate_id(rng: random.Random) -> str:
    return str(uuid.UUID(int=rng.getrandbits(128), version=4))
