"""The global state of a simulated cluster: its persistent settings, templates, pipelines, scripts and policies.

Sources: `RestoreService` of both engines, and Elasticsearch's `IndexTemplateRegistry`.
"""

from copy import deepcopy

from shardlift.model import EngineKind, Version
from shardlift.model.cluster_objects import Body, ObjectKind
from shardlift.simulator.entities import GlobalState
from shardlift.simulator.state import SimClusterState

_FIRST_WITH_BUILT_INS = Version(8, 11, 0)  # earlier releases have other names for them
_BUILT_INS: dict[tuple[ObjectKind, str], Body] = {  # Elasticsearch has about 50
    (ObjectKind.ILM_POLICY, "metrics"): {
        "policy": {
            "phases": {"hot": {"min_age": "0ms", "actions": {"rollover": {"max_age": "30d"}}}},
            "_meta": {"managed": True},
        }
    },
    (ObjectKind.COMPONENT_TEMPLATE, "metrics@settings"): {
        "template": {"settings": {"index.codec": "best_compression", "index.lifecycle.name": "metrics"}},
        "version": 14,
        "_meta": {"managed": True},
    },
}


def list_objects(cluster: SimClusterState) -> dict[ObjectKind, dict[str, Body]]:
    """Return a copy of the request body that creates each object, by kind and name."""
    surroundings = cluster.surroundings
    policies: dict[str, Body] = {
        name: {"policy": {**surroundings.policy_fields.get(name, {}), "phases": phases}}
        for name, phases in surroundings.policies.items()
    }
    objects = {ObjectKind.INDEX_TEMPLATE: surroundings.templates, ObjectKind.ILM_POLICY: policies}
    return deepcopy({kind: bodies for kind, bodies in (surroundings.objects | objects).items() if bodies})


def get_store(cluster: SimClusterState, kind: ObjectKind) -> dict[str, Body]:
    """Return the objects of a kind by name, not as a copy. An ILM policy has only its phases there."""
    if kind is ObjectKind.ILM_POLICY:
        return cluster.surroundings.policies
    if kind is ObjectKind.INDEX_TEMPLATE:
        return cluster.surroundings.templates
    return cluster.surroundings.objects.setdefault(kind, {})


def store_object(cluster: SimClusterState, kind: ObjectKind, name: str, body: Body) -> None:
    """Create or replace an object, without validation."""
    stored = deepcopy(body)
    if kind is ObjectKind.ILM_POLICY:
        fields = cluster.surroundings.policy_fields[name] = dict(stored["policy"])
        stored = fields.pop("phases")
    get_store(cluster, kind)[name] = stored


def add_built_in_objects(cluster: SimClusterState) -> None:
    """Install the objects that Elasticsearch brings along. An operator's edits stay."""
    nodes = cluster.nodes.values()
    if all(node.engine is EngineKind.ELASTICSEARCH and node.version >= _FIRST_WITH_BUILT_INS for node in nodes):
        for (kind, name), body in _BUILT_INS.items():
            if name not in get_store(cluster, kind):
                store_object(cluster, kind, name, body)


def capture(cluster: SimClusterState) -> GlobalState:
    return GlobalState(dict(cluster.persistent), list_objects(cluster), deepcopy(cluster.surroundings.slm_runs))


def restore(cluster: SimClusterState, saved: GlobalState) -> None:
    """Replace the global state. Repositories, and whether ILM and SLM are stopped, are no part of it.

    Legacy templates are merged. OpenSearch also keeps each kind of object that the snapshot does not have.
    """
    cluster.persistent = dict(saved.persistent)
    is_elasticsearch = cluster.nodes[cluster.elected or ""].engine is EngineKind.ELASTICSEARCH
    for kind in ObjectKind:
        if kind is not ObjectKind.LEGACY_TEMPLATE and (is_elasticsearch or kind in saved.objects):
            get_store(cluster, kind).clear()
        for name, body in saved.objects.get(kind, {}).items():
            store_object(cluster, kind, name, body)
    cluster.surroundings.slm_runs, cluster.surroundings.slm_due_ms = deepcopy(saved.slm_runs), {}
    add_built_in_objects(cluster)
