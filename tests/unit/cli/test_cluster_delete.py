"""Tests for the confirmation of `shardlift cluster delete`."""

import json
from collections.abc import Callable
from typing import Any


class LocalClusterServerStub:
    """A stub server that reports one cluster with real nodes and records the HTTP method of each request."""

    name = "a server"

    def __init__(self) -> None:
        self.methods: list[str] = []

    def send(self, method: str, path: str, body: bytes | None) -> tuple[int, bytes]:
        self.methods.append(method)
        cluster = {"cluster_id": "c", "name": "real", "driver": "local", "busy_with": None, "nodes": [{}, {}, {}]}
        return 200, json.dumps(cluster).encode()

    def sleep(self, seconds: float) -> None:
        raise AssertionError


def test_noninteractive_delete_of_real_cluster_requires_yes_flag(
    shardlift: Callable[..., tuple[int, Any, str]],
    wording,
) -> None:
    server = LocalClusterServerStub()
    code, out, err = shardlift("cluster", "delete", "real", "--json", application=server)
    assert (code, out["error"], server.methods) == (2, "usage", ["GET"])
    assert "`shardlift cluster delete real --yes`" in out["remedy"]
    assert err == wording


def test_deleting_simulated_cluster_needs_no_confirmation(books: Callable[..., tuple[int, Any, str]]) -> None:
    code, out, _ = books("cluster", "delete", "books", "--json")
    assert (code, out["deleted"], books("cluster", "list", "--json")[1]["total"]) == (0, True, 0)
