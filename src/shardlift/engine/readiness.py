"""Collection of the cluster data that only the pre-upgrade check needs.

This takes a few requests, regardless of the cluster size. Elasticsearch has an API that checks readiness for the next
major version. OpenSearch does not, so Shardlift's rules evaluate the raw data instead.

Some requests can fail because a read-only account lacks the privileges. Their data is then reported as unknown.
"""

import asyncio
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import replace
from datetime import date, datetime
from typing import Any

from shardlift.engine.authentication import build_security_config_call, find_api_prefix, parse_domains, parse_realms
from shardlift.engine.calls import JVM_ARGUMENTS, MOUNTS, ROOT, STATS, Call, Requester
from shardlift.engine.parsers import Json, detect_container_nodes, parse_data_mounts, parse_setting_values
from shardlift.engine.templates import TEMPLATES, parse_template_definitions
from shardlift.errors import EngineError
from shardlift.model import Deprecation, EngineKind, ObservedHost, ObservedNode, ObservedTemplate, Readiness, Version
from shardlift.model.templates import TemplateDefinition
from shardlift.releases.build_dates import parse_build_date
from shardlift.releases.dates import needs_build_date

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
LEGACY_TEMPLATES = Call("GET", "/_template")  # the cluster state of Elasticsearch 6 omits their aliases
# Shards load these bit sets only for nested and join fields. Reading all mappings would take much longer.
NESTED = Call("GET", "/_nodes/stats/indices/segments", {"filter_path": "nodes.*.indices.segments.fixed_bit_set*"})
INGEST = Call("GET", "/_nodes/stats/ingest", {"filter_path": "nodes.*.ingest.total.count", "timeout": "3s"})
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
SECURITY = Call("GET", "/_plugins/_security/api/validate", accepted_statuses=frozenset({400, 500}))


async def fetch_readiness(
    fetch: Requester, nodes: tuple[ObservedNode, ...], known: tuple[ObservedTemplate, ...]
) -> Readiness:
    """Fetch the upgrade readiness data. `known` contains the templates already read from the cluster state."""
    unread: dict[str, str] = {}

    async def fetch_optional[T](call: Call, read: Callable[[Any], T], *, wanted: bool) -> T | None:
        if not wanted:
            return None
        try:
            return await fetch(call, read)
        except EngineError as error:
            unread[DEPRECATIONS.path if call is DEPRECATIONS_6 else call.path] = error.message
            return None

    elasticsearch = any(node.engine is EngineKind.ELASTICSEARCH for node in nodes)
    secured = any(plugin.name == _SECURITY_PLUGIN for node in nodes for plugin in node.plugins)
    only_6 = all(node.version.major < _FIRST_WITHOUT_XPACK_PREFIX for node in nodes)
    before_bug = any(node.engine is EngineKind.OPENSEARCH and node.version < _FIRST_NESTED_SORT_BUG for node in nodes)
    containers = {node.name for node in nodes if node.installed_as == "docker" or node.is_named_after_container}
    undecided = any(node.is_possibly_containerized and node.name not in containers for node in nodes)
    containers |= await fetch_optional(JVM_ARGUMENTS, detect_container_nodes, wanted=undecided) or set()
    undated = any(needs_build_date(node.engine, node.version) for node in nodes)
    one_ingest_node = len(nodes) > 1 and sum("ingest" in node.roles for node in nodes) == 1
    mounts, formats, nested, build_dates, definitions, ingested = await asyncio.gather(
        fetch_optional(MOUNTS, parse_data_mounts, wanted=bool(containers)),
        fetch_optional(DATE_FORMATS, parse_date_formats, wanted=elasticsearch and only_6),
        fetch_optional(NESTED, has_nested_documents, wanted=before_bug),
        fetch_optional(ROOT, parse_build_dates, wanted=undated),
        fetch_optional(TEMPLATES, parse_template_definitions, wanted=bool(known)),
        fetch_optional(INGEST, count_ingested_documents, wanted=one_ingest_node),
    )
    if formats is not None:
        formats = _add_dynamic_date_formats(formats, definitions or ())
    has_formats = any(found and not name.startswith(".") for name, found in (formats or {}).items())
    legacy_templates = await fetch_optional(LEGACY_TEMPLATES, dict, wanted=has_formats)
    prefix = find_api_prefix(nodes)
    deprecations, hosts, expiry, agents, old_security, domains = await asyncio.gather(
        fetch_optional(DEPRECATIONS_6, parse_v6_deprecations, wanted=elasticsearch)
        if only_6
        else fetch_optional(DEPRECATIONS, parse_deprecations, wanted=elasticsearch),
        fetch_optional(HOSTS, parse_hosts, wanted=True),
        fetch_optional(CERTIFICATES, parse_certificate_expiry, wanted=elasticsearch),
        fetch_optional(AGENTS, parse_user_agents, wanted=elasticsearch),
        fetch_optional(SECURITY, is_legacy_security_format, wanted=secured),
        fetch_optional(build_security_config_call(prefix or ""), parse_domains, wanted=prefix is not None),
    )
    realms = None if hosts is None else parse_realms(hosts)
    # Every node has this setting, but `xpack.security.hide_settings` can remove any from the response.
    reported = {host.node for host in hosts or () if "path.home" in host.settings}
    return Readiness(
        templates=known,
        deprecations=deprecations,
        hosts=hosts or (),
        certificate_expiry=expiry or {},
        has_legacy_security=old_security,
        user_agents=agents or frozenset(),
        read_errors=unread,
        date_formats=formats or {},
        legacy_templates=legacy_templates or {},
        nested_documents=bool(nested),
        build_dates=build_dates or {},
        containers=frozenset(containers),
        data_mounts=mounts or {},
        unknown_settings=frozenset(node.name for node in nodes) - reported,
        authentication=realms if prefix is None else domains,
        template_definitions=definitions if known else (),
        ingested_documents=ingested if one_ingest_node else 0,
    )


async def count_long_lived_searches(fetch: Requester, nodes: tuple[ObservedNode, ...], stats: Json) -> dict[str, int]:
    """Return the number of open scroll and point-in-time contexts, by node name.

    Elasticsearch has no separate counter for point-in-time contexts, and its total includes ordinary searches that last
    only milliseconds. To filter those out, the recent node statistics in `stats` are compared with a second sample, and
    the lower count is used.
    """
    first = count_idle_search_contexts(stats)
    second = await fetch(STATS, count_idle_search_contexts) if first else {}
    counts = {node.name: min(first.get(node.id, 0), second.get(node.id, 0)) for node in nodes}
    return {name: count for name, count in counts.items() if count}


def count_ingested_documents(stats: Json) -> int:
    """Return the number of documents that ingest pipelines have processed since their nodes started."""
    return sum(int(node["ingest"]["total"]["count"]) for node in stats.get("nodes", {}).values())


def count_idle_search_contexts(stats: Json) -> dict[str, int]:
    """Return the number of idle search contexts by node ID, omitting nodes that have none."""
    counts = {}
    for node_id, node in stats.get("nodes", {}).items():
        search = node.get("indices", {}).get("search", {})
        contexts = search.get("open_contexts", 0)
        scrolls = search.get("scroll_current", 0)
        active = search.get("query_current", 0) + search.get("fetch_current", 0)
        points = search.get("point_in_time_current", max(0, contexts - scrolls - active))
        # OpenSearch keeps counting a point in time indefinitely if its index is deleted.
        if idle := min(scrolls + points, contexts):
            counts[node_id] = idle
    return counts


def parse_templates(state: Json) -> tuple[ObservedTemplate, ...]:
    """Return the legacy and composable templates, and the component templates with settings, from the metadata."""
    metadata = state.get("metadata", {})
    composable = {
        f"_{kind}": {name: entry.get("template", {}) for name, entry in metadata.get(kind, {}).get(kind, {}).items()}
        for kind in ("index_template", "component_template")
    }
    return tuple(
        ObservedTemplate(
            f"{path}/{name}",
            {**dict(_flatten_settings(templates[name].get("settings", {}))), **_extract_vector_engine(templates[name])},
        )
        for path, templates in ({"_template": metadata.get("templates", {})} | composable).items()
        for name in sorted(templates)
    )


def parse_date_formats(state: Json) -> dict[str, tuple[str, ...]]:
    """Return the date formats in the mappings of each legacy template, by its name."""
    templates = state.get("metadata", {}).get("templates", {})
    return {name: tuple(sorted({*_collect_formats(template)})) for name, template in sorted(templates.items())}


def _add_dynamic_date_formats(
    formats: Mapping[str, tuple[str, ...]], templates: Iterable[TemplateDefinition]
) -> dict[str, tuple[str, ...]]:
    dynamic = {template.name: template.mappings.get("dynamic_date_formats", ()) for template in templates}
    return {**formats, **{name: (*formats.get(name, ()), *found) for name, found in dynamic.items() if found}}


def _collect_formats(part: object) -> Iterator[str]:
    """Recursively yield the format strings in a mapping, including those in lists of dynamic templates."""
    children = part.values() if isinstance(part, Mapping) else part if isinstance(part, list) else ()
    for child in children:
        yield from [child] if isinstance(child, str) else _collect_formats(child)


def parse_build_dates(root: Json) -> dict[Version, date]:
    built = parse_build_date(root["version"].get("build_date", ""))
    return {Version.parse(root["version"]["number"]): built} if built else {}


def has_nested_documents(stats: Json) -> bool:
    return any(node["indices"]["segments"]["fixed_bit_set_memory_in_bytes"] for node in stats.get("nodes", {}).values())


def _extract_vector_engine(template: Json) -> dict[str, str]:
    """Return the k-NN engine from a template's mappings, formatted like an index setting.

    If the mappings use several k-NN engines, a deprecated one takes precedence.
    """
    engines = {
        value for key, value in _flatten_settings(template.get("mappings", {})) if key.endswith(".method.engine")
    }
    return {"knn_vector.method.engine": max(engines)} if engines else {}


def _flatten_settings(settings: Json, prefix: str = "") -> Iterator[tuple[str, str]]:
    # The engine ignores `flat_settings` for composable templates.
    for key, value in settings.items():
        if isinstance(value, Mapping):
            yield from _flatten_settings(value, f"{prefix}{key}.")
        else:
            yield from parse_setting_values({prefix + key: value}).items()


def parse_deprecations(body: Json) -> tuple[Deprecation, ...]:
    """Parse a `_migration/deprecations` response.

    Releases before 7.15 do not report whether a deprecation can be resolved during a rolling upgrade.
    """
    return tuple(
        _parse_deprecation(group, subject, entry)
        for group, section in body.items()
        for subject, entries in (section.items() if isinstance(section, Mapping) else (("", section),))
        for entry in entries
    )


def parse_v6_deprecations(body: Json) -> tuple[Deprecation, ...]:
    """Parse a deprecations response from Elasticsearch 6.

    Deprecated node settings are marked as resolved by the upgrade, because they can be fixed while the node is stopped.
    """
    return tuple(
        replace(deprecation, resolved_by_upgrade=deprecation.group == "node_settings")
        for deprecation in parse_deprecations(body)
    )


def _parse_deprecation(group: str, subject: str, entry: Json) -> Deprecation:
    meta = entry.get("_meta", {})
    return Deprecation(
        group=group,
        subject=subject,
        critical=entry["level"] == "critical",
        message=entry["message"],
        details=entry.get("details") or "",
        url=entry.get("url") or "",
        resolved_by_upgrade=bool(entry.get("resolve_during_rolling_upgrade")),
        needs_rebuild=bool(meta.get("reindex_required")),
        settings=tuple(
            name
            for action in meta.get("actions", ())
            if action.get("action_type") == "remove_settings"
            for name in action["objects"]
        ),
    )


def parse_hosts(body: Json) -> tuple[ObservedHost, ...]:
    hosts = (
        ObservedHost(
            node=node["name"],
            settings=parse_setting_values(node.get("settings", {})),
            java=_parse_java_release(node.get("jvm", {}).get("version")),
            has_custom_java=node.get("jvm", {}).get("using_bundled_jdk") is not True,
            collectors=frozenset(node.get("jvm", {}).get("gc_collectors", ())),
        )
        for node in body.get("nodes", {}).values()
    )
    return tuple(sorted(hosts, key=lambda host: host.node))


def _parse_java_release(version: str | None) -> int | None:
    """Return the feature release of a Java version, such as 21 for `21.0.8` or 8 for `1.8.0_292`."""
    if version is None:
        return None
    first, _, rest = version.partition(".")
    return int(rest.partition(".")[0]) if first == "1" else int(first.partition("-")[0])


def parse_certificate_expiry(body: Json) -> dict[str, datetime]:
    """Return the earliest expiry date of the node's own certificates in each file.

    Certificates without a private key are ignored, because an old CA certificate in the same file is harmless. The
    `http.p12` that Elasticsearch generates has two keys, and its CA is valid for longer than the node's certificate.
    """
    ends: dict[str, datetime] = {}
    for entry in body:
        if entry["has_private_key"]:
            end = datetime.fromisoformat(entry["expiry"])
            ends[entry["path"]] = min(end, ends.get(entry["path"], end))
    return ends


def parse_user_agents(body: Json) -> frozenset[str]:
    clients = (client for node in body.get("nodes", {}).values() for client in node["http"]["clients"])
    return frozenset(client["agent"] for client in clients if "agent" in client)


def is_legacy_security_format(body: Json) -> bool:
    """Return whether the security configuration has the legacy format. Raises ValueError on an unknown response."""
    if "no handler found" in str(body.get("error")):  # the plugin is disabled, or this is OpenSearch 3
        return False
    if isinstance(error := body.get("error"), dict):  # for example, while the plugin starts
        raise ValueError(error.get("type"))  # noqa: TRY004
    message = str(body["message"])
    if "already migrated" in message:
        return False
    if message in {"OK.", "Configuration is not valid."}:
        return True
    raise ValueError(message)
