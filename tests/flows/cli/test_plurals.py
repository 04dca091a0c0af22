"""Tests that messages use the singular for a count of one."""

import re

import pytest

pytestmark = pytest.mark.slow

_PLURAL_AFTER_ONE = re.compile(
    r"(?<![\w.-])1 (?:[a-z-]+ )?(?:nodes|replicas|shards|copies|indices|records|requests|votes|hops|are|have)\b"
)


def test_single_node_cluster_is_described_in_the_singular(shardlift) -> None:
    for line, expected_code in (
        ("cluster create solo --image opensearch:2.19 --driver sim --nodes 1 --indices 1 --replicas 0 --speed 5000", 0),
        ("audit verify", 0),
        ("check solo --to 3.4", 3),
        ("upgrade solo --to 3.4 --downtime --watch --verbose", 0),
        ("task show solo --verbose", 0),
        ("status", 0),
        ("cluster delete solo --yes", 0),
    ):
        code, out, err = shardlift(*line.split())
        assert (code, _PLURAL_AFTER_ONE.findall(" ".join((out + err).split()))) == (expected_code, []), out + err
