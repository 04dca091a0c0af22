"""Tests for concurrent polling of UpgradeDetail over real connections."""

import asyncio
import json
from pathlib import Path
from urllib.parse import urlsplit

import httpx
import pytest

from tests.support.api.polling_client import open_polling_client, open_second_connection
from tests.support.api.uvicorn_server import serve_in_event_loop

pytestmark = pytest.mark.slow


def build_raw_request(url: str, headers: dict[str, str]) -> bytes:
    lines = [f"GET {urlsplit(url).path} HTTP/1.1", *(f"{name}: {value}" for name, value in headers.items())]
    return "\r\n".join([*lines, "", ""]).encode()


async def read_response(reader: asyncio.StreamReader) -> tuple[int, dict[str, str], bytes]:
    head = (await reader.readuntil(b"\r\n\r\n")).decode()
    first, *lines = head.strip().split("\r\n")
    headers = {name.lower(): value for name, _, value in (line.partition(": ") for line in lines)}
    body = await reader.readexactly(int(headers["content-length"]))
    return int(first.split()[1]), headers, body


async def test_pipelined_polls_get_responses_in_order(fast_home: Path) -> None:
    """Send as many requests as one connection allows: one in progress and 32 queued."""
    async with open_polling_client(fast_home, refused_rate_per_s=0) as setup, serve_in_event_loop(setup.app) as base:
        url = base + urlsplit(setup.url).path
        parts = urlsplit(base)
        reader, writer = await asyncio.open_connection(parts.hostname, parts.port, limit=1 << 20)
        good, other = setup.sign_request(url=url), url.replace("/upgrade/detail", "")
        requests = [
            build_raw_request(url, good),
            build_raw_request(other, setup.sign_request(url=other)),
            build_raw_request(url, {**good, "Authorization": "none"}),
        ]
        for _ in range(3):
            writer.write(b"".join(requests * 11))
            for _ in range(11):
                statuses = [(await read_response(reader))[0] for _ in requests]
                assert statuses == [200, 200, 401]
        writer.write(build_raw_request(url, {**good, "Connection": "close"}))
        status, headers, body = await read_response(reader)
        assert (status, headers["connection"], json.loads(body)["totalSize"]) == (200, "close", 1)
        assert await reader.read() == b""
        writer.close()


async def test_poll_sees_earlier_writes_by_another_process(fast_home: Path) -> None:
    async with (
        open_polling_client(fast_home) as setup,
        open_second_connection(setup.lab, threads=True) as other,
        serve_in_event_loop(setup.app) as base,
        httpx.AsyncClient(timeout=60) as client,
    ):
        url = base + urlsplit(setup.url).path

        async def fetch_fail_message() -> str:
            response = await client.get(url, headers=setup.sign_request(url=url))
            return str(response.json()["detailList"][0]["failMessage"])

        for number in range(5):
            async with other.write() as connection:
                await connection.exec_driver_sql(
                    "UPDATE task SET status = 'FAILED', fail_message = ?, revision = revision + 1", (str(number),)
                )
            seen = await asyncio.gather(*(fetch_fail_message() for _ in range(3)))
            seen += await asyncio.gather(*(fetch_fail_message() for _ in range(3)))
            assert seen == [str(number)] * 6
        async with other.write() as connection:
            await connection.exec_driver_sql("DELETE FROM access_key")
        assert (await client.get(url, headers=setup.sign_request(url=url))).status_code == 401
