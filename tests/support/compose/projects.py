"""A Compose project under test, with helpers for Docker commands, Shardlift commands and HTTP requests."""

import json
import os
import re
import sqlite3
import ssl
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import httpx

from shardlift.model import Finding
from tests.support.cli_process import ShardliftProcess, run_cli_command
from tests.support.compose.docker_engine import DockerEngine
from tests.support.engine.secured import ADMIN
from tests.support.real_hosts.operators import Task
from tests.support.real_hosts.upgrades import RestartingServer, fetch_task_from_server

NAME = "shop"
OWNER = 4321  # the user `ops`
_TIMEOUT_S = 1200
_START_POLL_S = 1  # each poll runs `docker`, which takes CPU time from the starting engine


@dataclass
class SampleProject:
    """A Compose project under test.

    `home`: Shardlift's state directory.
    `nodes`: the services that run a node.

    Only `request` and `open_client` have a network route to the containers. Shardlift has none.
    """

    docker: DockerEngine
    directory: Path
    home: Path
    nodes: tuple[str, ...] = ("search",)
    scheme: str = "http"

    def write(self, files: Mapping[str, str | bytes]) -> None:
        for name, content in files.items():
            path = self.directory / name
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_bytes(content if isinstance(content, bytes) else content.encode())
            os.chown(path, OWNER, OWNER)

    def read(self, name: str = "compose.yaml") -> str:
        return (self.directory / name).read_bytes().decode()

    def replace(self, old: str, new: str, name: str = "compose.yaml") -> None:
        assert old in self.read(name)
        self.write({name: self.read(name).replace(old, new)})

    def record_files(self) -> dict[str, tuple[object, ...]]:
        """Return the content, owner and mode of each file, except the nodes' data."""
        paths = (path for path in self.directory.rglob("*") if path.is_file())
        return {
            name: (path.read_bytes(), path.stat().st_uid, path.stat().st_gid, path.stat().st_mode)
            for path in paths
            if "data/nodes/" not in (name := str(path.relative_to(self.directory)))
        }

    def run_compose(self, *arguments: str, check: bool = True) -> str:
        return self.docker.run("compose", *arguments, cwd=self.directory, check=check)

    def start_services(self) -> None:
        self.run_compose("up", "-d")
        self.wait_for(
            lambda: self.is_serving() or self.inspect(self.nodes[0])["RestartCount"], interval_s=_START_POLL_S
        )
        assert self.is_serving(), self.run_compose("logs", "--tail=40")

    def inspect(self, service: str) -> dict[str, Any]:
        return dict(json.loads(self.docker.run("inspect", f"{NAME}-{service}-1"))[0])

    def get_tag(self, service: str) -> str:
        return str(self.inspect(service)["Config"]["Image"]).rpartition(":")[2]

    def list_start_times(self) -> list[str]:
        """Return the ID and start time of each running container. Equal results prove that nothing was restarted."""
        ids = self.run_compose("ps", "--quiet").split()
        return sorted(self.docker.run("inspect", "--format", "{{.Id}} {{.State.StartedAt}}", *ids).splitlines())

    def start_command(self, *words: str, output: Path) -> ShardliftProcess:
        return ShardliftProcess(self.home, *words, output=output)

    def try_run(self, *arguments: str) -> tuple[int, str]:
        with tempfile.TemporaryDirectory() as directory:
            output = Path(directory) / "output"
            process = self.start_command(*arguments, output=output)
            try:
                return process.wait(_TIMEOUT_S), output.read_text()
            finally:
                process.kill()
                print("$ shardlift", *arguments, "\n" + output.read_text())

    def run(self, *words: str, code: int = 0) -> str:
        """Run a Shardlift command, assert its exit code, and return its output joined into one line."""
        exit_code, output = self.try_run(*words)
        assert exit_code == code, f"{output}\n{self.run_compose('logs', '--tail=40', check=False)}"
        return " ".join(output.split())

    def adopt(self, *options: str, code: int = 0) -> str:
        return self.run("cluster", "adopt", NAME, "--compose", str(self.directory), *options, code=code)

    def run_json(self, *words: str, code: int = 0) -> dict[str, Any]:
        """Run a command with `--json`. In the result, `<project>` replaces the project's temporary directory."""
        output = run_cli_command(self.home, *words, "--json", code=code)
        return dict(json.loads(output.replace(str(self.directory), "<project>")))

    def list_findings(self, *check: str, rule: str = "compose_project_ready", code: int = 0) -> list[Finding]:
        """Run the command `check`, and return the findings of one rule."""
        findings = self.run_json(*check, code=code)["findings"]
        return [Finding.from_dict(finding) for finding in findings if finding["rule"] == rule]

    def fetch_failure_cause(self) -> str:
        """Return the latest task's failure message, without the recovery status that follows the cause."""
        return str(self.run_json("task", "list", NAME)["tasks"][0]["fail_message"]).partition("; ")[0]

    def wait_for_task(self, condition: Callable[[Task], object]) -> Task:
        """Wait until the latest task meets the condition, and return it. Requires a running server."""
        deadline_s = time.monotonic() + _TIMEOUT_S
        while (task := fetch_task_from_server(self.home, NAME)) is None or not condition(task):
            assert time.monotonic() < deadline_s, json.dumps(task)
            time.sleep(0.2)
        return task

    def upgrade_canary(self, target: str, *options: str) -> str:
        """Start a rolling upgrade and return the canary's name once it is waiting for approval.

        Requires a running server.
        """
        self.run("upgrade", NAME, "--to", target, "--no-snapshot", *options)
        task = self.wait_for_task(
            lambda current: has_ended(current) or (current["waits"] or {}).get("kind") == "approval"
        )
        assert task["status"] == "RUNNING", task["fail_message"]
        return str(task["current_nodes"][0])

    @contextmanager
    def run_server(self, crashes: Sequence[object] = ()) -> Iterator[None]:
        """Run a server that kills itself at each of the given events, and assert that all of them occurred.

        See `crashing_serve.py`.
        """
        points = self.home / "crashes.json"
        points.write_text(json.dumps(crashes))
        server = RestartingServer(self.home, points)
        server.start()
        try:
            yield
        finally:
            server.kill()
        assert json.loads(points.read_text()) == []

    def is_idle(self) -> bool:
        """Return whether no process holds the cluster's lease. A task holds it until its cleanup has ended."""
        return self._query_number("SELECT max(lease_until) FROM cluster") < time.time()

    def has_pending_cleanup(self) -> bool:
        """Return whether the undo log has an open entry. The cluster is idle between attempts at a failed cleanup."""
        return self._query_number("SELECT count(*) FROM setting_change WHERE NOT restored") > 0

    def _query_number(self, query: str) -> float:
        with closing(sqlite3.connect(self.home / "shardlift.db", timeout=60)) as database:
            return float(database.execute(query).fetchone()[0])

    def find_url(self, service: str = "") -> str:
        (network,) = self.inspect(service or self.nodes[0])["NetworkSettings"]["Networks"].values()
        return f"{self.scheme}://{network['IPAddress'] or '127.0.0.1'}:9200"

    @contextmanager
    def open_client(self, service: str = "") -> Iterator[httpx.Client]:
        url = self.find_url(service)
        with (
            self.docker.join_container_network(),
            httpx.Client(base_url=url, auth=ADMIN, verify=make_unverified_ssl_context(), timeout=150) as client,
        ):
            yield client

    def request(self, method: str, path: str, body: object = None, login: tuple[str, str] = ADMIN) -> httpx.Response:
        with self.open_client() as client:
            return client.request(method, path, json=body, auth=login)

    def list_versions(self) -> list[str]:
        return sorted(self.request("GET", "/_cat/nodes?h=version").raise_for_status().text.split())

    def is_serving(self) -> bool:
        health = f"/_cluster/health?wait_for_status=yellow&wait_for_nodes={len(self.nodes)}&timeout=1s"
        with suppress(httpx.TransportError, AssertionError):  # a container can be missing while it is recreated
            return self.request("GET", health).is_success
        return False

    def wait_until_serving(self) -> None:
        self.wait_for(self.is_serving)

    def wait_for(self, condition: Callable[[], object], timeout_s: float = 300, interval_s: float = 0.2) -> None:
        deadline_s = time.monotonic() + timeout_s
        while not condition():
            assert time.monotonic() < deadline_s, self.run_compose("logs", "--tail=40")
            time.sleep(interval_s)

    def assert_refused(self, value: str, *arguments: str, code: int = 3) -> str:
        """Assert that the command fails and names `value`, without restarting a container or changing a file."""
        starts, files = self.list_start_times(), self.record_files()
        output = self.run(*arguments, code=code)
        assert value.lower() in output.lower()
        assert (self.list_start_times(), self.record_files()) == (starts, files)
        return output

    def run_suggested_command(self, output: str) -> None:
        """Run the `docker compose up` command that the output suggests for applying an edit."""
        self.run_compose(*re.findall(r"docker compose (up -d --no-deps --force-recreate \w+)", output)[0].split())

    def assert_compose_up_is_noop(self) -> None:
        before = self.list_start_times()
        self.run_compose("up", "-d")
        assert self.list_start_times() == before

    def assert_no_leftovers(self) -> None:
        """Assert that Shardlift left no container, volume, image tag or file behind."""
        assert "hardlift" not in self.read().replace("x-shardlift-image", "")
        for listing in (("ps", "--all", "--no-trunc"), ("volume", "ls"), ("images",)):
            output = self.docker.run(*listing).replace(str(self.directory), "")
            assert "shardlift" not in output, output
        for service in self.nodes:
            names = self.run_compose("exec", "-T", service, "ls", "-A", "data").split()
            assert [name for name in names if name.startswith(("shardlift", ".old"))] == []
        for state in (self.home / "compose", self.docker.home / "ops/.local/state/shardlift-compose"):
            assert not state.exists(), [file.read_text() for file in state.iterdir()]


def has_ended(task: Task) -> bool:
    return str(task["status"]) != "RUNNING"


def make_unverified_ssl_context() -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    return context


@contextmanager
def create_temporary_project(docker: DockerEngine, home: Path) -> Iterator[SampleProject]:
    """Yield an empty project owned by `ops`. On exit, remove all containers and volumes from the Docker engine."""
    with tempfile.TemporaryDirectory(prefix="compose-") as parent:
        Path(parent).chmod(0o755)
        directory = Path(parent) / NAME
        directory.mkdir()
        os.chown(directory, OWNER, OWNER)
        try:
            yield SampleProject(docker, directory, home)
        finally:
            if ids := docker.run("ps", "--all", "--quiet").split():
                docker.run("rm", "--force", *ids, check=False)
            for kind in ("volume", "network"):
                docker.run(kind, "prune", "--force")
            docker.run(
                "rmi", *docker.run("images", "--quiet", "--filter=reference=shardlift-staged/*").split(), check=False
            )
            for state in (docker.home / "ops/.local/state/shardlift-compose").glob("*"):
                state.unlink()
                state.parent.rmdir()
