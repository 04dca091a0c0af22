"""Tests that each rule passes on a healthy cluster and reports a complete finding on an unhealthy one."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from datetime import timedelta

import pytest

from shardlift.model import (
    AWARE_OF,
    BackupSeen,
    ClusterSettings,
    CopyState,
    EngineKind,
    Finding,
    Health,
    HealthSeen,
    Installed,
    Node,
    PluginSeen,
    Rehearsal,
    Severity,
    Strategy,
    Version,
    VotingSeen,
)
from shardlift.planning.rules.downtime import downtime_needed
from shardlift.planning.rules.kept_files import kept_files_fit
from shardlift.planning.rules.lists import BATCH_RULES, NODE_RULES, PLAN_RULES, check_batches, check_node, check_plan
from shardlift.planning.rules.unassigned import unexplained_unassigned
from tests.support.clusters.observations import (
    AWARENESS,
    CLUSTER,
    HOST,
    NAMES,
    NEW,
    OLD,
    copy,
    index,
    member,
    rule_input,
    rules_of,
    seen,
    with_downtime,
)
from tests.support.planning.rule_cases import BLOCKS, BLOCKS_ORDER, ES, GREEN, IN_PLACE, LAST_ON_NEW, WARNS

YELLOW = HealthSeen(Health.YELLOW, 3, 1, 0, 0, 1, 0, timed_out=False)


def names_of(rules: tuple[object, ...]) -> set[str]:
    return {rule.id for rule in rules}


def batches(*positions: Sequence[int]) -> list[list[Node]]:
    return [[CLUSTER.nodes[at] for at in batch] for batch in positions]


@pytest.mark.parametrize("strategy", list(Strategy))
def test_healthy_cluster_has_no_findings(strategy: Strategy) -> None:
    assert check_plan(rule_input(strategy)) == ()
    assert check_batches(rule_input(strategy), batches([1], [2], [0])) == ()
    for node in CLUSTER.nodes:
        assert check_node(rule_input(strategy, node=node)) == ()


def test_this_file_has_an_example_for_each_rule() -> None:
    assert names_of(PLAN_RULES) == BLOCKS.keys() | WARNS.keys()
    assert names_of(BATCH_RULES) == BLOCKS_ORDER.keys()
    assert names_of(NODE_RULES) <= names_of(PLAN_RULES) | names_of(BATCH_RULES)


@pytest.mark.parametrize(
    ("change", "severity", "evidence"),
    [
        ({}, None, ""),
        ({"source_problem": "NO_PUBKEY 1234", "offered": ("2.19.4",)}, Severity.BLOCK, "NO_PUBKEY 1234"),
        ({"source_problem": "NO_PUBKEY 1234"}, Severity.WARN, "NO_PUBKEY 1234"),  # another source has the target
        ({"installed": Installed("archive", "opensearch", "2.19.4", "installed"), "offered": ()}, None, ""),
        ({"offered": (str(NEW.version),)}, Severity.WARN, "2.19.4 is missing"),
        ({"source_problem": "gone", "sendable": ((str(NEW.version), "deb"), ("2.19.4", "deb"))}, None, ""),
        ({"extra_plugins": (PluginSeen("repository-s3", "2.19.4"),)}, Severity.BLOCK, "repository-s3 2.19.4"),
        (
            {
                "extra_plugins": (PluginSeen("repository-s3", "2.19.4"),),
                "sendable": ((str(NEW.version), "repository-s3"),),
            },
            None,
            "",
        ),
        ({"ahead_s": -3600}, Severity.WARN, "60 minutes; the host is behind"),
        ({"certificates": (("certs/node.pem", 1e9),)}, Severity.BLOCK, "certs/node.pem"),
        ({"enabled": False}, Severity.WARN, "its unit is disabled"),
        ({"interferes": ("puppet.service",)}, Severity.WARN, "puppet.service"),
    ],
)
def test_what_a_host_reports(change: dict[str, object], severity: Severity | None, evidence: str) -> None:
    findings = check_plan(rule_input(hosts={NAMES[0]: replace(HOST, **change)}))  # type: ignore[arg-type]
    assert [(finding.rule, finding.severity) for finding in findings] == (
        [("hosts_ready", severity)] if severity else []
    )
    assert all(evidence in finding.evidence for finding in findings)


def test_nodes_that_share_an_engine_are_found() -> None:
    here = replace(CLUSTER, nodes=tuple(replace(node, address="10.0.0.1") for node in CLUSTER.nodes))
    (finding,) = check_plan(rule_input(cluster=here, hosts=dict.fromkeys(NAMES, HOST)))
    assert (finding.rule, finding.severity) == ("hosts_ready", Severity.BLOCK)
    assert finding.evidence == "all run from /usr/share/opensearch on 10.0.0.1"


def test_a_rehearsal_without_an_answer_and_changes_to_files_only_warn() -> None:
    rehearsal = Rehearsal(starts=None, cause="too little memory", changes=("Shardlift removes x.y",))
    findings = check_plan(rule_input(hosts={NAMES[0]: replace(HOST, rehearsal=rehearsal)}))
    assert [(finding.rule, finding.severity, finding.evidence) for finding in findings] == [
        ("target_starts", Severity.WARN, "too little memory"),
        ("target_starts", Severity.WARN, "Shardlift removes x.y"),
    ]


def test_a_node_that_could_not_even_restart_now_is_named() -> None:
    rehearsal = Rehearsal(starts=False, cause="certificate expired", restarts=False)
    (finding,) = check_plan(rule_input(hosts={NAMES[0]: replace(HOST, rehearsal=rehearsal)}))
    assert finding.evidence == "certificate expired; a restart with 2.19.4 would also fail"


@pytest.mark.parametrize(
    ("rehearsal", "severity", "reason", "evidence"),
    [
        (Rehearsal(False, "bad format", refuses_metadata=True), Severity.BLOCK, "rejects the node's", "bad format"),
        (Rehearsal(True, unchecked="no room"), Severity.WARN, "accepts the node's metadata", "no room"),
        (Rehearsal(False, "expired", unchecked="no room"), Severity.BLOCK, "failed to start", "expired"),
        (Rehearsal(True, start_s=80, start_limit_s=75), Severity.WARN, "systemd may time out", "rehearsal took 80 s"),
    ],
)
def test_a_rehearsal_says_what_the_metadata_has_shown(
    rehearsal: Rehearsal, severity: Severity, reason: str, evidence: str
) -> None:
    (finding,) = check_plan(rule_input(hosts={NAMES[0]: replace(HOST, rehearsal=rehearsal)}))
    assert (finding.severity, reason in finding.reason, evidence in finding.evidence) == (severity, True, True)


@pytest.mark.parametrize("limit_s", [None, 80])
def test_a_start_within_the_limit_of_the_unit_is_no_finding(limit_s: float | None) -> None:
    rehearsal = Rehearsal(starts=True, metadata=True, start_s=80, start_limit_s=limit_s)
    assert check_plan(rule_input(hosts={NAMES[0]: replace(HOST, rehearsal=rehearsal)})) == ()


def test_only_hosts_of_nodes_that_wait_for_the_upgrade_matter() -> None:
    asked = rule_input(cluster=LAST_ON_NEW, hosts={NAMES[2]: replace(HOST, source_problem="gone")})
    assert check_plan(asked) == ()


@pytest.mark.parametrize("rule", sorted(BLOCKS))
def test_only_this_rule_blocks_with_a_complete_finding(rule: str) -> None:
    findings = check_plan(BLOCKS[rule])
    assert rules_of(findings, Severity.BLOCK) == {rule}
    for finding in findings:
        assert all((finding.subject, finding.reason, finding.evidence, finding.remedy))


@pytest.mark.parametrize("rule", sorted(WARNS))
def test_only_this_rule_warns_with_a_complete_finding(rule: str) -> None:
    (finding,) = check_plan(WARNS[rule])
    assert (finding.rule, finding.severity) == (rule, Severity.WARN)
    assert all((finding.subject, finding.reason, finding.evidence, finding.remedy))


@pytest.mark.parametrize("rule", sorted(BLOCKS_ORDER))
def test_only_this_rule_blocks_the_order_with_a_complete_finding(rule: str) -> None:
    bad, order = BLOCKS_ORDER[rule]
    (finding,) = (one for one in check_batches(bad, batches(*order)) if one.severity is Severity.BLOCK)
    assert finding.rule == rule
    assert all((finding.subject, finding.reason, finding.evidence, finding.remedy))


@pytest.mark.parametrize(
    ("what", "rule"),
    [
        ({"nodes": tuple(member(n, disk_total_bytes=None) for n in NAMES)}, "disk_room"),
        ({"nodes": tuple(member(n, disk_total_bytes=None) for n in NAMES)}, "disk_watermarks"),
        ({"elected": None}, "master_quorum"),
        ({"indices": (index(created_on=None, created_by=None),)}, "index_compatible"),
        ({"load_check": True, "nodes": tuple(member(n, load_1m=None) for n in NAMES)}, "load_low"),
        ({"backup_check": True, "snapshotted": None}, "indices_backed_up"),
        ({"running_snapshots": None}, "no_running_snapshot"),
        ({"running_work": None}, "no_running_work"),
        ({"settings": ClusterSettings({"cluster.max_shards_per_node": "many"})}, "shard_limit_room"),
        ({"settings": ClusterSettings({"cluster.routing.allocation.disk.watermark.low": "?"})}, "disk_watermarks"),
    ],
)
def test_unknown_is_never_healthy(what: dict[str, object], rule: str) -> None:
    assert rule in rules_of(check_plan(rule_input(**what)), Severity.BLOCK)


def test_a_warning_rule_also_warns_if_the_answer_is_missing() -> None:
    (finding,) = check_plan(rule_input(dangling=None))
    assert (finding.rule, finding.severity) == ("dangling_indices", Severity.WARN)
    assert "GET _dangling failed" in finding.evidence


def test_exclusions_of_the_running_task_are_no_leftovers() -> None:
    node = CLUSTER.nodes[0]
    excluded = VotingSeen(frozenset(f"id-{name}" for name in NAMES), frozenset({node.name}))
    assert check_node(rule_input(node=node, voting=excluded, own_tokens=frozenset({node.name}))) == ()
    assert {f.rule for f in check_node(rule_input(node=node, voting=excluded))} == {"voting_exclusions_clean"}


def test_a_node_with_a_last_copy_may_not_stop() -> None:
    node = CLUSTER.nodes[0]
    alone = (copy(node.name, primary=True),)
    assert "last_started_copy" in {f.rule for f in check_node(rule_input(node=node, shards=alone))}
    elsewhere = (copy(NAMES[1], primary=True),)
    assert check_node(rule_input(node=node, shards=elsewhere)) == ()


def test_a_replica_may_wait_for_a_second_upgraded_node() -> None:
    """An unassigned replica is expected only if its primary is on the only upgraded node."""
    mixed = (member(NAMES[0], "3.4.0"), member(NAMES[1]), member(NAMES[2]))
    waiting = (copy(NAMES[0], primary=True), copy(None, primary=False))
    assert unexplained_unassigned(seen(nodes=mixed, shards=waiting)) == ()
    assert check_plan(rule_input(nodes=mixed, shards=waiting, health=YELLOW)) == ()
    two_new = (member(NAMES[0], "3.4.0"), member(NAMES[1], "3.4.0"), member(NAMES[2]))
    assert unexplained_unassigned(seen(nodes=two_new, shards=waiting)) == (waiting[1],)
    on_old = (copy(NAMES[1], primary=True), copy(None, primary=False))
    assert unexplained_unassigned(seen(nodes=mixed, shards=on_old)) == (on_old[1],)
    lost = (copy(None, primary=True),)
    assert unexplained_unassigned(seen(nodes=mixed, shards=lost)) == lost
    crossing = (member(NAMES[0], "1.3.20"), *(member(n, "7.10.2", engine=ES) for n in NAMES[1:]))
    assert unexplained_unassigned(seen(nodes=crossing, shards=waiting)) == ()


def test_a_replica_may_wait_although_an_upgraded_node_is_free() -> None:
    """The other upgraded node cannot hold the replica if it is in the primary's zone or in a different tier."""
    waiting = (copy(NAMES[0], primary=True), copy(None, primary=False))
    zones = {NAMES[0]: "a", NAMES[1]: "a", NAMES[2]: "b"}
    zoned = tuple(
        member(name, "2.19.4" if zone == "b" else "3.4.0", attributes={"zone": zone}) for name, zone in zones.items()
    )
    aware = ClusterSettings({AWARE_OF: "zone"})
    assert unexplained_unassigned(seen(nodes=zoned, shards=waiting, settings=aware)) == ()
    assert unexplained_unassigned(seen(nodes=zoned, shards=waiting)) == (waiting[1],)
    tiers = {NAMES[0]: "data_hot", NAMES[1]: "data_cold", NAMES[2]: "data_hot"}
    tiered = tuple(
        member(name, "8.19.0" if name == NAMES[2] else "9.2.4", engine=ES, roles=frozenset({tier}))
        for name, tier in tiers.items()
    )
    hot = index(settings={"index.routing.allocation.include._tier_preference": "data_hot"})
    assert unexplained_unassigned(seen(nodes=tiered, shards=waiting, indices=(hot,))) == ()
    assert unexplained_unassigned(seen(nodes=tiered, shards=waiting)) == (waiting[1],)


def test_the_image_of_the_cluster_is_no_target() -> None:
    assert "target_differs" in {finding.rule for finding in check_plan(rule_input(image=OLD))}


def test_the_rules_find_exclusions_by_name_id_address_and_zone() -> None:
    for key, value in (
        ("_name", f"{NAMES[0][:-2]}*"),
        ("_id", f"id-{NAMES[0]}"),
        ("_ip", member(NAMES[0]).address),
        ("zone", "zone-a"),
    ):
        settings = ClusterSettings(persistent={f"cluster.routing.allocation.exclude.{key}": f"gone,{value}"})
        (finding,) = check_plan(rule_input(settings=settings))
        assert finding.rule == "no_leftover_excludes"
        assert f'"cluster.routing.allocation.exclude.{key}": "gone"' in finding.remedy
    gone = ClusterSettings(persistent={"cluster.routing.allocation.exclude._id": "id-lab*"})
    assert check_plan(rule_input(settings=gone)) == ()  # wildcards do not match IDs


def test_a_node_that_someone_else_evacuates_may_not_stop() -> None:
    settings = ClusterSettings(transient={"cluster.routing.allocation.exclude._name": NAMES[0]})
    first, second = CLUSTER.nodes[:2]
    assert rules_of(check_node(rule_input(node=first, settings=settings))) == {"not_leaving"}
    assert check_node(rule_input(node=second, settings=settings)) == ()
    assert check_node(rule_input(node=first, settings=settings, own_tokens=frozenset({NAMES[0]}))) == ()


def test_an_old_or_incomplete_backup_warns() -> None:
    held = frozenset({"books"})
    now = seen().at
    for backup in (BackupSeen("s1", now - timedelta(days=3)), BackupSeen("s1", now, partial="s2")):
        asked = rule_input(backup_check=True, snapshotted=held, backups={"books": backup})
        (finding,) = check_plan(asked)
        assert (finding.rule, finding.severity, finding.subject) == ("indices_backed_up", Severity.WARN, "books")
        assert "s1" in finding.evidence
    fresh = BackupSeen("s1", now - timedelta(hours=3))
    assert check_plan(rule_input(backup_check=True, snapshotted=held, backups={"books": fresh})) == ()


@pytest.mark.parametrize(
    ("low", "headroom", "above"),
    [
        ("85%", None, True),
        ("0.85", None, True),
        ("90%", None, False),
        ("200b", None, True),
        ("100b", None, False),
        ("85%", "120b", False),
        ("85%", "-1", True),
    ],
)
def test_the_low_watermark_in_force(low: str, headroom: str | None, *, above: bool) -> None:
    key = "cluster.routing.allocation.disk.watermark.low"
    values = {key: low} | ({} if headroom is None else {key + ".max_headroom": headroom})
    nodes = (*(member(name) for name in NAMES[:2]), member(NAMES[2], disk_available_bytes=140))
    found = rules_of(check_plan(rule_input(nodes=nodes, settings=ClusterSettings(defaults=values))))
    assert found == ({"disk_watermarks"} if above else set())
    off = ClusterSettings({"cluster.routing.allocation.disk.threshold_enabled": "false"}, defaults=values)
    assert check_plan(rule_input(nodes=nodes, settings=off)) == ()


def test_an_evacuated_node_may_stop_although_another_node_is_full() -> None:
    """The other node is full only temporarily, because it holds the evacuated shard copies."""
    nodes = (*(member(name) for name in NAMES[:2]), member(NAMES[2], disk_available_bytes=140))
    (finding,) = check_node(rule_input(node=CLUSTER.nodes[0], nodes=nodes))
    assert (finding.rule, finding.severity) == ("disk_watermarks", Severity.WARN)
    full = check_node(rule_input(IN_PLACE, node=CLUSTER.nodes[2], nodes=nodes))
    assert rules_of(full, Severity.BLOCK) == {"disk_watermarks"}


def test_the_largest_shard_must_fit_on_one_node() -> None:
    nodes = tuple(member(name, disk_total_bytes=1000, disk_available_bytes=600) for name in NAMES)
    shards = (copy(NAMES[0], primary=True, size_bytes=650), copy(NAMES[1], primary=False, size_bytes=650))
    found = check_plan(rule_input(nodes=nodes, shards=shards))
    assert {finding.subject for finding in found} == set(NAMES[:2])
    assert all(finding.rule == "disk_room" and "largest" in finding.evidence for finding in found)


def test_the_room_counts_only_in_the_same_tier_and_forced_zone() -> None:
    hot = [member(name, roles=frozenset({"data_hot", "master"}), disk_available_bytes=250) for name in NAMES[:2]]
    asked = rule_input(nodes=(*hot, member(NAMES[2], disk_total_bytes=10**6, disk_available_bytes=10**6)))
    need = tuple(copy(name, primary=at == 0, size_bytes=200) for at, name in enumerate(NAMES[:2]))
    tiers = replace(asked, seen=replace(asked.seen, shards=need))
    assert {f.subject for f in check_plan(tiers) if f.rule == "disk_room"} == set(NAMES[:2])
    mixed = tuple(replace(node, roles=frozenset({"data", "master"})) for node in tiers.seen.nodes)
    assert check_plan(replace(tiers, seen=replace(tiers.seen, nodes=mixed))) == ()
    forced = {AWARENESS + "force.zone.values": "zone-a,zone-b", AWARENESS + "attributes": "zone"}
    zones = (*mixed[:2], replace(mixed[2], attributes={"zone": "zone-b"}))
    found = check_plan(replace(tiers, seen=replace(tiers.seen, nodes=zones, settings=ClusterSettings(forced))))
    assert {f.subject for f in found if f.rule == "disk_room"} == set(NAMES[:2])


def test_a_copy_of_unknown_size_counts_as_the_whole_used_disk() -> None:
    nodes = tuple(member(name, disk_available_bytes=400) for name in NAMES)
    shards = (copy(NAMES[0], primary=True, size_bytes=None), copy(NAMES[1], primary=False))
    assert {f.subject for f in check_plan(rule_input(nodes=nodes, shards=shards))} == {NAMES[0]}


def test_a_copy_that_initializes_counts_as_large_as_the_others_of_its_shard() -> None:
    nodes = tuple(member(name, disk_available_bytes=400) for name in NAMES)
    new = replace(copy(NAMES[0], primary=False, size_bytes=None), state=CopyState.INITIALIZING)
    found = check_plan(rule_input(nodes=nodes, shards=(new, copy(NAMES[1], primary=True))))
    assert not [finding for finding in found if finding.rule == "disk_room"]


def test_a_closed_index_with_replicas_does_not_block() -> None:
    shut = index("shut", closed=True)
    shards = (copy(NAMES[0], primary=True, index="shut"), copy(NAMES[1], primary=False, index="shut"))
    assert check_plan(rule_input(indices=(shut,), shards=shards)) == ()
    assert check_plan(rule_input(IN_PLACE, indices=(shut,))) == ()


def test_an_expanding_index_needs_only_its_lowest_number_of_copies() -> None:
    for value, fits in (("0-all", True), ("1-5", True), ("2-5", False), ("false", False)):
        one = index(replicas=2, settings={"index.auto_expand_replicas": value})
        assert (check_plan(rule_input(indices=(one,))) == ()) is fits, value


def test_elasticsearch_6_only_logs_too_many_shards() -> None:
    nodes = tuple(member(name, "6.8.23", engine=ES) for name in NAMES)
    for limit, severity in (("2", Severity.WARN), ("1", Severity.BLOCK)):  # 1 is still exceeded after the upgrade
        settings = ClusterSettings({"cluster.max_shards_per_node": limit})
        found = check_plan(rule_input(nodes=nodes, indices=(index(primaries=3),), settings=settings))
        assert "shard_limit_room" in rules_of(found, severity)
    off = ClusterSettings({"cluster.max_shards_per_node": "-1"})
    assert "shard_limit_room" not in rules_of(check_plan(rule_input(indices=(index(primaries=3),), settings=off)))


def test_a_few_pending_tasks_are_normal() -> None:
    assert check_plan(rule_input(health=replace(GREEN, pending_tasks=10))) == ()
    assert rules_of(check_plan(rule_input(health=replace(GREEN, pending_tasks=11)))) == {"cluster_state_at_rest"}


def test_the_plan_warns_of_settings_that_the_target_archives() -> None:
    """These settings come from real 2.19.4 and 7.10.2 nodes, where the target version archived them."""
    key = "cluster.service.slow_master_task_logging_threshold"
    settings = ClusterSettings(persistent={key: "20s"}, transient={"search.remote.x": "1"})
    (finding,) = check_plan(rule_input(settings=settings))
    assert (finding.rule, finding.severity) == ("no_archived_settings", Severity.WARN)
    assert finding.remedy.endswith(
        f'PUT _cluster/settings {{"persistent": {{"{key}": null}}, "transient": {{"search.remote.x": null}}}}'
    )
    assert check_plan(rule_input(settings=ClusterSettings(transient={"search.max_buckets": "1"}))) == ()


def test_a_default_headroom_counts_only_while_the_watermark_is_the_default() -> None:
    key = "cluster.routing.allocation.disk.watermark.low"
    defaults = {key: "85%", key + ".max_headroom": "120b"}
    nodes = (*(member(name) for name in NAMES[:2]), member(NAMES[2], disk_available_bytes=140))
    assert check_plan(rule_input(nodes=nodes, settings=ClusterSettings(defaults=defaults))) == ()
    own = ClusterSettings(persistent={key: "85%"}, defaults=defaults)
    assert rules_of(check_plan(rule_input(nodes=nodes, settings=own))) == {"disk_watermarks"}
    both = ClusterSettings(persistent={key: "85%", key + ".max_headroom": "120b"})
    assert check_plan(rule_input(nodes=nodes, settings=both)) == ()


def test_the_remedy_of_an_archived_setting_is_the_request() -> None:
    settings = ClusterSettings(persistent={"archived.a": "1"}, transient={"archived.b": "2"})
    (finding,) = check_node(rule_input(node=CLUSTER.nodes[0], settings=settings))
    assert finding.evidence == "archived.a=1, archived.b=2"
    assert finding.remedy.endswith(
        'PUT _cluster/settings {"persistent": {"archived.*": null}, "transient": {"archived.*": null}}'
    )


def test_a_move_to_a_remote_store_ends_before_the_upgrade() -> None:
    key = "cluster.remote_store.compatibility_mode"
    (found,) = check_plan(rule_input(settings=ClusterSettings({key: "mixed"})))
    assert (found.rule, found.evidence) == ("cluster_writable", f"{key} is mixed")
    assert check_plan(rule_input(settings=ClusterSettings({key: "strict"}))) == ()


def test_the_frozen_tier_has_a_limit_of_its_own() -> None:
    frozen = index("frozen", primaries=2000, replicas=0, settings={"index.shard_limit.group": "frozen"})
    assert "shard_limit_room" not in rules_of(check_plan(rule_input(indices=(index(), frozen))))


def test_allocation_that_is_off_for_one_index_is_found() -> None:
    off = index(settings={"index.routing.allocation.enable": "none"})
    (found,) = check_plan(rule_input(indices=(off,)))
    assert (found.rule, found.subject) == ("allocation_enabled", off.name)
    assert found.remedy == 'PUT books/_settings {"index.routing.allocation.enable": null}'


def test_nodes_for_searches_need_other_roles_in_opensearch_3() -> None:
    def found(*roles: str, **more: object) -> list[str]:
        searching = member(NAMES[2], roles=frozenset(roles))
        asked = rule_input(nodes=(*map(member, NAMES[:2]), searching), **more)
        return [
            str(one.severity)
            for one in check_plan(asked)
            if (one.rule, one.subject) == ("searchable_snapshots", NAMES[2])
        ]

    mounted = {"indices": (index(), index("cold", settings={"index.store.type": "remote_snapshot"}))}
    assert found("data", "search") == ["block"], "the node would not start"
    assert found("search") == []
    assert found("search", **mounted) == ["block"], "nobody would open the index"
    assert found("search", **mounted, operated=True) == ["warn"], "a person can set the role warm"
    assert found("data", "search", image=replace(NEW, version=Version(2, 19, 5))) == []


def test_a_downgrade_needs_a_snapshot_and_no_upgrade_path() -> None:
    newer = rule_input(nodes=tuple(member(name, "99.0.0") for name in NAMES))
    (found,) = [one for one in check_plan(newer) if one.rule == "version_hop_allowed"]
    assert "hops" not in found.remedy
    assert "snapshot" in found.remedy


def test_a_cache_of_snapshots_may_fill_its_disk() -> None:
    """A frozen tier node reserves 90% of its disk for the snapshot cache at startup."""
    full = member(NAMES[2], roles=frozenset({"data_frozen"}), disk_available_bytes=40)
    found = rules_of(check_plan(rule_input(nodes=(*(member(name) for name in NAMES[:2]), full))))
    assert not found & {"disk_watermarks", "disk_room"}


def test_elasticsearch_never_runs_three_versions() -> None:
    versions = ("9.1.10", "9.2.4", "9.1.10")
    nodes = tuple(member(name, of, engine=EngineKind.ELASTICSEARCH) for name, of in zip(NAMES, versions, strict=True))
    for target, blocked in ((Version(9, 2, 8), True), (Version(9, 2, 4), False)):
        image = replace(NEW, engine=EngineKind.ELASTICSEARCH, version=target)
        found = [one for one in check_plan(rule_input(nodes=nodes, image=image)) if one.rule == "version_hop_allowed"]
        assert [("9.2.4" in one.remedy) for one in found] == [True] * blocked


def test_there_is_no_upgrade_from_a_release_candidate() -> None:
    nodes = (member(NAMES[0], unfinished=True), *(member(name) for name in NAMES[1:]))
    (found,) = check_plan(rule_input(nodes=nodes))
    assert (found.rule, found.subject, found.severity) == ("version_hop_allowed", NAMES[0], Severity.BLOCK)


def test_elasticsearch_with_x_pack_cannot_go_to_opensearch() -> None:
    """OpenSearch nodes cannot join an X-Pack cluster, which would surface only after the first node had stopped."""
    for installed, blocked in (("true", True), ("false", False)):
        attributes = {"zone": "zone-a", "xpack.installed": installed}
        nodes = tuple(member(name, "7.10.2", engine=EngineKind.ELASTICSEARCH, attributes=attributes) for name in NAMES)
        target = replace(NEW, version=Version(1, 3, 20))
        found = [one for one in check_plan(rule_input(nodes=nodes, image=target)) if one.rule == "version_hop_allowed"]
        assert bool(found) is blocked, found


def test_transient_watermarks_leave_no_room_for_rollback_data() -> None:
    """A full-cluster restart clears transient settings."""
    disabled = ClusterSettings(transient={"cluster.routing.allocation.disk.threshold_enabled": "false"})
    shards = (copy(NAMES[0], primary=True, size_bytes=800),)
    expected = list(kept_files_fit(with_downtime(shards=shards)))
    assert expected
    assert list(kept_files_fit(with_downtime(shards=shards, settings=disabled))) == expected


def test_a_downtime_is_not_questioned_if_the_images_forbid_a_rolling_upgrade() -> None:
    finding = Finding("", Severity.BLOCK, NAMES[0], "the demo CA differs", "root-ca.pem", "upgrade with --downtime")
    hosts = {NAMES[0]: replace(HOST, rolling_findings=(finding,))}
    assert list(downtime_needed(rule_input(IN_PLACE, downtime=True, keep_problems={}, hosts=hosts))) == []
