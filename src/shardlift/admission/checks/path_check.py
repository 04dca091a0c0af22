"""Finds the hops of an upgrade, and checks each later hop as if the earlier ones were done."""

from collections.abc import Sequence
from dataclasses import replace

from shardlift.admission.checks.configuration_edits import add_configuration_edits
from shardlift.admission.checks.deprecation_logs import add_deprecation_logs
from shardlift.admission.checks.reports import CheckReport, HopReport
from shardlift.admission.checks.threads import run_in_thread_if_large
from shardlift.engine.protocol import Engine
from shardlift.errors import EngineError, RefusedError
from shardlift.hosts.protocol import Hosts
from shardlift.messages.remedy import advise
from shardlift.model import Cluster, EngineKind, Finding, Image, Observation
from shardlift.planning.paths.later_hops import predict_rule_input
from shardlift.planning.paths.upgrade_path import find_upgrade_path, plan_hops
from shardlift.planning.paths.version_advice import defer_advice
from shardlift.planning.plan.dry_run import plan_and_forecast
from shardlift.planning.reindex.forecast import RebuildInput, predict_rebuilds
from shardlift.planning.reindex.index_conversion import INSPECTED_MAPPING_PATHS
from shardlift.planning.reindex.plan import list_incompatible_indices, list_indices_without_snapshot
from shardlift.planning.rules.fresh_snapshot import plan_snapshot
from shardlift.planning.rules.registry import check_impossible_target
from shardlift.planning.rules.rule_input import RuleInput
from shardlift.planning.rules.stack import warn_about_kibana_between_hops

_FindingKey = tuple[str, str, str]


def find_hops(
    cluster: Cluster, target: Image, via: Sequence[Image], catalog: Sequence[Image], releases: Sequence[Image]
) -> tuple[Image, ...]:
    """Return the target image of each hop.

    The result is empty if the cluster already runs `target`, or if there is no upgrade path to it. A path through
    the catalog is preferred to an equally long one through other `releases`, because operators have mirrored or added
    those images.
    """
    if target.id == cluster.image_id:
        return ()
    start = cluster.engine, cluster.version
    paths = (find_upgrade_path(start, target, images, via) for images in (catalog, releases))
    return min(filter(None, paths), key=len, default=())


def make_no_upgrade_path_error(cluster: Cluster, target: Image, via: Sequence[str]) -> RefusedError:
    """Build the error for a target version that no upgrade path leads to."""
    if target.id == cluster.image_id:
        return RefusedError(
            f"there is no upgrade path to {target.reference}: cluster {cluster.name} already runs this image",
            remedy=advise("choose a different image (`shardlift image list`)"),
        )
    through = f" through {', '.join(via)}" if via else ""
    return RefusedError(
        f"there is no upgrade path from {cluster.engine} {cluster.version} to {target.reference}{through}",
        remedy=advise("`shardlift docs paths#allowed-hops` lists the supported hops; ")
        + advise("`shardlift image add` adds a release that is not in the catalog"),
    )


async def fetch_rebuild_input(
    engine: Engine, observation: Observation, target: Image, *, system_indices: bool
) -> RebuildInput:
    """Read the mappings, roles and aliases, but only if some index is too old for the path's final target."""
    if not (old := list_incompatible_indices(observation, target)):
        return RebuildInput()
    rebuild_input = RebuildInput(system_indices=system_indices)
    try:
        rebuild_input = replace(rebuild_input, roles=await engine.indices.fetch_roles())
        mappings = await engine.indices.fetch_mapping_parts(INSPECTED_MAPPING_PATHS)
        objects = await engine.objects.read_metadata()
        if any(index.name in objects.aliases for index in old):  # the cluster state has only their names
            objects = await engine.objects.read(EngineKind.ELASTICSEARCH)  # this omits ISM's indices
        return replace(rebuild_input, mappings=mappings, objects=objects)
    except EngineError as error:
        return replace(rebuild_input, read_error=error.message)


async def check_hops(
    first: CheckReport, rule_input: RuleInput, images: Sequence[Image], hosts: Hosts | None, rebuilds: RebuildInput
) -> tuple[HopReport, ...]:
    """Check each hop of an upgrade path, and return one report per image.

    `first` and `rule_input` come from the check of the first hop. `hosts` is None for a cluster that is only known by
    its URL.
    """
    cluster = rule_input.cluster
    planned = plan_hops((cluster.engine, cluster.version), images, rule_input.observation.indices)
    if impossible := check_impossible_target(replace(rule_input, image=images[-1])):
        refusal = replace(first, findings=(), plan=None, forecast=None, read_first=None, with_downtime=None)
        return tuple(
            HopReport(
                replace(hop, rebuild=()),
                replace(refusal, image_id=hop.image.id, findings=() if at else impossible),
                download_bytes=0,
            )
            for at, hop in enumerate(planned)
        )
    before = await run_in_thread_if_large(
        rule_input.observation, predict_rebuilds, rule_input.observation, planned[0], rebuilds
    )
    checks = [first if rule_input.rebuilds_first else replace(first, findings=(*first.findings, *before.warnings))]
    predictions = [before]
    rule_input = await add_deprecation_logs(hosts, rule_input, images[-1])
    rule_input = await add_configuration_edits(rule_input, images)
    for at, image in enumerate(images[1:], 1):
        later = predict_rule_input(rule_input, planned[: at + 1], images[at - 1])
        if hosts is not None:
            plugins = await hosts.list_image_plugins(image)
            java_problem = await hosts.find_java_problem(image)
            later = replace(later, image_plugins=plugins, java_problem=java_problem)
        known = {_make_key(finding) for check in checks for finding in check.findings}
        check = await run_in_thread_if_large(later.observation, _check_later_hop, later, known)
        between = await run_in_thread_if_large(
            later.observation, predict_rebuilds, rule_input.observation, planned[at], rebuilds
        )
        predictions.append(between)
        deferred = (defer_advice(finding, planned[at]) for finding in check.findings)
        findings = (*between.warnings, *warn_about_kibana_between_hops(later), *deferred)
        checks.append(replace(check, findings=findings))
    return tuple(
        [
            HopReport(
                hop,
                check,
                await _get_download_size(hosts, hop.image),
                _list_indices_without_backup(hop.rebuild, rule_input),
                prediction.rebuilds,
            )
            for hop, check, prediction in zip(planned, checks, predictions, strict=True)
        ]
    )


def _check_later_hop(later: RuleInput, known: set[_FindingKey]) -> CheckReport:
    """Check a later hop of an upgrade path, omitting findings already reported for an earlier one."""
    plan, forecast, findings = plan_and_forecast(later)
    new = tuple(finding for finding in findings if _make_key(finding) not in known)
    return replace(CheckReport.from_findings(later, findings, plan, forecast), findings=new, snapshots=None)


def _make_key(finding: Finding) -> _FindingKey:
    return finding.rule, finding.subject, finding.evidence


async def _get_download_size(hosts: Hosts | None, image: Image) -> int:
    return 0 if hosts is None or await hosts.is_image_ready(image) else image.size_bytes


def _list_indices_without_backup(rebuild: Sequence[str], rule_input: RuleInput) -> tuple[str, ...] | None:
    return (
        ()
        if not rebuild or plan_snapshot(rule_input)
        else list_indices_without_snapshot(rebuild, rule_input.observation)
    )
