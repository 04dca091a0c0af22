"""Tests that the CLI starts the kind of upgrade that the server chooses, and still works with older servers."""

from dataclasses import dataclass
from typing import Any

import pytest

from shardlift.cli.commands.upgrade_start import resolve_upgrade_kind


@dataclass
class FakeClient:
    """A client whose server returns these cluster fields, and an upgrade path of `hops` hops."""

    fields: dict[str, object]
    hops: int = 0

    def get(self, *_path: str, **_query: object) -> dict[str, Any]:
        return {"cluster_id": "id", **self.fields}

    def post(self, *_path: str, body: object) -> dict[str, Any]:
        assert self.hops, "the upgrade path needs no check"
        return {"hops": [body] * self.hops}


@pytest.mark.parametrize(
    ("client", "options", "kind"),
    [
        (FakeClient({"upgrade_kind": "path", "hops_needed": 1}), {}, "path"),
        (FakeClient({"hops_needed": 1}), {}, "task"),
        (FakeClient({"hops_needed": 2}), {}, "path"),
        (FakeClient({"hops_needed": 2}), {"snapshot": True}, "path"),
        (FakeClient({}), {"via": ["2.19.6"]}, "path"),
        (FakeClient({}, hops=1), {}, "task"),
        (FakeClient({}, hops=2), {}, "path"),
    ],
)
def test_cli_infers_the_kind_only_if_the_server_reports_none(client, options: dict, kind: str) -> None:
    assert resolve_upgrade_kind(client, "books", {"image": "3.4.0", "via": [], "snapshot": False} | options) == kind
