"""Rules about what the target no longer accepts: settings, templates, clients, Java; and about its known faults."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping
from datetime import timedelta

from shardlift.model import Deprecation, EngineKind, Finding, HostSeen, Image, Readiness, TaskKind
from shardlift.planning.rules.leftovers import removal
from shardlift.planning.rules.rule_input import RuleInput, blocks, put_index, warns
from shardlift.printed import request
from shardlift.readable import some
from shardlift.releases.jvm_options import refused_options
from shardlift.releases.known_faults import faults_of
from shardlift.releases.removed_settings import RemovedSetting, removed_in

OVERRIDE = "compatibility.override_main_response_version"
_SECURITY = "/_plugins/_security/api/validate"
_DEPRECATIONS = "/_migration/deprecations"
_SET_BY_ENGINE = frozenset({"client.type"})  # every node lists it, although no file has it
_ELASTIC_PROGRAM = re.compile(r"(beat|logstash|kibana|elasticsearch)[\w-]{0,64}/(\d{1,9})\.", re.IGNORECASE)
_EXPIRES_NOW, _EXPIRES_SOON = timedelta(days=1), timedelta(days=14)
_DASHBOARDS = ".kibana"
_OPENSEARCH_3 = 3


def known_faults(rule_input: RuleInput) -> Iterator[Finding]:
    """The target has no known fault that concerns this cluster.

    A fault blocks if requests fail or nodes cannot join while both releases run; others warn. The finding names its
    source and a better path, from `releases/known_faults.toml`.
    """
    image, nodes = rule_input.image, rule_input.seen.nodes
    running = {(node.engine, node.version) for node in nodes}
    faults = faults_of(image.engine, image.version)
    has = {plugin.name for node in nodes for plugin in node.plugins} | {one.name for one in rule_input.seen.indices}
    has |= {*_present(rule_input, {fault.setting for fault in faults if fault.setting is not None})}
    for fault in faults:
        if fault.concerns(running, has):
            report = blocks if fault.blocks else warns
            yield report(
                reason=f"an upgrade to {image.reference} has a known fault: {fault.what}",
                evidence=fault.source,
                remedy=fault.better,
            )


def _present(rule_input: RuleInput, wanted: Iterable[str]) -> Iterator[str]:
    """Yield those `key=value` that the cluster, an index or a node's file has."""
    seen = rule_input.seen
    of_files = [host.settings for host in seen.readiness.hosts] if seen.readiness is not None else []
    every = (seen.settings.persistent, seen.settings.transient, *of_files, *(index.settings for index in seen.indices))
    for one in wanted:
        key, _, value = one.partition("=")
        if any(settings.get(key) == value for settings in every):
            yield one


def deprecations_resolved(rule_input: RuleInput) -> Iterator[Finding]:
    """Elasticsearch's own check for the next major version (`GET _migration/deprecations`) finds nothing.

    A `critical` finding blocks, unless the upgrade itself resolves it. Others warn, and so does a refused call. Old
    indices are left to `index_compatible`.
    """
    ready, target = rule_input.seen.readiness, rule_input.image
    running = {(node.engine, node.version.major + 1) for node in rule_input.seen.nodes}
    if ready is None or (target.engine, target.version.major) not in running:
        return
    if target.engine is not EngineKind.ELASTICSEARCH:
        return
    if ready.deprecations is None:
        yield warns(
            reason="nobody knows whether the cluster uses something that the target has removed",
            evidence=ready.unread.get(_DEPRECATIONS, f"GET {_DEPRECATIONS} did not answer"),
            remedy=f"read the breaking changes of Elasticsearch {target.version.major}; if the login lacks a "
            "privilege, `shardlift cluster role elasticsearch` prints a role that has it",
        )
        return
    groups: dict[tuple[str, str, bool], list[Deprecation]] = {}
    for one in ready.deprecations:
        # `index_compatible` reports old indices. Shardlift translates the files of its own nodes.
        if not one.rebuild and (one.group != "node_settings" or rule_input.operated):
            groups.setdefault((one.group, one.message, one.critical and not one.in_passing), []).append(one)
    for (group, message, forbids), found in groups.items():
        subjects = [one.subject for one in found if one.subject]
        report = blocks if forbids else warns
        yield report(
            some(subjects),
            reason=message,
            evidence=found[0].details or f"{group} of GET {_DEPRECATIONS}",
            remedy=_resolution(rule_input, found[0]),
        )


def _resolution(rule_input: RuleInput, one: Deprecation) -> str:
    """Return the request that resolves a deprecation, or where to read about it."""
    settings = rule_input.seen.settings
    if one.group == "cluster_settings" and {*settings.persistent, *settings.transient}.intersection(one.settings):
        return removal(settings, one.settings)
    if one.settings and one.group == "index_settings":
        return request("PUT {}/_settings", one.subject, body=dict.fromkeys(one.settings))
    return f"follow {one.url or 'the breaking changes of the target'}; then GET {_DEPRECATIONS} no longer lists it"


def no_removed_settings(rule_input: RuleInput) -> Iterator[Finding]:
    """The target knows all settings of templates, indices, and files that Shardlift does not translate.

    The rule blocks for a template of yours, because the engine would refuse its next index, often days later. It also
    blocks if searches of an index would change. Otherwise it warns; you can change a file only together with the
    version.
    """
    ready = rule_input.seen.readiness
    if ready is None:
        return
    templates = _users(
        (template.path, {**template.settings, **{f"{key}: {value}": value for key, value in template.settings.items()}})
        for template in ready.templates
    )
    for key, paths, removed in _removed(rule_input, templates):
        report = warns if removed.usual else blocks
        yield report(
            reason=f"{rule_input.image.reference} refuses to create indices from templates with a setting that it "
            "does not know",
            evidence=f"{key} is in {some(paths)}",
            remedy=f"{request('GET {}/{}', *paths[0].split('/', 1))}, and PUT it again without the setting"
            f"{_instead(key, removed)}",
        )
    indices = _users((index.name, index.settings) for index in rule_input.seen.indices)
    yield from _archived(indices)
    # Elasticsearch keeps such settings of old indices, and its own check reports them, also those in files.
    if rule_input.image.engine is EngineKind.OPENSEARCH:
        yield from _removed_from_indices(rule_input, indices)
    if rule_input.operated and ready.deprecations is None:
        yield from _removed_from_files(rule_input, ready)


def _users(found: Iterable[tuple[str, Mapping[str, str]]]) -> dict[str, list[str]]:
    """Return who has each setting. There are far fewer settings than indices."""
    users: dict[str, list[str]] = {}
    for name, settings in found:
        for key in settings:
            users.setdefault(key, []).append(name)
    return users


def _removed(rule_input: RuleInput, users: Mapping[str, list[str]]) -> Iterator[tuple[str, list[str], RemovedSetting]]:
    """Yield the settings that the target does not know, and the oldest node does."""
    oldest = min(rule_input.seen.nodes, key=lambda node: node.release)
    for key in sorted(users):
        removed = removed_in(key, rule_input.image.engine, rule_input.image.version)
        if removed is not None and removed_in(key, oldest.engine, oldest.version) is None:
            yield key, users[key], removed


def _instead(key: str, removed: RemovedSetting) -> str:
    if removed.new is not None:
        return f"; its new name is {removed.renamed(key)}"
    return "" if removed.instead is None else f"; {removed.instead}"


def _archived(indices: Mapping[str, list[str]]) -> Iterator[Finding]:
    for key in sorted(indices):
        if key.startswith("archived."):
            yield warns(
                some(indices[key]),
                reason="an earlier upgrade has archived a setting of these indices",
                evidence=key,
                remedy=put_index(indices[key][0], "archived.*", None),
            )


def _removed_from_indices(rule_input: RuleInput, indices: Mapping[str, list[str]]) -> Iterator[Finding]:
    for key, names, removed in _removed(rule_input, indices):
        if removed.harm is not None:
            yield blocks(
                some(names),
                reason=f"the target does not know a setting of these indices: {removed.harm}",
                evidence=key,
                remedy=f"create a new index without the setting, POST _reindex, then {request('DELETE {}', names[0])}"
                f"{_instead(key, removed)}",
            )
        else:
            yield warns(
                some(names),
                reason="the target does not know a setting of these indices, and will archive it",
                evidence=key,
                remedy=f"{request('POST {}/_close', names[0])}, {put_index(names[0], key, None)}, "
                f"{request('POST {}/_open', names[0])}",
            )


def _removed_from_files(rule_input: RuleInput, ready: Readiness) -> Iterator[Finding]:
    files = _users((host.node, host.settings) for host in ready.hosts)
    for key, nodes, removed in _removed(rule_input, files):
        if key not in _SET_BY_ENGINE:
            yield warns(
                some(nodes),
                reason=f"{rule_input.image.reference} does not start with a setting of these nodes' files",
                evidence=f"{key}: {removed.why}" if removed.new is None else key,
                remedy=f"remove it from {rule_input.image.engine}.yml before you start the new version"
                f"{_instead(key, removed)}",
            )


def security_documents_current(rule_input: RuleInput) -> Iterator[Finding]:
    """OpenSearch 3 can read the users and roles of the security plugin.

    With the format of Open Distro 0.x, nobody could log in: run `securityadmin.sh -backup`, then `POST
    _plugins/_security/api/migrate`. Only an administrator may ask, so other logins get a warning with the request to
    send.
    """
    ready, target = rule_input.seen.readiness, rule_input.image
    if ready is None or target.engine is not EngineKind.OPENSEARCH or target.version.major < _OPENSEARCH_3:
        return
    if all(node.version.major >= _OPENSEARCH_3 for node in rule_input.seen.nodes):
        return
    if ready.old_security:
        yield blocks(
            reason="the documents of the security plugin have an old format that the target cannot read",
            evidence=f"GET {_SECURITY} says that they can be migrated",
            remedy="save them with securityadmin.sh -backup, then POST _plugins/_security/api/migrate",
        )
    elif _SECURITY in ready.unread:
        yield warns(
            reason="nobody knows whether the target can read the documents of the security plugin",
            evidence=ready.unread[_SECURITY],
            remedy=f'as an administrator, GET {_SECURITY}: the answer must be "already migrated"',
        )


def clients_supported(rule_input: RuleInput) -> Iterator[Finding]:
    """No client is too old for the target.

    The rule blocks OpenSearch 3 while `compatibility.override_main_response_version` is true. Before a new major
    version of Elasticsearch, it warns about Beats, Logstash, Kibana and clients that are two majors older. It sees only
    the recent clients of the node that it asks.
    """
    ready, target, settings = rule_input.seen.readiness, rule_input.image, rule_input.seen.settings
    if removed_in(OVERRIDE, target.engine, target.version) and settings.effective(OVERRIDE) == "true":
        yield blocks(
            reason="old clients may need the version 7.10.2, which the target no longer reports",
            evidence=f"{OVERRIDE} is true",
            remedy="replace Beats, Logstash and clients that are made for Elasticsearch; then "
            f"{removal(settings, [OVERRIDE])} and check that all of them still work",
        )
    if ready is None or target.engine is not EngineKind.ELASTICSEARCH:
        return
    old = sorted(
        agent
        for agent in ready.agents
        if (found := _ELASTIC_PROGRAM.search(agent)) and int(found[2]) < target.version.major - 1
    )
    if old:
        yield warns(
            reason=f"programs that use the cluster are too old for Elasticsearch {target.version.major}",
            evidence=some(old),
            remedy=f"upgrade them to the newest release of line {target.version.major - 1} first; "
            "GET _nodes/stats/http lists the clients of each node",
        )


def own_java_fits(rule_input: RuleInput) -> Iterator[Finding]:
    """Warns if a node uses a Java of your choice on which the target does not run.

    A variable such as `OPENSEARCH_JAVA_HOME` wins over the Java of the package. Remove it from `/etc/default` or
    `/etc/sysconfig`, or point it to a newer Java. The rule applies to adopted clusters.
    """
    ready, target = rule_input.seen.readiness, rule_input.image
    if ready is None or not rule_input.operated:
        return
    nodes = [f"{host.node} (Java {host.java})" for host in ready.hosts if _needs_other_java(host, target)]
    if nodes:
        variable = "OPENSEARCH_JAVA_HOME" if target.engine is EngineKind.OPENSEARCH else "ES_JAVA_HOME"
        yield warns(
            reason=f"{target.reference} needs Java {target.java}, and these nodes do not use the engine's own Java",
            evidence=some(nodes),
            remedy=f"before you start the new version on them, remove {variable} and JAVA_HOME from the environment of "
            "the service, or let them name such a Java",
        )


def _needs_other_java(host: HostSeen, target: Image) -> bool:
    return host.own_java and host.java is not None and not target.java_min <= host.java <= target.java_max


def jvm_options_fit(rule_input: RuleInput) -> Iterator[Finding]:
    """Warns if the target does not start with an old `jvm.options`, on hosts that Shardlift does not change itself.

    Packages keep an edited file. OpenSearch 3 refuses that of earlier releases, and Java 15 the collector CMS. The REST
    API does not show edits, so the rule never blocks. The line that `--by-hand` prints repairs the file. Otherwise move
    your own lines to `jvm.options.d`, and take the vendor's new file. A container needs nothing, unless you mount the
    file.
    """
    ready, target, members = rule_input.seen.readiness, rule_input.image, rule_input.seen.members
    if ready is None or not rule_input.operated or rule_input.hosts:  # there, Shardlift itself adapts the file
        return
    for old in refused_options(target.engine, target.version):
        first = target.engine is EngineKind.OPENSEARCH, old.refused[target.engine]
        nodes = [
            host.node
            for host in ready.hosts
            if host.node in members
            and (old.collector is None or old.collector in host.collectors)
            and (members[host.node].release < first or _needs_other_java(host, target))
        ]
        if nodes:
            yield warns(
                some(nodes),
                reason=f"{target.reference} does not start if these nodes keep their jvm.options: {old.what}",
                evidence=old.source,
                remedy="move your own lines, such as -Xms and -Xmx, to a file in jvm.options.d; when you install the "
                "new version, take its jvm.options. Over SSH, Shardlift changes the file for you",
            )


def certificates_valid(rule_input: RuleInput) -> Iterator[Finding]:
    """The certificates of the node that answered, and those at all URLs of the cluster, are valid for 14 more days.

    A running node keeps its connections, but cannot rejoin with an expired certificate. The rule warns, and blocks an
    upgrade from one day before the end. About a URL it only warns, because a proxy may answer there. Only Elasticsearch
    lists the certificates between its nodes; check those of OpenSearch and of the other nodes yourself.
    """
    ready, at = rule_input.seen.readiness, rule_input.seen.at
    if ready is None:
        return
    for path, end in sorted(ready.expiry.items()):
        if end - at < _EXPIRES_SOON:
            report = blocks if end - at < _EXPIRES_NOW and rule_input.kind is TaskKind.UPGRADING else warns
            yield report(
                reason="a node's certificate expires, and without a valid one the node cannot return after its restart",
                evidence=f"{path} is valid until {end:%Y-%m-%d %H:%M} UTC",
                remedy="renew the certificates of all nodes; GET _ssl/certificates shows those of one node",
            )
    listed = set(ready.expiry.values())
    for end in sorted({end for end in ready.served.values() if end - at < _EXPIRES_SOON} - listed):
        urls = sorted(url for url, its_end in ready.served.items() if its_end == end)
        yield warns(
            reason="a certificate expires; then clients and Shardlift refuse it, and a node that has it cannot rejoin",
            evidence=f"the certificate at {some(urls)} is valid until {end:%Y-%m-%d %H:%M} UTC",
            remedy="renew it first, and look at the certificates that the nodes use among themselves",
        )


def others_in_order(rule_input: RuleInput) -> Iterator[Finding]:
    """Warns about monitoring clusters, remote clusters, and before a new major version Kibana or Dashboards.

    Upgrade remote clusters first, and a follower before its leader. Stop Kibana or Dashboards before the upgrade, and
    start only the new version: two versions overwrite each other's saved objects.
    """
    seen, target = rule_input.seen, rule_input.image
    if seen.readiness is None:
        return
    dashboards = [index.name for index in seen.indices if index.name.startswith(_DASHBOARDS)]
    if dashboards and any(
        (node.engine, node.version.major) != (target.engine, target.version.major) for node in seen.nodes
    ):
        yield warns(
            reason="Kibana or OpenSearch Dashboards uses the cluster, and instances of two versions lose changes",
            evidence=some(dashboards),
            remedy="stop all its instances before the upgrade; after the last node, start only the new version",
        )
    files = (key for host in seen.readiness.hosts for key in host.settings)
    keys = {*seen.settings.persistent, *seen.settings.transient, *files}
    if any(map(_is_monitored, keys)):
        yield warns(
            reason="the cluster sends its figures to a monitoring cluster, which must not be older",
            evidence=min(filter(_is_monitored, keys)),
            remedy="upgrade the monitoring cluster first",
        )
    remotes = {key.split(".")[2] for key in keys if _is_remote(key)}
    line = target.engine, target.version.major, target.version.minor
    if remotes and any((node.engine, node.version.major, node.version.minor) != line for node in seen.nodes):
        yield warns(
            reason="the cluster uses remote clusters, so the order of their upgrades matters",
            evidence=some(sorted(remotes)),
            remedy="for searches, upgrade the remote clusters first; for replication, the cluster that follows; "
            "GET _remote/info lists them",
        )


def _is_monitored(key: str) -> bool:
    return key.startswith("xpack.monitoring.exporters.") and key.endswith(".host")


def _is_remote(key: str) -> bool:
    return key.startswith("cluster.remote.") and key.endswith((".seeds", ".proxy_address"))
