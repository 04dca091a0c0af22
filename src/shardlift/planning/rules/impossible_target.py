"""The part of `version_hop_allowed` that finds a target which no sequence of upgrades can reach."""

from collections.abc import Sequence

from shardlift.messages.formatting import format_names, format_release
from shardlift.messages.remedy import advise
from shardlift.model import EngineKind, Finding, Image, ObservedNode, Version
from shardlift.planning.paths.upgrade_path import find_upgrade_path
from shardlift.planning.paths.versions import find_upgrade_problem, is_out_of_order
from shardlift.planning.rules.release_order import advise_later_release
from shardlift.planning.rules.rule_input import blocks
from shardlift.releases.references import add_known_releases

_COPY_INDICES = "copy the indices with the reindex API"


def find_impossible_target(nodes: Sequence[ObservedNode], target: Image) -> Finding | None:
    """Return a finding if neither another hop nor any change to the cluster would make the upgrade possible."""
    releases = {(node.engine, node.version) for node in nodes} - {(target.engine, target.version)}
    for engine, version in sorted(releases, reverse=True):
        problem = find_upgrade_problem(engine, version, target.engine, target.version)
        if problem is not None and not find_upgrade_path((engine, version), target, add_known_releases(())):
            source = format_release(f"{engine}:{version}")
            return blocks(
                reason=f"{source} cannot be upgraded to {format_release(target.reference)}",
                evidence=problem,
                remedy=_advise_other_target(engine, version, target),
            )
    if candidates := [node.name for node in nodes if node.is_prerelease]:
        return blocks(
            format_names(candidates),
            reason="these nodes run a release candidate, which cannot be upgraded",
            evidence="GET _nodes shows a version such as 9.0.0-rc1",
            remedy=f"create a new cluster with a final release, and {_COPY_INDICES}",
        )
    # The default distribution of Elasticsearch has X-Pack, and each of its nodes has this attribute.
    licensed = [node.name for node in nodes if node.attributes.get("xpack.installed") == "true"]
    if licensed and target.engine is EngineKind.OPENSEARCH:
        return blocks(
            reason="a rolling upgrade from Elasticsearch with X-Pack to OpenSearch is not possible",
            evidence=(
                f"OpenSearch cannot read the license in the cluster state; nodes with X-Pack: {format_names(licensed)}"
            ),
            remedy="create a new OpenSearch cluster and restore a snapshot into it, or reindex from the old cluster",
        )
    return None


def _advise_other_target(engine: EngineKind, version: Version, target: Image) -> str:
    if engine is not target.engine:
        return advise(
            "choose a different target (`shardlift image list`); or create a new cluster, and {}", _COPY_INDICES
        )
    if target.version < version:
        return advise(
            "choose a newer version (`shardlift image list`); an older one requires a rollback or an earlier snapshot "
            "(`shardlift docs recovery`)"
        )
    if engine is EngineKind.ELASTICSEARCH and (target.version.major, target.version.minor) == (9, 0):
        return advise("choose 9.1 or later (`shardlift image list`), because only 8.18 can be upgraded to 9.0")
    if is_out_of_order(engine, version, target.engine, target.version):
        return advise_later_release(version)
    return advise("choose a different target (`shardlift image list`)")
