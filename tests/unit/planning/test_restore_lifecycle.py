"""Tests for ILM, the lifecycles of data streams, and snapshot policies after a snapshot restore."""

from collections.abc import Callable
from datetime import UTC, datetime
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

import pytest

from shardlift.engine.calls import Call
from shardlift.engine.cluster_objects import parse_cluster_objects, parse_sm_policies
from shardlift.engine.restores import RestRestores
from shardlift.errors import EngineError
from shardlift.model import ClusterSettings, ObservedRepository
from shardlift.model.cluster_objects import (
    FUTURE_DATE,
    ILM_POLICY,
    INDEXING_COMPLETE,
    ORIGINATION_DATE,
    ROLLOVER_ALIAS,
    ClusterObjects,
    IndexLinks,
    ObjectKind,
    PolicyStep,
)
from shardlift.model.restore import RestoreReport, SnapshotContents
from shardlift.model.restore_record import ClusterRebuild
from shardlift.planning.restore.lifecycle import iter_due_indices
from shardlift.planning.restore.plan import RestorePlan
from shardlift.restores.completion import RestoreFinisher
from tests.support.clusters.observations import CLUSTER, make_observed_node

DAY_MS = 86_400_000
NOW_MS = 1000 * DAY_MS


async def run_finisher(
    engine: SimpleNamespace, saved: ClusterObjects, *, everything: bool = False, is_foreign: bool = False
) -> RestoreReport:
    """Complete the restore of `logs-old`, or with `everything` one that selects no indices."""
    lease = SimpleNamespace(check=lambda: None)
    names = {} if everything else {"logs-old": "logs-old"}
    unfinished = SimpleNamespace(load=AsyncMock(return_value=names), remove=AsyncMock())
    plan = RestorePlan(tuple(names), names, aliases=True, bytes=None, left_out=())
    node, rebuild = make_observed_node("data-1-1"), ClusterRebuild(is_new=True) if is_foreign else None
    finisher = RestoreFinisher(engine, lease, unfinished, CLUSTER, "saved", saved, node, is_foreign, rebuild=rebuild)
    return await finisher.run(
        plan, SnapshotContents(()), datetime.fromtimestamp(NOW_MS / 1000, UTC), everything=everything
    )


def make_engine(current: ClusterObjects) -> SimpleNamespace:
    return SimpleNamespace(
        objects=SimpleNamespace(read=AsyncMock(return_value=current), create=AsyncMock()),
        restores=SimpleNamespace(fetch_policy_steps=AsyncMock(return_value={}), put_settings=AsyncMock()),
    )


@pytest.mark.parametrize("status", [403, 503])
async def test_failed_suspension_suggests_role_only_if_permission_is_missing(status: int) -> None:
    policy = {"policy": {"phases": {"delete": {"min_age": "30d", "actions": {"delete": {}}}}}}
    index = IndexLinks({"index.creation_date": str(DAY_MS), "index.lifecycle.name": "keep"})
    engine = make_engine(ClusterObjects(indices={"logs-old": index}))
    engine.restores.put_settings.side_effect = EngineError("refused", status=status)
    report = await run_finisher(engine, ClusterObjects({ObjectKind.ILM_POLICY: {"keep": policy}}))
    (skipped,) = (dependency for dependency in report.missing if dependency.name == "keep")
    assert ("shardlift_restore" in skipped.remedy, "refused" in skipped.reason) == (status == 403, status == 503)


MONTH = {"policy": {"phases": {"delete": {"min_age": "30d", "actions": {"delete": {}}}}}}


async def restore_new_index(
    step: PolicyStep | None, explained: dict[str, Any] | EngineError, *, has_policy: bool = True
) -> RestoreReport:
    """Restore an index that was created today. `step` is in the cluster state, and `explained` in `_ilm/explain`."""

    async def explain(_call: Call, read: Callable[[Any], Any]) -> Any:
        if isinstance(explained, EngineError):
            raise explained
        return read({"indices": {"logs-old": explained}})

    index = IndexLinks({"index.creation_date": str(NOW_MS), "index.lifecycle.name": "keep"}, policy_step=step)
    saved = ClusterObjects({ObjectKind.ILM_POLICY: {"keep": MONTH}})
    current = ClusterObjects(saved.definitions if has_policy else {}, indices={"logs-old": index})
    engine = make_engine(current)
    engine.restores.fetch_policy_steps = RestRestores(explain, AsyncMock()).fetch_policy_steps
    return await run_finisher(engine, saved)


@pytest.mark.parametrize(("age_days", "suspended"), [(40, ["logs-old"]), (3, [])])
@pytest.mark.parametrize("is_in_cluster_state", [True, False], ids=["current releases", "6.8"])
async def test_shrunk_index_has_the_age_of_its_source(is_in_cluster_state: bool, age_days: int, suspended) -> None:
    start_ms = NOW_MS - age_days * DAY_MS
    step = PolicyStep("warm", "complete", "complete", start_ms) if is_in_cluster_state else None
    explained = {"lifecycle_date_millis": start_ms, "phase": "warm", "action": "complete", "step": "complete"}
    report = await restore_new_index(step, EngineError("not needed") if is_in_cluster_state else explained)
    assert [entry.index for entry in report.suspended] == suspended


async def test_index_in_its_delete_phase_is_protected_although_the_policy_now_keeps_it() -> None:
    report = await restore_new_index(PolicyStep("delete", "wait_for_snapshot", "wait-for-snapshot", NOW_MS), {})
    assert [entry.index for entry in report.suspended] == ["logs-old"]


@pytest.mark.parametrize("status", [403, 503])
async def test_policy_is_not_created_for_an_index_of_unknown_age(status: int, wording) -> None:
    report = await restore_new_index(None, EngineError("refused", status=status), has_policy=False)
    assert [dependency.name for dependency in report.missing] == ["keep"]
    assert report.warnings == wording


OLD_DATE = {"index.creation_date": str(NOW_MS - 40 * DAY_MS)}
ROLLING = {"hot": {"actions": {"rollover": {"max_size": "50gb"}}}, **MONTH["policy"]["phases"]}


@pytest.mark.parametrize(
    ("phases", "rolled_days_ago", "writes", "is_due"),
    [
        (MONTH["policy"]["phases"], None, False, True),
        ({"warm": {"min_age": "1d", "actions": {}}}, None, False, False),
        (ROLLING, 29, False, True),
        (ROLLING, 5, False, False),
        (ROLLING, None, True, False),
    ],
)
def test_ilm_age_is_measured_from_rollover(phases, rolled_days_ago: int | None, writes: bool, is_due: bool) -> None:
    rolled_ms = None if rolled_days_ago is None else NOW_MS - rolled_days_ago * DAY_MS
    target = ClusterObjects(
        {ObjectKind.ILM_POLICY: {"p": {"policy": {"phases": phases}}}},
        {"logs-1": {"logs": {"is_write_index": writes}}},
        indices={"logs-1": IndexLinks(OLD_DATE | {ILM_POLICY: "p"}, rolled_ms)},
    )
    assert any(iter_due_indices(["logs-1"], ClusterObjects(), target, ClusterSettings(), NOW_MS)) is is_due


@pytest.mark.parametrize(
    ("policy", "lifecycle", "default", "suspension"),
    [
        ("keep", {"data_retention": "365d"}, None, {ILM_POLICY: None, ORIGINATION_DATE: FUTURE_DATE}),
        ("keep", {"enabled": False}, None, {ILM_POLICY: None}),
        (None, {"data_retention": "30d"}, None, {ORIGINATION_DATE: FUTURE_DATE}),
        (None, {"enabled": True}, "30d", {ORIGINATION_DATE: FUTURE_DATE}),
        (None, {"data_retention": "365d"}, "30d", None),
    ],
)
def test_lifecycle_of_a_data_stream_is_held_off(policy, lifecycle, default, suspension) -> None:
    stream = {"indices": [{"index_name": name} for name in ("old", "new")], "lifecycle": lifecycle}
    metadata = {
        "data_stream": {"data_stream": {"logs": stream}},
        "index_lifecycle": {"policies": {"keep": MONTH}},
        "indices": {"old": {"settings": OLD_DATE | ({ILM_POLICY: policy} if policy else {})}},
    }
    settings = ClusterSettings({"data_streams.lifecycle.retention.default": default} if default else {})
    due = iter_due_indices(["old"], ClusterObjects(), parse_cluster_objects({"metadata": metadata}), settings, NOW_MS)
    assert next((entry.suspension for entry in due), None) == suspension


async def test_former_write_index_does_not_wait_for_its_rollover() -> None:
    settings = {"index.creation_date": str(NOW_MS), ILM_POLICY: "p", ROLLOVER_ALIAS: "logs"}
    index = IndexLinks(settings, policy_step=PolicyStep("hot", "rollover", "check-rollover-ready"))
    aliases = {"logs-old": {"logs": {"is_write_index": False}}, "logs-new": {"logs": {"is_write_index": True}}}
    definitions = {ObjectKind.ILM_POLICY: {"p": {"policy": {"phases": ROLLING}}}}
    engine = make_engine(ClusterObjects(definitions, aliases, indices={"logs-old": index}))
    await run_finisher(engine, ClusterObjects())
    engine.restores.put_settings.assert_awaited_once_with(["logs-old"], {INDEXING_COMPLETE: "true"})


async def test_policy_is_not_created_if_it_would_delete_an_index_that_was_not_restored(wording) -> None:
    engine = make_engine(ClusterObjects(indices={"other": IndexLinks(OLD_DATE | {ILM_POLICY: "keep"})}))
    report = await run_finisher(engine, ClusterObjects({ObjectKind.ILM_POLICY: {"keep": MONTH}}), everything=True)
    assert [[entry.name, entry.reason, str(entry.remedy)] for entry in report.missing] == wording
    assert (report.created, report.suspended) == ((), ())


SM_POLICY = {"creation": {"schedule": {}}, "snapshot_config": {"repository": "backups"}, "enabled": True}


def make_engine_with_repository(after: ClusterObjects, *, read_only: bool) -> SimpleNamespace:
    """The target has no objects at first, and an empty repository if that is writable."""
    engine = make_engine(ClusterObjects())
    engine.objects.read.side_effect = [ClusterObjects(), after]
    definition = {"type": "fs", "settings": {"location": "/backups", "readonly": read_only}}
    engine.list_repositories = AsyncMock(return_value=[ObservedRepository("backups", read_only)])
    engine.fetch_repository_definitions = AsyncMock(return_value={"backups": definition})
    engine.fetch_settings = AsyncMock(return_value=ClusterSettings())
    engine.list_snapshots = AsyncMock(return_value=[])
    return engine


@pytest.mark.parametrize("is_foreign", [False, True])
async def test_snapshot_management_policy_is_enabled_only_in_its_own_cluster(is_foreign: bool) -> None:
    listed = {"policies": [{"sm_policy": SM_POLICY | {"name": "daily", "enabled_time": 1, "schedule": {}}}]}
    created = SM_POLICY | {"enabled": not is_foreign}
    engine = make_engine_with_repository(ClusterObjects({ObjectKind.SM_POLICY: {"daily": created}}), read_only=False)
    saved = ClusterObjects({ObjectKind.SM_POLICY: parse_sm_policies(listed)}, settings=ClusterSettings())
    report = await run_finisher(engine, saved, everything=True, is_foreign=is_foreign)
    engine.objects.create.assert_awaited_once_with(ObjectKind.SM_POLICY, "daily", created, overwrite=False)
    assert report.commands == ("POST _plugins/_sm/policies/daily/_start",) * is_foreign


async def test_snapshot_management_policy_is_not_started_in_the_originals_repository() -> None:
    after = ClusterObjects({ObjectKind.SM_POLICY: {"daily": SM_POLICY | {"enabled": False}}})
    saved = ClusterObjects({ObjectKind.SM_POLICY: {"daily": SM_POLICY}}, settings=ClusterSettings())
    report = await run_finisher(
        make_engine_with_repository(after, read_only=True), saved, everything=True, is_foreign=True
    )
    assert [" ".join(printed.split()[:2]) for printed in report.commands] == [
        f"PUT _snapshot/{CLUSTER.name}-backups",
        "DELETE _plugins/_sm/policies/daily",
        "POST _plugins/_sm/policies/daily",
    ]


async def test_slm_policy_is_created_unchanged_in_its_own_cluster() -> None:
    state = {"metadata": {"snapshot_lifecycle": {"policies": {"daily": {"policy": {"repository": "backups"}}}}}}
    engine = make_engine(ClusterObjects())
    await run_finisher(engine, parse_cluster_objects(state), everything=True)
    body = {"repository": "backups"}
    engine.objects.create.assert_awaited_once_with(ObjectKind.SLM_POLICY, "daily", body, overwrite=False)
