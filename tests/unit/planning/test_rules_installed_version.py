"""Tests for checks on hosts whose installed version differs from the running version."""

from dataclasses import replace

import pytest

from shardlift.model import Finding, InstalledPackage, PlannedHop, Severity, TaskKind, Version
from shardlift.planning.paths.later_hops import predict_rule_input
from shardlift.planning.plan.dry_run import plan_and_forecast
from shardlift.planning.recovery_method import RecoveryMethod, choose_recovery_method
from shardlift.planning.rules.registry import check_plan
from tests.support.clusters.observations import CLUSTER, HOST, NAMES, NEW, OLD, make_rule_input

REPLACED = replace(HOST, installed=InstalledPackage("deb", "opensearch", str(NEW.version), "installed"))


def check_restart(installed: InstalledPackage, kind: TaskKind = TaskKind.REBOOTING, **more: object) -> list[Finding]:
    hosts = {NAMES[0]: replace(HOST, installed=installed)}
    inputs = make_rule_input(hosts=hosts, kind=kind, selected_nodes=frozenset(NAMES), image=OLD, **more)
    return [finding for finding in check_plan(inputs) if finding.rule == "node_can_start"]


@pytest.mark.parametrize("kind", [TaskKind.REBOOTING, TaskKind.REPLACING, TaskKind.AZ_MIGRATION])
def test_newer_installed_version_blocks_and_suggests_upgrade(kind: TaskKind) -> None:
    (finding,) = check_restart(REPLACED.installed, kind)
    assert finding.severity is Severity.BLOCK
    assert all(str(image.version) in finding.evidence for image in (OLD, NEW))
    assert finding.commands == (f"shardlift upgrade {CLUSTER.name} --to {NEW.reference}",)


def test_older_installed_version_blocks_without_suggesting_upgrade() -> None:
    (finding,) = check_restart(InstalledPackage("rpm", "opensearch", "2.19.1", "installed"))
    assert (finding.severity, finding.commands) == (Severity.BLOCK, ())


@pytest.mark.parametrize(
    ("engine_version", "severities"),
    [(str(OLD.version), []), (str(NEW.version), [Severity.BLOCK]), ("", [Severity.WARN])],
    ids=["same", "other", "unknown"],
)
def test_third_party_package_is_compared_by_engine_version(engine_version: str, severities: list[Severity]) -> None:
    findings = check_restart(InstalledPackage("deb", "wazuh-indexer", "4.14.0-1", "installed", engine_version))
    assert [finding.severity for finding in findings] == severities


@pytest.mark.parametrize(
    ("change", "recovery"),
    [
        ({}, RecoveryMethod.REJECT),
        ({"offered": (str(NEW.version),)}, RecoveryMethod.NO_OLD_PACKAGE),
        ({"cannot_restore": ("the plugin has been replaced", "reinstall it")}, RecoveryMethod.NO_OLD_PACKAGE),
    ],
)
def test_canary_rejection_is_offered_only_if_running_version_can_be_reinstalled(
    change: dict[str, object], recovery: RecoveryMethod
) -> None:
    hosts = {name: replace(REPLACED, home=f"/opt/{name}", **change) for name in NAMES}  # type: ignore[arg-type]
    inputs = make_rule_input(hosts=hosts, canary=True)
    plan, forecast, findings = plan_and_forecast(inputs)
    assert choose_recovery_method(inputs, findings, forecast) is recovery
    assert plan.canary.lacks_old_version == (recovery is RecoveryMethod.NO_OLD_PACKAGE)


def test_later_hop_assumes_version_installed_by_previous_hop() -> None:
    hop = PlannedHop(NEW.engine, NEW.version, replace(NEW, version=Version(3, 8, 0), id="later"))
    later = predict_rule_input(make_rule_input(hosts={NAMES[0]: HOST}), (hop,), NEW)
    assert "node_can_start" not in {finding.rule for finding in check_plan(later)}
