"""Tests for rate limits on requests per key and failed sign-ins per address.

A client that exceeds a limit must not affect other clients.
"""

from dataclasses import replace
from pathlib import Path

import pytest

from shardlift.server.auth.limits import TokenBuckets
from shardlift.server.connections import normalize_client_address
from tests.support.api.api_client import BASE, ManualClock, assert_error, get_clusters_path, open_api


def test_token_bucket_allows_burst_then_refills() -> None:
    clock = ManualClock()
    buckets = TokenBuckets(2, 3, clock.elapsed_s)
    assert [buckets.take_token("a") for _ in range(3)] == [0, 0, 0]
    assert buckets.take_token("a") == 0.5
    assert buckets.take_token("b") == 0
    clock.advance(0.5)
    assert [buckets.take_token("a") > 0 for _ in range(2)] == [False, True]
    clock.advance(3600)
    assert [buckets.take_token("a") > 0 for _ in range(4)] == [False, False, False, True]


def test_zero_rate_disables_limit() -> None:
    buckets = TokenBuckets(0, 1, ManualClock().elapsed_s)
    assert {buckets.take_token("a") for _ in range(100)} == {0}
    assert len(buckets) == 0


def test_number_of_buckets_is_bounded() -> None:
    buckets = TokenBuckets(1, 2, ManualClock().elapsed_s, entries_max=10)
    for number in range(1000):
        buckets.take_token(str(number))
    assert len(buckets) == 10


@pytest.mark.parametrize(
    ("address", "site"),
    [
        ("192.0.2.7", "192.0.2.7"),
        ("2001:db8:1:2:3:4:5:6", "2001:db8:1:2::/64"),
        ("::ffff:192.0.2.7", "192.0.2.7"),
        ("testclient", "unknown"),
        ("", "unknown"),
    ],
)
def test_client_is_identified_by_ipv4_address_or_ipv6_network(address: str, site: str) -> None:
    assert normalize_client_address(address) == site


async def test_rate_limited_key_gets_retry_after_header(fast_home: Path) -> None:
    async with open_api(fast_home, key_rate_per_s=0.5, key_rate_burst=3) as api:
        key = await api.service.create_project("one")
        other = await api.service.keys.create(key.project_id)
        assert [(await api.call(key, "GET", get_clusters_path(key))).status_code for _ in range(3)] == [200] * 3
        for token in (False, True):  # a key and its token share the limit
            refused = await api.call(key, "GET", get_clusters_path(key), token=token)
            assert_error(refused, 429, "APIGW.0308")
            assert refused.headers["retry-after"] == "2"
        assert (await api.call(other, "GET", get_clusters_path(key))).status_code == 200
        api.clock.advance(2)
        assert (await api.call(key, "GET", get_clusters_path(key))).status_code == 200


async def test_failed_sign_ins_are_rate_limited_per_address(fast_home: Path) -> None:
    async with open_api(fast_home, refused_rate_per_s=0.1, refused_rate_burst=5) as api:
        key = await api.service.create_project("one")
        invalid_key = replace(key, sk="wrong", token="wrong")
        responses = [
            await api.call(invalid_key, "GET", get_clusters_path(key), token=number % 2 == 0) for number in range(8)
        ]
        assert [response.status_code for response in responses] == [401] * 5 + [429] * 3
        assert_error(responses[-1], 429, "APIGW.0308")
        assert responses[-1].headers["retry-after"] == "10"
        assert (await api.call(invalid_key, "GET", get_clusters_path(key), client="198.51.100.1")).status_code == 401
        # A valid key still works from the same address, which clients behind a proxy share.
        assert (await api.call(key, "GET", get_clusters_path(key))).status_code == 200
        assert (await api.service.audit.list()).total == 6


async def test_anonymous_request_does_not_count_as_failed_sign_in(fast_home: Path) -> None:
    async with open_api(fast_home, refused_rate_per_s=0.1, refused_rate_burst=1) as api:
        key = await api.service.create_project("one")
        for _ in range(5):
            assert (await api.send("GET", BASE + get_clusters_path(key), {})).status_code == 401
        assert (await api.service.audit.list()).total == 0
