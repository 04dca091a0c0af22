"""Tests that a rebuild gives no role or API key more access, with the engines' real security."""

import asyncio
import json
import shutil
from dataclasses import replace
from pathlib import Path
from typing import Any

import httpx
import pytest

from shardlift.engine import index_roles
from shardlift.model import EngineKind, IndexBody
from shardlift.planning.reindex.exposure import find_exposure
from shardlift.planning.reindex.role_patterns import match_pattern
from tests.support.cli_process import ShardliftProcess, run_cli_command
from tests.support.engine.cluster import create_engine_state_dir, log_progress, run_real_cluster
from tests.support.engine.secured import ADMIN, SecuredCluster, SecuredNode, run_secured_cluster
from tests.support.fake_hosts.certificates import make_client_ssl_context

pytestmark = pytest.mark.timeout(1800)

SECURITY = "/_plugins/_security/api"
USER = ("analyst", "Borrowing-horse-6")
OLD_INDICES = ("hr-2021", "salaries", "books")
NAMES = ("hr-2021", "rebuilt-2-hr-2021", "books", "rebuilt-2-books", "a.b_c")
COMMON_PATTERNS = ("re*", "*-hr-*", "b??ks", r"/[^h].*\d{4}/", r"/(rebuilt-[0-9]+-)?books|a\.\w+/")


async def create_old_indices(destination: Path) -> None:
    async with (
        run_real_cluster("opensearch:1.3.20", count=1) as old,
        httpx.AsyncClient(base_url=old.nodes[0].url, timeout=60) as client,
    ):
        for index in OLD_INDICES:
            (await client.put(f"/{index}", json={"settings": {"number_of_replicas": 0}})).raise_for_status()
            (await client.put(f"/{index}/_doc/1", json={"name": "Ada", "pay": 7})).raise_for_status()
        await old.stop_node(old.nodes[0])
        shutil.copytree(old.get_config_path(old.nodes[0]).parents[1] / "data", destination)


def put_plugin_role(cluster: SecuredCluster, name: str, *patterns: str, **filters: object) -> None:
    role = {"index_permissions": [{"index_patterns": patterns, "allowed_actions": ["read"], **filters}]}
    cluster.request("PUT", f"{SECURITY}/roles/{name}", role).raise_for_status()


def put_plugin_user(cluster: SecuredCluster, login: tuple[str, str], *roles: str) -> None:
    user = {"password": login[1], "opendistro_security_roles": roles}
    cluster.request("PUT", f"{SECURITY}/internalusers/{login[0]}", user).raise_for_status()


def read_document(cluster: SecuredCluster, index: str) -> dict[str, Any] | None:
    response = cluster.request("GET", f"/{index}/_search", login=USER)
    return None if response.status_code == httpx.codes.FORBIDDEN else response.json()["hits"]["hits"][0]["_source"]


def rebuild_indices(cluster: SecuredCluster, home: Path) -> dict[str, str]:
    """Run `reindex`, and return the reason for each index that it has refused."""
    (password := home / "password").write_text(ADMIN[1])
    login = ("--user", ADMIN[0], "--password-file", str(password), "--ca", str(cluster.ca.file))
    run_cli_command(home, "cluster", "adopt", "shop", cluster.nodes[0].url, *login)
    (output := home / "output").unlink(missing_ok=True)
    args = ("reindex", "shop", "--for", "opensearch:3.4.0", "--no-snapshot", "--yes", "--json")
    ShardliftProcess(home, *args, output=output, errors=home / "errors").wait(300)
    findings = json.loads(output.read_text())["findings"]
    log_progress(json.dumps(findings, indent=1))
    return {finding["subject"]: finding["reason"].partition(": ")[2] for finding in findings}


def test_opensearch_rebuild_keeps_exclusions_and_filters(tmp_path: Path) -> None:
    asyncio.run(create_old_indices(tmp_path / "data"))

    def add_old_indices(node: SecuredNode) -> None:
        shutil.copytree(tmp_path / "data", node.home / "data", dirs_exist_ok=True)

    with (
        run_secured_cluster("opensearch:2.19.4", count=1, before_start=add_old_indices) as cluster,
        create_engine_state_dir() as home,
    ):
        put_plugin_role(cluster, "analyst", "/(?!hr-)[a-z].*/")
        put_plugin_role(cluster, "no_pay", "salaries", fls=["~pay"])
        put_plugin_user(cluster, USER, "analyst", "no_pay")
        visible = [read_document(cluster, index) for index in OLD_INDICES]
        assert visible == [None, {"name": "Ada"}, {"name": "Ada", "pay": 7}]

        assert rebuild_indices(cluster, home) == {
            "hr-2021": "a role would gain access through its new name",
            "salaries": "a role's filter may not apply to its copy",
        }
        assert set(cluster.request("GET", "/rebuilt-*").json()) == {"rebuilt-2-books"}

        # This is what the user would have seen while the copy had no alias.
        cluster.request("PUT", "/rebuilt-2-salaries/_doc/1?refresh=true", {"pay": 7}).raise_for_status()
        assert read_document(cluster, "rebuilt-2-salaries") == {"pay": 7}
        put_plugin_role(cluster, "no_pay", "salaries", "rebuilt-2-salaries", fls=["~pay"])
        assert read_document(cluster, "rebuilt-2-salaries") == {}
        cluster.request("DELETE", "/rebuilt-2-salaries").raise_for_status()

        put_plugin_role(cluster, "analyst", r"/(?!(rebuilt-\d+-)?hr-)[a-z].*/")
        assert rebuild_indices(cluster, home) == {}
        assert [read_document(cluster, f"rebuilt-2-{index}") for index in OLD_INDICES] == visible
        assert [read_document(cluster, index) for index in OLD_INDICES] == visible


@pytest.mark.parametrize("reference", ["opensearch:2.19.4", "opensearch:3.4.0"])
def test_patterns_match_as_on_opensearch(reference: str) -> None:
    with run_secured_cluster(reference, count=1) as cluster:
        for name in NAMES:
            cluster.request("PUT", f"/{name}/_doc/1?refresh=true", {}).raise_for_status()
        put_plugin_role(cluster, "analyst", "nothing")
        put_plugin_user(cluster, USER, "analyst")
        for pattern in (*COMMON_PATTERNS, "/(?!hr-)[a-z].*/", "/^.*(?<!-2021)$/"):
            put_plugin_role(cluster, "analyst", pattern)
            readable = [read_document(cluster, name) is not None for name in NAMES]
            assert [match_pattern(pattern, name, EngineKind.OPENSEARCH) for name in NAMES] == readable, pattern


def test_patterns_and_api_keys_are_evaluated_as_on_elasticsearch() -> None:
    with run_secured_cluster("elasticsearch:8.19.21", count=1) as cluster:

        def put_role(*patterns: str) -> None:
            role = {"cluster": ["manage_own_api_key"], "indices": [{"names": patterns, "privileges": ["read"]}]}
            cluster.request("PUT", "/_security/role/analyst", role).raise_for_status()

        def find_reason() -> str | None:
            bodies = (
                cluster.request("GET", str(httpx.URL(call.path, params=call.params))).json()
                for call in (index_roles.ROLES, index_roles.API_KEYS)
            )
            roles = index_roles.parse_index_roles(next(bodies))
            roles = replace(roles, api_keys=index_roles.parse_api_keys(next(bodies)))
            obstacle = find_exposure(IndexBody(NAMES[0]), NAMES[1], roles)
            return obstacle and obstacle.reason

        user = {"password": USER[1], "roles": ["analyst"]}
        cluster.request("PUT", f"/_security/user/{USER[0]}", user).raise_for_status()
        assert find_reason() is None
        question = {"index": [{"names": NAMES, "privileges": ["read"]}]}
        for pattern in (*COMMON_PATTERNS, r"h\r-*", "/@&~(.*books)/", "/^books|#/", "/~(hr-.*)/"):
            put_role(pattern)
            allowed = cluster.request("POST", "/_security/user/_has_privileges", question, login=USER).json()["index"]
            readable = [allowed[name]["read"] for name in NAMES]
            assert [match_pattern(pattern, name, EngineKind.ELASTICSEARCH) for name in NAMES] == readable, pattern
        assert find_reason() == "a role would gain access through its new name"

        # A key keeps the roles that its owner had.
        key = cluster.request("POST", "/_security/api_key", {"name": "app"}, login=USER).json()
        put_role("/~((rebuilt-[0-9]+-)?hr-.*)/")
        cluster.request("PUT", f"/{NAMES[1]}").raise_for_status()
        url, tls = f"{cluster.nodes[0].url}/{NAMES[1]}/_search", make_client_ssl_context(cluster.ca.file)
        headers = {"Authorization": f"ApiKey {key['encoded']}"}
        assert httpx.get(url, headers=headers, verify=tls, timeout=60).status_code == httpx.codes.OK
        assert find_reason() == "an API key would gain access through its new name"

        cluster.request("PUT", f"/_security/api_key/{key['id']}", {}, login=USER).raise_for_status()
        assert httpx.get(url, headers=headers, verify=tls, timeout=60).status_code == httpx.codes.FORBIDDEN
        assert find_reason() is None
