"""Remedies for system indices, in which the engine or a plugin stores data such as users and keys.

A remedy never suggests simply deleting a system index.
"""

import re

from shardlift.messages.quoting import request
from shardlift.messages.remedy import advise
from shardlift.model import EngineKind, Image, Observation, ObservedIndex, ObservedNode, Version
from shardlift.model.reindexing import TASKS_INDEX

# Older releases do not mark these as system indices in the cluster state.
_ELASTIC_SECURITY = ".security"
SECURITY_INDEX = ".opendistro_security"
_FIRST_MIGRATION = Version(7, 16, 0)
_FIRST_RESTRICTED = Version(8, 0, 0)
# From `ReservedRolesStore` and `KibanaOwnedReservedRoleDescriptors`. The Upgrade Assistant adds the optional prefix.
_STACK_INDEX = re.compile(
    r"\.(reindexed-v\d-)?"
    r"(kibana|siem-signals|lists-|items-|internal\.|alerts-|reporting-|apm-|fleet-|ml-|monitoring-|management-beats)"
)
UPGRADE_ASSISTANT = "migrate it with the Upgrade Assistant, under Stack Management in Kibana"


def is_system_index(index: ObservedIndex) -> bool:
    return index.system or index.name.partition("-")[0] in {_ELASTIC_SECURITY, SECURITY_INDEX}


def is_plugin_index(index: ObservedIndex) -> bool:
    """Return whether the index may belong to a plugin that depends on its name."""
    return is_system_index(index) or is_plugin_index_name(index.name)


def is_plugin_index_name(name: str) -> bool:
    """Return whether the name suggests a plugin's index. Many plugins do not register theirs as system indices.

    Task results, backing indices of data streams and Shardlift's own copies also start with a dot, but do not count.
    """
    return name.startswith(".") and name != TASKS_INDEX and not name.startswith((".ds-", ".rebuilt-"))


def is_stack_index(index: ObservedIndex, target: Image) -> bool:
    """Return whether Kibana or another Elastic feature will access the index with a built-in role."""
    return target.engine is EngineKind.ELASTICSEARCH and _STACK_INDEX.match(index.name) is not None


def is_disposable_index(index: ObservedIndex, oldest: ObservedNode, *, secured: bool) -> bool:
    """Return whether the index holds only the results of finished engine tasks, and Shardlift can delete it.

    With security, Elasticsearch 8 denies that even to `superuser`. Its own migration covers the index.
    """
    is_restricted = secured and oldest.engine is EngineKind.ELASTICSEARCH and oldest.version >= _FIRST_RESTRICTED
    return index.name == TASKS_INDEX and not is_restricted


def can_rebuild_in_place(index: ObservedIndex, oldest: ObservedNode) -> bool:
    """Return whether --system-indices applies. OpenSearch 1 has no endpoint that confirms the admin certificate."""
    is_security = index.name.startswith(SECURITY_INDEX)
    return oldest.engine is EngineKind.OPENSEARCH and (oldest.version.major > 1 or not is_security)


def describe_system_index_rebuild(index: ObservedIndex, observation: Observation) -> str:
    """Return instructions for rebuilding a system index that is too old for the target version."""
    oldest = observation.oldest_node
    if can_rebuild_in_place(index, oldest):
        return "rebuild it with the option --system-indices, which requires the admin certificate"
    if index.name.startswith(SECURITY_INDEX):
        return advise(
            "turn off allow_default_init_securityindex on all nodes, because a restart would load the default users; "
            "back up users and roles with `securityadmin.sh -backup FOLDER`, and check the files; only then run"
            " `securityadmin.sh -dci`, which deletes them all, so that nobody can log in until "
            "`securityadmin.sh -cd FOLDER` has reloaded them"
        )
    migrate = advise(
        "{}, then wait until GET _migration/system_features shows that no migration is needed",
        request("POST _migration/system_features"),
    )
    return (
        migrate
        if oldest.version >= _FIRST_MIGRATION
        else (advise("upgrade to Elasticsearch 7.17 first; then send {}", migrate))
    )
