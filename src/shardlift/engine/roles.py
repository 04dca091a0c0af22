"""Least-privilege roles for reading or upgrading an existing cluster.

They are tested against real clusters with security enabled.
"""

from collections.abc import Mapping, Sequence

from shardlift.model import EngineKind
from shardlift.model.ism import ISM_INDEX_PERMISSION

_Role = Mapping[str, Sequence[object]]

_MONITOR = ("main", "health", "state", "nodes/info", "nodes/stats", "tasks/lists", "allocation/explain")
_OPENSEARCH: _Role = {
    "cluster_permissions": [
        *(f"cluster:monitor/{name}" for name in _MONITOR),
        "cluster:admin/repository/get",
        "cluster:admin/snapshot/get",
        "cluster:admin/snapshot/status*",  # includes `status[nodes]`, which the master sends during a snapshot
        # These show which repository is the cluster's own, and whether the policies work.
        *(f"cluster:admin/opensearch/snapshot_management/policy/{action}" for action in ("search", "explain")),
        *(f"cluster:admin/opendistro/ism/{action}" for action in ("policy/search", "managedindex/explain")),
        "cluster:admin/indices/dangling/list",
    ],
    # ISM checks this index permission for an explanation. A change also needs a cluster permission of its own.
    "index_permissions": [
        {"index_patterns": ["*"], "allowed_actions": ["indices:monitor/recovery", ISM_INDEX_PERMISSION]}
    ],
}
_ELASTICSEARCH: _Role = {
    "cluster": [
        "monitor",
        # The parts of `monitor_snapshot`. Elasticsearch 6.8 does not know that name, and would reject every request.
        *("cluster:admin/repository/get", "cluster:admin/snapshot/get", "cluster:admin/snapshot/status*"),
        "cluster:admin/indices/dangling/list",
        "cluster:admin/xpack/deprecation/info",  # part of `manage`, which may also change settings
    ],
    # Without restricted indices, the engine silently omits its security index.
    "indices": [
        {"names": ["*"], "privileges": ["monitor", "indices:admin/ilm/explain"], "allow_restricted_indices": True}
    ],
}


_GET_ALIASES = "indices:admin/aliases/get"
# Additional permissions for upgrades: cluster settings, reroutes, voting, flushes and snapshots. Shardlift saves alias
# definitions with a snapshot, cancels a running one by deleting it, and cleans up after it.
_OPENSEARCH_UPGRADE: _Role = {
    "cluster_permissions": [
        "cluster:admin/settings/update",
        "cluster:admin/reroute",
        "cluster:admin/voting_config/*",
        *(f"cluster:admin/repository/{action}" for action in ("verify", "_cleanup")),
        *(f"cluster:admin/snapshot/{action}" for action in ("create", "delete")),
    ],
    "index_permissions": [{"index_patterns": ["*"], "allowed_actions": ["indices:admin/flush*", _GET_ALIASES]}],
}
_ELASTICSEARCH_UPGRADE: _Role = {
    "cluster": ["manage"],
    # `maintenance` includes both flushes, but early releases of 7 and all of 6 do not know this name.
    "indices": [
        {
            "names": ["*"],
            "privileges": ["indices:admin/flush*", "indices:admin/synced_flush*", _GET_ALIASES],
            "allow_restricted_indices": True,
        }
    ],
}

# A rollback re-registers the repositories. For a restore, the security plugin requires write permission.
_OPENSEARCH_RECOVERY: _Role = {
    "cluster_permissions": [
        "cluster:admin/repository/put",
        "cluster:admin/repository/delete",
        "cluster:admin/snapshot/restore",
    ],
    "index_permissions": [
        {"index_patterns": ["*"], "allowed_actions": ["indices:admin/create", "indices:data/write/index"]}
    ],
}

# A restore recreates what the target lacks, and closes the indices that it replaces. `manage` also lets a recreated
# lifecycle policy work, because that runs with the permissions of its author.
_RESTORE: Mapping[EngineKind, _Role] = {
    EngineKind.OPENSEARCH: {
        "cluster_permissions": [
            *(f"cluster:admin/snapshot/{action}" for action in ("create", "delete")),
            "cluster:admin/repository/_cleanup",
            *(f"cluster:admin/{kind}/put" for kind in ("script", "ingest/pipeline", "search/pipeline")),
            "cluster:admin/component_template/put",
            "cluster:admin/opendistro/ism/*",
            "cluster:admin/opensearch/snapshot_management/policy/write",
            *(f"indices:admin/{kind}/put" for kind in ("index_template", "template")),
        ],
        "index_permissions": [{"index_patterns": ["*"], "allowed_actions": ["manage"]}],
    },
    EngineKind.ELASTICSEARCH: {"cluster": [], "indices": [{"names": ["*"], "privileges": ["manage"]}]},
}

# A comparison reads alias filters, and samples each index that is not available from a snapshot.
_SAMPLES: Mapping[EngineKind, _Role] = {
    EngineKind.OPENSEARCH: {
        "cluster_permissions": ["indices:data/read/scroll*"],
        "index_permissions": [{"index_patterns": ["*"], "allowed_actions": ["indices:data/read/search", _GET_ALIASES]}],
    },
    EngineKind.ELASTICSEARCH: {"cluster": [], "indices": [{"names": ["*"], "privileges": ["read", _GET_ALIASES]}]},
}


def get_comparison_role(engine: EngineKind) -> dict[str, object]:
    """Return the security role required for version comparisons.

    It grants read access to all documents, and is needed in addition to the read-only role.
    """
    return dict(_SAMPLES[engine])


def get_restore_role(engine: EngineKind) -> dict[str, object]:
    """Return the role needed to replace indices and recreate aliases, templates, pipelines and policies."""
    return dict(_RESTORE[engine])


def get_recovery_role(engine: EngineKind) -> dict[str, object] | None:
    """Return the additional role for restores and rollbacks, or None if the upgrade role covers both."""
    return dict(_OPENSEARCH_RECOVERY) if engine is EngineKind.OPENSEARCH else None


def build_role(engine: EngineKind, *, upgrades: bool = False, samples: bool = False) -> dict[str, object]:
    """Build a role definition for the engine's security API.

    `upgrades` adds the permissions to upgrade the cluster. `samples` adds those from `get_comparison_role`.
    """
    opensearch = engine is EngineKind.OPENSEARCH
    role, upgrade = (_OPENSEARCH, _OPENSEARCH_UPGRADE) if opensearch else (_ELASTICSEARCH, _ELASTICSEARCH_UPGRADE)
    parts = [role, *[upgrade] * upgrades, *[_SAMPLES[engine]] * samples]
    return {key: [entry for part in parts for entry in part[key]] for key in role}
