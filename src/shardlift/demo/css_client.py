"""A minimal CSS API client that signs requests with an access key and secret key, like third-party tools."""

import asyncio
import json
import ssl
import time
from collections.abc import Callable, Mapping
from datetime import UTC, datetime
from typing import Any, Self

import httpx

from shardlift.errors import ShardliftError
from shardlift.messages.formatting import format_duration
from shardlift.model.requests import Credentials
from shardlift.server.auth.signing import sign_request

_TIMEOUT_S = 120.0
_POLL_S = 0.5  # the API reports progress only through polling


class CssError(ShardliftError):
    """The CSS API returned an error. The message includes its status and text."""

    code = "css"


class CssClient:
    """A client for the upgrade API of one project. Every method raises CssError if a request fails."""

    def __init__(
        self,
        credentials: Credentials,
        *,
        url: str | None = None,
        transport: httpx.AsyncBaseTransport | None = None,
        verify: ssl.SSLContext | bool = True,
    ) -> None:
        """Create a client.

        `url`: overrides the URL in the credentials.
        `transport`: for tests without a network.
        `verify`: the trusted CAs for HTTPS; defaults to the system CAs.
        """
        self._credentials = credentials
        self._base = f"{(url or credentials.url).rstrip('/')}/v1.0/{credentials.project_id}/clusters/"
        self._http = httpx.AsyncClient(timeout=_TIMEOUT_S, trust_env=False, transport=transport, verify=verify)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._http.aclose()

    async def start_upgrade(self, cluster_id: str, image_id: str) -> str:
        """Start upgrading all nodes, and return the CSS upgrade type: `same`, `cross` or `cross-engine`."""
        for upgrade_type in ("same", "cross", "cross-engine"):
            offered = await self._send_request("GET", f"{cluster_id}/target/{upgrade_type}/images")
            if any(image["id"] == image_id for image in offered["imageInfoList"]):
                body = {
                    "target_image_id": image_id,
                    "upgrade_type": upgrade_type,
                    "indices_backup_check": False,
                    "cluster_load_check": False,
                    "agency": "css_upgrade_agency",
                }
                await self._send_request("POST", f"{cluster_id}/inst-type/all/image/upgrade", body)
                return upgrade_type
        raise CssError(f"no upgrade type offers image {image_id} for cluster {cluster_id}")

    async def follow_upgrade(self, cluster_id: str, echo: Callable[[str], None], *, timeout_s: float) -> str:
        """Report progress and per-node durations until the latest upgrade ends, then return its status."""
        since_s = time.monotonic()
        end_s = since_s + timeout_s
        reported = set[str]()
        while time.monotonic() < end_s:
            task = (await self._send_request("GET", f"{cluster_id}/upgrade/detail"))["detailList"][0]
            total = task["totalNodes"].split(",")
            done = list(filter(None, task["completedNodes"].split(",")))
            for number, node in enumerate(done, 1):
                if node not in reported:
                    reported.add(node)
                    echo(
                        f"{node} finished after {format_duration(time.monotonic() - since_s)}: "
                        f"{number} of {len(total)} nodes"
                    )
                    since_s = time.monotonic()
            for step in task["currentNodeDetail"]:
                line = f"{task['currentNodeName']}: {step['name']} ..."
                if step["status"] == "RUNNING" and line not in reported:
                    reported.add(line)
                    echo(line)
            if task["status"] != "RUNNING":
                return str(task["status"])
            await asyncio.sleep(_POLL_S)
        raise CssError(f"the upgrade is still RUNNING after {timeout_s:.0f} s")

    async def _send_request(self, method: str, path: str, body: Mapping[str, object] | None = None) -> dict[str, Any]:
        url = self._base + path
        content = b"" if body is None else json.dumps(body).encode()
        who = self._credentials
        headers = {"Content-Type": "application/json"}
        signed = sign_request(method, url, ak=who.ak, sk=who.sk, now=datetime.now(UTC), headers=headers, body=content)
        try:
            response = await self._http.request(method, url, content=content, headers=signed)
            document = response.json() if response.content else {}
        except httpx.TransportError as error:
            raise CssError(f"{method} {path}: no response: {type(error).__name__} {error}".rstrip()) from error
        except ValueError:
            raise CssError(f"{method} {path}: the response is not JSON") from None
        if not response.is_success:
            raise CssError(f"{method} {path}: {response.status_code} {document.get('externalMessage', document)}")
        return dict(document)
