"""Tests that a node is not stopped if it cannot start again.

A restart is blocked only if the failure is certain.
"""

from __future__ import annotations

from dataclasses import replace
from datetime import timedelta
from pathlib import Path

import pytest

from shardlift.execution.preparation import host_reports
from shardlift.hosts.moving.transport_certificates import transport_certificates
from shardlift.hosts.protocol import HostUnreachableError
from shardlift.model import Finding, Policy, Readiness, Severity, Strategy, TaskKind
from shardlift.model.host_report import PasswordSource
from shardlift.model.requests import Intent
from shardlift.planning.rules.lists import check_plan
from tests.support.clusters.observations import CLUSTER, HOST, NAMES, NEW, rule_input
from tests.support.fake_hosts.fake_agent import remote

BLOCK, WARN = Severity.BLOCK, Severity.WARN
IN_UNIT = PasswordSource("unit", "/etc/secret", certain=True)
GONE, OF_MANAGER = replace(IN_UNIT, missing=True), replace(IN_UNIT, named_by="manager")
EXPIRED = {"certificates": (("/etc/opensearch/node.pem", 1e9),)}
OF_TRANSPORT = {**EXPIRED, "transport_certificates": ("/etc/opensearch/node.pem",)}
RESTART = Intent(TaskKind.REBOOTING, Strategy.IN_PLACE, frozenset(NAMES))


def findings(change: dict[str, object], kind: TaskKind = TaskKind.REBOOTING, **more: object) -> list[Finding]:
    hosts = {NAMES[0]: replace(HOST, **{"keystore": "password", "password": IN_UNIT, **change})}  # type: ignore[arg-type]
    asked = rule_input(hosts=hosts, kind=kind, **{"chosen": frozenset(NAMES), **more})  # type: ignore[arg-type]
    return [finding for finding in check_plan(asked) if finding.rule in {"node_can_start", "hosts_ready"}]


@pytest.mark.parametrize("kind", [TaskKind.REBOOTING, TaskKind.REPLACING])
@pytest.mark.parametrize(
    ("change", "severity", "evidence"),
    [
        ({}, None, ""),
        ({"source_problem": "NO_PUBKEY 1234", "offered": ()}, None, ""),
        ({"password": GONE}, BLOCK, "/etc/secret"),
        ({"password": GONE, "keystore": "plain"}, BLOCK, "/etc/secret"),
        ({"password": replace(GONE, certain=False)}, WARN, "/etc/secret"),
        ({"password": GONE, "scripted": True}, WARN, "/etc/secret"),
        ({"password": PasswordSource(certain=True)}, BLOCK, "OPENSEARCH_KEYSTORE_PASSPHRASE_FILE is not set"),
        ({"password": PasswordSource(certain=True), "keystore": "plain"}, None, ""),
        ({"password": OF_MANAGER}, None, ""),
        ({"password": replace(IN_UNIT, volatile=True)}, None, ""),
        (OF_TRANSPORT, BLOCK, "node.pem"),
        ({**OF_TRANSPORT, "scripted": True}, WARN, "node.pem"),
        (EXPIRED, WARN, "node.pem"),
        ({"masked": True}, BLOCK, "masked"),
        ({"untried": ("/etc/opensearch/jvm.options",)}, WARN, "jvm.options"),
        ({"interferes": ("puppet.service",)}, WARN, "puppet.service"),
        ({"unasked": "no route to host"}, WARN, "no route to host"),
    ],
)
def test_a_node_that_starts_again_on_its_host(
    kind: TaskKind, change: dict[str, object], severity: Severity | None, evidence: str
) -> None:
    found = findings(change, kind)
    assert [finding.severity for finding in found] == ([severity] if severity else [])
    assert all(evidence in finding.evidence for finding in found)


@pytest.mark.parametrize(
    ("change", "severities"),
    [
        ({}, []),
        ({"password": OF_MANAGER}, [BLOCK]),
        ({"password": replace(OF_MANAGER, missing=True), "keystore": "plain"}, []),
        ({"password": replace(IN_UNIT, volatile=True)}, [WARN]),
    ],
)
def test_a_reboot_must_keep_the_password(change: dict[str, object], severities: list[Severity]) -> None:
    assert [finding.severity for finding in findings(change, reboots=True)] == severities


def test_an_upgrade_needs_the_password_too() -> None:
    (finding,) = findings({"password": GONE, "untried": ("rehearsed.yml",)}, TaskKind.UPGRADING, chosen=None)
    assert (finding.rule, finding.severity) == ("node_can_start", BLOCK)


def test_a_node_that_does_not_stop_does_not_count() -> None:
    assert findings({"password": GONE}, chosen=frozenset(NAMES[1:])) == []


def test_a_certificate_that_the_engine_lists_only_warns_before_a_restart() -> None:
    ready = Readiness(expiry={"http.p12": rule_input().seen.at - timedelta(days=1)})
    found = check_plan(rule_input(kind=TaskKind.REBOOTING, chosen=frozenset(NAMES), readiness=ready))
    assert [finding.severity for finding in found if finding.rule == "certificates_valid"] == [WARN]


X_PACK = "xpack.security.transport.ssl:\n  enabled: true\n  certificate: certs/node.crt\n"
PLUGIN = "plugins.security.ssl.transport.pemcert_filepath: '/certs/node.pem'\n"


@pytest.mark.parametrize(
    ("text", "files"),
    [
        (X_PACK, ("/etc/search/certs/node.crt",)),
        (f"{X_PACK}  verification_mode: none\n", ()),
        (PLUGIN, ("/certs/node.pem",)),
        (f"{PLUGIN}plugins.security.disabled: true\n", ()),
        (f"# {PLUGIN}plugins.security.ssl.http.pemcert_filepath: http.pem\n", ()),
        (f"{PLUGIN}[", ()),
    ],
)
def test_the_certificates_that_other_nodes_verify(text: str, files: tuple[str, ...]) -> None:
    assert transport_certificates(text.encode(), "/etc/search") == files


async def test_a_restart_asks_each_host_and_no_package_source(tmp_path: Path) -> None:
    agent, hosts = remote(tmp_path, startable=[HOST], read=[PLUGIN.encode()])
    cluster = replace(CLUSTER, nodes=tuple(replace(node, image_id="opensearch:2.19.4") for node in CLUSTER.nodes))
    reports = await host_reports(hosts, cluster, NEW, replace(RESTART, policy=Policy(script="/patch.sh")))
    assert {name: (one.scripted, one.transport_certificates) for name, one in reports.items()} == dict.fromkeys(
        NAMES, (True, ("/certs/node.pem",))
    )
    assert {verb for verb, *_ in agent.asked} == {"startable", "read"}


async def test_a_dead_host_breaks_no_check(tmp_path: Path) -> None:
    agent, hosts = remote(tmp_path, startable=[HostUnreachableError("no route to host")])
    replacement = Intent(TaskKind.REPLACING, Strategy.IN_PLACE, frozenset(NAMES[:1]), unsaved=True)
    assert await host_reports(hosts, CLUSTER, NEW, replace(replacement, hosts={NAMES[0]: "spare"})) == {}
    assert await host_reports(hosts, CLUSTER, NEW, replace(RESTART, policy=Policy(by_hand=True))) == {}
    assert agent.asked == []
    assert (await host_reports(hosts, CLUSTER, NEW, replacement))[NAMES[0]].unasked == "no route to host"
