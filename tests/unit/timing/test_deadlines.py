"""Tests that a timeout requires a poll that started after the deadline, and excludes time spent suspended."""

import asyncio

import pytest

from shardlift.timing.deadlines import Deadline, active_timeout
from trials.virtual_time import VirtualLoop

VIRTUAL_TIME = True


def schedule_suspension(after_s: float, for_s: float) -> None:
    loop = asyncio.get_running_loop()
    assert isinstance(loop, VirtualLoop)
    loop.call_later(after_s, loop.suspend, for_s)


async def test_one_more_poll_is_allowed_after_deadline() -> None:
    deadline = Deadline(60)
    assert not deadline.has_expired()
    await asyncio.sleep(100)
    assert not deadline.has_expired()
    assert deadline.has_expired()


async def test_long_process_suspension_counts_only_partly_toward_timeout() -> None:
    deadline = Deadline(900)
    await asyncio.sleep(86_400)
    assert deadline.get_remaining_s() == 780


@pytest.mark.parametrize("after_s", [0.1, 9.5])
async def test_suspension_does_not_expire_request_timeout(after_s: float) -> None:
    schedule_suspension(after_s, 300)
    async with active_timeout(10):
        await asyncio.sleep(20)
        await asyncio.sleep(0.5)  # reading a response takes several steps


@pytest.mark.parametrize("overloaded", [False, True])
async def test_request_without_response_times_out(overloaded: bool) -> None:
    with pytest.raises(TimeoutError):  # noqa: PT012
        async with active_timeout(3):
            for _ in range(1000):
                schedule_suspension(0, 5 if overloaded else 0)
                await asyncio.sleep(0.01)
