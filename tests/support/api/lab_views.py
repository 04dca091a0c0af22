"""The API and the web UI of a simulated two-node cluster."""

import re
from collections.abc import AsyncIterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import httpx
import pytest
from fastapi import FastAPI

from shardlift.server.app import create_app
from tests.support.api.api_client import ApiClient
from tests.support.api.web_ui_client import Browser, sign_in_with_token
from tests.support.clusters.worlds import SimulationLab, open_lab


@dataclass
class ClusterViews:
    lab: SimulationLab
    app: FastAPI
    browser: Browser
    token: str

    async def call(self, method: str, path: str, **more: Any) -> httpx.Response:
        headers = {"X-Auth-Token": self.token, "accept": "application/json"}
        return await self.browser.request(method, path, headers=headers, **more)

    async def get(self, path: str) -> dict[str, Any]:
        return (await self.call("GET", f"/api/v1/{path}")).raise_for_status().json()

    async def fetch_status(self) -> dict[str, Any]:
        return await self.get(f"clusters/{self.lab.cluster.id}/status")

    async def fetch_css_cluster(self) -> dict[str, Any]:
        path = f"/v1.0/{self.lab.cluster.project_id}/clusters/{self.lab.cluster.id}"
        return (await self.call("GET", path)).raise_for_status().json()

    async def fetch_page_text(self, path: str) -> str:
        """Return the text of a web UI page, without HTML tags."""
        self.app.state.renderings.invalidate()  # the server caches rendered pages briefly
        html = (await self.browser.get(path)).raise_for_status().text
        return " ".join(re.sub(r"<[^>]*>", "", html).split())


@pytest.fixture
async def views(fast_home: Path, request: pytest.FixtureRequest) -> AsyncIterator[ClusterViews]:
    marker = request.node.get_closest_marker("lab")
    async with open_lab(fast_home, **(marker.kwargs if marker else {"nodes": 2, "data_only": 1})) as lab:
        api = ApiClient(lab.service, create_app(lab.service, clock=lab.clock), lab.clock)
        token = (await lab.service.keys.create(lab.cluster.project_id, administrator=True)).token
        yield ClusterViews(lab, api.app, await sign_in_with_token(api, token), token)
