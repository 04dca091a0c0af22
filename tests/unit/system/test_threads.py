"""Tests that computations on a large cluster do not block the event loop."""

from __future__ import annotations

import asyncio
import threading

import pytest

from shardlift.work.checking.threads import in_thread_if_large
from tests.support.clusters.observations import NAMES, copy, rule_input

_PATIENCE_S = 60


@pytest.mark.parametrize(("shards", "others_go_on"), [(10_000, True), (10, False)])
async def test_the_event_loop_goes_on_meanwhile(shards: int, others_go_on: bool) -> None:
    seen = rule_input(shards=tuple(copy(NAMES[0], primary=True, shard=at) for at in range(shards))).seen
    others = threading.Event()
    asyncio.get_running_loop().call_soon(others.set)
    assert await in_thread_if_large(seen, others.wait, _PATIENCE_S if others_go_on else 0) is others_go_on
