"""Tests for values that Python's JSON parser accepts but JSON cannot represent.

Each one must get a 400 response that identifies the field.
"""

import json

import pytest

from tests.support.api.api_client import assert_error
from tests.support.api.api_project import ApiProject

pytestmark = pytest.mark.asyncio(loop_scope="session")

VALUES = ["NaN", "Infinity", "-Infinity", "1e999", r'"\ud800"', r'"a\udfffb"', r'{"\ud800": 1}', "[[1e999]]"]


async def test_policy_with_invalid_json_value_is_rejected(world: ApiProject) -> None:
    path = f"/api/v1/clusters/{world.cluster.name}/upgrade"
    body = json.dumps({"image": world.target.id, "policy": {"gates": {"heap_percent": "HERE"}}})
    for value in VALUES:
        response = await world.call("POST", path, raw=body.replace('"HERE"', value).encode())
        assert assert_error(response, 400, "CSS.0001")["field"] == "heap_percent", value


async def test_css_upgrade_with_invalid_json_value_is_rejected(world: ApiProject, wording) -> None:
    body = json.dumps({"target_image_id": world.target.id, "upgrade_type": "cross", "note": "HERE"})
    path = world.get_cluster_path("/inst-type/all/image/upgrade")
    for value in VALUES:
        response = await world.call("POST", path, raw=body.replace('"HERE"', value).encode())
        assert assert_error(response, 400, "CSS.0001")["error_msg"] == wording, value


async def test_nan_and_infinity_strings_are_rejected(world: ApiProject) -> None:
    path = f"/api/v1/clusters/{world.cluster.name}/upgrade"
    for value in ("inf", "Infinity", "nan", "1e999"):
        body = {"image": world.target.id, "policy": {"gates": {"search_latency_ms": value}}}
        response = assert_error(await world.call("POST", path, raw=json.dumps(body).encode()), 400, "CSS.0001")
        assert response["field"] == "search_latency_ms", value
