"""Tests for zone changes to a zone that has no nodes yet."""

from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
import structlog

from tests.support.api.api_client import open_api
from tests.support.api.api_project import make_api_project


async def test_new_zone_is_allowed_if_no_zones_are_configured(fast_home: Path) -> None:
    body = {"source_az": "az-a", "target_az": "az-new", "migrate_type": "az_migrate", "indices_backup_check": False}
    async with open_api(fast_home, key_rate_per_s=0) as api:
        world = await make_api_project(api)
        with structlog.testing.capture_logs() as logs:
            response = await world.call(
                "POST", world.get_cluster_path("/inst-type/ess/azmigrate"), body=body | {"agency": "a"}
            )
        assert response.status_code == 200, response.text
        assert "new_zone" in [line["event"] for line in logs]


@pytest.mark.slow
def test_check_warns_about_new_zone(books: Callable[..., tuple[int, Any, str]]) -> None:
    code, out, _ = books("migrate", "books", "--from", "zone-a", "--to", "zone-z", "--check", "--json")
    new = [(finding["severity"], finding["subject"]) for finding in out["findings"] if finding["rule"] == "zone_known"]
    assert (code, new) == (0, [("warn", "zone-z")])
    code, out, _ = books("migrate", "books", "--from", "zone-a", "--to", "zone-a,zone-z", "--check", "--json")
    assert [finding["subject"] for finding in out["findings"] if finding["rule"] == "zone_known"] == ["zone-z"]


def test_zone_differing_only_in_case_is_rejected_unless_configured(
    books: Callable[..., tuple[int, Any, str]], monkeypatch: pytest.MonkeyPatch, wording
) -> None:
    args = ("migrate", "books", "--from", "zone-a", "--to", "Zone-A", "--check", "--json")
    code, out, _ = books(*args)
    assert (code, "zone-a" in out["message"]) == (4, True)
    assert out["message"] == wording
    monkeypatch.setenv("SHARDLIFT_ZONES", "Zone-A")
    code, out, _ = books(*args)
    assert (code, "zone_known" in str(out["findings"])) == (0, False)
