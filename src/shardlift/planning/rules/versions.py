"""The part of `node_can_start` that compares a node's running version with the version installed on its host."""

from collections.abc import Iterator

from shardlift.messages.remedy import advise
from shardlift.model import Finding, HostReport, TaskKind
from shardlift.model.finding import FindingTag
from shardlift.model.installed_version import advise_reinstall_or_upgrade
from shardlift.planning.rules.rule_input import RuleInput, blocks, informs, warns


def check_installed_version(name: str, host: HostReport, rule_input: RuleInput) -> Iterator[Finding]:
    """Yield findings if the node would run a different version after its next start."""
    image = rule_input.image
    member = rule_input.observation.find_node(name)
    installs = rule_input.kind is TaskKind.UPGRADING and any(node.name == name for node in rule_input.pending_nodes)
    engine, running = (member.engine, member.version) if member else (image.engine, image.version)
    installed = host.installed.find_next_version(engine)
    if installs and (member is None or running != image.version):
        if member is not None and installed not in {None, running}:
            yield informs(
                name,
                reason="the running version is no longer installed, so any restart changes the node's version",
                evidence=f"it runs {running}, and {installed} is installed",
                remedy="do not restart the node or its host outside Shardlift until the upgrade has finished",
            )
        yield from _check_version_restorable(name, host, rule_input)
    elif installed is None and host.installed.kind not in {"", "compose"}:
        yield warns(
            name,
            reason="Shardlift cannot verify that the node will start with the same version",
            evidence=f"the host agent cannot find the engine version in the package {host.installed.package}",
            remedy="check that the package has not been upgraded since the node started",
        )
    elif installed is not None and installed != running:
        yield blocks(
            name,
            reason="the node would start with a different version, without the checks of an upgrade",
            evidence=f"{'it runs' if member else 'the cluster runs'} {running}, and {installed} is installed",
            remedy=advise_reinstall_or_upgrade(
                rule_input.cluster.name, engine, running, installed, downtime=rule_input.downtime
            ),
        )


def _check_version_restorable(name: str, host: HostReport, rule_input: RuleInput) -> Iterator[Finding]:
    if host.cannot_restore is None or rule_input.downtime:  # `way_back_exists` reports it for a rollback
        return
    cause, remedy = host.cannot_restore
    yield warns(
        name,
        reason="the running version cannot be restored, so the node can be neither reverted nor rejected",
        evidence=cause,
        remedy=advise("{}; or accept that a failed node will need manual repair", remedy),
        tag=FindingTag.NO_OLD_PACKAGE,
    )
