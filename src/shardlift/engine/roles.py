"""The smallest roles with which Shardlift can read or upgrade an existing cluster.

Tests use them on real secured clusters.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from shardlift.model import EngineKind

_Role = Mapping[str, Sequence[object]]

_MONITOR = ("main", "health", "state", "nodes/info", "nodes/stats", "tasks/lists", "allocation/explain")
_OPENSEARCH: _Role = {
    "cluster_permissions": [
        *(f"cluster:monitor/{name}" for name in _MONITOR),
        "cluster:admin/repository/get",
        "cluster:admin/snapshot/get",
        "cluster:admin/snapshot/status*",  # while one runs, the master asks the nodes for us: `status[nodes]`
        "cluster:admin/indices/dangling/list",
    ],
    "index_permissions": [{"index_patterns": ["*"], "allowed_actions": ["indices:monitor/recovery"]}],
}
_ELASTICSEARCH: _Role = {
    "cluster": [
        "monitor",
        # The parts of `monitor_snapshot`. Elasticsearch 6.8 does not know that name, and would reject every request.
        *("cluster:admin/repository/get", "cluster:admin/snapshot/get", "cluster:admin/snapshot/status*"),
        "cluster:admin/indices/dangling/list",
        "cluster:admin/xpack/deprecation/info",  # part of `manage`, which may also change settings
    ],
    # Without restricted indices, the engine silently leaves out its own security index.
    "indices": [{"names": ["*"], "privileges": ["monitor"], "allow_restricted_indices": True}],
}


# What an upgrade does besides: cluster settings, explicit moves, votes, flushes and repository verification.
_OPENSEARCH_UPGRADE: _Role = {
    "cluster_permissions": [
        "cluster:admin/settings/update",
        "cluster:admin/reroute",
        "cluster:admin/voting_config/*",
        "cluster:admin/repository/verify",
    ],
    "index_permissions": [{"index_patterns": ["*"], "allowed_actions": ["indices:admin/flush*"]}],
}
_ELASTICSEARCH_UPGRADE: _Role = {
    "cluster": ["manage"],
    # `maintenance` includes both, but early releases of 7 and all of 6 do not know this name.
    "indices": [
        {
            "names": ["*"],
            "privileges": ["indices:admin/flush*", "indices:admin/synced_flush*"],
            "allow_restricted_indices": True,
        }
    ],
}

# A rollback registers the repositories again. For a restore, the security plugin demands the right to write documents.
_OPENSEARCH_WAY_BACK: _Role = {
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
            *(f"cluster:admin/{kind}/put" for kind in ("script", "ingest/pipeline", "search/pipeline")),
            "cluster:admin/component_template/put",
            "cluster:admin/opendistro/ism/*",
            *(f"indices:admin/{kind}/put" for kind in ("index_template", "template")),
        ],
        "index_permissions": [{"index_patterns": ["*"], "allowed_actions": ["manage"]}],
    },
    EngineKind.ELASTICSEARCH: {"cluster": [], "indices": [{"names": ["*"], "privileges": ["manage"]}]},
}

# A comparison reads a sample of each index that no snapshot gives it, and the filters of aliases.
_GET_ALIASES = "indices:admin/aliases/get"
_SAMPLES: Mapping[EngineKind, _Role] = {
    EngineKind.OPENSEARCH: {
        "cluster_permissions": ["indices:data/read/scroll*"],
        "index_permissions": [{"index_patterns": ["*"], "allowed_actions": ["indices:data/read/search", _GET_ALIASES]}],
    },
    EngineKind.ELASTICSEARCH: {"cluster": [], "indices": [{"names": ["*"], "privileges": ["read", _GET_ALIASES]}]},
}


def comparison_role(engine: EngineKind) -> dict[str, object]:
    """Return what a comparison needs beside the role that reads: it may read all documents."""
    return dict(_SAMPLES[engine])


def restore_role(engine: EngineKind) -> dict[str, object]:
    """Return what a restore needs to replace indices, and to recreate aliases, templates, pipelines and policies."""
    return dict(_RESTORE[engine])


def way_back_role(engine: EngineKind) -> dict[str, object] | None:
    """Return what restores and rollbacks need beside the role for upgrades. None: that role allows both."""
    return dict(_OPENSEARCH_WAY_BACK) if engine is EngineKind.OPENSEARCH else None


def role_of(engine: EngineKind, *, upgrades: bool = False, samples: bool = False) -> dict[str, object]:
    """Return the role as the engine's security API expects it.

    `upgrades`: it may also upgrade the cluster. `samples`: it includes the `comparison_role`.
    """
    opensearch = engine is EngineKind.OPENSEARCH
    role, more = (_OPENSEARCH, _OPENSEARCH_UPGRADE) if opensearch else (_ELASTICSEARCH, _ELASTICSEARCH_UPGRADE)
    parts = [role, *[more] * upgrades, *[_SAMPLES[engine]] * samples]
    return {key: [one for part in parts for one in part[key]] for key in role}
