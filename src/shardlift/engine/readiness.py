"""Collects the data needed only by the pre-upgrade check, with a few requests regardless of cluster size.

Elasticsearch has an API that checks readiness for the next major version. OpenSearch does not, so the rules check the
raw data. A failed request leaves its part of the result unknown, because a read-only account lacks some privileges.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator, Mapping
from dataclasses import replace
from datetime import datetime
from typing import Any, TypeVar

from shardlift.engine.authentication import find_api_prefix, parse_domains, parse_realms, security_config_call
from shardlift.engine.calls import JVM_ARGUMENTS, MOUNTS, STATS, Ask, Call
from shardlift.engine.parse import Json, data_mounts, flat_value, started_by_image
from shardlift.errors import EngineError
from shardlift.model import Deprecation, EngineKind, HostSeen, NodeSeen, Readiness, TemplateSeen, Version

T = TypeVar("T")

_SECURITY_PLUGIN = "opensearch-security"
_FIELDS = ("level", "message", "url", "resolve_during_rolling_upgrade", "_meta.reindex_required", "_meta.actions")
# The response has lists for the cluster and its nodes, and for each index, template and policy. Details are not needed
# for indices.
DEPRECATIONS = Call(
    "GET",
    "/_migration/deprecations",
    {"filter_path": ",".join((*(f"*.{name},*.*.{name}" for name in _FIELDS), "*.details"))},
)
DEPRECATIONS_6 = Call("GET", "/_xpack/migration/deprecations", DEPRECATIONS.params)
_FIRST_WITHOUT_XPACK_PREFIX = 7
DATE_FORMATS = Call("GET", "/_cluster/state/metadata", {"filter_path": "metadata.templates.*.mappings.**.format"})
# Shards load these bit sets only for nested and join fields. Reading all mappings would take much longer.
NESTED = Call("GET", "/_nodes/stats/indices/segments", {"filter_path": "nodes.*.indices.segments.fixed_bit_set*"})
_FIRST_NESTED_SORT_BUG = Version(2, 12, 0)
_HOST_FIELDS = ("name", "settings", "jvm.version", "jvm.using_bundled_jdk", "jvm.gc_collectors")
# Request only the garbage collector names, because the full JVM options take 1.2 KB per node.
HOSTS = Call(
    "GET",
    "/_nodes/settings,jvm",
    {"flat_settings": "true", "timeout": "3s", "filter_path": ",".join(f"nodes.*.{name}" for name in _HOST_FIELDS)},
)
CERTIFICATES = Call("GET", "/_ssl/certificates")
AGENTS = Call("GET", "/_nodes/_local/stats/http", {"filter_path": "nodes.*.http.clients.agent"})
# This read-only request reports whether the legacy format can be migrated. It returns 400 if already migrated.
SECURITY = Call("GET", "/_plugins/_security/api/validate", answers=frozenset({400, 500}))


async def read_readiness(ask: Ask, nodes: tuple[NodeSeen, ...], known: tuple[TemplateSeen, ...]) -> Readiness:
    """Fetch the upgrade readiness data. `known` contains the templates already read from the cluster state."""
    unread: dict[str, str] = {}

    async def optional(call: Call, read: Callable[[Any], T], *, wanted: bool) -> T | None:
        if not wanted:
            return None
        try:
            return await ask(call, read)
        except EngineError as error:
            unread[DEPRECATIONS.path if call is DEPRECATIONS_6 else call.path] = error.message
            return None

    elasticsearch = any(node.engine is EngineKind.ELASTICSEARCH for node in nodes)
    secured = any(plugin.name == _SECURITY_PLUGIN for node in nodes for plugin in node.plugins)
    only_6 = all(node.version.major < _FIRST_WITHOUT_XPACK_PREFIX for node in nodes)
    before_bug = any(node.engine is EngineKind.OPENSEARCH and node.version < _FIRST_NESTED_SORT_BUG for node in nodes)
    containers = {node.name for node in nodes if node.installed_as == "docker" or node.named_by_container}
    undecided = any(node.may_be_container and node.name not in containers for node in nodes)
    containers |= await optional(JVM_ARGUMENTS, started_by_image, wanted=undecided) or set()
    mounts, formats, nested = await asyncio.gather(
        optional(MOUNTS, data_mounts, wanted=bool(containers)),
        optional(DATE_FORMATS, date_formats, wanted=elasticsearch and only_6),
        optional(NESTED, has_nested_documents, wanted=before_bug),
    )
    prefix = find_api_prefix(nodes)
    found, hosts, expiry, agents, old_security, domains = await asyncio.gather(
        optional(DEPRECATIONS_6, deprecations_of_6, wanted=elasticsearch)
        if only_6
        else optional(DEPRECATIONS, deprecations, wanted=elasticsearch),
        optional(HOSTS, hosts_of, wanted=True),
        optional(CERTIFICATES, expiry_of, wanted=elasticsearch),
        optional(AGENTS, agents_of, wanted=elasticsearch),
        optional(SECURITY, is_old_security, wanted=secured),
        optional(security_config_call(prefix or ""), parse_domains, wanted=prefix is not None),
    )
    realms = None if hosts is None else parse_realms(hosts)
    # Every node has this setting, but `xpack.security.hide_settings` can remove any from the response.
    reported = {host.node for host in hosts or () if "path.home" in host.settings}
    return Readiness(
        templates=known,
        deprecations=found,
        hosts=hosts or (),
        expiry=expiry or {},
        old_security=old_security,
        agents=agents or frozenset(),
        unread=unread,
        date_formats=formats or {},
        nested_documents=bool(nested),
        containers=frozenset(containers),
        data_mounts=mounts or {},
        unknown_settings=frozenset(node.name for node in nodes) - reported,
        authentication=realms if prefix is None else domains,
    )


async def lasting_searches(ask: Ask, nodes: tuple[NodeSeen, ...], stats: Json) -> dict[str, int]:
    """Return the number of open scroll and point-in-time contexts, by node name.

    Elasticsearch counts points in time only as part of all search contexts, most of which last milliseconds. The recent
    node statistics in `stats` are therefore compared with a second sample.
    """
    first = open_searches(stats)
    again = await ask(STATS, open_searches) if first else {}
    counts = {node.name: min(first.get(node.id, 0), again.get(node.id, 0)) for node in nodes}
    return {name: count for name, count in counts.items() if count}


def open_searches(stats: Json) -> dict[str, int]:
    """Return the number of idle search contexts by node ID, omitting nodes that have none."""
    found = {}
    for node_id, node in stats.get("nodes", {}).items():
        search = node.get("indices", {}).get("search", {})
        contexts, scrolls = search.get("open_contexts", 0), search.get("scroll_current", 0)
        working = search.get("query_current", 0) + search.get("fetch_current", 0)
        points = search.get("point_in_time_current", max(0, contexts - scrolls - working))
        # OpenSearch keeps counting a point in time indefinitely if its index is deleted.
        if lasting := min(scrolls + points, contexts):
            found[node_id] = lasting
    return found


def templates(state: Json) -> tuple[TemplateSeen, ...]:
    """Return the legacy, composable and component templates that have settings, from the cluster state metadata."""
    metadata = state.get("metadata", {})
    composable = {
        f"_{kind}": {name: one["template"] for name, one in metadata.get(kind, {}).get(kind, {}).items()}
        for kind in ("index_template", "component_template")
    }
    return tuple(
        TemplateSeen(f"{path}/{name}", {**dict(_flat(found[name].get("settings", {}))), **_vectors(found[name])})
        for path, found in ({"_template": metadata.get("templates", {})} | composable).items()
        for name in sorted(found)
    )


def date_formats(state: Json) -> dict[str, tuple[str, ...]]:
    """Return the date formats in the mappings of each legacy template, by its name."""
    found = state.get("metadata", {}).get("templates", {})
    return {name: tuple(sorted({*_formats(one)})) for name, one in sorted(found.items())}


def _formats(part: object) -> Iterator[str]:
    """Recursively yield the format strings in a mapping, including those in lists of dynamic templates."""
    inner = part.values() if isinstance(part, Mapping) else part if isinstance(part, list) else ()
    for one in inner:
        yield from [one] if isinstance(one, str) else _formats(one)


def has_nested_documents(stats: Json) -> bool:
    return any(node["indices"]["segments"]["fixed_bit_set_memory_in_bytes"] for node in stats.get("nodes", {}).values())


def _vectors(template: Json) -> dict[str, str]:
    """Return a template's vector engine as a pseudo-setting. A deprecated engine takes precedence."""
    found = {value for key, value in _flat(template.get("mappings", {})) if key.endswith(".method.engine")}
    return {"knn_vector.method.engine": max(found)} if found else {}


def _flat(settings: Json, prefix: str = "") -> Iterator[tuple[str, str]]:
    # The engine ignores `flat_settings` for composable templates.
    for key, value in settings.items():
        if isinstance(value, Mapping):
            yield from _flat(value, f"{prefix}{key}.")
        else:
            yield prefix + key, flat_value(value)


def deprecations(body: Json) -> tuple[Deprecation, ...]:
    """Parse `_migration/deprecations`. Releases before 7.15 do not report what a rolling upgrade resolves."""
    return tuple(
        _deprecation(group, subject, entry)
        for group, found in body.items()
        for subject, entries in (found.items() if isinstance(found, Mapping) else (("", found),))
        for entry in entries
    )


def deprecations_of_6(body: Json) -> tuple[Deprecation, ...]:
    """Parse Elasticsearch 6 deprecations. Those about node settings can be resolved while the node is stopped."""
    return tuple(replace(one, in_passing=one.group == "node_settings") for one in deprecations(body))


def _deprecation(group: str, subject: str, entry: Json) -> Deprecation:
    meta = entry.get("_meta", {})
    return Deprecation(
        group=group,
        subject=subject,
        critical=entry["level"] == "critical",
        message=entry["message"],
        details=entry.get("details") or "",
        url=entry.get("url") or "",
        in_passing=bool(entry.get("resolve_during_rolling_upgrade")),
        rebuild=bool(meta.get("reindex_required")),
        settings=tuple(
            name
            for action in meta.get("actions", ())
            if action.get("action_type") == "remove_settings"
            for name in action["objects"]
        ),
    )


def hosts_of(body: Json) -> tuple[HostSeen, ...]:
    found = (
        HostSeen(
            node=node["name"],
            settings={key: flat_value(value) for key, value in node.get("settings", {}).items()},
            java=_feature_release(node.get("jvm", {}).get("version")),
            own_java=node.get("jvm", {}).get("using_bundled_jdk") is not True,
            collectors=frozenset(node.get("jvm", {}).get("gc_collectors", ())),
        )
        for node in body.get("nodes", {}).values()
    )
    return tuple(sorted(found, key=lambda host: host.node))


def _feature_release(version: str | None) -> int | None:
    """Return the feature release of a Java version, such as 21 for `21.0.8` or 8 for `1.8.0_292`."""
    if version is None:
        return None
    first, _, rest = version.partition(".")
    return int(rest.partition(".")[0]) if first == "1" else int(first.partition("-")[0])


def expiry_of(body: Json) -> dict[str, datetime]:
    """Return the expiry dates of the node's own certificates, by file. Old CAs in a file are harmless and ignored."""
    return {entry["path"]: datetime.fromisoformat(entry["expiry"]) for entry in body if entry["has_private_key"]}


def agents_of(body: Json) -> frozenset[str]:
    clients = (client for node in body.get("nodes", {}).values() for client in node["http"]["clients"])
    return frozenset(client["agent"] for client in clients if "agent" in client)


def is_old_security(body: Json) -> bool:
    """Return whether the security configuration has the legacy format. Raises ValueError on an unknown response."""
    if "no handler found" in str(body.get("error")):  # the plugin is disabled, or this is OpenSearch 3
        return False
    message = str(body["message"])
    if "already migrated" in message:
        return False
    if message in {"OK.", "Configuration is not valid."}:
        return True
    raise ValueError(message)
