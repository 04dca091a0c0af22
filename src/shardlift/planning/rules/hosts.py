"""Rules about versions, images and hosts: supported upgrades, old indices, Java and plugins."""

from collections import defaultdict
from collections.abc import Callable, Iterator
from dataclasses import replace

from shardlift.messages.formatting import format_names, format_release
from shardlift.messages.remedy import advise
from shardlift.model import EngineKind, Finding, HostReport, Image, ObservedIndex, ObservedPlugin, Rehearsal, Version
from shardlift.model.finding import FindingTag
from shardlift.planning.advice.old_indices import OldIndices
from shardlift.planning.discovery import parse_host
from shardlift.planning.installations import group_by_package
from shardlift.planning.paths.versions import find_index_incompatibility, find_upgrade_problem
from shardlift.planning.rules.configuration_edits import report_configuration_edits, report_untranslatable_files
from shardlift.planning.rules.home_files import advise_replaced_jars
from shardlift.planning.rules.impossible_target import find_impossible_target
from shardlift.planning.rules.next_start import check_host_environment
from shardlift.planning.rules.read_only_indices import warn_about_read_only_indices
from shardlift.planning.rules.release_order import check_release_order
from shardlift.planning.rules.rule_input import RuleInput, blocks, informs, predicts_failed_start, predicts_harm, warns
from shardlift.planning.rules.scope import UPGRADES, RuleStage, has_host_reports, has_rehearsal, rule
from shardlift.releases.built_in_plugins import is_built_in_plugin
from shardlift.releases.dates import list_known_releases

_SEPARATE_INSTALLATIONS = "stop all nodes together, with --downtime --by-hand; or give each node its own installation"
# The finding constructor, reason and remedy for each rehearsal result.
_REHEARSAL_FINDINGS: dict[str, tuple[Callable[..., Finding], str, str]] = {
    "fails": (
        predicts_failed_start,
        "the node failed to start with {image} in the rehearsal",
        "fix the node's configuration and check again; or skip the rehearsal with --no-rehearse",
    ),
    "refuses": (
        blocks,
        "{image} rejects the node's metadata, so the node would not start",
        (
            "fix the problem that the engine reports, and check again; for a mapping or an old index, copy the "
            "documents into a new index that {image} accepts, and then delete the old one"
        ),
    ),
    "both_refuse": (
        predicts_failed_start,
        "neither {image} nor the current version starts with the node's metadata",
        "keep the node running. Fix the problem that the engine reports, or choose a target that accepts the metadata",
    ),
    "unchecked": (
        warns,
        "the rehearsal could not verify that {image} accepts the node's metadata",
        "fix the cause and check again, or monitor the first start closely",
    ),
    "slow": (
        warns,
        "systemd may time out before the node has started with {image}",
        "increase TimeoutStartSec in a drop-in for the node's unit",
    ),
    "unknown": (
        warns,
        "the rehearsal could not verify that the node starts with {image}",
        "fix the cause and check again, or monitor the first start closely",
    ),
}


@rule(RuleStage.PLAN, kinds=UPGRADES)
def target_differs(rule_input: RuleInput) -> Iterator[Finding]:
    """At least one node is not running the target image.

    Otherwise an empty task would look like a successful upgrade.
    """
    if not rule_input.pending_nodes:
        yield blocks(
            reason="all nodes already run the target image",
            evidence=f"they run {format_release(rule_input.image.reference)}",
            remedy=advise("choose a different image (`shardlift image list`)"),
        )


@rule(RuleStage.PLAN | RuleStage.HOSTS, kinds=UPGRADES)
def version_hop_allowed(rule_input: RuleInput) -> Iterator[Finding]:
    """Each running version can be upgraded directly to the target.

    Otherwise the master would reject the node, but only after its old engine has stopped. `shardlift docs
    paths#allowed-hops` lists the supported hops and the alternatives. The rule warns if neither Shardlift nor a host
    knows the target release. For an Elasticsearch release that Shardlift does not know, the build dates of the node and
    the package decide whether the target is the older release. The rule warns if the dates are missing or too close.

    If no upgrade path leads to the target, as for a downgrade, the check reports only that.
    """
    if impossible := find_impossible_target(rule_input.observation.nodes, rule_input.image):
        yield impossible
        return
    releases = {(node.engine, node.version) for node in rule_input.observation.nodes}
    for engine, version in sorted(releases):
        reason = find_upgrade_problem(engine, version, rule_input.image.engine, rule_input.image.version)
        if reason is not None:
            yield blocks(
                reason=f"{format_release(f'{engine}:{version}')} cannot be upgraded to "
                f"{format_release(rule_input.image.reference)} in one "
                f"{'step' if rule_input.downtime else 'rolling upgrade'}",
                evidence=reason,
                remedy=advise(
                    "run `shardlift upgrade CLUSTER --to IMAGE`, which finds an upgrade path with several hops; or "
                    "choose a different target (`shardlift image list`)"
                ),
            )
        else:
            yield from check_release_order(rule_input, engine, version)

    yield from _check_release_known(rule_input)
    yield from _check_mixed_versions(
        rule_input, {version for engine, version in releases if engine is EngineKind.ELASTICSEARCH}
    )


def _check_release_known(rule_input: RuleInput) -> Iterator[Finding]:
    """Warn about an unknown release, because a mistyped version would otherwise fail only after a node has stopped."""
    image = rule_input.image
    known = list_known_releases(rule_input.image.engine)
    offered = any(str(image.version) in host.offered for host in rule_input.hosts.values())
    if image.sha256 or image.version in known or offered or not rule_input.pending_nodes:
        return
    nearest = max((release for release in known if release < image.version), default=min(known))
    yield warns(
        reason=f"{format_release(image.reference)} is not a known release",
        evidence=f"the closest known release is {nearest}, and the latest is {max(known)}",
        remedy="check the version for a typo; if the release is newer than Shardlift, read its breaking changes",
    )


def _check_mixed_versions(rule_input: RuleInput, running: set[Version]) -> Iterator[Finding]:
    """Block an upgrade that adds a third version to the cluster. Elastic does not support that, even briefly."""
    image = rule_input.image
    if len(running) > 1 and image.engine is EngineKind.ELASTICSEARCH and image.version not in running:
        newest = f"elasticsearch:{max(running)}"
        yield blocks(
            reason="the cluster already runs two versions, and Elasticsearch does not support a third",
            evidence=f"its nodes run {' and '.join(map(str, sorted(running)))}",
            remedy=f"first upgrade all nodes to {newest}, and then to {image.reference}",
        )


@rule(RuleStage.PLAN | RuleStage.NODE)
def index_compatible(rule_input: RuleInput) -> Iterator[Finding]:
    """The target version can open every index, including closed, hidden and system indices.

    A single index that is too old prevents all upgraded nodes from joining. An unreadable `index.version.created` also
    blocks. The rule runs again before each node, because restoring a snapshot can bring back an old index. See
    `shardlift docs rebuilds` for the remedies. In an upgrade path, it warns about each index that Shardlift
    cannot rebuild between the hops, and about Elasticsearch roles that do not cover a rebuilt index. It also
    names each index that the target version opens only for reading, such as a closed index from Elasticsearch 7 on 9.
    """
    if rule_input.node is None:
        yield from warn_about_read_only_indices(rule_input)
    observation, image, cluster = rule_input.observation, rule_input.image, rule_input.cluster
    old = OldIndices(observation, image, secured=rule_input.has_operator_installation)
    if rule_input.rebuilds_first or not old.all:
        return
    if not observation.nodes:
        remedy = "check again when the nodes respond, because the remedy depends on their version"
        yield from (report_old_index(index, image, remedy) for index in old.all)
        return
    rebuild = old.advise_rebuild(cluster.name if cluster.id else "")
    yield from (report_old_index(index, image, old.advise_manual_migration(index) or rebuild) for index in old.all)


def report_old_index(index: ObservedIndex, image: Image, remedy: str) -> Finding:
    reason = f"these indices are too old for {format_release(image.reference)}"
    evidence = find_index_incompatibility(image, index) or ""
    return blocks(index.name, reason=reason, evidence=evidence, remedy=remedy, rule=index_compatible.id)


@rule(RuleStage.PLAN, verified_if=lambda rule_input: not rule_input.has_operator_installation)
def java_available(rule_input: RuleInput) -> Iterator[Finding]:
    """On a local cluster: the machine has a JVM that the target version supports, with the required modules.

    Shardlift searches `SHARDLIFT_JAVA_HOMES`, `JAVA_HOME` and `/usr/lib/jvm`, and then falls back to its bundled JVM.
    Restart the server after you change these variables.
    """
    if rule_input.java_problem is not None:
        yield blocks(
            rule_input.image.reference,
            reason="the host has no JVM that the image supports",
            evidence=rule_input.java_problem,
            remedy=f"install Java {rule_input.image.java}, or set SHARDLIFT_JAVA_HOMES",
        )


@rule(RuleStage.PLAN | RuleStage.HOSTS, verified_if=lambda rule_input: rule_input.image_plugins is not None)
def plugins_available(rule_input: RuleInput) -> Iterator[Finding]:
    """On a local cluster: the target image has every plugin that the nodes use.

    A plugin must match the engine version exactly. Without it, a node cannot open the indices that depend on it.
    """
    if rule_input.image_plugins is None:
        return
    offered = {plugin.name for plugin in rule_input.image_plugins}
    for node in rule_input.observation.nodes:
        missing = sorted(
            {plugin.name for plugin in node.plugins if not is_built_in_plugin(plugin.name, rule_input.image)} - offered
        )
        if missing:
            yield blocks(
                node.name,
                reason="the target image is missing plugins that the node uses",
                evidence=", ".join(missing),
                remedy=advise(
                    "add an image that includes them (`shardlift image add`), or remove them from the cluster"
                ),
            )


@rule(
    RuleStage.PLAN | RuleStage.HOSTS,
    kinds=UPGRADES,
    verified_if=has_host_reports,
    ignorable="an expired certificate, or nodes that only seem to share a package",
)
def hosts_ready(rule_input: RuleInput) -> Iterator[Finding]:
    """With host access: each host can get the target version and its plugins, and nothing on it interferes with the
    upgrade.

    The rule blocks for a missing package or plugin, several nodes in one directory, an unsupported archive layout, or
    an expired certificate. It warns if the engine would not start after a reboot; if a timer, cron, needrestart, Puppet
    or Chef manages the engine; if the current version is no longer available for a rollback; if a certificate expires
    within 14 days; if the clock is off by more than a minute; if one of several package repositories is broken; or if
    another package manager is running.

    Without host access, it blocks a rolling upgrade if several nodes with one address run from a deb or rpm package.
    """
    nodes = {node.name for node in rule_input.nodes_to_stop}
    yield from _check_separate_installations(rule_input)
    for name, host in rule_input.hosts.items():
        if name in nodes and host.installed.kind != "compose":  # see `compose_project_ready`
            member = rule_input.observation.find_node(name)
            running = str(member.version) if member else host.installed.version
            yield from _check_package_available(name, host, rule_input, running)
            yield from _check_plugins_available(name, host, rule_input.image)
            yield from check_host_environment(name, host, rule_input)
            if host.package_lock:
                yield informs(
                    name,
                    reason="the package database is locked",
                    evidence=f"{host.package_lock} holds the lock",
                    remedy="let it finish; the upgrade waits two minutes, and then fails without stopping the node",
                )


@rule(
    RuleStage.PLAN | RuleStage.HOSTS,
    kinds=UPGRADES,
    verified_if=has_rehearsal,
    ignorable="a failed rehearsal, unless only the target rejects the metadata",
)
def target_starts(rule_input: RuleInput) -> Iterator[Finding]:
    """With host access: a sandboxed copy of each node starts with the target version and the node's metadata.

    This finds an incompatible mapping or index while all nodes are still running. The rule warns if the rehearsal is
    inconclusive, and if the start takes longer than the unit allows. Even without a rehearsal, one warning lists the
    configuration edits that Shardlift will make, and a file that it cannot edit blocks.
    See `shardlift docs hosts#rehearsal`.
    """
    yield from report_untranslatable_files(rule_input)
    yield from report_configuration_edits(rule_input)
    waiting = {node.name for node in rule_input.nodes_to_stop}
    nodes = defaultdict[Finding, list[str]](list)
    for name, host in rule_input.hosts.items():
        # Without its plugins or its translated files, the rehearsal cannot succeed. Other findings report them.
        is_doomed = _list_missing_plugins(host, rule_input.image) or rule_input.image.version in host.config_problems
        if host.rehearsal is not None and name in waiting and not is_doomed:
            for kind, evidence in _iter_rehearsal_results(host.rehearsal, host.installed.version):
                nodes[_report_rehearsal_result(kind, evidence, host, rule_input.image.reference)].append(name)
    for finding, names in nodes.items():
        yield replace(finding, subject=format_names(names))


def _report_rehearsal_result(kind: str, evidence: str, host: HostReport, image: str) -> Finding:
    report, reason, remedy = _REHEARSAL_FINDINGS[kind]
    remedy = (kind == "fails" and advise_replaced_jars(host)) or remedy.format(image=image)
    return report(reason=reason.format(image=image), evidence=evidence, remedy=remedy)


def _iter_rehearsal_results(rehearsal: Rehearsal, current: str) -> Iterator[tuple[str, str]]:
    """Yield a `(key, evidence)` pair for each rehearsal result, with keys from `_REHEARSAL_FINDINGS`."""
    if rehearsal.starts is None:
        yield "unknown", rehearsal.cause
    elif not rehearsal.starts:
        now = "" if rehearsal.restarts is not False else f"; a restart with {current} would also fail"
        refuses = "both_refuse" if rehearsal.restarts is False else "refuses"
        yield refuses if rehearsal.refuses_metadata else "fails", f"{rehearsal.cause}{now}"
    elif rehearsal.incomplete_reason:
        yield "unknown", rehearsal.incomplete_reason
    if rehearsal.unchecked_reason and rehearsal.starts is not False:
        yield "unchecked", rehearsal.unchecked_reason
    took_s = rehearsal.start_s
    limit_s = rehearsal.start_limit_s
    if took_s and limit_s and took_s > limit_s:
        yield "slow", f"the rehearsal took {took_s:.0f} s at idle CPU priority, and the unit allows {limit_s:.0f} s"


def _check_separate_installations(rule_input: RuleInput) -> Iterator[Finding]:
    """Block nodes that share an installation directory, because one cannot be upgraded while the other runs."""
    sharing: defaultdict[tuple[str, str], list[str]] = defaultdict(list)
    for node in rule_input.cluster.nodes:
        if node.name in rule_input.hosts:
            sharing[node.address, rule_input.hosts[node.name].home].append(node.name)
    for (address, home), names in sharing.items():
        if len(names) > 1:
            yield blocks(
                format_names(names),
                reason="these nodes share one installation, so they cannot be upgraded separately",
                evidence=f"all run from {home} on {address}",
                remedy=_SEPARATE_INSTALLATIONS,
            )
    is_rolling_without_hosts = not (rule_input.hosts or rule_input.downtime or rule_input.defers_host_checks)
    for members in group_by_package(rule_input.observation.nodes) if is_rolling_without_hosts else ():
        yield predicts_harm(
            format_names([member.name for member in members]),
            reason="these nodes share one package, so its upgrade would replace the files of running nodes",
            evidence=f"all run from {members[0].home} on {parse_host(members[0].address)}",
            remedy=_SEPARATE_INSTALLATIONS,
        )


def _check_package_available(name: str, host: HostReport, rule_input: RuleInput, running: str) -> Iterator[Finding]:
    image = rule_input.image
    kind = host.installed.kind
    version = str(image.version)
    offered = host.installable_versions
    if kind == "archive":
        return  # Shardlift uploads the archive
    if host.installed.package != image.engine:
        # Only the vendor's other packages, such as elasticsearch-oss, use the same directories, user and unit.
        same = host.installed.package.startswith(f"{image.engine}-") and host.home == f"/usr/share/{image.engine}"
        yield blocks(
            name,
            reason=f"no {image.reference} package can replace the installed one",
            evidence=f"the engine is installed from the package {host.installed.package}",
            remedy=f"first install the current version from the package {image.engine}; or upgrade with --by-hand"
            if same
            else "upgrade with --by-hand or --host-command, using the packages of that product's vendor",
        )
        return
    if version not in offered:
        yield _report_unavailable_package(name, host, rule_input)
        return
    if host.source_problem and (version, kind) not in host.uploadable_files:
        yield informs(
            name,
            reason=f"the host cannot read one of its package repositories, but another one provides {image.reference}",
            evidence=host.source_problem,
            remedy="repair or remove that repository",
        )
    if running not in offered and host.cannot_restore is None:  # `node_can_start` reports that
        yield warns(
            name,
            reason="the package repository no longer has the current version, so the node cannot be reverted",
            evidence=f"{running} is missing; available versions: {', '.join(host.offered[-5:])}",
            remedy=advise(
                "add that package to Shardlift (`shardlift image add FILE`), or accept that a failed node will need"
                " manual repair"
            ),
            tag=FindingTag.NO_OLD_PACKAGE,
        )


def _report_unavailable_package(name: str, host: HostReport, rule_input: RuleInput) -> Finding:
    image = rule_input.image
    if host.source_problem:
        return blocks(
            name,
            reason="the host cannot read its package repository",
            evidence=host.source_problem,
            remedy=advise("repair the repository; or let Shardlift upload the package: `shardlift image add FILE`"),
        )
    return blocks(
        name,
        reason=f"the host's package repository does not provide {image.reference}",
        evidence=f"available versions: {', '.join(host.offered[-5:]) or 'none'}",
        remedy=advise(
            "{}add the vendor's repository for this release; or add the package to Shardlift, which uploads it to"
            " the host: `shardlift image add FILE`",
            _suggest_offered_version(rule_input),
        ),
    )


def _suggest_offered_version(rule_input: RuleInput) -> str:
    """Suggest the latest version of the target's major version that all hosts offer, and that all nodes can reach."""
    image = rule_input.image
    releases = {(node.engine, node.version) for node in rule_input.observation.nodes}
    versions = [
        version
        for version in rule_input.offered_versions or ()
        if version.major == image.version.major and (image.engine, version) not in releases
        if not any(find_upgrade_problem(*release, image.engine, version) for release in releases)
    ]
    if not versions:
        return ""
    best = max(versions, key=lambda version: (version.minor == image.version.minor, version))
    return f"use --to {best}, which all hosts offer; or "


def _check_plugins_available(name: str, host: HostReport, image: Image) -> Iterator[Finding]:
    """Report plugins whose target version is provided by neither the package nor Shardlift."""
    if missing := _list_missing_plugins(host, image):
        yield blocks(
            name,
            reason="the node has additional plugins, which must match the new version",
            evidence=", ".join(f"{plugin.name} {plugin.version}" for plugin in missing),
            remedy=advise("download each plugin's .zip file for {}, and run `shardlift image add FILE`", image.version),
        )


def _list_missing_plugins(host: HostReport, image: Image) -> list[ObservedPlugin]:
    return [
        plugin
        for plugin in (host.extra_plugins if host.installed.package == image.engine else ())
        if not is_built_in_plugin(plugin.name, image) and (str(image.version), plugin.name) not in host.uploadable_files
    ]
