"""Tests for values that Python's JSON parser accepts but JSON cannot represent.

Each one must get a 400 response that identifies the field.
"""

from __future__ import annotations

import json

import pytest

from tests.support.api.api_client import assert_error
from tests.support.api.api_world import World

pytestmark = pytest.mark.asyncio(loop_scope="session")

VALUES = ["NaN", "Infinity", "-Infinity", "1e999", r'"\ud800"', r'"a\udfffb"', r'{"\ud800": 1}', "[[1e999]]"]


async def test_a_policy_with_such_a_value_is_refused(world: World) -> None:
    path = f"/api/v1/clusters/{world.cluster.name}/upgrade"
    body = json.dumps({"image": world.target.id, "policy": {"gates": {"heap_percent": "HERE"}}})
    for value in VALUES:
        answer = await world.call("POST", path, raw=body.replace('"HERE"', value).encode())
        assert assert_error(answer, 400, "CSS.0001")["field"] == "heap_percent", value


async def test_a_css_upgrade_with_such_a_value_is_refused(world: World) -> None:
    body = json.dumps({"target_image_id": world.target.id, "upgrade_type": "cross", "note": "HERE"})
    path = world.path("/inst-type/all/image/upgrade")
    for value in VALUES:
        answer = await world.call("POST", path, raw=body.replace('"HERE"', value).encode())
        assert "note: JSON cannot represent" in assert_error(answer, 400, "CSS.0001")["error_msg"], value


async def test_words_for_such_numbers_are_refused_too(world: World) -> None:
    path = f"/api/v1/clusters/{world.cluster.name}/upgrade"
    for word in ("inf", "Infinity", "nan", "1e999"):
        body = {"image": world.target.id, "policy": {"gates": {"search_latency_ms": word}}}
        answer = assert_error(await world.call("POST", path, raw=json.dumps(body).encode()), 400, "CSS.0001")
        assert answer["field"] == "search_latency_ms", word
