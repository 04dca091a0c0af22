"""A real server that upgrades a simulated cluster while tests attack it."""

import json
import os
import subprocess
import sys
import time
import tomllib
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import httpx

OLD, NEW = "opensearch:2.19.4", "opensearch:3.4.0"
_COMMAND_TIMEOUT_S = 120


@dataclass(frozen=True, slots=True)
class LiveServer:
    """A server process that is upgrading `cluster_id` with the task `task_id`, which must succeed.

    Tests may modify the cluster `idle_id` and the task `waiting_id`, which is waiting for approval on a third cluster.
    """

    process: subprocess.Popen[str]
    home: Path
    url: str
    project_id: str
    token: str
    cluster_id: str
    task_id: str
    idle_id: str
    waiting_id: str

    @property
    def address(self) -> tuple[str, int]:
        parsed = httpx.URL(self.url)
        assert parsed.port is not None
        return parsed.host, parsed.port

    def create_client(self, timeout_s: float = 30) -> httpx.Client:
        """Return an ordinary HTTP client that authenticates with the project's token."""
        return httpx.Client(base_url=self.url, headers={"X-Auth-Token": self.token}, timeout=timeout_s)


@contextmanager
def run_upgrading_server(home: Path, *, descriptors: int, speed: int, **settings: str) -> Iterator[LiveServer]:
    """Yield a server with an upgrade in progress.

    `descriptors`: the limit on open files.
    `speed`: simulated seconds per real second.
    """
    server = (sys.executable, "-m", "shardlift", "serve", "--port", "0")
    with (home / "server.log").open("w") as log:
        process = subprocess.Popen(
            ["sh", "-c", 'ulimit -n "$0" && exec "$@"', str(descriptors), *server],
            env={**os.environ, "SHARDLIFT_HOME": str(home), **settings},
            stdout=log,
            stderr=log,
            text=True,
        )
    try:
        url = _wait_for_server(process, home)
        profile = tomllib.loads((home / "credentials.toml").read_text())["default"]
        with httpx.Client(base_url=f"{url}/api/v1", headers={"X-Auth-Token": profile["token"]}) as client:
            ids = [_create_cluster(client, name, speed) for name in ("books", "idle", "third")]
            task = _post_json(client, "/clusters/books/upgrade", {"image": NEW})
            waiting = _post_json(client, "/clusters/third/upgrade", {"image": NEW, "policy": {"canary": True}})
        yield LiveServer(
            process=process,
            home=home,
            url=url,
            project_id=profile["project_id"],
            token=profile["token"],
            cluster_id=ids[0],
            task_id=task["task_id"],
            idle_id=ids[1],
            waiting_id=waiting["task_id"],
        )
    finally:
        process.kill()
        process.wait(10)


def _create_cluster(client: httpx.Client, name: str, speed: int) -> str:
    """Create a simulated cluster, and return its id."""
    operation = _post_json(
        client, "/clusters", {"name": name, "image": OLD, "driver": "sim", "simulation": {"speed": speed}}
    )
    while operation["status"] == "RUNNING":
        path = f"/operations/{operation['operation_id']}?wait_s=60"
        operation = client.get(path, timeout=_COMMAND_TIMEOUT_S).raise_for_status().json()
    assert operation["status"] == "SUCCESS", operation
    return str(operation["cluster_id"])


def _post_json(client: httpx.Client, path: str, body: dict[str, Any]) -> dict[str, Any]:
    response = client.post(path, json=body, timeout=_COMMAND_TIMEOUT_S)
    assert response.status_code == 202, response.text
    return dict(response.json())


def _wait_for_server(process: subprocess.Popen[str], state_dir: Path) -> str:
    """Wait until the server responds, and return its URL."""
    transport = httpx.HTTPTransport(retries=0)
    with httpx.Client(transport=transport, timeout=5) as client:
        for _ in range(10 * _COMMAND_TIMEOUT_S):
            assert process.poll() is None, (state_dir / "server.log").read_text()
            try:
                url = str(json.loads((state_dir / "serve.json").read_text())["url"])
                client.get(f"{url}/docs")
            except OSError, ValueError, httpx.TransportError:
                time.sleep(0.1)
                continue
            return url
    raise AssertionError("the server did not listen")
