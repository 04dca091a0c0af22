"""Shardlift writes only to a repository that the operator has chosen, or that is evidently the cluster's own."""

from dataclasses import replace

import pytest

from shardlift.engine.snapshot_policies import mark_remote_stores, parse_slm_repositories, parse_sm_repositories
from shardlift.engine.snapshots import parse_repositories
from shardlift.model import ADOPTED, ObservedRepository, Severity
from shardlift.model.snapshot import CREATE_SNAPSHOT
from shardlift.model.snapshot import RepositoryWriter as Writer
from shardlift.model.snapshot_marks import SnapshotMarks
from shardlift.planning.advice.runbook import build_runbook
from shardlift.planning.plan.planner import build_draft_plan
from shardlift.planning.repositories import choose_repository
from shardlift.planning.rules.fresh_snapshot import plan_snapshot, snapshot_possible
from shardlift.planning.rules.readiness import find_known_issues
from tests.support.clusters.observations import CLUSTER, make_observed_node, make_rule_input
from tests.support.planning.default_settings import make_hop_input

PROD = replace(CLUSTER, name="prod", driver=ADOPTED)


def make_repository(name: str, writer: Writer = Writer.OTHER_TOOL, **more) -> ObservedRepository:
    return ObservedRepository(name, writer=writer, **more)


def choose(*repositories: ObservedRepository, stored: str = "", requested: str = "") -> str | None:
    cluster = replace(PROD, snapshots=replace(PROD.snapshots, bucket=stored))
    choice = choose_repository(cluster, repositories, requested)
    return choice.repository and choice.repository.name


def list_findings(*repositories: ObservedRepository, **more) -> list:
    return list(snapshot_possible.check(make_rule_input(cluster=PROD, repositories=repositories, **more)))


@pytest.mark.parametrize(
    ("writer", "expected"),
    [
        (Writer.NOBODY, "s3"),
        (Writer.THIS_CLUSTER, "s3"),
        (Writer.OTHER_TOOL, None),
        (Writer.OTHER_CLUSTER, None),
        (Writer.UNKNOWN, None),
    ],
)
def test_only_writable_repository_is_chosen_if_it_is_empty_or_ours(writer: Writer, expected: str | None) -> None:
    assert choose(make_repository("s3", writer), make_repository("theirs", read_only=True)) == expected


@pytest.mark.parametrize("evidence", [{"name": "shardlift"}, {"name": "s3", "has_policy": True}], ids=str)
def test_repository_of_another_cluster_is_never_chosen(evidence: dict) -> None:
    assert choose(make_repository(writer=Writer.OTHER_CLUSTER, **evidence)) is None


def test_requested_stored_named_and_scheduled_repositories_count_in_this_order() -> None:
    scheduled, other = make_repository("nightly", has_policy=True), make_repository("other", Writer.NOBODY)
    everything = (make_repository("shardlift"), scheduled, other)
    assert choose(*everything, stored="nightly", requested="other") == "other"
    assert choose(*everything, stored="nightly") == "nightly"
    assert choose(*everything) == "shardlift"
    assert choose(scheduled, other) == "nightly"


def test_two_repositories_with_policies_need_a_choice(wording) -> None:
    (finding,) = list_findings(*(make_repository(name, has_policy=True) for name in ("daily", "hourly")))
    assert [finding.evidence, finding.remedy] == wording


def test_source_only_repository_is_refused_even_on_request() -> None:
    assert choose(make_repository("archive", Writer.NOBODY, type="source"), requested="archive") is None


def test_explicit_choice_of_a_foreign_repository_warns() -> None:
    (finding,) = list_findings(make_repository("s3", Writer.OTHER_CLUSTER), repository="s3")
    assert finding.severity is Severity.WARN


def test_missing_privilege_is_refused_at_the_request(wording) -> None:
    (finding,) = list_findings(make_repository("shardlift"), missing_privileges=(CREATE_SNAPSHOT,))
    assert (finding.severity, finding.remedy) == (Severity.BLOCK, wording)


@pytest.mark.parametrize(("options", "count"), [({}, 1), ({"canary": True}, 2), ({"snapshot": False}, 0)], ids=str)
def test_runbook_has_the_snapshots_of_the_plan(options: dict, count: int) -> None:
    rule_input = make_rule_input(cluster=PROD, repositories=(make_repository("s3", Writer.NOBODY),), **options)
    plan = replace(build_draft_plan(rule_input), snapshot=plan_snapshot(rule_input))
    commands = [action.command for action in build_runbook(rule_input, plan)]
    assert sum(command.startswith("PUT _snapshot/s3/before-") for command in commands) == count


@pytest.mark.parametrize(
    ("source", "target", "storage", "is_reported"),
    [
        ("7.17.29", "8.19.21", "s3", True),
        ("9.0.8", "9.2.4", "s3", True),
        ("8.19.21", "9.5.3", "s3", False),
        ("7.17.29", "8.19.21", "fs", False),
    ],
)
def test_new_s3_sdk_is_a_known_issue(source: str, target: str, storage: str, *, is_reported: bool) -> None:
    repositories = (make_repository("backups", type=storage),)
    rule_input = make_hop_input(f"elasticsearch:{source}", f"elasticsearch:{target}", repositories=repositories)
    issues = find_known_issues(rule_input, assume_authentication=False)
    assert any("IMDSv1" in issue.what for issue in issues) is is_reported


def test_snapshots_of_a_source_only_repository_are_no_backups() -> None:
    (repository,) = parse_repositories({"archive": {"type": "source"}})
    assert not SnapshotMarks().holds_backups(repository)


@pytest.mark.parametrize("writer", [Writer.NOBODY, Writer.THIS_CLUSTER, Writer.OTHER_TOOL])
def test_repository_of_a_narrow_policy_is_not_chosen(writer: Writer) -> None:
    export = make_repository("partner", writer, has_policy=True, is_for_some_indices=True)
    assert choose(export) is None
    assert choose(export, make_repository("cron")) is None


def test_narrow_policy_does_not_hide_a_complete_one() -> None:
    export = make_repository("partner", has_policy=True, is_for_some_indices=True)
    assert choose(export, make_repository("nightly", has_policy=True)) == "nightly"


@pytest.mark.parametrize(
    ("indices", "saves_all"),
    [
        (None, True),
        ("*", True),
        (["*", "-.*"], True),
        ("*,-.opendistro_security", True),
        ("_all", True),
        ("catalog-*", False),
        (["logs-*", "books"], False),
        ("*,-logs-*", False),
        ("*,-.ds-logs-*", False),
        ("-*", False),
    ],
)
def test_policy_is_evidence_only_if_it_saves_all_indices(indices, *, saves_all: bool) -> None:
    config = {} if indices is None else {"indices": indices}
    slm = {"nightly": {"policy": {"repository": "s3", "config": config}}}
    sm = {"enabled": True, "creation": {"schedule": {}}, "snapshot_config": {"repository": "s3", **config}}
    assert parse_slm_repositories({"metadata": {"snapshot_lifecycle": {"policies": slm}}}) == {"s3": saves_all}
    assert parse_sm_repositories({"policies": [{"sm_policy": sm}]}) == {"s3": saves_all}


def test_repository_of_a_remote_store_is_never_chosen() -> None:
    node = replace(
        make_observed_node(CLUSTER.nodes[0].name), attributes={"remote_store.segment.repository": "segments"}
    )
    repositories = mark_remote_stores([make_repository("segments", Writer.NOBODY)], [node])
    assert choose(*repositories) is None
    assert choose(*repositories, requested="segments") is None
