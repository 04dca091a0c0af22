"""A read-only fake Elasticsearch cluster with the modules that the test archives lack.

Each response follows the vendor's class that its comment cites.
"""

import json
from dataclasses import dataclass, field
from typing import Any
from urllib.parse import unquote, urlsplit

from tests.support.clusters.rest_cluster import RestCluster

GEOIP = ".geoip_databases"  # IngestGeoIpPlugin: a "net-new" system index
_SYSTEM = (GEOIP, ".tasks", ".security-7", ".kibana_7.17.29_001")
_CREATED_ON_7_17 = "7172999"
_SUPERUSER = {"indices": [{"names": ["*"], "privileges": ["all"]}], "metadata": {"_reserved": True}}


def make_node_deprecation(setting: str) -> dict[str, Any]:
    """Return an issue as `NodeDeprecationChecks` of 7.17 writes it, and `DeprecationInfoAction` merges it."""
    return {
        "level": "critical",
        "message": f"Setting [{setting}] is deprecated",
        "url": "https://ela.st/es-deprecation-7-node-roles",
        "details": f"Remove the [{setting}] setting. (nodes impacted: [data-0])",
        "resolve_during_rolling_upgrade": False,
    }


@dataclass
class ElasticStack(RestCluster):
    """A secured cluster whose indices were created on 7.17. `mappings` has an entry for each index."""

    mappings: dict[str, Any] = field(default_factory=dict)
    roles: dict[str, Any] = field(default_factory=dict)
    deprecated: tuple[str, ...] = ()

    def __post_init__(self) -> None:
        super().__post_init__()
        self.indices = len(self.mappings)

    def format_index_name(self, index):
        return list(self.mappings)[index]

    def build_response(self, target):
        if urlsplit(target).path == f"/{GEOIP}":  # SystemIndices.netNewSystemIndexAccessException
            reason = f"Indices [{GEOIP}] use and access is reserved for system operations"
            return 400, json.dumps({"error": {"type": "illegal_argument_exception", "reason": reason}}).encode()
        return super().build_response(target)

    def _build_body(self, path):
        if (name := unquote(path[1:])) in self.mappings:
            settings = self._build_index_metadata(list(self.mappings).index(name))["settings"]
            return {name: {"aliases": {}, "mappings": self.mappings[name], "settings": settings}}
        bodies = {
            "/_migration/deprecations": {"node_settings": [make_node_deprecation(key) for key in self.deprecated]},
            "/_security/role": {"superuser": _SUPERUSER, **self.roles},
            "/_security/user/_privileges": {"indices": _SUPERUSER["indices"]},
            "/_ssl/certificates": [],
            "/_nodes/_local/stats/http": {},
        }
        return bodies[path] if path in bodies else super()._build_body(path)

    def _build_index_metadata(self, index):
        name, metadata = self.format_index_name(index), super()._build_index_metadata(index)
        metadata["settings"]["index.version.created"] = _CREATED_ON_7_17
        return metadata | {"mappings": {"_doc": self.mappings[name]}, "system": name in _SYSTEM}
