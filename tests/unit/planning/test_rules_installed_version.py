"""Tests for checks on hosts whose installed version differs from the running version."""

from __future__ import annotations

from dataclasses import replace

import pytest

from shardlift.model import Finding, Installed, PlannedHop, Severity, TaskKind, Version
from shardlift.planning.paths.later_hops import foreseen
from shardlift.planning.plan.dry_run import plan_and_forecast
from shardlift.planning.rules.lists import check_plan
from shardlift.planning.way_back import WayBack, first_way_back
from tests.support.clusters.observations import CLUSTER, HOST, NAMES, NEW, OLD, rule_input

REPLACED = replace(HOST, installed=Installed("deb", "opensearch", str(NEW.version), "installed"))


def check_restart(installed: Installed, kind: TaskKind = TaskKind.REBOOTING, **more: object) -> list[Finding]:
    hosts = {NAMES[0]: replace(HOST, installed=installed)}
    asked = rule_input(hosts=hosts, kind=kind, chosen=frozenset(NAMES), image=OLD, **more)
    return [finding for finding in check_plan(asked) if finding.rule == "node_can_start"]


@pytest.mark.parametrize("kind", [TaskKind.REBOOTING, TaskKind.REPLACING, TaskKind.AZ_MIGRATION])
def test_a_task_that_would_start_a_newer_version_is_blocked_and_offers_the_upgrade(kind: TaskKind) -> None:
    (finding,) = check_restart(REPLACED.installed, kind)
    assert finding.severity is Severity.BLOCK
    assert all(str(image.version) in finding.evidence for image in (OLD, NEW))
    assert finding.commands == (f"shardlift upgrade {CLUSTER.name} --to {NEW.reference}",)


def test_an_older_installed_version_offers_no_upgrade() -> None:
    (finding,) = check_restart(Installed("rpm", "opensearch", "2.19.1", "installed"))
    assert (finding.severity, finding.commands) == (Severity.BLOCK, ())


@pytest.mark.parametrize(
    ("engine_version", "severities"),
    [(str(OLD.version), []), (str(NEW.version), [Severity.BLOCK]), ("", [Severity.WARN])],
    ids=["same", "other", "old agent"],
)
def test_a_package_with_its_own_version_numbers(engine_version: str, severities: list[Severity]) -> None:
    found = check_restart(Installed("deb", "wazuh-indexer", "4.14.0-1", "installed", engine_version))
    assert [finding.severity for finding in found] == severities


@pytest.mark.parametrize(
    ("change", "way_back"),
    [
        ({}, WayBack.REJECT),
        ({"offered": (str(NEW.version),)}, WayBack.NO_OLD_PACKAGE),
        ({"cannot_restore": ("the plugin has been replaced", "reinstall it")}, WayBack.NO_OLD_PACKAGE),
    ],
)
def test_a_rejection_is_promised_only_if_the_running_version_can_be_restored(
    change: dict[str, object], way_back: WayBack
) -> None:
    hosts = {name: replace(REPLACED, home=f"/opt/{name}", **change) for name in NAMES}  # type: ignore[arg-type]
    asked = rule_input(hosts=hosts, canary=True)
    plan, forecast, findings = plan_and_forecast(asked)
    assert first_way_back(asked, findings, forecast) is way_back
    assert plan.canary.lacks_old_version == (way_back is WayBack.NO_OLD_PACKAGE)


def test_a_later_hop_starts_with_the_version_that_the_one_before_has_installed() -> None:
    hop = PlannedHop(NEW.engine, NEW.version, replace(NEW, version=Version(3, 8, 0), id="later"))
    later = foreseen(rule_input(hosts={NAMES[0]: HOST}), (hop,), NEW)
    assert "node_can_start" not in {finding.rule for finding in check_plan(later)}
