"""Tests that `copies_can_return` blocks a node stop only if a replica could not be allocated afterward."""

from __future__ import annotations

from dataclasses import replace

import pytest

from shardlift.model import (
    ALLOCATION_ENABLE,
    AWARE_OF,
    EXCLUDE_ID,
    ClusterSettings,
    EngineKind,
    Finding,
    NewHost,
    Severity,
    Strategy,
    TaskKind,
    Version,
)
from shardlift.planning.plan.dry_run import plan_and_forecast
from shardlift.planning.rules.lists import check_node, check_plan
from shardlift.planning.rules.rule_input import RuleInput
from tests.support.clusters.observations import CLUSTER, NAMES, NEW, OLD, copy, index, member, rule_input

A, B, C = NAMES
OWN, SHARED = "index.routing.allocation.", "cluster.routing.allocation."
EVERYWHERE = tuple(copy(name, primary=name == A) for name in NAMES)
FULL = tuple(member(name, disk_available_bytes=160) for name in NAMES)


def asked(
    own: dict[str, str] | None = None,
    shared: dict[str, str] | None = None,
    strategy: Strategy = Strategy.IN_PLACE,
    **more: object,
) -> RuleInput:
    """Return rule input with the primary on node A and its replica on node B.

    `own` holds the index settings and `shared` the cluster settings.
    """
    replicas = 2 if more.get("shards") is EVERYWHERE else 1
    base = {"indices": (index(settings=own or {}, replicas=replicas),), "settings": ClusterSettings(shared or {})}
    return rule_input(strategy, **(base | more))


def found(question: RuleInput) -> list[Finding]:
    findings = check_plan(question) if question.node is None else check_node(question)
    return [one for one in findings if one.rule == "copies_can_return"]


def elasticsearch(version: str, *roles: str, **more: object) -> dict[str, object]:
    kind = EngineKind.ELASTICSEARCH
    nodes = (
        member(name, version, engine=kind, roles=frozenset({role, "master"}), **more)
        for name, role in zip(NAMES, roles or ("data",) * 3, strict=True)
    )
    return {"nodes": tuple(nodes), "image": replace(NEW, engine=kind, version=Version(9, 2, 4))}


def restart(*versions: str) -> RuleInput:
    nodes = tuple(member(name, version) for name, version in zip(NAMES, versions, strict=True))
    return asked(nodes=nodes, kind=TaskKind.REBOOTING, image=OLD, chosen=frozenset({A}))


TWO_SHARDS = tuple(copy(name, primary=name == A, shard=shard) for shard in (0, 1) for name in (A, B))
AT_ADDRESSES = tuple(member(name, address=f"10.0.0.{at}:9300") for at, name in enumerate(NAMES, 1))
TWO_ZONES = (member(A), member(B), member(C, attributes={"zone": "zone-b"}))
REFUSED = {
    "a pin": (asked({f"{OWN}require._name": A}), "filter", f'{{"{OWN}require._name": null}}'),
    "a pin, evacuated": (asked({f"{OWN}require._name": A}, strategy=Strategy.DRAIN), "filter", "PUT books/_settings"),
    "an old list of addresses": (asked(shared={f"{SHARED}include._ip": "10.9.9.9"}), "filter", "include._ip"),
    "ids that end with the disk": (
        asked({f"{OWN}include._id": f"id-{A},id-{B}"}, strategy=Strategy.DRAIN),
        "filter",
        "include._id",
    ),
    "a zone that the node leaves": (
        asked({f"{OWN}require.zone": "zone-a"}, to_zones={A: "zone-b", C: "zone-b"}),
        "filter",
        "match more nodes",
    ),
    "an address that the node leaves": (
        asked({f"{OWN}include._ip": "10.0.0.1,10.0.0.2"}, nodes=AT_ADDRESSES, new_hosts={A: NewHost("h", "", "10.1")}),
        "filter",
        "include._ip",
    ),
    "the limit of the index": (
        asked({f"{OWN}total_shards_per_node": "1"}, shards=TWO_SHARDS),
        "shards_limit",
        f'{{"{OWN}total_shards_per_node": null}}',
    ),
    "the limit of the cluster": (
        asked(shared={f"{SHARED}total_shards_per_node": "1"}, shards=TWO_SHARDS),
        "shards_limit",
        f'{{"{SHARED}total_shards_per_node": null}}',
    ),
    "a tier of one node": (
        asked(
            {f"{OWN}include._tier_preference": "data_warm,data_hot"},
            **elasticsearch("8.19.0", "data_warm", "data_hot", "data_hot"),
        ),
        "data_tier",
        "_tier_preference",
    ),
    "an attribute that no node has": (asked(shared={AWARE_OF: "rack"}), "awareness", "whose rack differs from that of"),
    "two copies in a zone that may have one": (
        asked({f"{OWN}exclude._name": C}, {AWARE_OF: "zone"}, nodes=TWO_ZONES),
        "awareness",
        "whose zone differs from that of",
    ),
    "an index that was disabled meanwhile": (
        asked({f"{OWN}enable": "primaries"}, node=CLUSTER.node(A)),
        "enable",
        f'{{"{OWN}enable": null}}',
    ),
    "a cluster that was disabled meanwhile": (
        asked(shared={ALLOCATION_ENABLE: "primaries"}, node=CLUSTER.node(A)),
        "enable",
        ALLOCATION_ENABLE,
    ),
    "a large replica beside another one": (
        asked(
            nodes=FULL, shards=tuple(replace(one, size_bytes=70) for one in EVERYWHERE), indices=(index(replicas=2),)
        ),
        "disk_threshold",
        "free up disk space on",
    ),
    "a large replica on Elasticsearch 8": (
        asked(
            shards=tuple(replace(one, size_bytes=70) for one in EVERYWHERE[:2]),
            **elasticsearch("8.19.0", disk_available_bytes=160),
        ),
        "disk_threshold",
        "free up disk space on",
    ),
    "a restart beside a newer replica": (restart("2.19.4", "3.4.0", "2.19.4"), "node_version", "finish the upgrade"),
}
ACCEPTED = {
    "a filter that both nodes match": asked({f"{OWN}include._name": f"{A},{B}"}),
    "ids that stay": asked({f"{OWN}include._id": f"id-{A},id-{B}"}),
    "another node takes the replica": asked({f"{OWN}exclude._name": B}),
    "another zone takes the replica": asked(shared={AWARE_OF: "zone"}, nodes=TWO_ZONES),
    "a last copy is forced back": asked({f"{OWN}require._name": "nobody"}, shards=EVERYWHERE[:1]),
    "a limit that is just reached": asked({f"{OWN}total_shards_per_node": "2"}, shards=TWO_SHARDS),
    "an index that shrinks by itself": asked(
        {f"{OWN}require._name": A, "index.auto_expand_replicas": "0-all"}, shards=EVERYWHERE
    ),
    "the task's own settings": asked(
        shared={EXCLUDE_ID: f"id-{A}", ALLOCATION_ENABLE: "primaries"},
        shards=EVERYWHERE,
        node=CLUSTER.node(A),
        own_tokens=frozenset({f"id-{A}"}),
        holds_replicas=True,
    ),
    "a small replica on a full disk": asked(nodes=FULL, shards=EVERYWHERE),
    "a size that OpenSearch does not know": asked(
        nodes=FULL, shards=tuple(replace(one, size_bytes=70) for one in EVERYWHERE[:2])
    ),
    "an upgrade beside a newer replica": asked(nodes=(member(A), member(B, "3.4.0"), member(C))),
    "a restart with a second newer node": restart("2.19.4", "3.4.0", "3.4.0"),
}


@pytest.mark.parametrize("case", REFUSED)
def test_it_blocks_with_the_decider_and_its_remedy(case: str) -> None:
    question, decider, words = REFUSED[case]
    (finding,) = found(question)
    assert (finding.severity, finding.reason.rpartition(" ")[2]) == (Severity.BLOCK, f"({decider})")
    assert finding.subject.startswith("books[")
    assert words in finding.remedy


@pytest.mark.parametrize("case", ACCEPTED)
def test_it_refuses_nothing_that_works(case: str) -> None:
    assert found(ACCEPTED[case]) == []


def test_another_patch_release_only_warns() -> None:
    assert [one.severity for one in found(restart("2.19.4", "2.19.5", "2.19.4"))] == [Severity.WARN]


def test_before_a_stop_only_that_node_counts() -> None:
    pinned = asked({f"{OWN}require._name": A})
    assert found(replace(pinned, node=CLUSTER.node(A))) == []
    (finding,) = found(replace(pinned, node=CLUSTER.node(B)))
    assert finding.subject == f"books[0] on {B}"
    assert f'[{OWN}require] filters [_name:"{A}"]' in finding.evidence


def test_one_cause_is_one_finding_however_many_copies_it_has() -> None:
    names = [f"logs-{at}" for at in range(300)]
    shards = tuple(copy(node, primary=node == A, index=name) for name in names for node in (A, B))
    (finding,) = found(asked(shared={f"{SHARED}include._ip": "10.9"}, shards=shards, indices=tuple(map(index, names))))
    assert finding.reason.startswith("at least 200 shard copies")


def test_no_warning_says_that_the_engine_rebuilds_such_a_copy() -> None:
    findings = plan_and_forecast(asked({f"{OWN}require._name": A}, strategy=Strategy.DRAIN))[2]
    assert {one.severity for one in findings if "books[" in one.subject} == {Severity.BLOCK}


def test_replicas_that_stay_away_while_a_canary_waits() -> None:
    homes = ((A, B), (B, C), (C, A))
    shards = tuple(copy(name, primary=name == two[0], shard=at) for at, two in enumerate(homes) for name in two)
    limited = asked({f"{OWN}total_shards_per_node": "2"}, strategy=Strategy.AUTO, shards=shards, canary=True)
    plan, _, findings = plan_and_forecast(limited)
    assert plan is not None
    (finding,) = (one for one in findings if one.rule == "drain_can_end")
    assert finding.subject.endswith(f" on {plan.nodes[0].name}")
    assert "2 replicas stay unassigned until you approve the canary" in finding.reason
    assert f'PUT books/_settings {{"{OWN}total_shards_per_node": null}}' in finding.remedy
    assert "--no-canary" in finding.remedy
