"""Tests for concurrent polling of UpgradeDetail over real connections."""

from __future__ import annotations

import asyncio
import json
from pathlib import Path
from urllib.parse import urlsplit

import httpx

from tests.support.api.polled import another_process, polled
from tests.support.api.served import served_here


def raw(url: str, headers: dict[str, str]) -> bytes:
    lines = [f"GET {urlsplit(url).path} HTTP/1.1", *(f"{name}: {value}" for name, value in headers.items())]
    return "\r\n".join([*lines, "", ""]).encode()


async def one_answer(reader: asyncio.StreamReader) -> tuple[int, dict[str, str], bytes]:
    head = (await reader.readuntil(b"\r\n\r\n")).decode()
    first, *lines = head.strip().split("\r\n")
    headers = {name.lower(): value for name, _, value in (line.partition(": ") for line in lines)}
    body = await reader.readexactly(int(headers["content-length"]))
    return int(first.split()[1]), headers, body


async def test_pipelined_polls_are_answered_in_their_order(fast_home: Path) -> None:
    """Send as many requests as one connection allows: one in progress and 32 queued."""
    async with polled(fast_home, refused_rate_per_s=0) as made, served_here(made.app) as base:
        url = base + urlsplit(made.url).path
        place = urlsplit(base)
        reader, writer = await asyncio.open_connection(place.hostname, place.port, limit=1 << 20)
        good, other = made.signed(url=url), url.replace("/upgrade/detail", "")
        pieces = [raw(url, good), raw(other, made.signed(url=other)), raw(url, {**good, "Authorization": "none"})]
        for _ in range(3):
            writer.write(b"".join(pieces * 11))
            for _ in range(11):
                statuses = [(await one_answer(reader))[0] for _ in pieces]
                assert statuses == [200, 200, 401]
        writer.write(raw(url, {**good, "Connection": "close"}))
        status, headers, body = await one_answer(reader)
        assert (status, headers["connection"], json.loads(body)["totalSize"]) == (200, "close", 1)
        assert await reader.read() == b""
        writer.close()


async def test_every_poll_sees_what_another_process_has_written_before_it(fast_home: Path) -> None:
    async with (
        polled(fast_home) as made,
        another_process(made.lab, threads=True) as other,
        served_here(made.app) as base,
        httpx.AsyncClient(timeout=60) as client,
    ):
        url = base + urlsplit(made.url).path

        async def shown() -> str:
            answer = await client.get(url, headers=made.signed(url=url))
            return str(answer.json()["detailList"][0]["failMessage"])

        for number in range(5):
            async with other.write() as connection:
                await connection.exec_driver_sql(
                    "UPDATE task SET status = 'FAILED', fail_message = ?, revision = revision + 1", (str(number),)
                )
            seen = await asyncio.gather(*(shown() for _ in range(3)))
            seen += await asyncio.gather(*(shown() for _ in range(3)))
            assert seen == [str(number)] * 6
        async with other.write() as connection:
            await connection.exec_driver_sql("DELETE FROM access_key")
        assert (await client.get(url, headers=made.signed(url=url))).status_code == 401
