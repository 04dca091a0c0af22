"""Tests that re-registering a repository preserves the inline credentials that the engine omits from responses."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Any

import pytest

from shardlift.engine.rest import RestEngine
from shardlift.engine.transport import Transport
from shardlift.errors import EngineError
from tests.support.clusters.engine_servers import FakeNode, FakeResponse, ReceivedRequest, serve_nodes

_HIDDEN = {"access_key": "AKIA", "secret_key": "secret"}
_VISIBLE = {"type": "s3", "settings": {"bucket": "backups", "base_path": "prod"}}
_INLINE = {"type": "s3", "settings": _VISIBLE["settings"] | _HIDDEN}


@dataclass
class FakeRepositoryApi:
    """A fake of the engine's snapshot repository API.

    `has_keystore`: the nodes have credentials for the bucket.
    """

    repositories: dict[str, dict[str, Any]]
    has_keystore: bool

    def respond(self, request: ReceivedRequest) -> FakeResponse:
        name = request.path.rpartition("/")[2]
        if request.method == "GET":
            return FakeResponse(
                200, {name: _redact_credentials(definition) for name, definition in self.repositories.items()}
            )
        if request.method == "DELETE":
            if self.repositories.pop(name, None) is None:
                return _make_error_response(404, "repository_missing_exception", f"[{name}] missing")
            return FakeResponse(200, {"acknowledged": True})
        self.repositories[name] = request.body  # stored even if verification fails
        if request.params["verify"] == "true" and not (self.has_keystore or "secret_key" in request.body["settings"]):
            return _make_error_response(
                500, "repository_verification_exception", f"[{name}] path is not accessible on master node"
            )
        return FakeResponse(200, {"acknowledged": True})


def _redact_credentials(definition: dict[str, Any]) -> dict[str, Any]:
    return definition | {
        "settings": {key: value for key, value in definition["settings"].items() if key not in _HIDDEN}
    }


def _make_error_response(status: int, kind: str, reason: str) -> FakeResponse:
    return FakeResponse(status, {"error": {"type": kind, "reason": reason}, "status": status})


@asynccontextmanager
async def open_fake_engine(registry: FakeRepositoryApi) -> AsyncIterator[RestEngine]:
    async with (
        serve_nodes(FakeNode(registry.respond)) as urls,
        RestEngine(Transport(urls, request_timeout_s=60)) as engine,
    ):
        yield engine


async def test_repository_with_hidden_credentials_is_left_unchanged() -> None:
    registry = FakeRepositoryApi({"own": _INLINE}, has_keystore=False)
    async with open_fake_engine(registry) as engine:
        visible = (await engine.fetch_repository_definitions())["own"]
        with pytest.raises(EngineError, match="not accessible"):
            await engine.reregister_repository("own", visible)
    assert registry.repositories == {"own": _INLINE}


async def test_failed_rotation_does_not_register_inaccessible_archive_repository() -> None:
    registry = FakeRepositoryApi({"own": _INLINE}, has_keystore=False)
    async with open_fake_engine(registry) as engine:
        with pytest.raises(EngineError, match="not accessible"):
            await engine.reregister_repository(
                "archive", _VISIBLE | {"settings": _VISIBLE["settings"] | {"readonly": "true"}}
            )
    assert registry.repositories == {"own": _INLINE}


async def test_repository_with_keystore_credentials_is_reregistered() -> None:
    registry = FakeRepositoryApi({"own": {**_VISIBLE, "stale": True}, "shardlift-probe": _VISIBLE}, has_keystore=True)
    async with open_fake_engine(registry) as engine:
        await engine.reregister_repository("own", _VISIBLE)
    assert registry.repositories == {"own": _VISIBLE}, "the probe of an interrupted attempt is gone, too"


async def test_missing_repository_is_reregistered_even_if_storage_is_down() -> None:
    registry = FakeRepositoryApi({}, has_keystore=False)
    async with open_fake_engine(registry) as engine:
        with pytest.raises(EngineError, match="not accessible"):
            await engine.reregister_repository("own", _VISIBLE)
    assert registry.repositories == {"own": _VISIBLE}
