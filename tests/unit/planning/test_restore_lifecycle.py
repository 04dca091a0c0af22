"""Tests for ILM and ISM policies after a snapshot restore.

No build of the ISM plugin is available, so `FakeIsm` is modeled on its source code.
"""

from collections.abc import Callable
from dataclasses import dataclass, field
from datetime import UTC, datetime
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

import pytest

from shardlift.engine import cluster_objects
from shardlift.engine.calls import Call
from shardlift.engine.cluster_objects import RestObjects
from shardlift.engine.restores import RestRestores
from shardlift.errors import EngineError
from shardlift.model import EngineKind
from shardlift.model.cluster_objects import ClusterObjects, IndexLinks, ObjectKind, PolicyStep
from shardlift.model.restore import RestoreReport, SnapshotContents
from shardlift.planning.restore.lifecycle import find_policy_assignments
from shardlift.planning.restore.plan import RestorePlan
from shardlift.restores.completion import RestoreFinisher
from tests.support.clusters.observations import CLUSTER, make_observed_node

DAY_MS = 86_400_000
NOW_MS = 1000 * DAY_MS
AGES = {"logs-old": 40, "logs-young": 3}


def make_ism_policy(*conditions: dict[str, object]) -> dict[str, Any]:
    """Return an ISM policy with one transition per condition and a final delete state."""
    states = [
        {"name": f"s{at}", "actions": [], "transitions": [{"state_name": f"s{at + 1}", "conditions": condition}]}
        for at, condition in enumerate(conditions)
    ]
    states.append({"name": f"s{len(states)}", "actions": [{"retry": {"count": 3}, "delete": {}}], "transitions": []})
    template = {"index_patterns": ["logs-*"], "priority": 0, "last_updated_time": DAY_MS}
    return {"policy_id": "keep", "default_state": "s0", "states": states, "ism_template": [template]}


@dataclass
class FakeIsm:
    policies: dict[str, Any] = field(default_factory=dict)
    managed: dict[str, str] = field(default_factory=dict)
    settings: dict[str, Any] = field(default_factory=dict)
    status: int = 200

    async def send_call(self, call: Call, read: Callable[[Any], Any]) -> Any:
        if call is cluster_objects.STATE:
            created = {name: {"index.creation_date": str(NOW_MS - days * DAY_MS)} for name, days in AGES.items()}
            return read({"metadata": {"indices": {name: {"settings": settings} for name, settings in created.items()}}})
        if self.status != 200:
            raise EngineError("refused", status=self.status)
        return read({} if call.path == "/_alias" else self._respond(call, *call.path.split("/")[3:]))

    def _respond(self, call: Call, action: str, name: str = "") -> Any:
        if action == "policies" and name:
            assert call.body.keys() == {"policy"}
            self.policies[name] = call.body["policy"]
            return {"_id": name, "_version": 1, "policy": {"policy": self.policies[name]}}
        if action == "policies":
            entries = [
                {"_id": key, "_seq_no": 0, "_primary_term": 1, "policy": policy}
                for key, policy in self.policies.items()
            ]
            return {"policies": entries, "total_policies": len(entries)}
        if action == "explain":
            entries = {
                key: {"index": key, "policy_id": policy_id, "enabled": True} for key, policy_id in self.managed.items()
            }
            return entries | {"total_managed_indices": len(entries)}
        failed = []
        if action == "add":
            self.managed[name] = call.body["policy_id"]
        elif self.managed.pop(name, None) is None:
            failed = [{"index_name": name, "index_uuid": "u", "reason": "This index does not have a policy to remove"}]
        return {"updated_indices": 1 - len(failed), "failures": bool(failed), "failed_indices": failed}

    async def put_settings(self, name: str, settings: dict[str, object]) -> None:
        self.settings[name] = settings

    @property
    def objects(self) -> RestObjects:
        async def has_hidden_indices() -> bool:
            return True

        return RestObjects(self.send_call, has_hidden_indices)


async def complete_restore(target: FakeIsm) -> RestoreReport:
    source = FakeIsm({"keep": make_ism_policy({"min_index_age": "30d"})}, dict.fromkeys(AGES, "keep"))
    saved = await source.objects.read(EngineKind.OPENSEARCH)
    return await run_finisher(SimpleNamespace(objects=target.objects, indices=target), saved)


async def run_finisher(engine: SimpleNamespace, saved: ClusterObjects) -> RestoreReport:
    lease = SimpleNamespace(check=lambda: None)
    plan = RestorePlan(tuple(AGES), {name: name for name in AGES}, aliases=True, bytes=None, left_out=())
    completion = RestoreFinisher(engine, lease, CLUSTER, "saved", saved, make_observed_node("data-1-1"))
    return await completion.run(
        plan, SnapshotContents(()), datetime.fromtimestamp(NOW_MS / 1000, UTC), everything=False
    )


async def test_recreated_ism_policy_is_not_attached_to_expired_indices() -> None:
    target = FakeIsm()
    report = await complete_restore(target)
    assert target.policies["keep"]["ism_template"] == [{"index_patterns": ["logs-*"], "priority": 0}]
    assert target.managed == {"logs-young": "keep"}
    assert [entry.resume for entry in report.suspended] == ['POST _plugins/_ism/add/logs-old {"policy_id": "keep"}']


@pytest.mark.parametrize("managed", [{}, {"logs-old": "keep"}], ids=["before-the-sweep", "after-the-sweep"])
async def test_existing_ism_template_is_not_applied_to_expired_index(managed: dict[str, str]) -> None:
    target = FakeIsm({"keep": make_ism_policy({"min_index_age": "30d"})}, managed)
    report = await complete_restore(target)
    assert (report.missing, target.managed, [*target.settings]) == ((), {}, ["logs-old"])
    assert [key.split(".")[1] for key in target.settings["logs-old"]] == ["plugins", "opendistro"]


@pytest.mark.parametrize("status", [403, 503])
async def test_restore_warns_if_ism_cannot_be_queried(status: int, wording) -> None:
    report = await complete_restore(FakeIsm(status=status))
    assert any("ISM" in warning for warning in report.warnings)
    assert report.warnings == wording
    assert [(dependency.name, "shardlift_restore" in dependency.remedy) for dependency in report.missing] == [
        ("keep", status == 403)
    ]


@pytest.mark.parametrize("status", [403, 503])
async def test_failed_suspension_suggests_role_only_if_permission_is_missing(status: int) -> None:
    policy = {"policy": {"phases": {"delete": {"min_age": "30d", "actions": {"delete": {}}}}}}
    index = IndexLinks({"index.creation_date": str(DAY_MS), "index.lifecycle.name": "keep"})
    engine = SimpleNamespace(
        objects=SimpleNamespace(read=AsyncMock(return_value=ClusterObjects(indices={"logs-old": index}))),
        restores=SimpleNamespace(fetch_policy_steps=AsyncMock(return_value={})),
        indices=SimpleNamespace(put_settings=AsyncMock(side_effect=EngineError("refused", status=status))),
    )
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
    engine = SimpleNamespace(
        objects=SimpleNamespace(read=AsyncMock(return_value=current)),
        restores=RestRestores(explain, AsyncMock()),
        indices=FakeIsm(),
    )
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


def is_deleted_by_policy(
    kind: ObjectKind, policy: dict[str, Any], *, rolled_days_ago: int | None = None, writes: bool = False
) -> bool:
    """Return whether the policy would delete an index that is 40 days old."""
    settings = {"index.creation_date": str(NOW_MS - 40 * DAY_MS)}
    settings |= {"index.lifecycle.name": "p"} if kind is ObjectKind.ILM_POLICY else {}
    index = IndexLinks(settings, None if rolled_days_ago is None else NOW_MS - rolled_days_ago * DAY_MS)
    aliases = {"logs-1": {"logs": {"is_write_index": writes}}}
    target = ClusterObjects({kind: {"p": {"policy": policy}}}, aliases, indices={"logs-1": index})
    (assignment,) = find_policy_assignments({"logs-1": "logs-1"}, ClusterObjects(), target, NOW_MS)
    return assignment.deletes


def test_ilm_age_is_measured_from_rollover() -> None:
    plain = {"phases": {"delete": {"min_age": "30d", "actions": {"delete": {}}}}}
    rolling = {"phases": {"hot": {"actions": {"rollover": {"max_size": "50gb"}}}, **plain["phases"]}}
    ilm = ObjectKind.ILM_POLICY
    assert (
        is_deleted_by_policy(ilm, plain),
        is_deleted_by_policy(ilm, {"phases": {"warm": {"min_age": "1d", "actions": {}}}}),
    ) == (True, False)
    assert (
        is_deleted_by_policy(ilm, rolling, rolled_days_ago=29),
        is_deleted_by_policy(ilm, rolling, rolled_days_ago=5),
    ) == (True, False)
    assert not is_deleted_by_policy(ilm, rolling, writes=True)


def test_ism_deletion_requires_every_transition_condition() -> None:
    ism = ObjectKind.ISM_POLICY
    assert not is_deleted_by_policy(ism, make_ism_policy({"min_index_age": "90d"}, {"min_index_age": "7d"}))
    assert is_deleted_by_policy(ism, make_ism_policy({"min_doc_count": 5}, {"min_index_age": "960h"}))
    assert not is_deleted_by_policy(ism, make_ism_policy({"min_rollover_age": "30d"}), rolled_days_ago=5)
