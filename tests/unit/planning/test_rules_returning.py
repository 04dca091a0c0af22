"""Tests that `copies_can_return` blocks a node stop only if a replica could not be allocated afterward."""

from dataclasses import replace

import pytest

from shardlift.model import (
    ALLOCATION_ENABLE,
    AWARENESS_ATTRIBUTES,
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
from shardlift.planning.rules.registry import check_node, check_plan
from shardlift.planning.rules.rule_input import RuleInput
from tests.support.clusters.observations import (
    CLUSTER,
    NAMES,
    NEW,
    OLD,
    make_observed_index,
    make_observed_node,
    make_rule_input,
    make_shard_copy,
)

A, B, C = NAMES
INDEX_ROUTING, CLUSTER_ROUTING = "index.routing.allocation.", "cluster.routing.allocation."
EVERYWHERE = tuple(make_shard_copy(name, primary=name == A) for name in NAMES)
FULL = tuple(make_observed_node(name, disk_available_bytes=160) for name in NAMES)


def make_input(
    own: dict[str, str] | None = None,
    shared: dict[str, str] | None = None,
    strategy: Strategy = Strategy.IN_PLACE,
    **more: object,
) -> RuleInput:
    """Return rule input with the primary on node A and its replica on node B.

    `own` holds the index settings and `shared` the cluster settings.
    """
    replicas = 2 if more.get("shards") is EVERYWHERE else 1
    base = {
        "indices": (make_observed_index(settings=own or {}, replicas=replicas),),
        "settings": ClusterSettings(shared or {}),
    }
    return make_rule_input(strategy, **(base | more))


def get_findings(question: RuleInput) -> list[Finding]:
    findings = check_plan(question) if question.node is None else check_node(question)
    return [finding for finding in findings if finding.rule == "copies_can_return"]


def make_elasticsearch_overrides(version: str, *roles: str, **more: object) -> dict[str, object]:
    kind = EngineKind.ELASTICSEARCH
    nodes = (
        make_observed_node(name, version, engine=kind, roles=frozenset({role, "master"}), **more)
        for name, role in zip(NAMES, roles or ("data",) * 3, strict=True)
    )
    return {"nodes": tuple(nodes), "image": replace(NEW, engine=kind, version=Version(9, 2, 4))}


def make_restart_input(*versions: str) -> RuleInput:
    nodes = tuple(make_observed_node(name, version) for name, version in zip(NAMES, versions, strict=True))
    return make_input(nodes=nodes, kind=TaskKind.REBOOTING, image=OLD, selected_nodes=frozenset({A}))


TWO_SHARDS = tuple(make_shard_copy(name, primary=name == A, shard=shard) for shard in (0, 1) for name in (A, B))
AT_ADDRESSES = tuple(make_observed_node(name, address=f"10.0.0.{at}:9300") for at, name in enumerate(NAMES, 1))
TWO_ZONES = (make_observed_node(A), make_observed_node(B), make_observed_node(C, attributes={"zone": "zone-b"}))
REFUSED = {
    "a pin": (make_input({f"{INDEX_ROUTING}require._name": A}), "filter", f'{{"{INDEX_ROUTING}require._name": null}}'),
    "a pin, evacuated": (
        make_input({f"{INDEX_ROUTING}require._name": A}, strategy=Strategy.DRAIN),
        "filter",
        "PUT books/_settings",
    ),
    "an old list of addresses": (
        make_input(shared={f"{CLUSTER_ROUTING}include._ip": "10.9.9.9"}),
        "filter",
        "include._ip",
    ),
    "ids that end with the disk": (
        make_input({f"{INDEX_ROUTING}include._id": f"id-{A},id-{B}"}, strategy=Strategy.DRAIN),
        "filter",
        "include._id",
    ),
    "a zone that the node leaves": (
        make_input({f"{INDEX_ROUTING}require.zone": "zone-a"}, to_zones={A: "zone-b", C: "zone-b"}),
        "filter",
        "match more nodes",
    ),
    "an address that the node leaves": (
        make_input(
            {f"{INDEX_ROUTING}include._ip": "10.0.0.1,10.0.0.2"},
            nodes=AT_ADDRESSES,
            new_hosts={A: NewHost("h", "", "10.1")},
        ),
        "filter",
        "include._ip",
    ),
    "the limit of the index": (
        make_input({f"{INDEX_ROUTING}total_shards_per_node": "1"}, shards=TWO_SHARDS),
        "shards_limit",
        f'{{"{INDEX_ROUTING}total_shards_per_node": null}}',
    ),
    "the limit of the cluster": (
        make_input(shared={f"{CLUSTER_ROUTING}total_shards_per_node": "1"}, shards=TWO_SHARDS),
        "shards_limit",
        f'{{"{CLUSTER_ROUTING}total_shards_per_node": null}}',
    ),
    "a tier of one node": (
        make_input(
            {f"{INDEX_ROUTING}include._tier_preference": "data_warm,data_hot"},
            **make_elasticsearch_overrides("8.19.0", "data_warm", "data_hot", "data_hot"),
        ),
        "data_tier",
        "_tier_preference",
    ),
    "an attribute that no node has": (
        make_input(shared={AWARENESS_ATTRIBUTES: "rack"}),
        "awareness",
        "whose rack differs from that of",
    ),
    "two copies in a zone that may have one": (
        make_input({f"{INDEX_ROUTING}exclude._name": C}, {AWARENESS_ATTRIBUTES: "zone"}, nodes=TWO_ZONES),
        "awareness",
        "whose zone differs from that of",
    ),
    "an index that was disabled meanwhile": (
        make_input({f"{INDEX_ROUTING}enable": "primaries"}, node=CLUSTER.get_node(A)),
        "enable",
        f'{{"{INDEX_ROUTING}enable": null}}',
    ),
    "a cluster that was disabled meanwhile": (
        make_input(shared={ALLOCATION_ENABLE: "primaries"}, node=CLUSTER.get_node(A)),
        "enable",
        ALLOCATION_ENABLE,
    ),
    "a large replica and a second replica": (
        make_input(
            nodes=FULL,
            shards=tuple(replace(copy, size_bytes=70) for copy in EVERYWHERE),
            indices=(make_observed_index(replicas=2),),
        ),
        "disk_threshold",
        "free up disk space on",
    ),
    "a large replica on Elasticsearch 8": (
        make_input(
            shards=tuple(replace(copy, size_bytes=70) for copy in EVERYWHERE[:2]),
            **make_elasticsearch_overrides("8.19.0", disk_available_bytes=160),
        ),
        "disk_threshold",
        "free up disk space on",
    ),
    "a restart with a newer replica": (
        make_restart_input("2.19.4", "3.4.0", "2.19.4"),
        "node_version",
        "finish the upgrade",
    ),
}
ACCEPTED = {
    "a filter that both nodes match": make_input({f"{INDEX_ROUTING}include._name": f"{A},{B}"}),
    "ids that stay": make_input({f"{INDEX_ROUTING}include._id": f"id-{A},id-{B}"}),
    "another node takes the replica": make_input({f"{INDEX_ROUTING}exclude._name": B}),
    "another zone takes the replica": make_input(shared={AWARENESS_ATTRIBUTES: "zone"}, nodes=TWO_ZONES),
    "a last copy is forced back": make_input({f"{INDEX_ROUTING}require._name": "nobody"}, shards=EVERYWHERE[:1]),
    "a limit that is just reached": make_input({f"{INDEX_ROUTING}total_shards_per_node": "2"}, shards=TWO_SHARDS),
    "an index that shrinks by itself": make_input(
        {f"{INDEX_ROUTING}require._name": A, "index.auto_expand_replicas": "0-all"}, shards=EVERYWHERE
    ),
    "the task's own settings": make_input(
        shared={EXCLUDE_ID: f"id-{A}", ALLOCATION_ENABLE: "primaries"},
        shards=EVERYWHERE,
        node=CLUSTER.get_node(A),
        own_exclusions=frozenset({f"id-{A}"}),
        holds_replicas=True,
    ),
    "a small replica on a full disk": make_input(nodes=FULL, shards=EVERYWHERE),
    "a size that OpenSearch does not know": make_input(
        nodes=FULL, shards=tuple(replace(copy, size_bytes=70) for copy in EVERYWHERE[:2])
    ),
    "an upgrade with a newer replica": make_input(
        nodes=(make_observed_node(A), make_observed_node(B, "3.4.0"), make_observed_node(C))
    ),
    "a restart with a second newer node": make_restart_input("2.19.4", "3.4.0", "3.4.0"),
}


@pytest.mark.parametrize("case", REFUSED)
def test_unallocatable_replica_blocks_with_decider_and_remedy(case: str) -> None:
    inputs, decider, expected = REFUSED[case]
    (finding,) = get_findings(inputs)
    assert (finding.severity, finding.reason.rpartition(" ")[2]) == (Severity.BLOCK, f"({decider})")
    assert finding.subject.startswith("books[")
    assert expected in finding.remedy


@pytest.mark.parametrize("case", ACCEPTED)
def test_allocatable_replica_has_no_findings(case: str) -> None:
    assert get_findings(ACCEPTED[case]) == []


def test_patch_version_mismatch_only_warns() -> None:
    assert [finding.severity for finding in get_findings(make_restart_input("2.19.4", "2.19.5", "2.19.4"))] == [
        Severity.WARN
    ]


def test_node_check_considers_only_node_being_stopped() -> None:
    pinned = make_input({f"{INDEX_ROUTING}require._name": A})
    assert get_findings(replace(pinned, node=CLUSTER.get_node(A))) == []
    (finding,) = get_findings(replace(pinned, node=CLUSTER.get_node(B)))
    assert finding.subject == f"books[0] on {B}"
    assert f'[{INDEX_ROUTING}require] filters [_name:"{A}"]' in finding.evidence


def test_copies_with_same_cause_are_grouped_into_one_finding(wording) -> None:
    names = [f"logs-{at}" for at in range(300)]
    shards = tuple(make_shard_copy(node, primary=node == A, index=name) for name in names for node in (A, B))
    (finding,) = get_findings(
        make_input(
            shared={f"{CLUSTER_ROUTING}include._ip": "10.9"},
            shards=shards,
            indices=tuple(map(make_observed_index, names)),
        )
    )
    assert "200" in finding.reason
    assert finding.reason == wording


def test_blocked_copy_gets_no_additional_rebuild_warning() -> None:
    findings = plan_and_forecast(make_input({f"{INDEX_ROUTING}require._name": A}, strategy=Strategy.DRAIN))[2]
    assert {finding.severity for finding in findings if "books[" in finding.subject} == {Severity.BLOCK}


def test_replicas_unassigned_until_canary_approval_are_reported(wording) -> None:
    holders = ((A, B), (B, C), (C, A))
    shards = tuple(
        make_shard_copy(name, primary=name == pair[0], shard=at) for at, pair in enumerate(holders) for name in pair
    )
    limited = make_input(
        {f"{INDEX_ROUTING}total_shards_per_node": "2"}, strategy=Strategy.AUTO, shards=shards, canary=True
    )
    plan, _, findings = plan_and_forecast(limited)
    assert plan is not None
    (finding,) = (candidate for candidate in findings if candidate.rule == "drain_can_end")
    assert finding.subject.endswith(f" on {plan.nodes[0].name}")
    assert len(finding.subject.split(", ")) == 2, "it lists both replicas"
    assert finding.reason == wording
    assert f'PUT books/_settings {{"{INDEX_ROUTING}total_shards_per_node": null}}' in finding.remedy
    assert "--no-canary" in finding.remedy
