"""Hypothesis strategies that generate rule inputs."""

from dataclasses import replace

from hypothesis import strategies as st

from shardlift.model import (
    ClusterSettings,
    CopyState,
    Health,
    Observation,
    ObservedHealth,
    ObservedIndex,
    ObservedNode,
    ShardCopy,
    Strategy,
    Version,
    VotingConfig,
)
from shardlift.planning.rules.rule_input import RuleInput
from tests.support.clusters.observations import (
    NEW,
    make_observation,
    make_observed_index,
    make_observed_node,
    make_shard_copy,
)
from tests.support.clusters.worlds import make_cluster

CLUSTER = make_cluster("p" * 32, 4, ("zone-a", "zone-b"))
NAMES = [node.name for node in CLUSTER.nodes]
optional_numbers = st.none() | st.integers(0, 1000)
setting_values = st.sampled_from(
    ["", "all", "none", "zone-a", "zone-a,zone-c", "*", "85%", "-1", "?", "1000", NAMES[0]]
)
KEYS = (
    "cluster.routing.allocation.enable",
    "cluster.routing.allocation.exclude._name",
    "cluster.routing.allocation.awareness.attributes",
    "cluster.routing.allocation.awareness.force.zone.values",
    "cluster.routing.allocation.disk.watermark.low",
    "cluster.max_shards_per_node",
    "archived.x",
)
voters = st.frozensets(st.sampled_from([f"id-{name}" for name in NAMES]))
layers = st.dictionaries(st.sampled_from(KEYS), setting_values, max_size=3)


@st.composite
def generate_node(draw: st.DrawFn, name: str) -> ObservedNode:
    roles = draw(st.sets(st.sampled_from(["data", "data_hot", "data_cold", "master", "ingest"])))
    return make_observed_node(
        name,
        str(draw(st.sampled_from([Version(1, 3, 20), Version(2, 19, 4), Version(3, 4, 0)]))),
        roles=frozenset(roles),
        attributes=draw(st.sampled_from([{}, {"zone": "zone-a"}, {"zone": "zone-b"}])),
        disk_total_bytes=draw(optional_numbers),
        disk_available_bytes=draw(optional_numbers),
        cpu_percent=draw(optional_numbers),
        load_1m=draw(st.none() | st.floats(0, 9)),
        processors=draw(optional_numbers),
    )


@st.composite
def generate_shard_copies(draw: st.DrawFn) -> tuple[ShardCopy, ...]:
    """Draw two shards with up to three copies each, on any node and in any state."""
    result = []
    for shard in range(2):
        for at, node in enumerate(draw(st.lists(st.sampled_from([*NAMES, None]), max_size=3))):
            state = CopyState.UNASSIGNED if node is None else draw(st.sampled_from(list(CopyState)[:3]))
            reason = draw(st.sampled_from([None, "NODE_LEFT", "INDEX_CREATED"]))
            shard_copy = make_shard_copy(
                node, primary=at == 0, state=state, size_bytes=draw(optional_numbers), unassigned_reason=reason
            )
            result.append(replace(shard_copy, shard=shard))
    return tuple(result)


@st.composite
def generate_indices(draw: st.DrawFn) -> tuple[ObservedIndex, ...]:
    expand = draw(st.sampled_from(["false", "0-all", "1-3", "odd"]))
    index = make_observed_index(
        created_on=draw(st.sampled_from([None, Version(1, 0, 0), Version(2, 19, 4)])),
        replicas=draw(st.integers(0, 4)),
        closed=draw(st.booleans()),
        settings={"index.auto_expand_replicas": expand},
    )
    return (index,)


@st.composite
def generate_observation(draw: st.DrawFn) -> Observation:
    present = draw(st.lists(st.sampled_from([*NAMES, "stranger"]), unique=True))
    return make_observation(
        health=ObservedHealth(
            draw(st.sampled_from(list(Health))), *draw(st.tuples(*[st.integers(0, 20)] * 6)), timed_out=False
        ),
        nodes=tuple(draw(generate_node(name)) for name in present),
        elected_master=draw(st.sampled_from([None, *NAMES])),
        shards=draw(generate_shard_copies()),
        indices=draw(generate_indices()),
        settings=ClusterSettings(draw(layers), draw(layers), draw(layers)),
        voting=draw(st.none() | st.builds(VotingConfig, voters, st.just(frozenset()))),
        running_snapshots=draw(optional_numbers),
        snapshotted_indices=draw(st.none() | st.frozensets(st.just("books"))),
        running_operations=draw(st.none() | st.just(("work",)) | st.just(())),
        dangling=draw(st.none() | st.just(("ghost",))),
        shutdown_nodes=draw(st.frozensets(st.sampled_from(NAMES))),
    )


rule_inputs = st.builds(
    RuleInput,
    observation=generate_observation(),
    cluster=st.just(CLUSTER),
    image=st.just(NEW),
    strategy=st.sampled_from(list(Strategy)),
    backup_check=st.booleans(),
    load_check=st.booleans(),
)
