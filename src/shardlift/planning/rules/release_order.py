"""The part of `version_hop_allowed` that checks the release order where the release list alone does not refuse it."""

from collections.abc import Iterator, Mapping
from datetime import date

from shardlift.model import EngineKind, Finding, Version
from shardlift.planning.paths.versions import requires_release_order
from shardlift.planning.rules.rule_input import RuleInput, blocks, warns
from shardlift.releases.dates import ReleaseOrder, find_release_date, find_release_order, get_release_dates


def check_release_order(rule_input: RuleInput, engine: EngineKind, source: Version) -> Iterator[Finding]:
    """Compare the build dates of the running release and the target, and warn if they do not decide the order."""
    target = rule_input.image.version
    if not requires_release_order(engine, source, rule_input.image.engine, target):
        return
    observed = dict(rule_input.observation.readiness.build_dates) if rule_input.observation.readiness else {}
    for host in rule_input.hosts.values():
        observed |= host.build_dates
    order = find_release_order(engine, source, target, observed)
    evidence = "; ".join(_describe_dates(engine, version, observed) for version in (source, target))
    if order is ReleaseOrder.OUT_OF_ORDER:
        # An upgrade that has started cannot change its target, so a refusal would leave the cluster with two versions.
        has_started = any(node.version == target for node in rule_input.observation.nodes)
        yield (warns if has_started else blocks)(
            reason=f"{target} is an older release than {source}, and Elastic does not support this upgrade",
            evidence=evidence,
            remedy="finish this upgrade, and then upgrade to a later release"
            if has_started
            else advise_later_release(source),
        )
    elif order is ReleaseOrder.UNKNOWN:
        remedy = f"confirm in Elastic's release notes that {target} was not released before {source}"
        is_undated = target not in observed and find_release_date(engine, target) is None
        if is_undated and rule_input.hosts:
            remedy += "; Shardlift reads the date once it has downloaded the release"
        yield warns(
            reason=f"the release order of {source} and {target} is unchecked",
            evidence=f"Elastic does not support an upgrade to an older release; {evidence}",
            remedy=remedy,
        )


def advise_later_release(source: Version) -> str:
    return (
        f"choose a target that was released with {source} or later; if Shardlift does not know one yet, specify its "
        "full version"
    )


def _describe_dates(engine: EngineKind, version: Version, observed: Mapping[Version, date]) -> str:
    dates = get_release_dates(engine, version)
    events = {"built": dates.built or observed.get(version), "published": dates.published}
    known = " and ".join(f"{event} on {day}" for event, day in events.items() if day)
    return f"{version} was {known}" if known else f"the date of {version} is unknown"
