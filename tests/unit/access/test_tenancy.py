"""Tests for project isolation.

A resource in another project must produce the same response and database queries as a nonexistent resource.
"""

from __future__ import annotations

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
from tests.support.api.api_client import BASE, ApiClient, HandClock, clusters, open_api
from tests.support.clusters.worlds import open_lab

pytestmark = pytest.mark.databases


@dataclass
class Town:
    """Two projects for isolation tests: `me` is empty, and `them` has a cluster with a task."""

    api: ApiClient
    me: Credentials
    them: Credentials
    cluster_id: str
    cluster_name: str
    task_id: str
    statements: list[str]

    async def ask(self, who: Credentials, method: str, path: str) -> tuple[httpx.Response, list[str]]:
        """Send a request and return the response and the SQL statements, excluding those for authentication."""
        for _ in range(2):  # the first request records the use of the key
            await self.api.call(who, "GET", clusters(who))
            await self.api.service.keys.flush()
        self.statements.clear()
        answer = await self.api.call(who, method, path, body=b"" if method == "GET" else b"{}")
        # Ignore audit log maintenance: the first record of each kind starts a chain, and some records trigger pruning.
        other = ("INSERT INTO audit_chain", "SELECT audit_chain", "DELETE FROM audit", "UPDATE audit_chain")
        return answer, [one for one in self.statements if not one.startswith(other)]


@asynccontextmanager
async def open_town(home: Path) -> AsyncIterator[Town]:
    async with open_lab(home) as lab:
        clock = HandClock()
        clock.at = datetime.now(UTC)
        api = ApiClient(lab.service, create_app(lab.service, clock=clock), clock)
        lab.service.keys._clock = clock  # a running clock would cause last-used updates for keys
        me = await lab.service.create_project("me")
        them = await lab.service.keys.create(lab.cluster.project_id)
        task = await lab.submit()
        seen: list[str] = []
        engine = lab.service.store.database._engine.sync_engine
        event.listen(engine, "before_cursor_execute", lambda *args: seen.append(args[2]))
        yield Town(api, me, them, lab.cluster.id, lab.cluster.name, task.id, seen)


def plain(answer: httpx.Response, *hidden: str) -> tuple[int, dict[str, str], str]:
    """Return the status, headers and body, with the request ID and date removed and the given IDs masked."""
    headers = {name: value for name, value in answer.headers.items() if name not in ("x-request-id", "date")}
    text = answer.text
    for one in hidden:
        text = text.replace(one, "ID")
    return answer.status_code, headers, text


async def calls(town: Town) -> list[tuple[str, str]]:
    """Return the method and path of each documented endpoint that takes a cluster or a task."""
    paths = (await town.api.send("GET", f"{BASE}/openapi.json", {})).json()["paths"]
    named = [path for path in paths if re.search(r"\{(cluster_id|cluster|task_id)\}", path)]
    return [(method.upper(), path) for path in named for method in paths[path]]


def filled(template: str, project_id: str, cluster: str, task_id: str) -> str:
    known = {"project_id": project_id, "cluster_id": cluster, "cluster": cluster, "task_id": task_id}
    known |= {"action_id": task_id, "inst_type": "all", "upgrade_type": "same"}
    return re.sub(r"\{(\w+)\}", lambda match: known.get(match[1], "any"), template)


async def test_every_call_answers_a_foreign_id_like_an_unknown_one(fast_home: Path) -> None:
    async with open_town(fast_home) as town:
        templates = await calls(town)
        assert len(templates) > 12
        query = "?upgrade_type=same&cluster=any"
        nowhere, never = str(uuid.uuid4()), str(uuid.uuid4())
        for method, template in templates:
            answers, work = [], []
            for cluster, task in ((nowhere, never), (town.cluster_id, town.task_id)):
                path = filled(template, town.me.project_id, cluster, task)
                answer, statements = await town.ask(town.me, method, path + query)
                answers.append(plain(answer, cluster, task))
                work.append(statements)
            assert answers[0] == answers[1], template
            assert work[0] == work[1], template
            assert answers[0][0] in (403, 404), (template, answers[0])
            assert town.cluster_name not in answers[1][2]


async def test_a_foreign_name_is_like_an_unknown_one(fast_home: Path) -> None:
    async with open_town(fast_home) as town:
        for base in (clusters(town.me), "/api/v1/clusters"):
            known = await town.api.call(town.me, "GET", f"{base}/{town.cluster_name}")
            unknown = await town.api.call(town.me, "GET", f"{base}/nosuchname")
            assert plain(known, town.cluster_name) == plain(unknown, "nosuchname")
            assert known.status_code == 404


async def test_a_foreign_task_under_an_own_cluster_is_like_an_unknown_one(fast_home: Path) -> None:
    async with open_town(fast_home) as town:
        base = f"{clusters(town.them)}/{town.cluster_id}/upgrade"
        other = await town.api.service.create_project("third")
        answers, work = [], []
        for task_id in (str(uuid.uuid4()), town.task_id):
            async with town.api.service.store.database.write() as connection:
                await connection.execute(update(task).values(project_id=other.project_id))
            answer, statements = await town.ask(town.them, "PUT", f"{base}/{task_id}/retry")
            answers.append(plain(answer, task_id))
            work.append(statements)
        assert answers[0] == answers[1]
        assert answers[0][0] == 400
        assert work[0] == work[1]


async def test_lists_have_nothing_of_other_projects(fast_home: Path) -> None:
    async with open_town(fast_home) as town:
        await town.api.service.agencies.create(town.them.project_id, "their-agency", ("upgrade",))
        for path in (clusters(town.me), "/api/v1/clusters", "/api/v1/keys", "/api/v1/agencies", "/api/v1/audit"):
            text = (await town.api.call(town.me, "GET", path)).text
            for theirs in (town.cluster_id, town.cluster_name, town.task_id, town.them.ak, "their-agency"):
                assert theirs not in text, path


async def test_an_unknown_key_takes_the_same_queries_as_a_wrong_secret(fast_home: Path) -> None:
    async with open_api(fast_home) as api:
        made = await api.service.create_project("one")
        seen: list[str] = []
        engine = api.service.store.database._engine.sync_engine
        event.listen(engine, "before_cursor_execute", lambda *args: seen.append(args[2]))
        await api.call(made, "GET", clusters(made))  # a valid key may be served from the cache
        await api.service.keys.flush()
        answers, work = [], []
        for who in (replace(made, ak="UNKNOWN"), replace(made, sk="wrong")):
            await api.call(made, "GET", clusters(made))
            await api.service.keys.flush()
            seen.clear()
            answers.append(plain(await api.call(who, "GET", clusters(made))))
            work.append(list(seen))
        assert answers[0] == answers[1]
        assert answers[0][0] == 401
        assert len(work[0]) > 1
        assert work[0] == work[1]


async def test_a_name_neither_finds_nor_suggests_what_another_project_has(tmp_path: Path) -> None:
    async with open_town(tmp_path) as town:
        for kind, ref in (
            *(("tasks", one) for one in (town.cluster_name, town.task_id[:8], town.cluster_name.upper())),
            ("clusters", town.cluster_name.upper()),
        ):
            foreign, _ = await town.ask(town.me, "GET", f"/api/v1/{kind}/{ref}")
            unknown, _ = await town.ask(town.me, "GET", f"/api/v1/{kind}/{uuid.uuid4()}")
            assert plain(foreign) == plain(unknown)
            own, _ = await town.ask(town.them, "GET", f"/api/v1/{kind}/{ref}")
            assert own.status_code == 200 or own.json()["remedy"] == f"did you mean {town.cluster_name}?"
