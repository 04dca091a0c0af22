"""Rules about readiness for the target version: known issues, deprecations, clients and Java."""

import posixpath
import re
from collections.abc import Callable, Iterator
from datetime import timedelta

from shardlift.messages.formatting import format_names, format_release
from shardlift.messages.quoting import request
from shardlift.messages.remedy import advise, join_remedies
from shardlift.model import Deprecation, EngineKind, Finding, Image, ObservedHost, Readiness, TaskKind, Version
from shardlift.model.cluster import COMPOSE, COMPOSE_SSH
from shardlift.model.finding import FindingTag
from shardlift.planning.advice.remedy_requests import format_index_update
from shardlift.planning.paths.versions import find_index_incompatibility
from shardlift.planning.rules.leftovers import format_settings_removal
from shardlift.planning.rules.rule_input import RuleInput, blocks, informs, predicts_failed_start, predicts_harm, warns
from shardlift.planning.rules.scope import UPGRADES, RuleStage, has_readiness_data, rule
from shardlift.releases.jvm_options import list_incompatible_jvm_options
from shardlift.releases.known_issues import (
    REMOTE_CLUSTER,
    TIMESTAMP,
    KnownIssue,
    format_documents_condition,
    format_repository_condition,
    list_release_issues,
)
from shardlift.releases.removed_settings import find_removed_setting

OVERRIDE = "compatibility.override_main_response_version"
_SECURITY = "/_plugins/_security/api/validate"
_DEPRECATIONS = "/_migration/deprecations"
_ELASTIC_PROGRAM = re.compile(r"(beat|logstash|kibana|elasticsearch)[\w-]{0,64}/(\d{1,9})\.", re.IGNORECASE)
# The ways in which `NodeDeprecationChecks` names the settings to remove, in a message or in its details.
_DEPRECATED_SETTINGS = (
    re.compile(r"^[Ss]etting \[([\w.-]+)\] is deprecated"),
    re.compile(r"Remove the following settings or the node will fail to start in 8\.0: \[([\w.,-]+)\]"),
    re.compile(r"^Replace the search\.remote settings \[([\w.,-]+)\]"),
)
_EXPIRES_NOW = timedelta(days=1)
_EXPIRES_SOON = timedelta(days=14)
_SECURITY_INDEX = ".opendistro_security"
_EMPTY_SHARD_BYTES_MAX = 1000  # an empty shard has about 230 bytes, and one document adds over 2,000
_OPENSEARCH_3 = 3
_FIRST_AFTER_XPACK_PREFIX = 7


@rule(
    RuleStage.PLAN,
    kinds=UPGRADES,
    verified_if=has_readiness_data,
    ignorable="a known issue, unless it can lose documents",
)
def known_faults(rule_input: RuleInput) -> Iterator[Finding]:
    """The target version has no known issue that affects this cluster.

    An issue blocks if requests fail, nodes cannot join, results are wrong, or data can be lost. It only warns if it
    needs a condition that the cluster does not show. Wrong results do not block an upgrade that has begun. The
    finding gives the source and a safer upgrade path. An issue that the running version already has is only reported if
    the upgrade itself triggers it. For the list, see `shardlift docs troubleshooting#known-issues`.
    """
    readiness = rule_input.observation.readiness
    unknown = readiness is None or readiness.authentication is None
    for fault in find_known_issues(rule_input, assume_authentication=unknown):
        if unknown and fault.authentication is not None and fault.blocks:
            continue  # an assumption must not block; `logins_tested` reports the issue
        report: Callable[..., Finding] = warns
        if fault.blocks:
            report = blocks if fault.loses_data else predicts_failed_start
        elif not (unknown and fault.authentication) and _is_harm_shown(rule_input, fault):
            report = predicts_harm
        yield report(
            reason=f"upgrading to {rule_input.image.reference} has a known issue: {fault.what}",
            evidence=fault.source,
            remedy=fault.better,
        )


def _is_harm_shown(rule_input: RuleInput, fault: KnownIssue) -> bool:
    observation, target = rule_input.observation, rule_input.image
    if not fault.harms or any(
        (node.engine, node.version) == (target.engine, target.version) for node in observation.nodes
    ):
        return False
    if fault.shown_by == TIMESTAMP:
        templates = (observation.readiness and observation.readiness.template_definitions) or ()
        return any(index.name.startswith(".ds-") for index in observation.indices) or any(
            TIMESTAMP in template.mappings.get("properties", {}) and not template.is_managed for template in templates
        )
    return fault.shown_by is None or _has_setting(rule_input, fault.shown_by)


def _has_setting(rule_input: RuleInput, setting: str) -> bool:
    key, _, value = setting.partition("=")
    indices = rule_input.observation.indices
    return _is_setting_in_effect(rule_input, key, value) or any(index.settings.get(key) == value for index in indices)


def find_known_issues(rule_input: RuleInput, *, assume_authentication: bool) -> list[KnownIssue]:
    """Return the known issues that affect this upgrade.

    With `assume_authentication`, include the issues of every authentication method.
    """
    image = rule_input.image
    observation = rule_input.observation
    readiness = rule_input.observation.readiness
    faults = list_release_issues(image.engine, image.version)
    features = {plugin.name for node in observation.nodes for plugin in node.plugins} | {
        index.name for index in observation.indices
    }
    settings = {fault.setting for fault in faults if fault.setting is not None}
    features |= {setting for setting in settings if _has_setting(rule_input, setting)}
    indices = {fault.documents for fault in faults if fault.documents is not None}
    features |= {format_documents_condition(index) for index in indices if _may_have_documents(rule_input, index)}
    features |= {format_repository_condition(repository.type) for repository in observation.repositories}
    if _may_have_remote_cluster(rule_input):
        features.add(REMOTE_CLUSTER)
    if readiness is not None:
        features |= {"type=nested"} if readiness.nested_documents else set()
        features |= {trait for method in readiness.authentication or () for trait in method.traits}
    if assume_authentication:
        features |= {fault.authentication for fault in faults if fault.authentication is not None}
    return [fault for fault in faults if fault.is_applicable(find_old_releases(rule_input), features)]


def _may_have_documents(rule_input: RuleInput, index: str) -> bool:
    observation = rule_input.observation
    sizes = [copy.size_bytes for copy in observation.shards if copy.index == index and copy.primary]
    is_empty = bool(sizes) and all(size is not None and size <= _EMPTY_SHARD_BYTES_MAX for size in sizes)
    return not is_empty and any(observed.name == index for observed in observation.indices)


def _may_have_remote_cluster(rule_input: RuleInput) -> bool:
    settings = rule_input.observation.settings
    readiness = rule_input.observation.readiness
    if readiness is None or readiness.unknown_settings:
        return True
    layers = settings.persistent, settings.transient, *(host.settings for host in readiness.hosts)
    return any(is_remote_cluster_setting(key) for layer in layers for key in layer)


def is_remote_cluster_setting(key: str) -> bool:
    return key.startswith("cluster.remote.") and key.endswith((".seeds", ".proxy_address"))


def find_old_releases(rule_input: RuleInput) -> set[tuple[EngineKind, Version]]:
    """Return the releases that the upgrade replaces. A node that is down is assumed to have the recorded release."""
    cluster = rule_input.cluster
    target = rule_input.image
    releases = {(node.engine, node.version) for node in rule_input.observation.nodes}
    releases |= {(cluster.engine, cluster.version)} if rule_input.nodes_to_repair else set()
    return releases - {(target.engine, target.version)}


def is_release_change(rule_input: RuleInput) -> bool:
    """Return whether any node runs a release other than the target.

    Warnings about a version change apply only in that case.
    """
    return bool(find_old_releases(rule_input))


def _list_nodes_with_setting(rule_input: RuleInput, key: str, value: str) -> list[str]:
    """Return the nodes whose configuration file sets `key` to `value`."""
    readiness = rule_input.observation.readiness
    return [] if readiness is None else [host.node for host in readiness.hosts if host.settings.get(key) == value]


def _is_setting_in_effect(rule_input: RuleInput, key: str, value: str) -> bool:
    """Return whether the setting has this value on any node. A cluster setting overrides the configuration files."""
    settings = rule_input.observation.settings
    if key in settings.transient or key in settings.persistent:
        return settings.get_effective_value(key) == value
    return settings.get_effective_value(key) == value or bool(_list_nodes_with_setting(rule_input, key, value))


@rule(RuleStage.PLAN, kinds=UPGRADES, verified_if=has_readiness_data, ignorable="a critical deprecation")
def deprecations_resolved(rule_input: RuleInput) -> Iterator[Finding]:
    """The Elasticsearch deprecation API (`GET _migration/deprecations`) reports nothing for the next major version.

    A `critical` deprecation blocks, unless the upgrade itself resolves it. Other deprecations are warnings, and so is a
    rejected request. Old indices are covered by `index_compatible`. With host access, the rule omits the node settings
    that Shardlift translates, such as `node.master`.
    """
    readiness = rule_input.observation.readiness
    target = rule_input.image
    running = {(node.engine, node.version.major + 1) for node in rule_input.observation.nodes}
    if readiness is None or (target.engine, target.version.major) not in running:
        return
    if target.engine is not EngineKind.ELASTICSEARCH:
        return
    if readiness.deprecations is None:
        yield warns(
            reason="Shardlift cannot determine whether the cluster uses features that the target version has removed",
            evidence=readiness.read_errors.get(_DEPRECATIONS, f"GET {_DEPRECATIONS} failed"),
            remedy=advise(
                "read the breaking changes in Elasticsearch {}; if the account lacks a privilege, `shardlift "
                "cluster role elasticsearch` prints a role that has it",
                target.version.major,
            ),
        )
        return
    groups: dict[tuple[str, str, bool], list[Deprecation]] = {}
    too_old = {index.name for index in rule_input.observation.indices if find_index_incompatibility(target, index)}
    for deprecation in readiness.deprecations:
        # `index_compatible` reports old indices.
        is_old = deprecation.needs_rebuild or (deprecation.group == "index_settings" and deprecation.subject in too_old)
        is_own = (
            deprecation.group == "node_settings" and not rule_input.has_operator_installation
        )  # Shardlift wrote these files
        is_translated = rule_input.can_translate_config and _can_translate(rule_input, deprecation)
        if not (is_old or is_own or is_translated):
            groups.setdefault(
                (deprecation.group, deprecation.message, deprecation.critical and not deprecation.resolved_by_upgrade),
                [],
            ).append(deprecation)
    for (group, message, forbids), deprecations in groups.items():
        subjects = [entry.subject for entry in deprecations if entry.subject]
        report = predicts_failed_start if forbids else warns
        yield report(
            format_names(subjects),
            reason=message,
            evidence=deprecations[0].details or f"{group} of {_format_deprecations_request(rule_input)}",
            remedy=_advise_deprecation_fix(rule_input, deprecations),
        )


def _can_translate(rule_input: RuleInput, deprecation: Deprecation) -> bool:
    """Return whether the deprecation is about lines in the nodes' files that Shardlift can rename or remove."""
    keys = _list_deprecated_settings(deprecation) if deprecation.group == "node_settings" else []
    settings = rule_input.observation.settings
    if not keys or {*settings.persistent, *settings.transient}.intersection(keys):
        return False
    removals = (find_removed_setting(key, rule_input.image.engine, rule_input.image.version) for key in keys)
    return all(removed is not None and not removed.decide for removed in removals)


def _list_deprecated_settings(deprecation: Deprecation) -> list[str]:
    for text in (deprecation.message, deprecation.details):
        for pattern in _DEPRECATED_SETTINGS:
            if match := pattern.search(text):
                return match[1].split(",")
    return []


def _advise_deprecation_fix(rule_input: RuleInput, deprecations: list[Deprecation]) -> str:
    """Return a request that resolves a group of identical deprecations, or a pointer to their documentation."""
    settings = rule_input.observation.settings
    deprecation = deprecations[0]
    # The engine also reports cluster settings under `node_settings`.
    if not deprecation.subject and {*settings.persistent, *settings.transient}.intersection(deprecation.settings):
        return format_settings_removal(settings, deprecation.settings)
    if deprecation.settings and deprecation.group == "index_settings":
        alike = [other.subject for other in deprecations if other.settings == deprecation.settings]
        return format_index_update(alike, dict.fromkeys(deprecation.settings))
    alternative = "; or upgrade with host access, so that Shardlift translates it" * _can_translate(
        rule_input, deprecation
    )
    restart = "restart each node whose files you have changed, " * (deprecation.group == "node_settings")
    return (
        f"follow {deprecation.url or 'the breaking changes of the target version'}, {restart}"
        f"and verify that {_format_deprecations_request(rule_input)} "
        f"no longer lists it{alternative}"
    )


def _format_deprecations_request(rule_input: RuleInput) -> str:
    from_6 = rule_input.image.version.major == _FIRST_AFTER_XPACK_PREFIX
    return request("GET /_xpack/migration/deprecations" if from_6 else "GET /_migration/deprecations")


@rule(RuleStage.PLAN, kinds=UPGRADES, verified_if=has_readiness_data)
def security_documents_current(rule_input: RuleInput) -> Iterator[Finding]:
    """OpenSearch 3 can read the security plugin's users and roles.

    With the Open Distro 0.x format, nobody could log in. `POST _plugins/_security/api/migrate` converts them, but
    deletes their index first, so back them up. Only an administrator can check the format. Other accounts get a warning
    with the request to send, unless OpenSearch 2 created the security index.
    """
    readiness = rule_input.observation.readiness
    target = rule_input.image
    if readiness is None or target.engine is not EngineKind.OPENSEARCH or target.version.major < _OPENSEARCH_3:
        return
    if all(node.version.major >= _OPENSEARCH_3 for node in rule_input.observation.nodes):
        return
    if readiness.has_legacy_security:
        yield blocks(
            reason="the security configuration is in an old format that the target version cannot read",
            evidence=f"GET {_SECURITY} reports that it can be migrated",
            remedy=advise(
                "back it up with the -backup option of securityadmin.sh. Then, as an administrator, {}, which "
                "deletes the security index and recreates it; if that fails, the backup is the only copy of your "
                "users and roles",
                request("POST _plugins/_security/api/migrate"),
            ),
        )
    elif _SECURITY in readiness.read_errors and not _has_recent_security_index(rule_input):
        yield warns(
            reason="Shardlift cannot determine whether the target version can read the security configuration",
            evidence=readiness.read_errors[_SECURITY],
            remedy=f'as an administrator, send GET {_SECURITY}: the response must be "already migrated"',
        )


def _has_recent_security_index(rule_input: RuleInput) -> bool:
    """Return whether OpenSearch 2 or later created the security index, which guarantees the new format."""
    return any(
        (index.name, index.created_by) == (_SECURITY_INDEX, EngineKind.OPENSEARCH)
        and index.created_on is not None
        and index.created_on.major >= _OPENSEARCH_3 - 1
        for index in rule_input.observation.indices
    )


def _advise_removal_from_files(rule_input: RuleInput, key: str) -> str:
    """Return instructions for removing a setting from the nodes' configuration.

    Compose containers must be recreated, because a restart does not apply changed environment variables.
    """
    if rule_input.cluster.driver not in {COMPOSE, COMPOSE_SSH}:
        return "remove the line from opensearch.yml, restart those nodes one at a time"
    files = sorted({host.setting_files.get(key, "opensearch.yml") for host in rule_input.hosts.values()})
    places = ", ".join(files) or "the services' environment, env_file or opensearch.yml"
    return f"remove it from {places}, recreate those nodes' containers one at a time"


@rule(RuleStage.PLAN, kinds=UPGRADES, verified_if=has_readiness_data, ignorable="a client that is too old")
def clients_supported(rule_input: RuleInput) -> Iterator[Finding]:
    """No client is too old for the target version.

    The rule blocks OpenSearch 3 while `compatibility.override_main_response_version` is true, as a cluster setting or
    in a node's file. Before a new major version of Elasticsearch, it blocks for Beats, Logstash, Kibana and clients
    that are two major versions older. It sees only the recent clients of the node that it queries.
    """
    readiness = rule_input.observation.readiness
    target = rule_input.image
    settings = rule_input.observation.settings
    if find_removed_setting(OVERRIDE, target.engine, target.version) and _is_setting_in_effect(
        rule_input, OVERRIDE, "true"
    ):
        nodes = _list_nodes_with_setting(rule_input, OVERRIDE, "true")
        stored = OVERRIDE in settings.transient or OVERRIDE in settings.persistent
        steps = [format_settings_removal(settings, [OVERRIDE])] if stored else []
        if nodes or not stored:
            steps.append(_advise_removal_from_files(rule_input, OVERRIDE))
        yield blocks(
            reason="old clients may require version 7.10.2, which the target version no longer reports",
            evidence=f"{OVERRIDE} is true" + (f" in the configuration of {format_names(nodes)}" if nodes else ""),
            remedy=advise(
                "replace Beats, Logstash and clients that are built for Elasticsearch; then {} and check that they "
                "all still work",
                join_remedies(", ", steps),
            ),
        )
    if readiness is None or target.engine is not EngineKind.ELASTICSEARCH:
        return
    old = sorted(
        agent
        for agent in readiness.user_agents
        if (match := _ELASTIC_PROGRAM.search(agent)) and int(match[2]) < target.version.major - 1
    )
    if old:
        yield predicts_harm(
            reason=f"some clients are too old for Elasticsearch {target.version.major}",
            evidence=format_names(old),
            remedy=f"upgrade them to the latest {target.version.major - 1}.x release first; GET _nodes/stats/http "
            "lists each node's clients",
        )


@rule(
    RuleStage.PLAN,
    kinds=UPGRADES,
    verified_if=lambda rule_input: has_readiness_data(rule_input) and rule_input.has_operator_installation,
)
def own_java_fits(rule_input: RuleInput) -> Iterator[Finding]:
    """Warns if a node uses a custom JVM that the target version does not support.

    A variable such as `OPENSEARCH_JAVA_HOME` overrides the bundled JVM. Remove it from `/etc/default` or
    `/etc/sysconfig`, or point it to a newer JVM. The rule applies to adopted clusters. With host access, it does not
    warn about `JAVA_HOME` before Elasticsearch 8 or later, which ignore that variable.
    """
    readiness = rule_input.observation.readiness
    target = rule_input.image
    if readiness is None or not rule_input.has_operator_installation:
        return
    started = {name for name, host in rule_input.hosts.items() if host.rehearsal and host.rehearsal.starts}
    started |= readiness.containers  # the container image includes its own Java
    started |= {name for name, host in rule_input.hosts.items() if host.is_java_ignored_by(target)}
    doubtful = (host for host in readiness.hosts if _has_incompatible_java(host, target) and host.node not in started)
    nodes = [f"{host.node} (Java {host.java})" for host in doubtful]
    if nodes:
        variable = "OPENSEARCH_JAVA_HOME" if target.engine is EngineKind.OPENSEARCH else "ES_JAVA_HOME"
        yield warns(
            reason=f"{target.reference} requires Java {target.java}, and these nodes do not use the bundled JVM",
            evidence=format_names(nodes),
            remedy=f"before you start the new version on them, remove {variable} and JAVA_HOME from the service's "
            "environment, or point them to a supported JVM",
            tag=FindingTag.NODE_WOULD_NOT_START,
        )


def _has_incompatible_java(host: ObservedHost, target: Image) -> bool:
    return host.has_custom_java and host.java is not None and not target.java_min <= host.java <= target.java_max


@rule(
    RuleStage.PLAN,
    kinds=UPGRADES,
    verified_if=lambda rule_input: has_readiness_data(rule_input) and not rule_input.can_translate_config,
)
def jvm_options_fit(rule_input: RuleInput) -> Iterator[Finding]:
    """Warns if the target version does not start with an old `jvm.options`, on hosts that Shardlift does not modify.

    Package managers keep an edited file. OpenSearch 3 rejects the file of earlier releases, and Java 15 rejects the CMS
    collector. The REST API does not show edits, so the rule never blocks. The command that `--by-hand` prints repairs
    the file. Otherwise, move your own lines to `jvm.options.d`, and use the vendor's new file. Containers are only
    affected if you mount the file.
    """
    readiness = rule_input.observation.readiness
    target = rule_input.image
    members = rule_input.observation.members
    if readiness is None or rule_input.can_translate_config:
        return
    for old in list_incompatible_jvm_options(target.engine, target.version):
        first = target.engine is EngineKind.OPENSEARCH, old.refused[target.engine]
        nodes = [
            host.node
            for host in readiness.hosts
            if host.node in members
            and host.node not in readiness.containers
            and (old.collector is None or old.collector in host.collectors)
            and (members[host.node].release < first or _has_incompatible_java(host, target))
        ]
        if nodes:
            yield warns(
                format_names(nodes),
                reason=(
                    f"{format_release(target.reference)} will not start with these nodes' old jvm.options: {old.what}"
                ),
                evidence=old.source,
                remedy="move your own lines, such as -Xms and -Xmx, to a file in jvm.options.d, and use the new "
                "version's jvm.options. With SSH access, Shardlift updates the file for you",
                tag=FindingTag.NODE_WOULD_NOT_START,
            )


@rule(RuleStage.PLAN, verified_if=has_readiness_data, ignorable="an expiring certificate")
def certificates_valid(rule_input: RuleInput) -> Iterator[Finding]:
    """The certificates of the responding node, and those at all cluster URLs, are valid for at least 14 more days.

    A running node keeps its connections, but cannot rejoin with an expired certificate. The rule warns, and blocks an
    upgrade from one day before expiry. For a URL, it only warns, because the certificate may belong to a proxy. Only
    Elasticsearch lists transport certificates; check those of OpenSearch and of the other nodes manually.

    Elasticsearch also lists the certificates of a layer whose TLS is off, but not which layer a file belongs to. If TLS
    is off for HTTP, a file whose name starts with `http` only gets a warning. If it is off for both, every file does.
    """
    readiness = rule_input.observation.readiness
    at = rule_input.observation.at
    if readiness is None:
        return
    for path, end in sorted(readiness.certificate_expiry.items()):
        if end - at >= _EXPIRES_SOON:
            continue
        evidence = f"{path} is valid until {end:%Y-%m-%d %H:%M} UTC"
        if _is_certificate_unused(readiness, path):
            yield informs(
                reason="a certificate is about to expire, but seems to be unused, because TLS is off for HTTP",
                evidence=evidence,
                remedy="renew it before you turn TLS on, or remove its settings",
            )
        else:
            report = (
                predicts_failed_start if end - at < _EXPIRES_NOW and rule_input.kind is TaskKind.UPGRADING else warns
            )
            yield report(
                reason="a node certificate is about to expire, and the node cannot rejoin without a valid one",
                evidence=evidence,
                remedy="renew the certificates on all nodes; GET _ssl/certificates shows those of one node",
            )
    listed = set(readiness.certificate_expiry.values())
    for end in sorted({end for end in readiness.endpoint_expiry.values() if end - at < _EXPIRES_SOON} - listed):
        urls = sorted(url for url, its_end in readiness.endpoint_expiry.items() if its_end == end)
        yield warns(
            reason="a certificate is about to expire; clients and Shardlift will then reject it, and a node that "
            "uses it cannot rejoin",
            evidence=f"the certificate at {format_names(urls)} is valid until {end:%Y-%m-%d %H:%M} UTC",
            remedy="renew it first, and also check the transport certificates",
        )


def _is_certificate_unused(readiness: Readiness, path: str) -> bool:
    def is_tls_off(layer: str) -> bool:
        return all(host.settings.get(f"xpack.security.{layer}.ssl.enabled") != "true" for host in readiness.hosts)

    if not readiness.hosts or readiness.unknown_settings or not is_tls_off("http"):
        return False
    has_other_file = len(readiness.certificate_expiry) > 1
    return is_tls_off("transport") or (has_other_file and posixpath.basename(path).startswith("http"))
