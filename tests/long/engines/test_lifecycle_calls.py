"""Tests of the requests for ILM that Shardlift sends or prints. Only Elasticsearch 6.8 is available with a real ILM."""

import asyncio
import base64
import json
from collections.abc import Awaitable, Callable, Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from shardlift.engine.clients import connect_to_cluster
from shardlift.engine.rest import RestEngine
from shardlift.engine.roles import build_role
from shardlift.errors import EngineError
from shardlift.model import EngineKind
from shardlift.model.access import Access
from shardlift.model.cluster_objects import ClusterObjects, PolicyStep
from shardlift.model.lifecycle import PolicyStatus
from shardlift.planning.reindex.policies import find_policy_obstacle, warn_about_repeated_phases
from tests.support.api.running_server import poll_until
from tests.support.cli_process import run_cli_command
from tests.support.engine import full_distribution, secured
from tests.support.engine.managed_cluster import extract_remedy_request

pytestmark = pytest.mark.timeout(900)

PHASES = {
    "warm": {"min_age": "7d", "actions": {"readonly": {}}},
    "cold": {"min_age": "30d", "actions": {"set_priority": {"priority": 3}}},
    "delete": {"min_age": "90d", "actions": {"delete": {}}},
}
START = PolicyStep("new", "complete", "complete")


def call_engine(
    cluster: secured.SecuredCluster,
    call: Callable[[RestEngine], Awaitable[Any]],
    login: tuple[str, str] = secured.ADMIN,
) -> Any:
    async def connect_and_call() -> Any:
        authorization = f"Basic {base64.b64encode(':'.join(login).encode()).decode()}"
        engine, _ = await connect_to_cluster(Access((cluster.nodes[0].url,), authorization, unverified=True))
        async with engine:
            return await call(engine)

    return asyncio.run(connect_and_call())


@pytest.fixture(scope="module")
def cluster() -> Iterator[secured.SecuredCluster]:
    unpack = full_distribution.copy_full_distribution
    with secured.run_secured_cluster(full_distribution.ELASTICSEARCH_6, count=1, unpack=unpack) as cluster:
        cluster.request("PUT", "/_ilm/policy/tiers", {"policy": {"phases": PHASES}}).raise_for_status()
        yield cluster


def explain(cluster: secured.SecuredCluster, index: str) -> dict:
    return cluster.request("GET", f"/{index}/_ilm/explain").json()["indices"][index]


def test_moved_index_skips_earlier_actions_and_cannot_be_moved_twice(cluster: secured.SecuredCluster) -> None:
    def move(engine: RestEngine) -> Awaitable[None]:
        return engine.indices.move_to_policy_step("logs", START, "cold", "complete")

    cluster.request("PUT", "/logs", {"settings": {"lifecycle.name": "tiers"}}).raise_for_status()
    poll_until(lambda: explain(cluster, "logs"), lambda found: found.get("step") == START.name)
    call_engine(cluster, move)
    assert (explain(cluster, "logs")["phase"], explain(cluster, "logs")["step"]) == ("cold", "complete")
    assert cluster.request("GET", "/logs/_settings/index.blocks.*,index.priority").json() == {}
    with pytest.raises(EngineError, match="not on current step"):
        call_engine(cluster, move)


def fetch_status(engine: RestEngine) -> Awaitable[PolicyStatus]:
    return engine.fetch_policy_status(EngineKind.ELASTICSEARCH)


def create_account(cluster: secured.SecuredCluster, name: str, role: object) -> tuple[str, str]:
    password = "Another-horse-5"
    cluster.request("PUT", f"/_security/role/{name}", role).raise_for_status()
    cluster.request("PUT", f"/_security/user/{name}", {"password": password, "roles": [name]}).raise_for_status()
    return name, password


@pytest.fixture(scope="module")
def narrow_account(cluster: secured.SecuredCluster) -> tuple[str, str]:
    """An account that may explain `seen`, but not `unseen`. One that may explain no index gets an error."""
    for name in ("seen", "unseen"):
        cluster.request("PUT", f"/{name}", {"settings": {"lifecycle.name": "tiers"}}).raise_for_status()
    role = {"cluster": ["monitor"], "indices": [{"names": ["seen"], "privileges": ["view_index_metadata"]}]}
    return create_account(cluster, "narrow", role)


def test_status_names_the_indices_that_the_account_may_not_explain(
    cluster: secured.SecuredCluster, narrow_account: tuple[str, str]
) -> None:
    assert {"seen", "unseen"}.intersection(call_engine(cluster, fetch_status, narrow_account).hidden) == {"unseen"}


def test_step_that_the_account_may_not_read_is_an_error(
    cluster: secured.SecuredCluster, narrow_account: tuple[str, str]
) -> None:
    with pytest.raises(EngineError) as caught:
        call_engine(cluster, lambda engine: engine.restores.fetch_policy_steps(["seen", "unseen"]), narrow_account)
    assert caught.value.status == 403


def test_read_only_role_explains_open_and_closed_indices(cluster: secured.SecuredCluster) -> None:
    login = create_account(cluster, "reader", build_role(EngineKind.ELASTICSEARCH))
    for name in ("open", "closed"):
        cluster.request("PUT", f"/{name}", {"settings": {"lifecycle.name": "tiers"}}).raise_for_status()
    cluster.request("POST", "/closed/_close").raise_for_status()
    status = call_engine(cluster, fetch_status, login)
    assert (status.errors, status.hidden) == ((), ())


def test_advice_starts_ilm_and_removes_a_policy(cluster: secured.SecuredCluster) -> None:
    def read_objects() -> ClusterObjects:
        return call_engine(cluster, lambda engine: engine.objects.read_metadata())

    cluster.request("PUT", "/audit", {"settings": {"lifecycle.name": "tiers"}}).raise_for_status()
    cluster.request("POST", "/_ilm/stop").raise_for_status()
    (warning,) = warn_about_repeated_phases(["audit"], poll_until(read_objects, lambda found: found.is_ilm_stopped))
    cluster.request(*extract_remedy_request(warning.remedy)).raise_for_status()
    objects = poll_until(read_objects, lambda found: not found.is_ilm_stopped)

    shrinking = replace(objects.indices["audit"], policy_step=PolicyStep("warm", "shrink", "shrink"))
    obstacle = find_policy_obstacle("audit", replace(objects, indices={"audit": shrinking}), 0, rolls_over=False)
    cluster.request(*extract_remedy_request(obstacle.remedy)).raise_for_status()
    assert not explain(cluster, "audit")["managed"]


def test_account_that_may_explain_nothing_gets_unknown(cluster: secured.SecuredCluster, narrow_account) -> None:
    role = {"cluster": ["monitor"], "indices": [{"names": ["*"], "privileges": ["monitor"]}]}
    status = call_engine(cluster, fetch_status, create_account(cluster, "monitor", role))
    assert (status.errors, status.unknown.is_denied) == (None, True)


def test_requests_of_status_and_check_let_ilm_work_again(cluster: secured.SecuredCluster, fast_home: Path) -> None:
    """ILM is stopped, one index has failed to roll over, and the policy of another does not exist."""
    rollover = {"hot": {"actions": {"rollover": {"max_age": "9d"}}}}
    for path, body in {
        "/_cluster/settings": {"transient": {"indices.lifecycle.poll_interval": "1s"}},
        "/_ilm/policy/roll": {"policy": {"phases": rollover}},
        "/app-000001": {"settings": {"lifecycle.name": "roll", "lifecycle.rollover_alias": "app"}},
        "/dangling": {"settings": {"lifecycle.name": "nosuch"}},
    }.items():
        cluster.request("PUT", path, body).raise_for_status()
    poll_until(lambda: explain(cluster, "app-000001"), lambda found: found.get("step") == "ERROR")
    cluster.request("POST", "/_ilm/stop").raise_for_status()
    (password := fast_home / "password").write_text(secured.UPGRADE_ACCOUNT[1])
    login = ("--user", secured.UPGRADE_ACCOUNT[0], "--password-file", str(password), "--ca", str(cluster.ca.file))
    run_cli_command(fast_home, "cluster", "adopt", "books", cluster.nodes[0].url, *login)

    def list_status_requests() -> list[str]:
        steps = json.loads(run_cli_command(fast_home, "status", "books", "--json"))["summary"]["steps"]
        return [line for step in steps for line in step["commands"]]

    requests = list_status_requests()
    assert requests == ["POST _ilm/start", "POST app-000001/_ilm/retry", "POST dangling/_ilm/remove"]
    by_url = ("check", cluster.nodes[0].url, *login, "--to", "7.17.29", "--downtime", "--json")
    findings = json.loads(run_cli_command(fast_home, *by_url, code=3))["findings"]  # the single node has no replicas
    assert [
        line for found in findings if found["rule"] == "no_failed_policies" for line in found["commands"]
    ] == requests

    cluster.request("PUT", "/app-000001/_alias/app", {"is_write_index": True}).raise_for_status()
    for line in requests:
        cluster.request(*extract_remedy_request(line)).raise_for_status()
    assert explain(cluster, "app-000001")["step"] == "check-rollover-ready"
    assert list_status_requests() == []
