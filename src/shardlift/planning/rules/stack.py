"""Rules about the upgrade order of the cluster, Kibana or Dashboards, and other connected software."""

from collections.abc import Iterator
from dataclasses import replace

from shardlift.messages.formatting import format_names, format_release
from shardlift.model import EngineKind, Finding, Version
from shardlift.model.cluster import COMPOSE, COMPOSE_SSH
from shardlift.model.finding import FindingTopic, Timing
from shardlift.planning.paths.versions import find_upgrade_problem
from shardlift.planning.rules.readiness import find_old_releases, is_release_change, is_remote_cluster_setting
from shardlift.planning.rules.rule_input import RuleInput, warns
from shardlift.planning.rules.scope import UPGRADES, RuleStage, has_readiness_data, rule
from shardlift.releases.dates import list_known_releases

_DASHBOARDS = ".kibana"
_FIRST_WITHOUT_ENTERPRISE_SEARCH = 9


def _find_source_version(rule_input: RuleInput) -> Version | None:
    """Return the oldest running version, if the task upgrades Elasticsearch to a newer minor or major version."""
    target = rule_input.image
    oldest = min(
        (version for engine, version in find_old_releases(rule_input) if engine is target.engine), default=None
    )
    if oldest is None or target.engine is not EngineKind.ELASTICSEARCH:
        return None
    return oldest if (oldest.major, oldest.minor) < (target.version.major, target.version.minor) else None


def _is_major_elasticsearch_upgrade(rule_input: RuleInput) -> bool:
    source = _find_source_version(rule_input)
    return source is not None and source.major < rule_input.image.version.major


@rule(RuleStage.PLAN, kinds=UPGRADES, only_if=is_release_change, verified_if=has_readiness_data)
def others_in_order(rule_input: RuleInput) -> Iterator[Finding]:
    """Warns about monitoring clusters and remote clusters, and about Kibana or Dashboards before a major upgrade.

    Upgrade remote clusters first, and a follower before its leader. Stop Kibana or Dashboards before the upgrade, and
    start only the new version, because two versions overwrite each other's saved objects. Kibana must follow each minor
    or major upgrade of Elasticsearch, including each hop of an upgrade path.
    """
    observation = rule_input.observation
    target = rule_input.image
    if observation.readiness is None:
        return
    dashboards = _list_dashboards_indices(rule_input)
    if dashboards and (source := _find_source_version(rule_input)):
        yield _warn_about_kibana(rule_input, source)
    elif dashboards and any(
        (node.engine, node.version.major) != (target.engine, target.version.major) for node in observation.nodes
    ):
        yield warns(
            reason="Kibana or OpenSearch Dashboards uses this cluster, and running two versions of it loses changes",
            evidence=format_names(dashboards),
            remedy="stop all its instances before the upgrade; after the last node, start only the new version",
            afterward=f"start the version of Kibana or Dashboards that matches {format_release(target.reference)}",
            topic=FindingTopic.DASHBOARDS,
        )
    files = (key for host in observation.readiness.hosts for key in host.settings)
    keys = {*observation.settings.persistent, *observation.settings.transient, *files}
    if any(map(_is_monitoring_exporter_setting, keys)):
        yield warns(
            reason="the cluster sends metrics to a monitoring cluster, which must not run an older version",
            evidence=min(filter(_is_monitoring_exporter_setting, keys)),
            remedy="upgrade the monitoring cluster first",
        )
    remotes = {key.split(".")[2] for key in keys if is_remote_cluster_setting(key)}
    line = target.engine, target.version.major, target.version.minor
    if remotes and any((node.engine, node.version.major, node.version.minor) != line for node in observation.nodes):
        yield warns(
            reason="the cluster has remote clusters, so the upgrade order matters",
            evidence=format_names(sorted(remotes)),
            remedy="for cross-cluster search, upgrade the remote clusters first; for replication, upgrade the "
            "follower first; GET _remote/info lists them",
        )


def _is_monitoring_exporter_setting(key: str) -> bool:
    return key.startswith("xpack.monitoring.exporters.") and key.endswith(".host")


def _list_dashboards_indices(rule_input: RuleInput) -> list[str]:
    return [index.name for index in rule_input.observation.indices if index.name.startswith(_DASHBOARDS)]


def _warn_about_kibana(rule_input: RuleInput, source: Version) -> Finding:
    target = rule_input.image.version
    remedy = (
        f"after the last node, upgrade Kibana to {target}, and then any Fleet Server, APM Server and Elastic Agents"
    )
    if source.major < target.major:
        remedy = (
            f"first run Kibana {source}, resolve the critical issues in its Upgrade Assistant, and stop all its "
            f"instances; {remedy}"
        )
    if rule_input.cluster.driver in {COMPOSE, COMPOSE_SSH}:
        remedy += ". Shardlift stops and upgrades Kibana itself if it is in the Compose project"
    evidence = f"{format_names(_list_dashboards_indices(rule_input))}, on Elasticsearch {source}"
    return warns(
        reason=f"Kibana uses this cluster, and must also be upgraded to {target}",
        evidence=evidence,
        remedy=remedy,
        timing=Timing.BEFORE if source.major < target.major else Timing.AFTERWARD,
        topic=FindingTopic.KIBANA,
    )


def warn_about_kibana_between_hops(later: RuleInput) -> Iterator[Finding]:
    """Warn that a later hop starts without waiting for Kibana. Kibana 9 rejects saved objects from before 8.18."""
    if _is_major_elasticsearch_upgrade(later) and _list_dashboards_indices(later):
        source = later.cluster.version
        warning = warns(
            later.cluster.name,
            reason=f"Kibana {source} must run between the hops, but the upgrade path does not wait for it",
            evidence=f"Kibana {later.image.version} needs the saved objects that Kibana {source} has migrated",
            remedy=f"if you still use Kibana, upgrade one hop at a time, first with --to {source}. Before a major "
            "upgrade, resolve the critical issues in its Upgrade Assistant, and stop it. After each hop, upgrade "
            "Kibana to the same version",
            rule=others_in_order.id,
            topic=FindingTopic.KIBANA_BETWEEN_HOPS,
        )
        yield replace(warning, version=str(source))


@rule(RuleStage.PLAN, kinds=UPGRADES, only_if=_is_major_elasticsearch_upgrade)
def enterprise_search_removed(rule_input: RuleInput) -> Iterator[Finding]:
    """Warns if Enterprise Search has indices in a cluster that is upgraded to Elasticsearch 9.

    App Search, Workplace Search and the web crawler have no version 9. Their indices can remain after you have removed
    the servers, so the rule never blocks.
    """
    indices = [index.name for index in rule_input.observation.indices if index.name.startswith(".ent-search")]
    if indices and rule_input.image.version.major == _FIRST_WITHOUT_ENTERPRISE_SEARCH:
        yield warns(
            reason="Enterprise Search has used this cluster, and does not work with Elasticsearch 9",
            evidence=format_names(indices),
            remedy="first migrate its applications, and remove its servers: "
            "https://www.elastic.co/guide/en/enterprise-search/8.18/upgrading-to-9-x.html",
        )


@rule(
    RuleStage.PLAN,
    kinds=UPGRADES,
    only_if=lambda rule_input: rule_input.has_operator_installation and _is_major_elasticsearch_upgrade(rule_input),
)
def latest_patch_first(rule_input: RuleInput) -> Iterator[Finding]:
    """Warns if an adopted Elasticsearch cluster skips the latest patch release before a major upgrade.

    Elastic recommends that release, because patches also fix the deprecation checks and the migrations.
    """
    target = rule_input.image
    source, *others = {node.version for node in rule_input.observation.nodes} or {target.version}
    patches = [
        version
        for version in list_known_releases(target.engine)
        if (version.major, version.minor) == (source.major, source.minor) and version > source
        if find_upgrade_problem(target.engine, version, target.engine, target.version) is None
    ]
    if patches and not others:  # an upgrade that has started cannot go through a third version
        offered = [
            patch for patch in patches if rule_input.offered_versions is None or patch in rule_input.offered_versions
        ]
        yield warns(
            reason=f"Elastic recommends the latest patch of {source.major}.{source.minor} before a major upgrade",
            evidence=f"the upgrade starts from {source}",
            remedy=f"add --via {max(offered)}, the latest available patch that can be upgraded to {target.version}"
            if offered
            else f"provide {max(patches)} in the hosts' package repository, and then go through it with --via",
        )
