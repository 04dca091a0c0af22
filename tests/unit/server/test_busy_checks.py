"""Tests for the checks of a cluster that is running a task."""

import pytest

from shardlift.errors import deserialize_error
from tests.support.api.api_client import assert_error
from tests.support.api.api_project import NEW, ApiProject


@pytest.mark.asyncio(loop_scope="session")
async def test_check_of_busy_cluster_includes_ok_and_findings_fields(world: ApiProject) -> None:
    await world.start_upgrade()
    upgrade, zones = {"image": NEW}, {"source": "az-a", "target": "az-c"}
    for path, body in {"checks": upgrade, "plan": upgrade, "restart/checks": {}, "migrate/checks": zones}.items():
        response = await world.call("POST", f"/api/v1/clusters/books/{path}", body=body)
        refusal = assert_error(response, 409, "CSS.0011")
        assert refusal["ok"] is False
        assert [(finding["rule"], finding["severity"]) for finding in refusal["findings"]] == [
            ("cluster_free", "block")
        ]
        error = deserialize_error(refusal)  # as the CLI prints it
        assert (error.exit_code, error.as_dict()["ok"], error.as_dict()["findings"]) == (5, False, refusal["findings"])
