"""Tests that the CLI requests the rehearsal of a restart only for a cluster that can run one."""

import json
from dataclasses import dataclass, field

import pytest

from shardlift.cli.connection.session import Session
from shardlift.cli.main import run


@dataclass
class RefusingServer:
    """A server that returns these cluster fields, and records and refuses each POST request."""

    fields: dict[str, object]
    bodies: list[dict] = field(default_factory=list)
    name: str = "the test's server"

    def send(self, method: str, _path: str, body: bytes | None) -> tuple[int, bytes]:
        if method == "GET":
            return 200, json.dumps({"cluster_id": "id", "name": "books", "activities": [], **self.fields}).encode()
        self.bodies.append(json.loads(body))
        return 409, b'{"error": "refused", "message": "not now"}'

    def send_with_progress(self, path: str, body: bytes, _meanwhile: object) -> tuple[int, bytes]:
        return self.send("POST", path, body)


@pytest.mark.parametrize(
    ("fields", "options", "sent"),
    [
        ({"can_rehearse": True}, [], True),
        ({"can_rehearse": True}, ["--no-rehearse"], False),
        ({"can_rehearse": True}, ["--check"], False),
        ({"can_rehearse": True}, ["--check", "--rehearse"], True),
        ({"can_rehearse": False}, [], None),
        ({"can_rehearse": False}, ["--rehearse"], None),
    ],
)
def test_rehearsal_is_requested_only_if_the_server_offers_it(
    fields: dict, options: list[str], sent: bool | None
) -> None:
    server = RefusingServer(fields)
    run(["restart", "books", *options], Session(server))
    assert [body.get("rehearse") for body in server.bodies] == [sent]
