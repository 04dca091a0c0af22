"""An adopted, secured node with a snapshot repository, for testing the restore commands."""

import json
import re
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from tests.support.engine import full_distribution, secured
from tests.support.engine.application import SampleApplication
from tests.support.engine.secured import SecuredCluster, SecuredNode

ACCOUNT = ("shardlift", "Chosen-horse-3")
Command = Callable[..., tuple[int, Any, str]]


def apply_printed_roles(printed: str, send: Callable[[str, str, object], Any]) -> None:
    """Send the requests that `shardlift cluster role` printed."""
    for request in printed.replace("CHOOSE-ONE", ACCOUNT[1]).split("\n\n"):
        method, path, body = request.split(maxsplit=2)
        send(method, f"/{path}", json.loads(body)).raise_for_status()


@dataclass
class RestoreTestCluster:
    """An adopted cluster and the CLI commands that operate on it. `name` is the cluster's name in Shardlift."""

    name: str
    engine: str
    cluster: SecuredCluster
    shardlift: Command
    monkeypatch: pytest.MonkeyPatch

    @property
    def app(self) -> SampleApplication:
        return SampleApplication(self.cluster.request, self.engine)

    def run(self, *words: str, code: int = 0) -> Any:
        """Run a CLI command. Return the parsed JSON if --json is given, or else the output joined into one line."""
        exit_code, out, err = self.shardlift(*words)
        assert exit_code == code, f"{words}: {out}{err}"
        return out if "--json" in words else " ".join(f"{out} {err}".split())

    def restore_snapshot(self, *options: str, snapshot: str = "saved", code: int = 0) -> Any:
        return self.run("snapshot", "restore", self.name, snapshot, *options, code=code)

    def adopt(self) -> None:
        """Adopt the cluster with the roles that Shardlift prints."""
        apply_printed_roles(self.shardlift("cluster", "role", self.engine, "--upgrade")[1], self.cluster.request)
        self.monkeypatch.setenv("SHARDLIFT_CLUSTER_PASSWORD", ACCOUNT[1])
        access = ("--user", ACCOUNT[0], "--ca", str(self.cluster.ca.file))
        self.run("cluster", "adopt", self.name, self.cluster.nodes[0].url, *access)

    def assign_roles(self, *roles: str) -> None:
        if self.engine == "opensearch":
            user = {"password": ACCOUNT[1], "opendistro_security_roles": roles}
            self.app.request_as_admin(f"PUT _plugins/_security/api/internalusers/{ACCOUNT[0]}", user)
        else:
            self.app.request_as_admin(f"PUT _security/user/{ACCOUNT[0]}", {"password": ACCOUNT[1], "roles": roles})


@contextmanager
def open_restore_cluster(
    reference: str,
    name: str,
    backups: Path,
    tools: tuple[Command, pytest.MonkeyPatch],
    *,
    readonly: bool = False,
    nodes: Sequence[str] = ("",),
) -> Iterator[RestoreTestCluster]:
    """Start and adopt a new cluster. `backups` is its snapshot repository directory, which outlives the cluster.

    `nodes` has additional lines for each node's configuration. Only the first node is needed to elect a master.
    """
    engine = reference.partition(":")[0]
    is_full = reference in {full_distribution.OPENSEARCH_2, full_distribution.ELASTICSEARCH_6}

    def configure(node: SecuredNode) -> None:
        file = node.home / "config" / f"{engine}.yml"
        lifecycle = "indices.lifecycle.poll_interval: 1s\n" if reference == full_distribution.ELASTICSEARCH_6 else ""
        text = re.sub(r"(initial_\w+_nodes: \[node-1)[^]]*", r"\1", file.read_text())
        text = re.sub(r"minimum_master_nodes: \d+", "minimum_master_nodes: 1", text)
        own = nodes[int(node.name.rpartition("-")[2]) - 1]
        file.write_text(f"{text}path.repo: [{backups}]\n{lifecycle}{own}")
        if (roles := node.home / "config" / "roles.yml").exists():  # it would shadow the printed role
            roles.write_text("")

    unpack = full_distribution.copy_full_distribution if is_full else secured.unpack_engine_with_jdk
    with secured.run_secured_cluster(reference, count=len(nodes), before_start=configure, unpack=unpack) as cluster:
        site = RestoreTestCluster(name, engine, cluster, *tools)
        settings = {"location": str(backups), "readonly": readonly}
        site.app.request_as_admin("PUT _snapshot/backups", {"type": "fs", "settings": settings})
        site.adopt()
        yield site
