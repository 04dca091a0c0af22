"""Tests that forwarded client addresses are accepted only from trusted proxies."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import httpx
import pytest

from shardlift.config.settings import load_settings
from shardlift.errors import UsageError
from tests.support.api.api_client import clusters, open_api
from tests.support.api.served import served_here


def forged() -> Iterator[dict[str, str]]:
    """Yield request headers with an invalid token, each with a different X-Forwarded-For address."""
    for number in range(1, 7):
        yield {"X-Auth-Token": "wrong", "X-Forwarded-For": f"198.51.100.{number}", "X-Forwarded-Proto": "https"}


async def test_invented_addresses_do_not_avoid_the_limit(fast_home: Path) -> None:
    async with open_api(fast_home, refused_rate_per_s=0.1, refused_rate_burst=4) as api:
        made = await api.service.create_project("one")
        async with served_here(api.app) as url, httpx.AsyncClient() as client:
            answers = [await client.get(url + clusters(made), headers=headers) for headers in forged()]
        assert [answer.status_code for answer in answers] == [401] * 4 + [429] * 2
        assert {row.address for row in (await api.service.audit.list()).items} == {"127.0.0.1"}


@pytest.mark.parametrize("proxies", ["127.0.0.1", "10.0.0.0/8, 127.0.0.7/8"])
async def test_shardlift_reads_the_address_from_a_trusted_proxy(fast_home: Path, proxies: str) -> None:
    async with open_api(fast_home, refused_rate_per_s=0.1, refused_rate_burst=1) as api:
        made = await api.service.create_project("one")
        async with served_here(api.app, trusted_proxies=proxies) as url, httpx.AsyncClient() as client:
            for headers in forged():
                # The client wrote the first address, and the proxy added the real one.
                headers["X-Forwarded-For"] = f"203.0.113.9, {headers['X-Forwarded-For']}"
                assert (await client.get(url + clusters(made), headers=headers)).status_code == 401
        seen = {row.address for row in (await api.service.audit.list()).items}
        assert seen == {headers["X-Forwarded-For"] for headers in forged()}


def test_a_proxy_must_be_an_address() -> None:
    with pytest.raises(UsageError, match=r"'proxy\.example' is not an address") as refused:
        load_settings(trusted_proxies="127.0.0.1,proxy.example")
    assert refused.value.field == "SHARDLIFT_TRUSTED_PROXIES"
