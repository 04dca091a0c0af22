"""Tests that a node is not stopped if it cannot start again.

A restart is blocked only if the failure is certain.
"""

from dataclasses import replace
from datetime import timedelta
from pathlib import Path

import pytest

from shardlift.execution.preparation import fetch_host_reports
from shardlift.hosts.configuration.certificates import list_transport_certificates, list_used_certificates
from shardlift.hosts.protocol import HostUnreachableError
from shardlift.model import Finding, Policy, Readiness, Severity, Strategy, TaskKind
from shardlift.model.home_files import HomeChanges
from shardlift.model.host_report import PasswordSource
from shardlift.model.requests import Intent
from shardlift.planning.rules.registry import check_plan
from tests.support.clusters.observations import CLUSTER, HOST, NAMES, NEW, make_rule_input
from tests.support.fake_hosts.fake_agent import make_remote_hosts

BLOCK, WARN = Severity.BLOCK, Severity.WARN
UNIT_PASSWORD = PasswordSource("unit", "/etc/secret", has_vendor_command=True)
MISSING_PASSWORD, MANAGER_PASSWORD = (
    replace(UNIT_PASSWORD, missing=True),
    replace(UNIT_PASSWORD, configured_by="manager"),
)
EXPIRED = {"certificates": (("/etc/opensearch/node.pem", 1e9),)}
EXPIRED_TRANSPORT = {**EXPIRED, "transport_certificates": ("/etc/opensearch/node.pem",)}
RESTART = Intent(TaskKind.REBOOTING, Strategy.IN_PLACE, frozenset(NAMES))


def get_startup_findings(
    change: dict[str, object], kind: TaskKind = TaskKind.REBOOTING, **more: object
) -> list[Finding]:
    hosts = {NAMES[0]: replace(HOST, **{"keystore": "password", "password": UNIT_PASSWORD, **change})}  # type: ignore[arg-type]
    inputs = make_rule_input(hosts=hosts, kind=kind, **{"selected_nodes": frozenset(NAMES), **more})  # type: ignore[arg-type]
    return [finding for finding in check_plan(inputs) if finding.rule in {"node_can_start", "hosts_ready"}]


@pytest.mark.parametrize("kind", [TaskKind.REBOOTING, TaskKind.REPLACING])
@pytest.mark.parametrize(
    ("change", "severity", "evidence"),
    [
        ({}, None, ""),
        ({"source_problem": "NO_PUBKEY 1234", "offered": ()}, None, ""),
        ({"password": MISSING_PASSWORD}, BLOCK, "/etc/secret"),
        ({"password": MISSING_PASSWORD, "keystore": "plain"}, BLOCK, "/etc/secret"),
        ({"password": replace(MISSING_PASSWORD, has_vendor_command=False)}, WARN, "/etc/secret"),
        ({"password": MISSING_PASSWORD, "has_operator_script": True}, WARN, "/etc/secret"),
        ({"password": PasswordSource(has_vendor_command=True)}, BLOCK, "OPENSEARCH_KEYSTORE_PASSPHRASE_FILE"),
        ({"password": PasswordSource(has_vendor_command=True), "keystore": "plain"}, None, ""),
        ({"password": MANAGER_PASSWORD}, None, ""),
        ({"password": replace(UNIT_PASSWORD, volatile=True)}, None, ""),
        (EXPIRED_TRANSPORT, BLOCK, "node.pem"),
        ({**EXPIRED_TRANSPORT, "has_operator_script": True}, WARN, "node.pem"),
        (EXPIRED, WARN, "node.pem"),
        ({"masked": True}, BLOCK, "masked"),
        ({"files_changed_since_start": ("/etc/opensearch/jvm.options",)}, WARN, "jvm.options"),
        ({"interferes": ("puppet.service",)}, WARN, "puppet.service"),
        ({"unreachable_reason": "no route to host"}, WARN, "no route to host"),
    ],
)
def test_startup_problem_blocks_only_if_failure_is_certain(
    kind: TaskKind, change: dict[str, object], severity: Severity | None, evidence: str
) -> None:
    findings = get_startup_findings(change, kind)
    assert [finding.severity for finding in findings] == ([severity] if severity else [])
    assert all(evidence in finding.evidence for finding in findings)


@pytest.mark.parametrize(
    ("change", "severities"),
    [
        ({}, []),
        ({"password": MANAGER_PASSWORD}, [BLOCK]),
        ({"password": replace(MANAGER_PASSWORD, missing=True), "keystore": "plain"}, []),
        ({"password": replace(UNIT_PASSWORD, volatile=True)}, [WARN]),
    ],
)
def test_keystore_password_must_survive_reboot(change: dict[str, object], severities: list[Severity]) -> None:
    assert [finding.severity for finding in get_startup_findings(change, reboots=True)] == severities


def test_missing_keystore_password_blocks_upgrade() -> None:
    (finding,) = get_startup_findings(
        {"password": MISSING_PASSWORD, "files_changed_since_start": ("rehearsed.yml",)},
        TaskKind.UPGRADING,
        selected_nodes=None,
    )
    assert (finding.rule, finding.severity) == ("node_can_start", BLOCK)


def test_expired_certificate_is_reported_with_its_date(wording) -> None:
    expired_at = make_rule_input().observation.at - timedelta(days=3)
    (finding,) = get_startup_findings({"certificates": (("node.pem", expired_at.timestamp()),)})
    assert finding.evidence == wording


def test_unselected_nodes_are_not_checked() -> None:
    assert get_startup_findings({"password": MISSING_PASSWORD}, selected_nodes=frozenset(NAMES[1:])) == []


def test_expired_certificate_reported_by_engine_is_only_a_warning_for_restart() -> None:
    readiness = Readiness(certificate_expiry={"http.p12": make_rule_input().observation.at - timedelta(days=1)})
    findings = check_plan(
        make_rule_input(kind=TaskKind.REBOOTING, selected_nodes=frozenset(NAMES), readiness=readiness)
    )
    assert [finding.severity for finding in findings if finding.rule == "certificates_valid"] == [WARN]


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
def test_verified_transport_certificates_are_read_from_config(text: str, files: tuple[str, ...]) -> None:
    assert list_transport_certificates(text.encode(), "/etc/search") == files


async def test_restart_check_queries_hosts_but_not_package_repositories(tmp_path: Path) -> None:
    agent, hosts = make_remote_hosts(tmp_path, inspect_startup=[HOST], read_config_file=[PLUGIN.encode()])
    cluster = replace(CLUSTER, nodes=tuple(replace(node, image_id="opensearch:2.19.4") for node in CLUSTER.nodes))
    reports = await fetch_host_reports(hosts, cluster, NEW, replace(RESTART, policy=Policy(script="/patch.sh")))
    assert {
        name: (report.has_operator_script, report.transport_certificates) for name, report in reports.items()
    } == dict.fromkeys(NAMES, (True, ("/certs/node.pem",)))
    assert {verb for verb, *_ in agent.calls} == {"inspect_startup", "read_config_file"}


async def test_unreachable_host_does_not_fail_check(tmp_path: Path) -> None:
    agent, hosts = make_remote_hosts(tmp_path, inspect_startup=[HostUnreachableError("no route to host")])
    replacement = Intent(TaskKind.REPLACING, Strategy.IN_PLACE, frozenset(NAMES[:1]), discards_data=True)
    assert await fetch_host_reports(hosts, CLUSTER, NEW, replace(replacement, hosts={NAMES[0]: "spare"})) == {}
    assert await fetch_host_reports(hosts, CLUSTER, NEW, replace(RESTART, policy=Policy(by_hand=True))) == {}
    assert agent.calls == []
    assert (await fetch_host_reports(hosts, CLUSTER, NEW, replacement))[
        NAMES[0]
    ].unreachable_reason == "no route to host"


HTTP = "xpack.security.http.ssl:\n  keystore.path: certs/node.pem\n"


@pytest.mark.parametrize(
    ("text", "is_used"),
    [
        (HTTP, True),
        (f"{HTTP}  enabled: false\n", False),
        (f"{HTTP}xpack.security.enabled: false\n", False),
        (f"{HTTP}  enabled: false\nxpack.security.transport.ssl.certificate: ./certs/node.pem\n", True),
        ("# a: certs/node.pem\na: certs/new.pem  # certs/node.pem\n", False),
        ("a: new/certs/node.pem\n", False),
        ("a: ['ca.pem', \"/etc/search/certs/node.pem\"]\n", True),
        ("a:\n  - ca.pem\n  - certs/node.pem\n", True),
        ("a: ${CONFIG}/certs/node.pem\n", True),
        ("a: ${FILE:certs/node.pem}\n", True),
        ("plugins.security.ssl.transport.pemcert_filepath: certs/node.pem\nplugins.security.disabled: true\n", False),
        ("[", True),
    ],
)
def test_certificate_counts_only_if_setting_in_effect_names_it(text: str, is_used: bool) -> None:
    assert bool(list_used_certificates(["/etc/search/certs/node.pem"], text.encode(), "/etc/search")) is is_used


async def test_upgrade_check_ignores_expired_certificates_that_lie_around(tmp_path: Path) -> None:
    used, *others = (("/certs/node.pem", 1e9), (f"{HOST.config}/node.pem", 1e9), (f"{HOST.config}/node-2024.pem", 1e9))
    _, hosts = make_remote_hosts(
        tmp_path,
        inspect_host=[replace(HOST, certificates=(used, *others))],
        find_home_changes=[HomeChanges()],
        read_config_file=[f"{PLUGIN}# until last year: node-2024.pem\n".encode()],
    )
    reports = await hosts.inspect_hosts([replace(node, image_id="opensearch:2.19.4") for node in CLUSTER.nodes])
    assert {report.certificates for report in reports.values()} == {(used,)}
