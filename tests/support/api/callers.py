"""Test callers for each permission level, and the permissions that the manual grants them."""

import json
import re
from collections import defaultdict
from dataclasses import dataclass, replace

import httpx

from shardlift.model import Access, Cluster, SshAccess
from shardlift.model.requests import Credentials
from shardlift.server.auth.signing import sign_request
from shardlift.server.web.live import SIGNED_OUT_EVENT
from shardlift.store.encryption import Encryption
from shardlift.store.hooks import encrypt_connection_settings
from shardlift.timing.clock import SystemClock
from tests.support.api.api_project import NEW, ApiProject
from tests.support.api.route_permissions import RouteCall
from tests.support.api.web_ui_client import BASE, Browser, create_sign_in_link, sign_in_with_link
from tests.support.clusters.samples import make_cluster
from tests.support.manual_tables import read_table_rows

LEVELS = ["anybody", "guest", "viewer", "project", "administrator", "owner"]
DOCUMENTED_LEVELS = {
    right: row[0] for row in read_table_rows("docs/security.md", "|".join(LEVELS)) for right in row[2].split("; ")
}


@dataclass
class ApiCaller:
    """A user with a browser session and, optionally, a token and an access key."""

    browser: Browser
    token: str = ""
    key: Credentials | None = None
    csrf: str = ""

    async def send(self, call: RouteCall, names: dict[str, str]) -> httpx.Response:
        path = call.path.replace(":path}", "}").format_map(defaultdict(lambda: "none", names))
        if call.interface == "page":
            form = {"csrf": self.csrf, **call.body} if call.method == "POST" else None
            return await self.browser.request(call.method, path, data=form, params={"image": NEW})
        body = b"" if call.method == "GET" else json.dumps(call.body).encode()
        headers = {"X-Auth-Token": self.token} if self.token else {}
        if call.interface == "css" and self.key:
            headers = sign_request(
                call.method, BASE + path, ak=self.key.ak, sk=self.key.sk, now=SystemClock().now(), body=body
            )
        return await self.browser.request(call.method, path, headers={**headers, "accept": "*/*"}, content=body)


async def make_caller(world: ApiProject, level: str) -> ApiCaller:
    api, keys = world.api, world.service.keys
    if level == "anybody":
        return ApiCaller(Browser(api))
    key = await keys.create(
        world.credentials.project_id, administrator=level == "administrator", viewer=level == "viewer"
    )
    if level == "stranger":
        key = await world.service.create_project("stranger")
    token = api.app.state.owner_token if level == "owner" else key.token
    browser = await sign_in_with_link(api, await create_sign_in_link(api, token, shared=level == "guest"))
    caller = ApiCaller(browser, "" if level == "guest" else token, None if level in {"guest", "owner"} else key)
    return replace(caller, csrf=await browser.fetch_csrf_token())


def is_access_denied(response: httpx.Response) -> bool:
    if response.headers.get("content-type") == "application/json":
        return response.json().get("error_code") in {"CSS.0010", "APIGW.0301"}
    forbidden = response.status_code == 403 and re.search(
        "have read-only access|[Oo]nly (an admin|the owner)", response.text
    )
    return (
        bool(forbidden) or response.content == SIGNED_OUT_EVENT or "/sign-in?" in response.headers.get("location", "")
    )


async def add_ssh_cluster(world: ApiProject) -> Cluster:
    cluster = replace(make_cluster(world.credentials.project_id, world.target, "far"), driver="ssh")
    nodes = tuple(replace(node, rest_url=f"http://{node.address}:9200") for node in cluster.nodes)
    cluster = replace(cluster, nodes=nodes)  # as after an adoption: Shardlift does not allocate these addresses
    access = Access((), ssh=SshAccess(None, None, {node.name: "opensearch" for node in cluster.nodes}))
    sealed = encrypt_connection_settings(Encryption(world.service.settings.master_key_path), cluster, access)
    await world.service.store.add_cluster(cluster := replace(cluster, access=sealed))
    return cluster
