"""Tests that externally authenticated users can still log in after an upgrade, using a real LDAP server."""

import json
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import httpx
import pytest

from tests.support.engine import ldap
from tests.support.engine.secured import (
    ADMIN,
    UPGRADE_ACCOUNT,
    SecuredCluster,
    SecuredNode,
    run_secured_cluster,
    start_node,
    stop_node,
    unpack_engine_with_jdk,
)

AFFECTED = "opensearch:3.4.0"
SECURITY_API = "/_plugins/_security/api"
SIGNING_KEY = "c2lnbmluZy1ob3JzZS1zaWduaW5nLWhvcnNlLXNpZ25pbmctaG9yc2Utc2lnbmluZy1ob3JzZS1zaWduaW5nLWhvcnNl"


def append_settings(node: SecuredNode, file: str, settings: dict[str, object]) -> None:
    with (node.home / "config" / file).open("a") as config:
        config.writelines(f"{key}: {value}\n" for key, value in settings.items())


def allow_snapshots_and_configuration(node: SecuredNode) -> None:
    settings = {
        "path.repo": node.home / "snapshots",
        "plugins.security.unsupported.restapi.allow_securityconfig_modification": "true",
    }
    append_settings(node, "opensearch.yml", settings)


def configure_ldap(cluster: SecuredCluster, address: str) -> None:
    """Add LDAP with roles from `memberOf`, and JWT. The LDAP group may read all indices."""
    connection = {
        "hosts": [address],
        "bind_dn": ldap.BIND_DN,
        "password": ldap.BIND_PASSWORD,
        "userbase": ldap.BASE,
        "usersearch": "(cn={0})",
        "username_attribute": "cn",
        "custom_return_attributes": ["cn", "memberOf"],  # OpenLDAP returns `memberOf` only on request
    }
    roles = {
        **connection,
        "rolesearch_enabled": False,
        "rolename": "cn",
        "rolebase": ldap.BASE,
        "skip_users": [ADMIN[0], UPGRADE_ACCOUNT[0]],
    }
    domains = {
        "authc/directory": {
            "order": 7,
            "http_authenticator": {"type": "basic", "challenge": False},
            "authentication_backend": {"type": "ldap", "config": connection},
        },
        "authc/tokens": {
            "order": 8,
            "http_authenticator": {"type": "jwt", "challenge": False, "config": {"signing_key": SIGNING_KEY}},
            "authentication_backend": {"type": "noop"},
        },
        "authz/groups": {"authorization_backend": {"type": "ldap", "config": roles}},
    }
    patch = [{"op": "add", "path": f"/config/dynamic/{path}", "value": value} for path, value in domains.items()]
    cluster.request("PATCH", f"{SECURITY_API}/securityconfig", patch).raise_for_status()
    cluster.request("PUT", f"{SECURITY_API}/rolesmapping/readall", {"backend_roles": [ldap.GROUP]}).raise_for_status()


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[SecuredCluster]:
    """One OpenSearch 2 node with LDAP, an index and a snapshot."""
    with (
        ldap.run_ldap_server(tmp_path / "ldap") as address,
        run_secured_cluster("opensearch:2.19.4", count=1, before_start=allow_snapshots_and_configuration) as cluster,
    ):
        configure_ldap(cluster, address)
        cluster.request("PUT", "/books/_doc/1?refresh=true", {"title": "Emma"}).raise_for_status()
        repository = {"type": "fs", "settings": {"location": str(cluster.nodes[0].home / "snapshots")}}
        cluster.request("PUT", "/_snapshot/shardlift", repository).raise_for_status()
        cluster.request("PUT", "/_snapshot/shardlift/before?wait_for_completion=true").raise_for_status()
        yield cluster


def search_as_ldap_user(cluster: SecuredCluster) -> int:
    return cluster.request("GET", "/books/_search", login=ldap.USER).status_code


def change_role_options(cluster: SecuredCluster, **options: object) -> None:
    path = "/config/dynamic/authz/groups/authorization_backend/config"
    patch = [{"op": "add", "path": f"{path}/{key}", "value": value} for key, value in options.items()]
    cluster.request("PATCH", f"{SECURITY_API}/securityconfig", patch).raise_for_status()
    cluster.request("DELETE", f"{SECURITY_API}/cache").raise_for_status()


def write_host_command(cluster: SecuredCluster) -> Path:
    # The node is a child of this process. As a zombie, it would seem to keep running after the script has stopped it.
    process = cluster.nodes[0].process
    assert process is not None
    threading.Thread(target=process.wait, daemon=True).start()
    script = cluster.directory / "host-command"
    script.write_text(
        f"#!/bin/sh\nPYTHONPATH={Path(__file__).parents[3]} exec {sys.executable} -m tests.support.engine.secured "
        f'"$SHARDLIFT_ACTION" {cluster.nodes[0].home} {unpack_engine_with_jdk(AFFECTED, cluster.directory)}\n'
    )
    script.chmod(0o755)
    return script


def run_upgrade(shardlift, script: Path) -> tuple[int, str]:
    """Run the upgrade, and return its exit code and combined output."""
    code, out, err = shardlift(
        "upgrade", "books", "--to", AFFECTED, "--downtime", "--host-command", str(script), "--watch"
    )
    return code, out + err


def get_rule_findings(report: dict[str, Any], rule: str) -> list[tuple[str, str]]:
    return [(finding["severity"], finding["evidence"]) for finding in report["findings"] if finding["rule"] == rule]


def test_ldap_users_can_search_after_upgrade(shardlift, monkeypatch, fast_home, cluster: SecuredCluster) -> None:
    assert search_as_ldap_user(cluster) == 200
    url, ca = cluster.nodes[0].url, ("--ca", str(cluster.directory / "certs" / "ca.pem"))
    monkeypatch.setenv("SHARDLIFT_CLUSTER_PASSWORD", ADMIN[1])
    assert shardlift("cluster", "adopt", "books", url, "--user", ADMIN[0], *ca)[0] == 0

    script = write_host_command(cluster)
    code, refusal = run_upgrade(shardlift, script)
    assert (code, search_as_ldap_user(cluster)) == (3, 200), refusal
    assert "security/issues/5832" in refusal

    # The read-only role cannot read the security configuration, so the same issue is only a warning.
    monkeypatch.setenv("SHARDLIFT_CLUSTER_PASSWORD", UPGRADE_ACCOUNT[1])
    code, report, _ = shardlift(
        "check", url, "--user", UPGRADE_ACCOUNT[0], *ca, "--to", AFFECTED, "--downtime", "--json"
    )
    ((severity, evidence),) = get_rule_findings(report, "logins_tested")
    assert (code, severity, "security/issues/5832" in evidence) == (0, "warn", True)

    change_role_options(cluster, rolesearch_enabled=True)
    code, output = run_upgrade(shardlift, script)
    assert (code, search_as_ldap_user(cluster)) == (0, 200), output
    assert cluster.request("GET", "/").json()["version"]["number"] == AFFECTED.partition(":")[2]
    task = shardlift("task", "show", "books", "--json")[1]
    ((_, evidence),) = get_rule_findings(task, "logins_tested")
    assert evidence.endswith(": directory (ldap), tokens (jwt), groups (ldap roles)")

    stored = [file.read_bytes() for file in fast_home.rglob("*") if file.is_file()]
    for secret in (ldap.BIND_PASSWORD, SIGNING_KEY):
        assert secret not in refusal + output + json.dumps(task)
        assert not any(secret.encode() in content for content in stored)

    # The release has both known issues.
    for nested in (False, True):
        change_role_options(cluster, rolesearch_enabled=False, resolve_nested_roles=nested)
        assert search_as_ldap_user(cluster) == 403


def test_disabled_security_plugin_causes_no_warning(shardlift) -> None:
    with run_secured_cluster("opensearch:2.19.4", count=1) as cluster:
        (node,) = cluster.nodes
        stop_node(node)
        append_settings(node, "opensearch.yml", {"plugins.security.disabled": "true"})
        start_node(node)
        url = node.url.replace("https:", "http:")
        wait_until_recovered(url)
        _, report, _ = shardlift("check", url, "--to", AFFECTED, "--downtime", "--json")
    assert (get_rule_findings(report, "logins_tested"), get_rule_findings(report, "known_faults")) == ([], [])
    assert "logins_tested" in report["rules_held"]


def wait_until_recovered(url: str) -> None:
    deadline_s = time.monotonic() + 300
    while time.monotonic() < deadline_s:
        with suppress(httpx.HTTPError):
            if httpx.get(f"{url}/_cluster/health?wait_for_status=yellow&timeout=1s").is_success:
                return
        time.sleep(0.5)
    raise AssertionError("the node did not recover")


def test_check_lists_elasticsearch_realms(shardlift, monkeypatch) -> None:
    realms = {
        "file.local.order": 0,
        "active_directory.office.order": 1,
        "active_directory.office.domain_name": "example.org",
        "active_directory.office.url": "ldap://127.0.0.1:1",
        "pki.retired.order": 2,
        "pki.retired.enabled": "false",
    }

    def add_realms(node: SecuredNode) -> None:
        settings = {f"xpack.security.authc.realms.{key}": value for key, value in realms.items()}
        append_settings(node, "elasticsearch.yml", settings)

    monkeypatch.setenv("SHARDLIFT_CLUSTER_PASSWORD", UPGRADE_ACCOUNT[1])
    with run_secured_cluster("elasticsearch:8.19.21", count=1, before_start=add_realms) as cluster:
        access = (
            cluster.nodes[0].url,
            "--user",
            UPGRADE_ACCOUNT[0],
            "--ca",
            str(cluster.directory / "certs" / "ca.pem"),
        )
        _, report, _ = shardlift("check", *access, "--to", "elasticsearch:9.2.4", "--downtime", "--json")
    ((severity, evidence),) = get_rule_findings(report, "logins_tested")
    assert (severity, evidence.endswith(": office (active_directory)")) == ("warn", True)
