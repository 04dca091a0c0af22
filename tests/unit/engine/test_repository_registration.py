"""Tests that re-registering a repository preserves the inline credentials that the engine omits from responses."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Any

import pytest

from shardlift.engine.rest import RestEngine
from shardlift.engine.transport import Transport
from shardlift.errors import EngineError
from tests.support.clusters.engine_servers import Asked, FakeNode, Reply, listening

_HIDDEN = {"access_key": "AKIA", "secret_key": "secret"}
_VISIBLE = {"type": "s3", "settings": {"bucket": "backups", "base_path": "prod"}}
_INLINE = {"type": "s3", "settings": _VISIBLE["settings"] | _HIDDEN}


@dataclass
class Registry:
    """A fake of the engine's snapshot repository API.

    `has_keystore`: the nodes have credentials for the bucket.
    """

    repositories: dict[str, dict[str, Any]]
    has_keystore: bool

    def answer(self, asked: Asked) -> Reply:
        name = asked.path.rpartition("/")[2]
        if asked.method == "GET":
            return Reply(200, {name: _redact(one) for name, one in self.repositories.items()})
        if asked.method == "DELETE":
            if self.repositories.pop(name, None) is None:
                return _error(404, "repository_missing_exception", f"[{name}] missing")
            return Reply(200, {"acknowledged": True})
        self.repositories[name] = asked.body  # stored even if verification fails
        if asked.params["verify"] == "true" and not (self.has_keystore or "secret_key" in asked.body["settings"]):
            return _error(500, "repository_verification_exception", f"[{name}] path is not accessible on master node")
        return Reply(200, {"acknowledged": True})


def _redact(definition: dict[str, Any]) -> dict[str, Any]:
    return definition | {"settings": {key: one for key, one in definition["settings"].items() if key not in _HIDDEN}}


def _error(status: int, kind: str, reason: str) -> Reply:
    return Reply(status, {"error": {"type": kind, "reason": reason}, "status": status})


@asynccontextmanager
async def engine_with(registry: Registry) -> AsyncIterator[RestEngine]:
    async with (
        listening(FakeNode(registry.answer)) as urls,
        RestEngine(Transport(urls, request_timeout_s=60)) as engine,
    ):
        yield engine


async def test_a_repository_with_hidden_credentials_is_left_unchanged() -> None:
    registry = Registry({"own": _INLINE}, has_keystore=False)
    async with engine_with(registry) as engine:
        visible = (await engine.repository_definitions())["own"]
        with pytest.raises(EngineError, match="not accessible"):
            await engine.register_again("own", visible)
    assert registry.repositories == {"own": _INLINE}


async def test_a_rotation_leaves_no_archive_that_cannot_be_read() -> None:
    registry = Registry({"own": _INLINE}, has_keystore=False)
    async with engine_with(registry) as engine:
        with pytest.raises(EngineError, match="not accessible"):
            await engine.register_again("archive", _VISIBLE | {"settings": _VISIBLE["settings"] | {"readonly": "true"}})
    assert registry.repositories == {"own": _INLINE}


async def test_a_repository_with_keystore_credentials_is_registered_again() -> None:
    registry = Registry({"own": {**_VISIBLE, "stale": True}, "shardlift-probe": _VISIBLE}, has_keystore=True)
    async with engine_with(registry) as engine:
        await engine.register_again("own", _VISIBLE)
    assert registry.repositories == {"own": _VISIBLE}, "the probe of an interrupted attempt is gone, too"


async def test_a_repository_that_a_crash_left_unregistered_returns_although_its_storage_is_down() -> None:
    registry = Registry({}, has_keystore=False)
    async with engine_with(registry) as engine:
        with pytest.raises(EngineError, match="not accessible"):
            await engine.register_again("own", _VISIBLE)
    assert registry.repositories == {"own": _VISIBLE}
