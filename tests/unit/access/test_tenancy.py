"""Tests for project isolation.

A resource in another project must produce the same response and database queries as a nonexistent resource.
"""

import re
import uuid
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from pathlib import Path

import httpx
import pytest
from sqlalchemy import event, update

from shardlift.model.requests import Credentials
from shardlift.server.app import create_app
from shardlift.store.tables import task
from tests.support.api.api_client import BASE, ApiClient, ManualClock, get_clusters_path, open_api
from tests.support.clusters.worlds import open_lab

pytestmark = pytest.mark.databases


@dataclass
class Tenants:
    """Two projects for isolation tests: `me` is empty, and `them` has a cluster with a task."""

    api: ApiClient
    me: Credentials
    them: Credentials
    cluster_id: str
    cluster_name: str
    task_id: str
    statements: list[str]

    async def trace_request(self, who: Credentials, method: str, path: str) -> tuple[httpx.Response, list[str]]:
        """Send a request and return the response and the SQL statements, excluding those for authentication."""
        for _ in range(2):  # the first request records the use of the key
            await self.api.call(who, "GET", get_clusters_path(who))
            await self.api.service.keys.flush()
        self.statements.clear()
        response = await self.api.call(who, method, path, body=b"" if method == "GET" else b"{}")
        # Ignore audit log maintenance: the first record of each kind starts a chain, and some records trigger pruning.
        other = ("INSERT INTO audit_chain", "SELECT audit_chain", "DELETE FROM audit", "UPDATE audit_chain")
        return response, [statement for statement in self.statements if not statement.startswith(other)]


@asynccontextmanager
async def open_tenants(home: Path) -> AsyncIterator[Tenants]:
    async with open_lab(home) as lab:
        clock = ManualClock()
        clock.at = datetime.now(UTC)
        api = ApiClient(lab.service, create_app(lab.service, clock=clock), clock)
        lab.service.keys._clock = clock  # a running clock would cause last-used updates for keys
        me = await lab.service.create_project("me")
        them = await lab.service.keys.create(lab.cluster.project_id)
        task = await lab.submit_upgrade()
        seen: list[str] = []
        engine = lab.service.store.database._engine.sync_engine
        event.listen(engine, "before_cursor_execute", lambda *args: seen.append(args[2]))
        yield Tenants(api, me, them, lab.cluster.id, lab.cluster.name, task.id, seen)


def normalize_response(response: httpx.Response, *hidden: str) -> tuple[int, dict[str, str], str]:
    """Return the status, headers and body, with the request ID and date removed and the given IDs masked."""
    headers = {name: value for name, value in response.headers.items() if name not in ("x-request-id", "date")}
    text = response.text
    for identifier in hidden:
        text = text.replace(identifier, "ID")
    return response.status_code, headers, text


async def list_resource_endpoints(tenants: Tenants) -> list[tuple[str, str]]:
    """Return the method and path of each documented endpoint that takes a cluster or a task."""
    paths = (await tenants.api.send("GET", f"{BASE}/openapi.json", {})).json()["paths"]
    named = [path for path in paths if re.search(r"\{(cluster_id|cluster|task_id)\}", path)]
    return [(method.upper(), path) for path in named for method in paths[path]]


def fill_path_template(template: str, project_id: str, cluster: str, task_id: str) -> str:
    known = {"project_id": project_id, "cluster_id": cluster, "cluster": cluster, "task_id": task_id}
    known |= {"action_id": task_id, "inst_type": "all", "upgrade_type": "same"}
    return re.sub(r"\{(\w+)\}", lambda match: known.get(match[1], "any"), template)


@pytest.mark.slow
@pytest.mark.long_cases("postgresql")
async def test_id_from_other_project_is_treated_as_unknown(fast_home: Path) -> None:
    async with open_tenants(fast_home) as tenants:
        templates = await list_resource_endpoints(tenants)
        assert len(templates) > 12
        unknown_cluster, unknown_task = str(uuid.uuid4()), str(uuid.uuid4())
        for method, template in templates:
            responses, queries = [], []
            query = "?upgrade_type=same&cluster=any" if method == "GET" else ""
            for cluster, task_id in ((unknown_cluster, unknown_task), (tenants.cluster_id, tenants.task_id)):
                path = fill_path_template(template, tenants.me.project_id, cluster, task_id)
                response, statements = await tenants.trace_request(tenants.me, method, path + query)
                responses.append(normalize_response(response, cluster, task_id))
                queries.append(statements)
            assert responses[0] == responses[1], template
            assert queries[0] == queries[1], template
            assert responses[0][0] in (403, 404), (template, responses[0])
            assert tenants.cluster_name not in responses[1][2]


async def test_cluster_name_from_other_project_is_treated_as_unknown(fast_home: Path) -> None:
    async with open_tenants(fast_home) as tenants:
        for base in (get_clusters_path(tenants.me), "/api/v1/clusters"):
            known = await tenants.api.call(tenants.me, "GET", f"{base}/{tenants.cluster_name}")
            unknown = await tenants.api.call(tenants.me, "GET", f"{base}/nosuchname")
            assert normalize_response(known, tenants.cluster_name) == normalize_response(unknown, "nosuchname")
            assert known.status_code == 404


async def test_other_projects_task_under_own_cluster_is_treated_as_unknown(fast_home: Path) -> None:
    async with open_tenants(fast_home) as tenants:
        base = f"{get_clusters_path(tenants.them)}/{tenants.cluster_id}/upgrade"
        other = await tenants.api.service.create_project("third")
        responses, queries = [], []
        for task_id in (str(uuid.uuid4()), tenants.task_id):
            async with tenants.api.service.store.database.write() as connection:
                await connection.execute(update(task).values(project_id=other.project_id))
            response, statements = await tenants.trace_request(tenants.them, "PUT", f"{base}/{task_id}/retry")
            responses.append(normalize_response(response, task_id))
            queries.append(statements)
        assert responses[0] == responses[1]
        assert responses[0][0] == 400
        assert queries[0] == queries[1]


async def test_list_endpoints_exclude_other_projects(fast_home: Path) -> None:
    async with open_tenants(fast_home) as tenants:
        await tenants.api.service.agencies.create(tenants.them.project_id, "their-agency", ("upgrade",))
        for path in (
            get_clusters_path(tenants.me),
            "/api/v1/clusters",
            "/api/v1/keys",
            "/api/v1/agencies",
            "/api/v1/audit",
        ):
            text = (await tenants.api.call(tenants.me, "GET", path)).text
            for foreign_value in (
                tenants.cluster_id,
                tenants.cluster_name,
                tenants.task_id,
                tenants.them.ak,
                "their-agency",
            ):
                assert foreign_value not in text, path


async def test_unknown_key_and_wrong_secret_run_same_queries(fast_home: Path) -> None:
    async with open_api(fast_home) as api:
        key = await api.service.create_project("one")
        seen: list[str] = []
        engine = api.service.store.database._engine.sync_engine
        event.listen(engine, "before_cursor_execute", lambda *args: seen.append(args[2]))
        await api.call(key, "GET", get_clusters_path(key))  # a valid key may be served from the cache
        await api.service.keys.flush()
        responses, queries = [], []
        for credentials in (replace(key, ak="UNKNOWN"), replace(key, sk="wrong")):
            await api.call(key, "GET", get_clusters_path(key))
            await api.service.keys.flush()
            seen.clear()
            responses.append(normalize_response(await api.call(credentials, "GET", get_clusters_path(key))))
            queries.append(list(seen))
        assert responses[0] == responses[1]
        assert responses[0][0] == 401
        assert len(queries[0]) > 1
        assert queries[0] == queries[1]


@pytest.mark.slow
async def test_name_lookup_and_suggestions_exclude_other_projects(tmp_path: Path) -> None:
    async with open_tenants(tmp_path) as tenants:
        for kind, ref in (
            *(
                ("tasks", reference)
                for reference in (tenants.cluster_name, tenants.task_id[:8], tenants.cluster_name.upper())
            ),
            ("clusters", tenants.cluster_name.upper()),
        ):
            foreign, _ = await tenants.trace_request(tenants.me, "GET", f"/api/v1/{kind}/{ref}")
            unknown, _ = await tenants.trace_request(tenants.me, "GET", f"/api/v1/{kind}/{uuid.uuid4()}")
            assert normalize_response(foreign) == normalize_response(unknown)
            owner_response, _ = await tenants.trace_request(tenants.them, "GET", f"/api/v1/{kind}/{ref}")
            assert owner_response.status_code == 200 or tenants.cluster_name in owner_response.json()["remedy"]
