"""The requirements for deleting a system index in order to rebuild it."""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from enum import StrEnum

from shardlift.messages.formatting import format_names, format_size
from shardlift.messages.remedy import advise
from shardlift.model import Cluster, Health, IndexBody, Observation
from shardlift.model.cluster import ADOPTED, COMPOSE, COMPOSE_SSH
from shardlift.model.system_indices import DEFAULT_INIT, StartupSettings
from shardlift.planning.advice.system_indices import SECURITY_INDEX
from shardlift.planning.reindex.copy_evidence import CopyObstacle
from shardlift.reindex.system_indices.security_settings import find_security_auto_init_evidence

SIZE_MAX_BYTES = 1 << 30  # of the primaries; the documents pass through Shardlift's database
_SECURITY_FIELDS = frozenset({"config", "internalusers", "rolesmapping"})


class Requirement(StrEnum):
    """A condition for rebuilding a system index."""

    ADMIN_CERTIFICATE = "admin_certificate"
    ALL_NODES = "all_nodes"
    ALL_PRIMARIES = "all_primaries"
    ALLOCATION = "allocation"
    SIZE = "size"
    SNAPSHOT = "snapshot"
    NO_DEFAULT_INIT = "no_default_init"
    CURRENT_FORMAT = "current_format"


_Unmet = Iterator[tuple[Requirement, CopyObstacle]]


@dataclass(frozen=True, slots=True)
class RebuildFacts:
    """The information needed to check whether a system index can be rebuilt.

    `observation`: a cluster observation that includes backups.
    `has_unrestricted_access`: whether the client has the admin certificate, or the cluster has no security.
    `settings`: the startup settings by node name, which are needed only for the security index.
    """

    cluster: Cluster
    observation: Observation
    has_unrestricted_access: bool
    settings: Mapping[str, StartupSettings]


def is_security_index(index: IndexBody) -> bool:
    """Return whether this is the security index, which holds users and roles.

    The `config_index_name` setting can rename the index, so it is also recognized by its mapped fields.
    """
    return index.name == SECURITY_INDEX or index.mappings.get("properties", {}).keys() >= _SECURITY_FIELDS


def has_security_plugin(observation: Observation) -> bool:
    return any(plugin.name == "opensearch-security" for node in observation.nodes for plugin in node.plugins)


def build_certificate_obstacle() -> CopyObstacle:
    return CopyObstacle(
        "a system index requires the admin certificate",
        "the security plugin does not confirm that Shardlift uses it, which also requires OpenSearch 2 or later",
        "adopt the cluster again with --client-cert and a certificate from plugins.security.authcz.admin_dn",
    )


def find_unmet_requirements(facts: RebuildFacts, index: IndexBody) -> dict[Requirement, CopyObstacle]:
    unmet = dict((*_check_cluster(facts), *_check_index(facts, index.name)))
    if is_security_index(index) and has_security_plugin(facts.observation):
        unmet.update(_check_security(facts))
    return unmet


def _check_cluster(facts: RebuildFacts) -> _Unmet:
    observation = facts.observation
    if not facts.has_unrestricted_access:
        yield Requirement.ADMIN_CERTIFICATE, build_certificate_obstacle()
    if slow := observation.unresponsive:
        remedy = "check their load and logs"
        yield Requirement.ALL_NODES, CopyObstacle("nodes do not respond in time", format_names(slow), remedy)
    elif missing := sorted({node.name for node in facts.cluster.nodes} - {node.name for node in observation.nodes}):
        remedy = "start these nodes, or adopt the cluster again if they were removed"
        yield Requirement.ALL_NODES, CopyObstacle("nodes are missing from the cluster", format_names(missing), remedy)
    if observation.health.status is Health.RED:
        remedy = "find the cause with GET _cluster/allocation/explain, and fix it"
        yield Requirement.ALL_PRIMARIES, CopyObstacle("primaries are unassigned", "cluster health is red", remedy)
    key = "cluster.routing.allocation.enable"
    if (value := (observation.settings.get_effective_value(key) or "all").lower()) != "all":
        reason = "its new shard copies could not be allocated"
        yield Requirement.ALLOCATION, CopyObstacle(reason, f"{key} is {value}", "reset that cluster setting")


def _check_index(facts: RebuildFacts, name: str) -> _Unmet:
    observation = facts.observation
    size_bytes = sum(copy.size_bytes or 0 for copy in observation.shards if copy.index == name and copy.primary)
    if size_bytes > SIZE_MAX_BYTES:
        evidence = f"its primaries have {format_size(size_bytes)}, and the limit is {format_size(SIZE_MAX_BYTES)}"
        remedy = "delete old documents with the plugin that owns the index, then force merge it"
        yield Requirement.SIZE, CopyObstacle("it is too large to save in Shardlift's database", evidence, remedy)
    if name not in (observation.snapshotted_indices or ()):
        evidence = (
            "the snapshots could not be read"
            if observation.snapshotted_indices is None
            else "no usable snapshot contains it"
        )
        remedy = advise("run `shardlift snapshot create {}`", facts.cluster.name)
        reason = "a system index requires a snapshot"
        yield Requirement.SNAPSHOT, CopyObstacle(reason, evidence, remedy)


def _check_security(facts: RebuildFacts) -> _Unmet:
    unread = StartupSettings(unknown_reason="it joined after the cluster was adopted")
    causes = [
        f"{node.name}: {cause}"
        for node in facts.observation.nodes
        if (cause := find_security_auto_init_evidence(facts.settings.get(node.name, unread)))
    ]
    if causes:
        reason = f"{DEFAULT_INIT} may be on, so a node that restarts could enable the default passwords"
        yield (
            Requirement.NO_DEFAULT_INIT,
            CopyObstacle(reason, format_names(causes), _advise_disabling_security_auto_init(facts)),
        )
    if facts.observation.readiness is not None and facts.observation.readiness.has_legacy_security:
        remedy = "follow the remedy of the rule security_documents_current, which also recreates the index"
        obstacle = CopyObstacle("its documents are in an old format", "the plugin can migrate them", remedy)
        yield Requirement.CURRENT_FORMAT, obstacle


def _advise_disabling_security_auto_init(facts: RebuildFacts) -> str:
    cluster = facts.cluster
    if cluster.driver in {COMPOSE, COMPOSE_SSH}:
        return (
            f"set {DEFAULT_INIT}=false in the environment of each node's service, then recreate the containers one at "
            "a time"
        )
    if cluster.driver == ADOPTED:
        return "adopt the cluster again with --ssh, --here or --compose, so that Shardlift can read this setting"
    restart = (
        advise("run `shardlift restart {} --watch`", cluster.name)
        if len(cluster.nodes) > 1
        else advise("run `shardlift restart {} --downtime --watch`", cluster.name)
    )
    return "remove this setting from opensearch.yml and the -E options of every node, then " + restart
