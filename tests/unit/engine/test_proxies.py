"""Tests that forwarded client addresses are accepted only from trusted proxies."""

from collections.abc import Iterator
from pathlib import Path

import httpx
import pytest

from shardlift.config.settings import load_settings
from shardlift.errors import UsageError
from tests.support.api.api_client import get_clusters_path, open_api
from tests.support.api.uvicorn_server import serve_in_event_loop


def generate_forged_headers() -> Iterator[dict[str, str]]:
    """Yield request headers with an invalid token, each with a different X-Forwarded-For address."""
    for number in range(1, 7):
        yield {"X-Auth-Token": "wrong", "X-Forwarded-For": f"198.51.100.{number}", "X-Forwarded-Proto": "https"}


@pytest.mark.slow
async def test_spoofed_addresses_do_not_bypass_rate_limit(fast_home: Path) -> None:
    async with open_api(fast_home, refused_rate_per_s=0.1, refused_rate_burst=4) as api:
        project = await api.service.create_project("one")
        async with serve_in_event_loop(api.app) as url, httpx.AsyncClient() as client:
            responses = [
                await client.get(url + get_clusters_path(project), headers=headers)
                for headers in generate_forged_headers()
            ]
        assert [response.status_code for response in responses] == [401] * 4 + [429] * 2
        assert {row.address for row in (await api.service.audit.list()).items} == {"127.0.0.1"}


@pytest.mark.slow
@pytest.mark.parametrize("proxies", ["127.0.0.1", "10.0.0.0/8, 127.0.0.7/8"])
async def test_client_address_is_read_from_trusted_proxy(fast_home: Path, proxies: str) -> None:
    async with open_api(fast_home, refused_rate_per_s=0.1, refused_rate_burst=1) as api:
        project = await api.service.create_project("one")
        async with serve_in_event_loop(api.app, trusted_proxies=proxies) as url, httpx.AsyncClient() as client:
            for headers in generate_forged_headers():
                # The client wrote the first address, and the proxy added the real one.
                headers["X-Forwarded-For"] = f"203.0.113.9, {headers['X-Forwarded-For']}"
                assert (await client.get(url + get_clusters_path(project), headers=headers)).status_code == 401
        seen = {row.address for row in (await api.service.audit.list()).items}
        assert seen == {headers["X-Forwarded-For"] for headers in generate_forged_headers()}


def test_trusted_proxy_must_be_ip_address() -> None:
    with pytest.raises(UsageError, match=r"'proxy\.example'") as refused:
        load_settings(trusted_proxies="127.0.0.1,proxy.example")
    assert refused.value.field == "SHARDLIFT_TRUSTED_PROXIES"
