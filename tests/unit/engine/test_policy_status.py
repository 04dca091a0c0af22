"""Tests of what Shardlift concludes from the recorded responses of ILM, SLM, ISM and SM."""

import json
from collections.abc import Callable
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest

from shardlift.engine.backend_roles import SM_FILTER
from shardlift.engine.calls import Call
from shardlift.engine.ism import ISM_MANAGED, ISM_POLICIES
from shardlift.engine.lifecycle import ILM_EXPLAIN, POLICY_STATE, POLL_INTERVAL, fetch_policy_status
from shardlift.engine.snapshot_policies import SM_POLICIES, SM_RUNS
from shardlift.errors import EngineError
from shardlift.messages.remedy import get_commands
from shardlift.model import EngineKind
from shardlift.model.lifecycle import ISM_CONFIG_INDEX, ISM_ENABLED, PolicyStatus
from shardlift.planning.policy_findings import (
    iter_lifecycle_findings,
    iter_schedule_findings,
    iter_stuck_index_findings,
)

DATA = Path(__file__).parents[2] / "data"
ES, OS = EngineKind.ELASTICSEARCH, EngineKind.OPENSEARCH
INDEX = "classic-000001"
ILM_NOW_MS, ISM_NOW_MS = 1799547195000, 1799177770000  # just after the recordings
MINUTE_MS = 60_000
DENIED = EngineError("no permissions", status=403)


def load(name: str) -> Any:
    return json.loads((DATA / f"{name}.json").read_text())


class Responses:
    """A requester with one response, or error, for each path."""

    def __init__(self, responses: dict[str, object]) -> None:
        self.responses = responses
        self.paths: list[str] = []

    async def __call__[T](self, call: Call, read: Callable[[Any], T], /) -> T:
        self.paths.append(call.path)
        if isinstance(response := self.responses[call.path], EngineError):
            raise response
        return read(response)

    async def read(self, engine: EngineKind, later_ms: int = 0) -> PolicyStatus:
        now_ms = (ILM_NOW_MS if engine is ES else ISM_NOW_MS) + later_ms
        return await fetch_policy_status(self, engine, (), datetime.fromtimestamp(now_ms / 1000, UTC))

    async def list_findings(self, engine: EngineKind) -> list[str]:
        status = await self.read(engine)
        findings = (*iter_lifecycle_findings(status, engine), *iter_schedule_findings(status.schedules, engine))
        return [str(finding) for finding in findings]


def load_step(moment: str) -> dict[str, str]:
    return load(f"ilm/cluster-state-ilm-{moment}-9.0.0")["metadata"]["indices"][INDEX]["ilm"]


def make_elasticsearch(step: dict[str, str] | None = None, policy: str = "short", **metadata: object) -> Responses:
    """Without a step, the release reports none in the cluster state."""
    index = {"settings": {"index.lifecycle.name": policy}, **({"ilm": step} if step else {})}
    state = {"indices": {INDEX: index}, "index_lifecycle": {"policies": {"short": {"version": 1}}}, **metadata}
    return Responses({POLICY_STATE.path: {"metadata": state}, POLL_INTERVAL.path: {}})


WAITING = {"action": "rollover", "step": "check-rollover-ready", "step_time": str(ILM_NOW_MS)}


async def test_failing_step_is_the_same_finding_at_both_moments(wording) -> None:
    findings = await make_elasticsearch(load_step("error")).list_findings(ES)
    assert await make_elasticsearch(load_step("retrying")).list_findings(ES) == findings
    assert findings == wording


@pytest.mark.parametrize("moment", ["error", "retrying"])
async def test_older_release_explains_a_failing_step(moment: str) -> None:
    cluster = make_elasticsearch()
    cluster.responses[ILM_EXPLAIN.path] = load(f"ilm/ilm-explain-{moment}-9.0.0")
    assert await cluster.list_findings(ES) == await make_elasticsearch(load_step("error")).list_findings(ES)


@pytest.mark.parametrize(("is_automatic", "commands"), [("true", ()), ("false", (f"POST {INDEX}/_ilm/retry",))])
async def test_retry_is_printed_only_if_ilm_always_accepts_it(is_automatic: str, commands: tuple[str, ...]) -> None:
    status = await make_elasticsearch(load_step("error") | {"is_auto_retryable_error": is_automatic}).read(ES)
    (finding,) = iter_stuck_index_findings(status, [INDEX])
    assert get_commands(finding.remedy) == commands


@pytest.mark.parametrize(
    ("interval", "minutes", "is_failing"), [("10m", 15, True), ("10m", 25, False), ("1h", 90, True), ("5s", 2, False)]
)
async def test_retried_step_works_once_it_has_outlasted_two_polls(interval: str, minutes: int, is_failing) -> None:
    cluster = make_elasticsearch(load_step("retrying"))
    cluster.responses[POLL_INTERVAL.path] = {"persistent": {"indices.lifecycle.poll_interval": interval}}
    assert bool((await cluster.read(ES, minutes * MINUTE_MS)).errors) is is_failing


@pytest.mark.parametrize(
    "step",
    [
        load_step("retrying") | {"step_info": '{"message":"Waiting for all shard copies to be active"}'},
        WAITING | {"previous_step_info": load_step("error")["step_info"]},
    ],
    ids=["waits", "has succeeded"],
)
async def test_earlier_failure_is_no_problem(step: dict[str, str]) -> None:
    assert await make_elasticsearch(step).list_findings(ES) == []


async def test_elasticsearch_needs_one_read() -> None:
    cluster = make_elasticsearch(WAITING, snapshot_lifecycle={"policies": load("ilm/slm-policy-failed-8.18.0")})
    await cluster.read(ES)
    assert cluster.paths == [POLICY_STATE.path]


@pytest.mark.parametrize("step", [None, WAITING, {"step": "ERROR"}])
async def test_missing_policy_is_named_whatever_the_step(step: dict[str, str] | None) -> None:
    status = await make_elasticsearch(step, policy="nosuch").read(ES)
    assert (status.missing, status.errors, status.failed_indices) == ({INDEX: "nosuch"}, (), {INDEX})


async def test_explanation_without_an_action_hides_no_other_error() -> None:
    cluster = make_elasticsearch()
    entries = load("ilm/ilm-explain-missing-policy-8.18.0")["indices"] | load("ilm/ilm-explain-error-9.0.0")["indices"]
    cluster.responses[ILM_EXPLAIN.path] = {"indices": entries}
    assert (await cluster.read(ES)).failed_indices == {INDEX}


@pytest.mark.parametrize(("lifecycle", "stuck"), [({"enabled": True}, set()), ({"enabled": False}, {INDEX})])
async def test_index_that_prefers_its_streams_lifecycle_needs_no_policy(lifecycle: object, stuck: set[str]) -> None:
    settings = {"index.lifecycle.name": "nosuch", "index.lifecycle.prefer_ilm": "false"}
    streams = {"data_stream": {"logs": {"indices": [{"index_name": INDEX}], "lifecycle": lifecycle}}}
    cluster = make_elasticsearch(indices={INDEX: {"settings": settings}}, data_stream=streams)
    assert (await cluster.read(ES)).failed_indices == stuck


async def test_stopped_features_and_failed_backups_are_named(wording) -> None:
    cluster = make_elasticsearch(
        policy="nosuch",
        lifecycle_operation={"ilm_operation_mode": "STOPPING", "slm_operation_mode": "STOPPED"},
        snapshot_lifecycle={"policies": load("ilm/slm-policy-failed-8.18.0"), "operation_mode": "RUNNING"},
    )
    assert await cluster.list_findings(ES) == wording


async def test_older_release_keeps_the_mode_with_the_policies() -> None:
    slm = {"policies": load("ilm/slm-policy-8.18.0"), "operation_mode": "STOPPED"}
    assert (await make_elasticsearch(WAITING, snapshot_lifecycle=slm).read(ES)).schedules.is_stopped


async def test_stopped_features_without_any_work_are_no_problem() -> None:
    modes = {"ilm_operation_mode": "STOPPED", "slm_operation_mode": "STOPPED"}
    assert await make_elasticsearch(indices={}, lifecycle_operation=modes).list_findings(ES) == []


async def test_failed_backup_is_forgotten_after_a_success() -> None:
    policies = load("ilm/slm-policy-failed-8.18.0")
    policies["nightly"]["last_success"]["time"] = policies["nightly"]["last_failure"]["time"] + 1
    assert await make_elasticsearch(WAITING, snapshot_lifecycle={"policies": policies}).list_findings(ES) == []


@pytest.mark.parametrize("call", [POLICY_STATE, ILM_EXPLAIN], ids=["state", "explain"])
async def test_denied_read_is_unknown(call: Call, wording) -> None:
    cluster = make_elasticsearch()
    cluster.responses[call.path] = DENIED
    assert await cluster.list_findings(ES) == wording


def make_opensearch(entries: object, settings: object = None, runs: object = None) -> Responses:
    policies = load("ism/2.19.1-policies")
    return Responses(
        {
            "/_cluster/settings": settings or {},
            "/_cluster/state/metadata": {"metadata": {"indices": {ISM_CONFIG_INDEX: {"state": "open"}}}},
            f"{ISM_MANAGED.path}/{ISM_CONFIG_INDEX}": {},
            "/_plugins/_security/authinfo": {"roles": ["shardlift"]},
            "/_plugins/_security/whoami": {"is_admin": False},
            ISM_POLICIES.path: policies,
            ISM_MANAGED.path: entries,
            SM_RUNS.path: runs or {"policies": []},
        }
    )


def load_job(name: str, **step: str) -> dict[str, Any]:
    entry = load("ism/3.5.0-explain-third-retry")[name]
    return {name: entry | {"step": entry["step"] | step}}


async def test_failed_and_retried_actions_have_their_own_remedies(wording) -> None:
    assert await make_opensearch(load("ism/3.5.0-explain-third-retry")).list_findings(OS) == wording


@pytest.mark.parametrize(
    ("step_status", "minutes", "is_failing"),
    [("failed", 60, True), ("starting", 0, True), ("starting", 60, False), ("condition_not_met", 0, False)],
)
async def test_action_with_retries_fails_until_its_step_works(step_status: str, minutes: int, is_failing) -> None:
    status = await make_opensearch(load_job("app-000014", step_status=step_status)).read(OS, minutes * MINUTE_MS)
    assert bool(status.errors) is is_failing


async def test_actions_that_work_after_a_retry_are_no_problem() -> None:
    assert (await make_opensearch(load("ism/2.19.1-explain-after-retries")).read(OS)).errors == ()


async def test_disabled_job_is_named(wording) -> None:
    entries = {"audit-000007": load_job("audit-000007")["audit-000007"] | {"enabled": False}}
    assert await make_opensearch(entries).list_findings(OS) == wording


@pytest.mark.parametrize(
    "settings",
    [
        {"defaults": {ISM_ENABLED: "false"}},
        {"persistent": {ISM_ENABLED: "true"}, "transient": {ISM_ENABLED: "false"}},
        {"defaults": {ISM_ENABLED: "true"}, "persistent": {"opendistro.index_state_management.enabled": "false"}},
    ],
)
async def test_disabled_plugin_explains_its_disabled_jobs(settings: object) -> None:
    entries = {"audit-000007": load_job("audit-000007")["audit-000007"] | {"enabled": False}}
    status = await make_opensearch(entries, settings).read(OS)
    assert (status.is_stopped, status.errors) == (True, ())


async def test_index_continues_after_its_ism_policy_was_deleted() -> None:
    cluster = make_opensearch(load_job("audit-000007"))
    cluster.responses[ISM_POLICIES.path] = {"policies": []}
    status = await cluster.read(OS)
    assert (status.missing, status.failed_indices) == ({"audit-000007": "audit"}, set())


async def test_sm_policies_are_named_if_failed_or_disabled(wording) -> None:
    assert await make_opensearch({}, runs=load("ism/2.19.1-sm-explain")).list_findings(OS) == wording


async def test_account_that_may_only_list_sm_policies_gets_unknown(wording) -> None:
    cluster = make_opensearch({}, runs=DENIED)
    cluster.responses |= {ISM_POLICIES.path: DENIED, SM_POLICIES.path: load("ism/2.19.1-sm-policies")}
    assert await cluster.list_findings(OS) == wording


async def test_account_that_may_only_list_sm_policies_knows_that_there_are_none() -> None:
    cluster = make_opensearch({}, runs=DENIED)
    cluster.responses[SM_POLICIES.path] = {"policies": []}
    assert await cluster.list_findings(OS) == []


async def test_denied_account_knows_that_there_are_no_policies_without_their_index() -> None:
    cluster = make_opensearch({}, runs=DENIED)
    cluster.responses |= {ISM_POLICIES.path: DENIED, "/_cluster/state/metadata": {}}
    assert await cluster.list_findings(OS) == []


async def test_sm_policies_of_other_backend_roles_are_unknown() -> None:
    status = await make_opensearch({}, {"persistent": {SM_FILTER: "true"}}).read(OS)
    assert status.schedules.unknown is not None


async def test_ism_needs_no_more_reads_for_more_indices() -> None:
    async def count_reads(indices: int) -> int:
        (entry,) = load_job("audit-000007").values()
        names = [f"logs-{number}" for number in range(indices)]
        cluster = make_opensearch(dict.fromkeys(names, entry))
        cluster.responses["/_cluster/state/metadata"] = {
            "metadata": {"indices": {name: {"state": "open"} for name in names}}
        }
        await cluster.read(OS)
        return len(cluster.paths)

    assert await count_reads(2000) == await count_reads(1)
