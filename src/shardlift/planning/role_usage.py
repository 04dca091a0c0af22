"""Evidence that a cluster uses a service role, and what fails while no node has that role."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass

from shardlift.messages.formatting import format_names, pluralize
from shardlift.model import Observation
from shardlift.planning.role_holders import COORDINATING, REMOTE_CLIENT
from shardlift.planning.rules.readiness import is_remote_cluster_setting

_PIPELINE_SETTINGS = ("index.default_pipeline", "index.final_pipeline", "index.required_pipeline")
# Deployed models are not persistent tasks, so only their indices reveal them.
_MODEL_INDICES = (".ml-inference-native-", ".plugins-ml-model")


@dataclass(frozen=True, slots=True)
class RoleUsage:
    """The effect of a role's outage, what the operator can do instead of adding a node, and why the role is in use."""

    effect: str
    workaround: str
    evidence: str


def find_role_usage(observation: Observation, role: str) -> RoleUsage | None:
    """Return how the cluster uses the role, or None if nothing suggests that it does."""
    if role not in _USES:
        return None
    effect, workaround, find_evidence = _USES[role]
    evidence = find_evidence(observation)
    return RoleUsage(effect, workaround, evidence) if evidence else None


def _find_pipeline_usage(observation: Observation) -> str:
    if names := [index.name for index in observation.indices if not index.closed and _has_pipeline(index.settings)]:
        return f"indices with a pipeline: {format_names(names)}"
    if (readiness := observation.readiness) is None:
        return ""
    if paths := [template.path for template in readiness.templates if _has_pipeline(template.settings)]:
        return f"templates with a pipeline: {format_names(paths)}"
    if readiness.ingested_documents is None:
        return "GET _nodes/stats/ingest failed, so clients may be using pipelines"
    count = readiness.ingested_documents
    return f"its pipelines have processed {pluralize(count, 'document')}" if count else ""


def _has_pipeline(settings: Mapping[str, str]) -> bool:
    return any(settings.get(key, "") not in {"", "_none"} for key in _PIPELINE_SETTINGS)


def _is_running(observation: Observation, feature: str) -> bool:
    readiness = observation.readiness
    return feature in observation.active_features or (readiness is not None and feature in readiness.running_features)


def _find_ml_usage(observation: Observation) -> str:
    if _is_running(observation, "ml"):
        return "machine learning jobs are running"
    names = [index.name for index in observation.indices if index.name.startswith(_MODEL_INDICES)]
    return f"model indices: {format_names(names)}" if names else ""


def _find_transform_usage(observation: Observation) -> str:
    return "transforms are running" if _is_running(observation, "transform") else ""


def _find_remote_cluster_usage(observation: Observation) -> str:
    hosts = observation.readiness.hosts if observation.readiness else ()
    layers = observation.settings.persistent, observation.settings.transient, *(host.settings for host in hosts)
    names = sorted({key.split(".")[2] for layer in layers for key in layer if is_remote_cluster_setting(key)})
    return f"remote clusters: {format_names(names)}" if names else ""


def _find_search_replica_usage(observation: Observation) -> str:
    names = sorted({copy.index for copy in observation.shards if copy.search_only})
    return f"indices with search replicas: {format_names(names)}" if names else ""


_ACCEPT = "choose a time when that is acceptable"
# Indices that are mounted on `search` and `warm` nodes are reported as shard copies that cannot be relocated.
_USES: Mapping[str, tuple[str, str, Callable[[Observation], str]]] = {
    "ingest": (
        "writes that use an ingest pipeline fail on every node",
        "make sure that clients retry these writes until the node has rejoined",
        _find_pipeline_usage,
    ),
    "ml": ("machine learning jobs pause, and requests that need a deployed model fail", _ACCEPT, _find_ml_usage),
    "transform": ("transforms pause, so their destination indices fall behind", _ACCEPT, _find_transform_usage),
    REMOTE_CLIENT: ("cross-cluster searches fail, and replication pauses", _ACCEPT, _find_remote_cluster_usage),
    "search": ("search replicas cannot serve searches", _ACCEPT, _find_search_replica_usage),
    COORDINATING: (
        "requests fail for clients that connect to no other node",
        "give those clients the address of another node too",
        lambda _observation: "its only purpose is to serve clients",
    ),
}
