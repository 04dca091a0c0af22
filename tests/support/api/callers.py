"""Test callers for each permission level, and the permissions that the manual grants them."""

from __future__ import annotations

import json
import re
from collections import defaultdict
from dataclasses import dataclass, replace

import httpx

from shardlift.model import Access, Cluster, SshLogin
from shardlift.model.requests import Credentials
from shardlift.server.auth.signing import sign
from shardlift.server.web.live import SIGNED_OUT
from shardlift.store.encryption import Encryption
from shardlift.store.hooks import seal_access
from shardlift.system.clock import SystemClock
from tests.support.api.api_world import NEW, World
from tests.support.api.page_client import BASE, Browser, entered, page_link
from tests.support.api.rights import Call
from tests.support.clusters.samples import make_cluster
from tests.support.manual_tables import rows

LEVELS = ["anybody", "guest", "viewer", "project", "administrator", "owner"]
STATED = {right: row[0] for row in rows("docs/security.md", "|".join(LEVELS)) for right in row[2].split("; ")}


@dataclass
class Caller:
    """A user with a browser session and, optionally, a token and an access key."""

    browser: Browser
    token: str = ""
    key: Credentials | None = None
    csrf: str = ""

    async def send(self, call: Call, names: dict[str, str]) -> httpx.Response:
        path = call.path.replace(":path}", "}").format_map(defaultdict(lambda: "none", names))
        if call.door == "page":
            form = {"csrf": self.csrf, **call.body} if call.method == "POST" else None
            return await self.browser.request(call.method, path, data=form, params={"image": NEW})
        body = b"" if call.method == "GET" else json.dumps(call.body).encode()
        headers = {"X-Auth-Token": self.token} if self.token else {}
        if call.door == "css" and self.key:
            headers = sign(call.method, BASE + path, ak=self.key.ak, sk=self.key.sk, now=SystemClock().now(), body=body)
        return await self.browser.request(call.method, path, headers={**headers, "accept": "*/*"}, content=body)


async def caller_of(world: World, level: str) -> Caller:
    api, keys = world.api, world.service.keys
    if level == "anybody":
        return Caller(Browser(api))
    key = await keys.create(world.mine.project_id, administrator=level == "administrator", viewer=level == "viewer")
    if level == "stranger":
        key = await world.service.create_project("stranger")
    token = api.app.state.owner_token if level == "owner" else key.token
    browser = await entered(api, await page_link(api, token, shared=level == "guest"))
    own = Caller(browser, "" if level == "guest" else token, None if level in {"guest", "owner"} else key)
    return replace(own, csrf=await browser.csrf())


def is_refusal(answer: httpx.Response) -> bool:
    if answer.headers.get("content-type") == "application/json":
        return answer.json().get("error_code") in {"CSS.0010", "APIGW.0301"}
    forbidden = answer.status_code == 403 and re.search(
        "have read-only access|[Oo]nly (an admin|the owner)", answer.text
    )
    return bool(forbidden) or answer.content == SIGNED_OUT or "/sign-in?" in answer.headers.get("location", "")


async def add_cluster_over_ssh(world: World) -> Cluster:
    cluster = replace(make_cluster(world.mine.project_id, world.target, "far"), driver="ssh")
    nodes = tuple(replace(node, rest_url=f"http://{node.address}:9200") for node in cluster.nodes)
    cluster = replace(cluster, nodes=nodes)  # as after an adoption: Shardlift does not allocate these addresses
    access = Access((), ssh=SshLogin(None, None, {node.name: "opensearch" for node in cluster.nodes}))
    sealed = seal_access(Encryption(world.service.settings.master_key_path), cluster, access)
    await world.service.store.add_cluster(cluster := replace(cluster, access=sealed))
    return cluster
