"""Tests for rate limits on requests per key and failed sign-ins per address.

A client that exceeds a limit must not affect other clients.
"""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from shardlift.server.auth.limits import Buckets
from shardlift.server.connections import site_of
from tests.support.api.api_client import BASE, HandClock, assert_error, clusters, open_api


def test_a_bucket_allows_its_burst_and_then_its_rate() -> None:
    clock = HandClock()
    buckets = Buckets(2, 3, clock.elapsed_s)
    assert [buckets.take("a") for _ in range(3)] == [0, 0, 0]
    assert buckets.take("a") == 0.5
    assert buckets.take("b") == 0
    clock.forward(0.5)
    assert [buckets.take("a") > 0 for _ in range(2)] == [False, True]
    clock.forward(3600)
    assert [buckets.take("a") > 0 for _ in range(4)] == [False, False, False, True]


def test_a_rate_of_zero_means_no_limit() -> None:
    buckets = Buckets(0, 1, HandClock().elapsed_s)
    assert {buckets.take("a") for _ in range(100)} == {0}
    assert len(buckets) == 0


def test_the_table_stays_small_with_many_clients() -> None:
    buckets = Buckets(1, 2, HandClock().elapsed_s, entries_max=10)
    for number in range(1000):
        buckets.take(str(number))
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
def test_a_client_is_an_ipv4_address_or_an_ipv6_network(address: str, site: str) -> None:
    assert site_of(address) == site


async def test_a_key_above_its_limit_learns_when_to_retry(fast_home: Path) -> None:
    async with open_api(fast_home, key_rate_per_s=0.5, key_rate_burst=3) as api:
        made = await api.service.create_project("one")
        other = await api.service.keys.create(made.project_id)
        assert [(await api.call(made, "GET", clusters(made))).status_code for _ in range(3)] == [200] * 3
        for token in (False, True):  # a key and its token share the limit
            refused = await api.call(made, "GET", clusters(made), token=token)
            assert_error(refused, 429, "APIGW.0308")
            assert refused.headers["retry-after"] == "2"
        assert (await api.call(other, "GET", clusters(made))).status_code == 200
        api.clock.forward(2)
        assert (await api.call(made, "GET", clusters(made))).status_code == 200


async def test_the_limit_of_refused_sign_ins_counts_per_address(fast_home: Path) -> None:
    async with open_api(fast_home, refused_rate_per_s=0.1, refused_rate_burst=5) as api:
        made = await api.service.create_project("one")
        wrong = replace(made, sk="wrong", token="wrong")
        answers = [await api.call(wrong, "GET", clusters(made), token=number % 2 == 0) for number in range(8)]
        assert [answer.status_code for answer in answers] == [401] * 5 + [429] * 3
        assert_error(answers[-1], 429, "APIGW.0308")
        assert answers[-1].headers["retry-after"] == "10"
        assert (await api.call(wrong, "GET", clusters(made), client="198.51.100.1")).status_code == 401
        # A valid key still works from the same address, which clients behind a proxy share.
        assert (await api.call(made, "GET", clusters(made))).status_code == 200
        assert (await api.service.audit.list()).total == 6


async def test_a_request_without_a_key_is_no_sign_in(fast_home: Path) -> None:
    async with open_api(fast_home, refused_rate_per_s=0.1, refused_rate_burst=1) as api:
        made = await api.service.create_project("one")
        for _ in range(5):
            assert (await api.send("GET", BASE + clusters(made), {})).status_code == 401
        assert (await api.service.audit.list()).total == 0
