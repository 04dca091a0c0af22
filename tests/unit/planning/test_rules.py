"""Tests that each rule passes on a healthy cluster and reports a complete finding on an unhealthy one."""

from collections.abc import Sequence
from dataclasses import replace
from datetime import timedelta

import pytest

from shardlift.model import (
    AWARENESS_ATTRIBUTES,
    ClusterSettings,
    CopyState,
    EngineKind,
    Finding,
    Health,
    InstalledPackage,
    Node,
    ObservedBackup,
    ObservedHealth,
    ObservedPlugin,
    Rehearsal,
    Severity,
    Strategy,
    Version,
    VotingConfig,
)
from shardlift.planning.rules.full_restart import downtime_needed
from shardlift.planning.rules.registry import BATCH_RULES, NODE_RULES, PLAN_RULES, check_batches, check_node, check_plan
from shardlift.planning.rules.rollback_data import kept_files_fit
from shardlift.planning.rules.unassigned import find_unexpected_unassigned_copies
from tests.support.clusters.observations import (
    AWARENESS,
    CLUSTER,
    HOST,
    NAMES,
    NEW,
    OLD,
    get_rule_ids,
    make_full_restart_input,
    make_observation,
    make_observed_index,
    make_observed_node,
    make_rule_input,
    make_shard_copy,
)
from tests.support.planning.rule_cases import BLOCKS, BLOCKS_ORDER, ES, GREEN, IN_PLACE, LAST_ON_NEW, WARNS

YELLOW = ObservedHealth(Health.YELLOW, 3, 1, 0, 0, 1, 0, timed_out=False)


def names_of(rules: tuple[object, ...]) -> set[str]:
    return {rule.id for rule in rules}


def make_node_batches(*positions: Sequence[int]) -> list[list[Node]]:
    return [[CLUSTER.nodes[at] for at in batch] for batch in positions]


@pytest.mark.parametrize("strategy", list(Strategy))
def test_healthy_cluster_has_no_findings(strategy: Strategy) -> None:
    assert check_plan(make_rule_input(strategy)) == ()
    assert check_batches(make_rule_input(strategy), make_node_batches([1], [2], [0])) == ()
    for node in CLUSTER.nodes:
        assert check_node(make_rule_input(strategy, node=node)) == ()


def test_every_rule_has_failing_example() -> None:
    assert names_of(PLAN_RULES) == BLOCKS.keys() | WARNS.keys()
    assert names_of(BATCH_RULES) == BLOCKS_ORDER.keys()
    assert names_of(NODE_RULES) <= names_of(PLAN_RULES) | names_of(BATCH_RULES)


@pytest.mark.parametrize(
    ("change", "severity", "evidence"),
    [
        ({}, None, ""),
        ({"source_problem": "NO_PUBKEY 1234", "offered": ("2.19.4",)}, Severity.BLOCK, "NO_PUBKEY 1234"),
        ({"source_problem": "NO_PUBKEY 1234"}, Severity.WARN, "NO_PUBKEY 1234"),  # another source has the target
        ({"installed": InstalledPackage("archive", "opensearch", "2.19.4", "installed"), "offered": ()}, None, ""),
        ({"offered": (str(NEW.version),)}, Severity.WARN, "2.19.4"),
        ({"source_problem": "gone", "uploadable_files": ((str(NEW.version), "deb"), ("2.19.4", "deb"))}, None, ""),
        ({"extra_plugins": (ObservedPlugin("repository-s3", "2.19.4"),)}, Severity.BLOCK, "repository-s3 2.19.4"),
        (
            {
                "extra_plugins": (ObservedPlugin("repository-s3", "2.19.4"),),
                "uploadable_files": ((str(NEW.version), "repository-s3"),),
            },
            None,
            "",
        ),
        ({"ahead_s": -3600}, Severity.WARN, "60"),
        ({"certificates": (("certs/node.pem", 1e9),)}, Severity.BLOCK, "certs/node.pem"),
        ({"enabled": False}, Severity.WARN, "disabled"),
        ({"interferes": ("puppet.service",)}, Severity.WARN, "puppet.service"),
    ],
    ids=[
        "ready",
        "broken_source",
        "other_source",
        "archive",
        "no_old_package",
        "sendable",
        "plugin",
        "sendable_plugin",
        "clock_behind",
        "certificate",
        "unit_disabled",
        "puppet",
    ],
)
def test_host_problems_are_reported_with_expected_severity(
    change: dict[str, object], severity: Severity | None, evidence: str, wording
) -> None:
    findings = check_plan(make_rule_input(hosts={NAMES[0]: replace(HOST, **change)}))  # type: ignore[arg-type]
    assert [(finding.rule, finding.severity) for finding in findings] == (
        [("hosts_ready", severity)] if severity else []
    )
    for finding in findings:
        assert evidence in finding.evidence
        if "certificates" not in change:  # that evidence depends on today's date
            assert finding.evidence == wording


def test_nodes_sharing_one_installation_block_upgrade(wording) -> None:
    same_host = replace(CLUSTER, nodes=tuple(replace(node, address="10.0.0.1") for node in CLUSTER.nodes))
    (finding,) = check_plan(make_rule_input(cluster=same_host, hosts=dict.fromkeys(NAMES, HOST)))
    assert (finding.rule, finding.severity) == ("hosts_ready", Severity.BLOCK)
    assert all(value in finding.evidence for value in ("/usr/share/opensearch", "10.0.0.1"))
    assert finding.evidence == wording


def test_inconclusive_rehearsal_and_config_changes_only_warn() -> None:
    rehearsal = Rehearsal(starts=None, cause="too little memory")
    host = replace(HOST, rehearsal=rehearsal, config_edits={NEW.version: ("opensearch.yml: remove x.y",)})
    edits, inconclusive = check_plan(make_rule_input(hosts=dict.fromkeys(NAMES, host)))
    assert {(finding.rule, finding.severity) for finding in (edits, inconclusive)} == {("target_starts", Severity.WARN)}
    assert (edits.details, inconclusive.evidence) == (("opensearch.yml: remove x.y",), "too little memory")


def test_rehearsal_finding_reports_if_current_version_also_fails_to_start(wording) -> None:
    rehearsal = Rehearsal(starts=False, cause="certificate expired", restarts=False)
    (finding,) = check_plan(make_rule_input(hosts={NAMES[0]: replace(HOST, rehearsal=rehearsal)}))
    assert all(value in finding.evidence for value in (rehearsal.cause, "2.19.4"))
    assert finding.evidence == wording


@pytest.mark.parametrize(
    ("rehearsal", "severity", "evidence"),
    [
        pytest.param(
            Rehearsal(False, "bad format", refuses_metadata=True), Severity.BLOCK, "bad format", id="metadata"
        ),
        pytest.param(
            Rehearsal(False, "bad format", restarts=False, refuses_metadata=True),
            Severity.BLOCK,
            "bad format",
            id="both",
        ),
        pytest.param(Rehearsal(True, incomplete_reason="no certs"), Severity.WARN, "no certs", id="incomplete"),
        pytest.param(Rehearsal(True, unchecked_reason="no room"), Severity.WARN, "no room", id="unchecked"),
        pytest.param(Rehearsal(False, "expired", unchecked_reason="no room"), Severity.BLOCK, "expired", id="failed"),
        pytest.param(Rehearsal(True, start_s=80, start_limit_s=75), Severity.WARN, "80 s", id="slow"),
    ],
)
def test_rehearsal_result_determines_finding_severity_and_reason(
    rehearsal: Rehearsal, severity: Severity, evidence: str, wording
) -> None:
    (finding,) = check_plan(make_rule_input(hosts={NAMES[0]: replace(HOST, rehearsal=rehearsal)}))
    assert (finding.severity, evidence in finding.evidence) == (severity, True)
    assert finding.reason == wording


@pytest.mark.parametrize("limit_s", [None, 80])
def test_startup_within_systemd_timeout_has_no_finding(limit_s: float | None) -> None:
    rehearsal = Rehearsal(starts=True, has_metadata=True, start_s=80, start_limit_s=limit_s)
    assert check_plan(make_rule_input(hosts={NAMES[0]: replace(HOST, rehearsal=rehearsal)})) == ()


def test_hosts_of_upgraded_nodes_are_not_checked() -> None:
    inputs = make_rule_input(cluster=LAST_ON_NEW, hosts={NAMES[2]: replace(HOST, source_problem="gone")})
    assert check_plan(inputs) == ()


@pytest.mark.parametrize("rule", sorted(BLOCKS))
def test_blocking_example_triggers_only_its_rule(rule: str) -> None:
    findings = check_plan(BLOCKS[rule])
    assert get_rule_ids(findings, Severity.BLOCK) == {rule}
    for finding in findings:
        assert all((finding.subject, finding.reason, finding.evidence, finding.remedy))


@pytest.mark.parametrize("rule", sorted(WARNS))
def test_warning_example_triggers_only_its_rule(rule: str) -> None:
    (finding,) = check_plan(WARNS[rule])
    assert (finding.rule, finding.severity) == (rule, Severity.WARN)
    assert all((finding.subject, finding.reason, finding.evidence, finding.remedy))


@pytest.mark.parametrize("rule", sorted(BLOCKS_ORDER))
def test_unsafe_batch_order_triggers_only_its_rule(rule: str) -> None:
    bad, order = BLOCKS_ORDER[rule]
    (finding,) = (
        candidate for candidate in check_batches(bad, make_node_batches(*order)) if candidate.severity is Severity.BLOCK
    )
    assert finding.rule == rule
    assert all((finding.subject, finding.reason, finding.evidence, finding.remedy))


@pytest.mark.parametrize(
    ("what", "rule"),
    [
        ({"nodes": tuple(make_observed_node(n, disk_total_bytes=None) for n in NAMES)}, "disk_room"),
        ({"nodes": tuple(make_observed_node(n, disk_total_bytes=None) for n in NAMES)}, "disk_watermarks"),
        ({"elected_master": None}, "master_quorum"),
        ({"indices": (make_observed_index(created_on=None, created_by=None),)}, "index_compatible"),
        ({"load_check": True, "nodes": tuple(make_observed_node(n, load_1m=None) for n in NAMES)}, "load_low"),
        ({"backup_check": True, "snapshotted_indices": None}, "indices_backed_up"),
        ({"running_snapshots": None}, "no_running_snapshot"),
        ({"running_operations": None}, "no_running_work"),
        ({"settings": ClusterSettings({"cluster.max_shards_per_node": "many"})}, "shard_limit_room"),
        ({"settings": ClusterSettings({"cluster.routing.allocation.disk.watermark.low": "?"})}, "disk_watermarks"),
    ],
)
def test_missing_cluster_data_blocks_plan(what: dict[str, object], rule: str) -> None:
    assert rule in get_rule_ids(check_plan(make_rule_input(**what)), Severity.BLOCK)


def test_failed_dangling_index_query_warns(wording) -> None:
    (finding,) = check_plan(make_rule_input(dangling=None))
    assert (finding.rule, finding.severity) == ("dangling_indices", Severity.WARN)
    assert "GET _dangling" in finding.evidence
    assert finding.evidence == wording


def test_voting_exclusions_of_running_task_are_ignored() -> None:
    node = CLUSTER.nodes[0]
    excluded = VotingConfig(frozenset(f"id-{name}" for name in NAMES), frozenset({node.name}))
    assert check_node(make_rule_input(node=node, voting=excluded, own_exclusions=frozenset({node.name}))) == ()
    assert {f.rule for f in check_node(make_rule_input(node=node, voting=excluded))} == {"voting_exclusions_clean"}


def test_node_with_last_shard_copy_cannot_stop() -> None:
    node = CLUSTER.nodes[0]
    single_copy = (make_shard_copy(node.name, primary=True),)
    assert "last_started_copy" in {f.rule for f in check_node(make_rule_input(node=node, shards=single_copy))}
    elsewhere = (make_shard_copy(NAMES[1], primary=True),)
    assert check_node(make_rule_input(node=node, shards=elsewhere)) == ()


def test_replica_may_stay_unassigned_until_second_node_is_upgraded() -> None:
    """An unassigned replica is expected only if its primary is on the only upgraded node."""
    mixed = (make_observed_node(NAMES[0], "3.4.0"), make_observed_node(NAMES[1]), make_observed_node(NAMES[2]))
    waiting = (make_shard_copy(NAMES[0], primary=True), make_shard_copy(None, primary=False))
    assert find_unexpected_unassigned_copies(make_observation(nodes=mixed, shards=waiting)) == ()
    assert check_plan(make_rule_input(nodes=mixed, shards=waiting, health=YELLOW)) == ()
    two_new = (
        make_observed_node(NAMES[0], "3.4.0"),
        make_observed_node(NAMES[1], "3.4.0"),
        make_observed_node(NAMES[2]),
    )
    assert find_unexpected_unassigned_copies(make_observation(nodes=two_new, shards=waiting)) == (waiting[1],)
    on_old = (make_shard_copy(NAMES[1], primary=True), make_shard_copy(None, primary=False))
    assert find_unexpected_unassigned_copies(make_observation(nodes=mixed, shards=on_old)) == (on_old[1],)
    lost = (make_shard_copy(None, primary=True),)
    assert find_unexpected_unassigned_copies(make_observation(nodes=mixed, shards=lost)) == lost
    crossing = (
        make_observed_node(NAMES[0], "1.3.20"),
        *(make_observed_node(n, "7.10.2", engine=ES) for n in NAMES[1:]),
    )
    assert find_unexpected_unassigned_copies(make_observation(nodes=crossing, shards=waiting)) == ()


def test_replica_may_stay_unassigned_if_upgraded_node_is_ineligible() -> None:
    """The other upgraded node cannot hold the replica if it is in the primary's zone or in a different tier."""
    waiting = (make_shard_copy(NAMES[0], primary=True), make_shard_copy(None, primary=False))
    zones = {NAMES[0]: "a", NAMES[1]: "a", NAMES[2]: "b"}
    zoned = tuple(
        make_observed_node(name, "2.19.4" if zone == "b" else "3.4.0", attributes={"zone": zone})
        for name, zone in zones.items()
    )
    aware = ClusterSettings({AWARENESS_ATTRIBUTES: "zone"})
    assert find_unexpected_unassigned_copies(make_observation(nodes=zoned, shards=waiting, settings=aware)) == ()
    assert find_unexpected_unassigned_copies(make_observation(nodes=zoned, shards=waiting)) == (waiting[1],)
    tiers = {NAMES[0]: "data_hot", NAMES[1]: "data_cold", NAMES[2]: "data_hot"}
    tiered = tuple(
        make_observed_node(name, "8.19.0" if name == NAMES[2] else "9.2.4", engine=ES, roles=frozenset({tier}))
        for name, tier in tiers.items()
    )
    hot = make_observed_index(settings={"index.routing.allocation.include._tier_preference": "data_hot"})
    assert find_unexpected_unassigned_copies(make_observation(nodes=tiered, shards=waiting, indices=(hot,))) == ()
    assert find_unexpected_unassigned_copies(make_observation(nodes=tiered, shards=waiting)) == (waiting[1],)


def test_current_image_is_rejected_as_target() -> None:
    assert "target_differs" in {finding.rule for finding in check_plan(make_rule_input(image=OLD))}


def test_exclusions_are_detected_by_name_id_address_and_zone() -> None:
    for key, value in (
        ("_name", f"{NAMES[0][:-2]}*"),
        ("_id", f"id-{NAMES[0]}"),
        ("_ip", make_observed_node(NAMES[0]).address),
        ("zone", "zone-a"),
    ):
        settings = ClusterSettings(persistent={f"cluster.routing.allocation.exclude.{key}": f"gone,{value}"})
        (finding,) = check_plan(make_rule_input(settings=settings))
        assert finding.rule == "no_leftover_excludes"
        assert f'"cluster.routing.allocation.exclude.{key}": "gone"' in finding.remedy
    gone = ClusterSettings(persistent={"cluster.routing.allocation.exclude._id": "id-lab*"})
    assert check_plan(make_rule_input(settings=gone)) == ()  # wildcards do not match IDs


def test_externally_excluded_node_cannot_stop() -> None:
    settings = ClusterSettings(transient={"cluster.routing.allocation.exclude._name": NAMES[0]})
    first, second = CLUSTER.nodes[:2]
    assert get_rule_ids(check_node(make_rule_input(node=first, settings=settings))) == {"not_leaving"}
    assert check_node(make_rule_input(node=second, settings=settings)) == ()
    assert check_node(make_rule_input(node=first, settings=settings, own_exclusions=frozenset({NAMES[0]}))) == ()


def test_old_or_incomplete_backup_warns() -> None:
    snapshotted = frozenset({"books"})
    now = make_observation().at
    for backup in (ObservedBackup("s1", now - timedelta(days=3)), ObservedBackup("s1", now, partial_snapshot="s2")):
        inputs = make_rule_input(backup_check=True, snapshotted_indices=snapshotted, backups={"books": backup})
        (finding,) = check_plan(inputs)
        assert (finding.rule, finding.severity, finding.subject) == ("indices_backed_up", Severity.WARN, "books")
        assert "s1" in finding.evidence
    fresh = ObservedBackup("s1", now - timedelta(hours=3))
    assert (
        check_plan(make_rule_input(backup_check=True, snapshotted_indices=snapshotted, backups={"books": fresh})) == ()
    )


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
def test_disk_usage_is_compared_with_effective_low_watermark(low: str, headroom: str | None, *, above: bool) -> None:
    key = "cluster.routing.allocation.disk.watermark.low"
    values = {key: low} | ({} if headroom is None else {key + ".max_headroom": headroom})
    nodes = (*(make_observed_node(name) for name in NAMES[:2]), make_observed_node(NAMES[2], disk_available_bytes=140))
    rule_ids = get_rule_ids(check_plan(make_rule_input(nodes=nodes, settings=ClusterSettings(defaults=values))))
    assert rule_ids == ({"disk_watermarks"} if above else set())
    off = ClusterSettings({"cluster.routing.allocation.disk.threshold_enabled": "false"}, defaults=values)
    assert check_plan(make_rule_input(nodes=nodes, settings=off)) == ()


def test_evacuated_node_can_stop_while_another_node_is_full() -> None:
    """The other node is full only temporarily, because it holds the evacuated shard copies."""
    nodes = (*(make_observed_node(name) for name in NAMES[:2]), make_observed_node(NAMES[2], disk_available_bytes=140))
    (finding,) = check_node(make_rule_input(node=CLUSTER.nodes[0], nodes=nodes))
    assert (finding.rule, finding.severity) == ("disk_watermarks", Severity.WARN)
    full = check_node(make_rule_input(IN_PLACE, node=CLUSTER.nodes[2], nodes=nodes))
    assert get_rule_ids(full, Severity.BLOCK) == {"disk_watermarks"}


def test_largest_shard_must_fit_on_one_node() -> None:
    nodes = tuple(make_observed_node(name, disk_total_bytes=1000, disk_available_bytes=600) for name in NAMES)
    shards = (
        make_shard_copy(NAMES[0], primary=True, size_bytes=650),
        make_shard_copy(NAMES[1], primary=False, size_bytes=650),
    )
    findings = check_plan(make_rule_input(nodes=nodes, shards=shards))
    assert {finding.subject for finding in findings} == set(NAMES[:2])
    assert all(finding.rule == "disk_room" and "largest" in finding.evidence for finding in findings)


def test_free_space_counts_only_within_same_tier_and_forced_zone() -> None:
    hot = [
        make_observed_node(name, roles=frozenset({"data_hot", "master"}), disk_available_bytes=250)
        for name in NAMES[:2]
    ]
    roomy = make_observed_node(NAMES[2], disk_total_bytes=10**6, disk_available_bytes=10**6)
    inputs = make_rule_input(nodes=(*hot, replace(roomy, roles=frozenset({"data_warm", "master"}))))
    need = tuple(make_shard_copy(name, primary=True, shard=at, size_bytes=200) for at, name in enumerate(NAMES[:2]))
    tiers = replace(inputs, observation=replace(inputs.observation, shards=need))
    with_tiers = replace(
        tiers.observation,
        nodes=tuple(replace(node, engine=EngineKind.ELASTICSEARCH) for node in tiers.observation.nodes),
        indices=(make_observed_index(settings={"index.routing.allocation.include._tier_preference": "data_hot"}),),
    )
    findings = check_plan(replace(tiers, observation=with_tiers))
    assert {f.subject for f in findings if f.rule == "disk_room"} == set(NAMES[:2])
    mixed = tuple(replace(node, roles=frozenset({"data", "master"})) for node in tiers.observation.nodes)
    assert check_plan(replace(tiers, observation=replace(tiers.observation, nodes=mixed))) == ()
    forced = {AWARENESS + "force.zone.values": "zone-a,zone-b", AWARENESS + "attributes": "zone"}
    zones = (*mixed[:2], replace(mixed[2], attributes={"zone": "zone-b"}))
    findings = check_plan(
        replace(tiers, observation=replace(tiers.observation, nodes=zones, settings=ClusterSettings(forced)))
    )
    assert {f.subject for f in findings if f.rule == "disk_room"} == set(NAMES[:2])


def test_unknown_shard_size_defaults_to_used_disk_space() -> None:
    nodes = tuple(make_observed_node(name, disk_available_bytes=400) for name in NAMES)
    shards = tuple(make_shard_copy(name, primary=name == NAMES[0], size_bytes=None) for name in NAMES[:2])
    assert {f.subject for f in check_plan(make_rule_input(nodes=nodes, shards=shards))} == {*NAMES[:2]}


def test_one_unknown_shard_size_does_not_count_as_the_whole_disk() -> None:
    nodes = tuple(make_observed_node(name, disk_available_bytes=400) for name in NAMES)
    known = (make_shard_copy(NAMES[0], primary=True), make_shard_copy(NAMES[1], primary=False))
    shrunk = replace(make_shard_copy(NAMES[0], primary=True, size_bytes=None), index="shrunk")
    findings = check_plan(make_rule_input(nodes=nodes, shards=(*known, shrunk)))
    assert [finding for finding in findings if finding.rule == "disk_room"] == []


def test_initializing_copy_takes_size_from_other_copies() -> None:
    nodes = tuple(make_observed_node(name, disk_available_bytes=400) for name in NAMES)
    new = replace(make_shard_copy(NAMES[0], primary=False, size_bytes=None), state=CopyState.INITIALIZING)
    findings = check_plan(make_rule_input(nodes=nodes, shards=(new, make_shard_copy(NAMES[1], primary=True))))
    assert not [finding for finding in findings if finding.rule == "disk_room"]


def test_closed_index_with_replicas_does_not_block() -> None:
    closed = make_observed_index("shut", closed=True)
    shards = (
        make_shard_copy(NAMES[0], primary=True, index="shut"),
        make_shard_copy(NAMES[1], primary=False, index="shut"),
    )
    assert check_plan(make_rule_input(indices=(closed,), shards=shards)) == ()
    assert check_plan(make_rule_input(IN_PLACE, indices=(closed,))) == ()


def test_auto_expanded_index_needs_only_minimum_replica_count() -> None:
    for value, fits in (("0-all", True), ("1-5", True), ("2-5", False), ("false", False)):
        index = make_observed_index(replicas=2, settings={"index.auto_expand_replicas": value})
        assert (check_plan(make_rule_input(indices=(index,))) == ()) is fits, value


def test_temporary_shard_limit_overrun_only_warns_on_elasticsearch_6() -> None:
    nodes = tuple(make_observed_node(name, "6.8.23", engine=ES) for name in NAMES)
    for limit, severity in (("2", Severity.WARN), ("1", Severity.BLOCK)):  # 1 is still exceeded after the upgrade
        settings = ClusterSettings({"cluster.max_shards_per_node": limit})
        findings = check_plan(
            make_rule_input(nodes=nodes, indices=(make_observed_index(primaries=3),), settings=settings)
        )
        assert "shard_limit_room" in get_rule_ids(findings, severity)
    off = ClusterSettings({"cluster.max_shards_per_node": "-1"})
    assert "shard_limit_room" not in get_rule_ids(
        check_plan(make_rule_input(indices=(make_observed_index(primaries=3),), settings=off))
    )


def test_up_to_ten_pending_tasks_are_allowed() -> None:
    assert check_plan(make_rule_input(health=replace(GREEN, pending_tasks=10))) == ()
    assert get_rule_ids(check_plan(make_rule_input(health=replace(GREEN, pending_tasks=11)))) == {
        "cluster_state_at_rest"
    }


def test_plan_warns_about_settings_archived_by_target() -> None:
    """These settings come from real 2.19.4 and 7.10.2 nodes, where the target version archived them."""
    key = "cluster.service.slow_master_task_logging_threshold"
    settings = ClusterSettings(persistent={key: "20s"}, transient={"search.remote.x": "1"})
    (finding,) = check_plan(make_rule_input(settings=settings))
    assert (finding.rule, finding.severity) == ("no_archived_settings", Severity.WARN)
    assert finding.remedy.endswith(
        f'PUT _cluster/settings {{"persistent": {{"{key}": null}}, "transient": {{"search.remote.x": null}}}}'
    )
    assert check_plan(make_rule_input(settings=ClusterSettings(transient={"search.max_buckets": "1"}))) == ()


def test_default_headroom_is_ignored_if_watermark_is_set() -> None:
    key = "cluster.routing.allocation.disk.watermark.low"
    defaults = {key: "85%", key + ".max_headroom": "120b"}
    nodes = (*(make_observed_node(name) for name in NAMES[:2]), make_observed_node(NAMES[2], disk_available_bytes=140))
    assert check_plan(make_rule_input(nodes=nodes, settings=ClusterSettings(defaults=defaults))) == ()
    settings = ClusterSettings(persistent={key: "85%"}, defaults=defaults)
    assert get_rule_ids(check_plan(make_rule_input(nodes=nodes, settings=settings))) == {"disk_watermarks"}
    both = ClusterSettings(persistent={key: "85%", key + ".max_headroom": "120b"})
    assert check_plan(make_rule_input(nodes=nodes, settings=both)) == ()


def test_archived_settings_remedy_contains_reset_request() -> None:
    settings = ClusterSettings(persistent={"archived.a": "1"}, transient={"archived.b": "2"})
    (finding,) = check_node(make_rule_input(node=CLUSTER.nodes[0], settings=settings))
    assert finding.evidence == "archived.a=1, archived.b=2"
    assert finding.remedy.endswith(
        'PUT _cluster/settings {"persistent": {"archived.*": null}, "transient": {"archived.*": null}}'
    )


def test_remote_store_migration_must_finish_before_upgrade() -> None:
    key = "cluster.remote_store.compatibility_mode"
    (finding,) = check_plan(make_rule_input(settings=ClusterSettings({key: "mixed"})))
    assert (finding.rule, key in finding.evidence, "mixed" in finding.evidence) == ("cluster_writable", True, True)
    assert check_plan(make_rule_input(settings=ClusterSettings({key: "strict"}))) == ()


def test_frozen_shards_do_not_count_toward_regular_shard_limit() -> None:
    frozen = make_observed_index("frozen", primaries=2000, replicas=0, settings={"index.shard_limit.group": "frozen"})
    assert "shard_limit_room" not in get_rule_ids(check_plan(make_rule_input(indices=(make_observed_index(), frozen))))


def test_disabled_allocation_is_detected_at_index_level() -> None:
    off = make_observed_index(settings={"index.routing.allocation.enable": "none"})
    (finding,) = check_plan(make_rule_input(indices=(off,)))
    assert (finding.rule, finding.subject) == ("allocation_enabled", off.name)
    assert finding.remedy == 'PUT books/_settings {"index.routing.allocation.enable": null}'


def test_search_role_is_checked_before_upgrade_to_opensearch_3() -> None:
    def get_severities(*roles: str, **more: object) -> list[str]:
        searching = make_observed_node(NAMES[2], roles=frozenset(roles))
        inputs = make_rule_input(nodes=(*map(make_observed_node, NAMES[:2]), searching), **more)
        return [
            str(finding.severity)
            for finding in check_plan(inputs)
            if (finding.rule, finding.subject) == ("searchable_snapshots", NAMES[2])
        ]

    mounted = {
        "indices": (
            make_observed_index(),
            make_observed_index("cold", settings={"index.store.type": "remote_snapshot"}),
        )
    }
    assert get_severities("data", "search") == ["block"], "the node would not start"
    assert get_severities("search") == []
    assert get_severities("search", **mounted) == ["block"], "no node could open the index"
    assert get_severities("search", **mounted, has_operator_installation=True) == ["warn"], (
        "the operator can assign the warm role"
    )
    assert get_severities("data", "search", image=replace(NEW, version=Version(2, 19, 5))) == []


def test_downgrade_remedy_suggests_snapshot_not_upgrade_path() -> None:
    newer = make_rule_input(nodes=tuple(make_observed_node(name, "99.0.0") for name in NAMES))
    (finding,) = [candidate for candidate in check_plan(newer) if candidate.rule == "version_hop_allowed"]
    assert "hops" not in finding.remedy
    assert "snapshot" in finding.remedy


def test_frozen_tier_node_is_exempt_from_disk_checks() -> None:
    """A frozen tier node reserves 90% of its disk for the snapshot cache at startup."""
    full = make_observed_node(NAMES[2], roles=frozenset({"data_frozen"}), disk_available_bytes=40)
    rule_ids = get_rule_ids(
        check_plan(make_rule_input(nodes=(*(make_observed_node(name) for name in NAMES[:2]), full)))
    )
    assert not rule_ids & {"disk_watermarks", "disk_room"}


def test_mixed_version_elasticsearch_cluster_cannot_upgrade_to_third_version() -> None:
    versions = ("9.1.10", "9.2.4", "9.1.10")
    nodes = tuple(
        make_observed_node(name, version, engine=EngineKind.ELASTICSEARCH)
        for name, version in zip(NAMES, versions, strict=True)
    )
    for target, blocked in ((Version(9, 2, 8), True), (Version(9, 2, 4), False)):
        image = replace(NEW, engine=EngineKind.ELASTICSEARCH, version=target)
        findings = [
            finding
            for finding in check_plan(make_rule_input(nodes=nodes, image=image))
            if finding.rule == "version_hop_allowed"
        ]
        assert [("9.2.4" in finding.remedy) for finding in findings] == [True] * blocked


def test_upgrade_from_release_candidate_is_blocked() -> None:
    nodes = (make_observed_node(NAMES[0], is_prerelease=True), *(make_observed_node(name) for name in NAMES[1:]))
    (finding,) = check_plan(make_rule_input(nodes=nodes))
    assert (finding.rule, finding.subject, finding.severity) == ("version_hop_allowed", NAMES[0], Severity.BLOCK)


def test_elasticsearch_with_x_pack_cannot_upgrade_to_opensearch() -> None:
    """OpenSearch nodes cannot join an X-Pack cluster, which would surface only after the first node had stopped."""
    for installed, blocked in (("true", True), ("false", False)):
        attributes = {"zone": "zone-a", "xpack.installed": installed}
        nodes = tuple(
            make_observed_node(name, "7.10.2", engine=EngineKind.ELASTICSEARCH, attributes=attributes) for name in NAMES
        )
        target = replace(NEW, version=Version(1, 3, 20))
        findings = [
            finding
            for finding in check_plan(make_rule_input(nodes=nodes, image=target))
            if finding.rule == "version_hop_allowed"
        ]
        assert bool(findings) is blocked, findings


def test_rollback_space_check_ignores_transient_watermarks() -> None:
    """A full-cluster restart clears transient settings."""
    disabled = ClusterSettings(transient={"cluster.routing.allocation.disk.threshold_enabled": "false"})
    shards = (make_shard_copy(NAMES[0], primary=True, size_bytes=800),)
    expected = list(kept_files_fit(make_full_restart_input(shards=shards)))
    assert expected
    assert list(kept_files_fit(make_full_restart_input(shards=shards, settings=disabled))) == expected


def test_downtime_is_not_reported_as_unnecessary_if_images_prevent_rolling_upgrade() -> None:
    finding = Finding("", Severity.BLOCK, NAMES[0], "the demo CA differs", "root-ca.pem", "upgrade with --downtime")
    hosts = {NAMES[0]: replace(HOST, rolling_findings=(finding,))}
    assert list(downtime_needed(make_rule_input(IN_PLACE, downtime=True, rollback_data_problems={}, hosts=hosts))) == []
