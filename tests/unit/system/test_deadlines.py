"""Tests that a timeout requires a poll that started after the deadline, and excludes time spent suspended."""

from __future__ import annotations

import asyncio

import pytest

from shardlift.system.deadlines import Deadline, active_timeout
from trials.time import VirtualLoop

VIRTUAL_TIME = True


def suspend(after_s: float, for_s: float) -> None:
    loop = asyncio.get_running_loop()
    assert isinstance(loop, VirtualLoop)
    loop.call_later(after_s, loop.suspend, for_s)


async def test_a_poll_that_began_before_the_deadline_is_not_the_last() -> None:
    deadline = Deadline(60)
    assert not deadline.missed()
    await asyncio.sleep(100)
    assert not deadline.missed()
    assert deadline.missed()


async def test_a_long_suspension_leaves_most_of_a_long_timeout() -> None:
    deadline = Deadline(900)
    await asyncio.sleep(86_400)
    assert deadline.left_s() == 780


@pytest.mark.parametrize("after_s", [0.1, 9.5])
async def test_a_suspension_does_not_expire_a_request_timeout(after_s: float) -> None:
    suspend(after_s, 300)
    async with active_timeout(10):
        await asyncio.sleep(20)
        await asyncio.sleep(0.5)  # reading a response takes several steps


@pytest.mark.parametrize("overloaded", [False, True])
async def test_a_request_without_a_response_times_out(overloaded: bool) -> None:
    with pytest.raises(TimeoutError):  # noqa: PT012
        async with active_timeout(3):
            for _ in range(1000):
                suspend(0, 5 if overloaded else 0)
                await asyncio.sleep(0.01)
