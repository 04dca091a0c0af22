"""Tests that a restored index continues its ISM policy, or that the report says why it has none."""

import base64
import json
import zlib
from dataclasses import asdict

import pytest
from sqlalchemy import update

from shardlift.errors import EngineError
from shardlift.model.cluster_objects import HIDDEN_ISM_OBJECTS
from shardlift.model.ism import ISM_ROLLOVER_ALIAS, IsmPolicy
from shardlift.model.restore import NO_INDICES, RestoreOptions, RestoreReport
from shardlift.model.values.renaming import RenamePattern
from shardlift.planning.ism_resumption import IsmFacts, IsmForecast, predict_ism_deletion
from shardlift.simulator import ism, snapshots
from shardlift.simulator.entities import IndexSpec
from shardlift.simulator.index_creation import roll_over
from shardlift.store.database import write_rows
from shardlift.store.encryption import Encryption
from shardlift.store.tables import snapshot_objects
from shardlift.summary.restore_summary import iter_restore_problems
from tests.support.clusters.ism import WAITING, manage_with_ism, run_ism
from trials.ism_policies import SHRINK, build_policy, send_ism_requests

VIRTUAL_TIME = True
pytestmark = pytest.mark.lab(indices=0)

LOGS = "logs-000001"
DAY_MS = 86_400_000
HOT = ([{"rollover": {"min_index_age": "1d"}}], {})
WARM = ([{"index_priority": {}}], WAITING[1])
EXPIRING = {"hot": ([], {}), "warm": ([], {"min_index_age": "1h"})}


@pytest.fixture(autouse=True)
async def series(lab) -> None:
    lab.world.create_index(IndexSpec(LOGS, 2, 0, 1000, {ISM_ROLLOVER_ALIAS: "logs"}))
    lab.world.indices[LOGS].aliases["logs"] = {"is_write_index": True}


async def take_snapshot(lab) -> None:
    await lab.service.snapshots.create(lab.cluster, "saved")
    await lab.clock.sleep(60)


async def restore(lab, indices: str = LOGS, *, replace: bool = False, rename: str = "") -> RestoreReport:
    """Restore the index, after its deletion by default, and let ISM run."""
    if indices != NO_INDICES and not (replace or rename):
        lab.world.delete_index(indices)
    options = RestoreOptions(replace=replace, confirm=lab.cluster.name)
    started = await lab.service.restores.start_restore(
        lab.cluster, "saved", indices=indices, renaming=RenamePattern.from_template(rename), options=options
    )
    await lab.clock.sleep(60)
    run_ism(lab.world, 6)
    return started.report


async def store_objects(lab, objects: object) -> None:
    """Replace the objects that are saved with the snapshot."""
    packed = base64.b64encode(zlib.compress(json.dumps(objects).encode())).decode()
    label = f"snapshot_objects/{lab.cluster.project_id}/{lab.world.snapshots['saved'].uuid}"
    encrypted = Encryption(lab.service.settings.master_key_path).encrypt(packed, label)
    await write_rows(lab.service.store.database, update(snapshot_objects).values(encrypted=encrypted))


async def create_expiring_index(lab) -> None:
    """Create `books`, to which a template attaches the policy `all`. That deletes it after an hour."""
    ism.put_policy(lab.world, "all", build_policy(EXPIRING, "*"))
    await lab.clock.sleep(1)
    lab.world.create_index(IndexSpec("books", 1, 0, 1000))


def list_unmanaged(report: RestoreReport) -> list[tuple[str, str]]:
    return [(entry.index, entry.policy) for entry in report.unmanaged]


def describe_job(lab, index: str = LOGS) -> tuple[str, str, str] | None:
    job = lab.world.surroundings.ism_jobs.get(index)
    return job and (job.policy.body["policy_id"], job.state, job.step_status)


def describe_problems(report: RestoreReport) -> list[list[str]]:
    return [list(map(str, problem)) for problem in iter_restore_problems(asdict(report))]


async def test_former_write_index_skips_its_rollover(lab) -> None:
    manage_with_ism(lab.world, LOGS, {"hot": HOT, "warm": WARM}, runs=2)
    await take_snapshot(lab)
    roll_over(lab.world, "logs")
    await restore(lab)
    assert describe_job(lab) == ("own", "warm", "condition_not_met")


async def test_write_index_still_waits_for_its_rollover(lab) -> None:
    manage_with_ism(lab.world, LOGS, {"hot": HOT, "warm": WARM}, runs=2)
    await take_snapshot(lab)
    await restore(lab)
    assert describe_job(lab) == ("own", "hot", "condition_not_met")


async def test_index_resumes_in_its_saved_state_and_not_in_the_policy_of_a_template(lab) -> None:
    ism.put_policy(lab.world, "all", build_policy({"hot": WAITING}, "*"))
    await lab.clock.sleep(1)
    lab.world.create_index(IndexSpec("books", 1, 0, 1000))
    manage_with_ism(lab.world, "books", {"hot": ([{"rollup": {}}], {}), "warm": WARM}, runs=5)
    await take_snapshot(lab)
    await restore(lab, "books")
    assert describe_job(lab, "books") == ("own", "warm", "condition_not_met")
    assert lab.world.surroundings.actions.count(("books", "hot", "rollup")) == 1


async def test_index_without_a_policy_gets_none_under_a_new_name(lab) -> None:
    ism.put_policy(lab.world, "all", build_policy({"hot": WAITING}, "restored-*"))
    await lab.clock.sleep(1)
    lab.world.create_index(IndexSpec("books", 1, 0, 1000))
    await take_snapshot(lab)
    await restore(lab, "books", rename="restored-*")
    assert describe_job(lab, "restored-books") is None


@pytest.mark.parametrize("runs", [0, 2], ids=["after the snapshot", "before the snapshot"])
async def test_shrunk_index_stays_unmanaged(lab, runs: int, wording) -> None:
    manage_with_ism(lab.world, LOGS, {"warm": ([SHRINK], WAITING[1])}, runs=runs)
    await take_snapshot(lab)
    lab.world.create_index(IndexSpec(f"shrunk-{LOGS}", 1, 0, 1000))
    assert describe_problems(await restore(lab)) == wording
    assert describe_job(lab) is None


async def test_policy_that_now_deletes_earlier_is_not_attached(lab) -> None:
    manage_with_ism(lab.world, LOGS, runs=2)
    await take_snapshot(lab)
    ism.put_policy(lab.world, "own", build_policy({"hot": ([], {"min_index_age": "7d"})}))
    assert [entry.reason for entry in (await restore(lab)).unmanaged] == [
        "the policy has been changed since the snapshot"
    ]


async def test_overwritten_write_index_keeps_a_policy_that_waits_for_its_state_age(lab) -> None:
    manage_with_ism(lab.world, LOGS, {"hot": HOT, "warm": ([], {"min_state_age": "90d"})}, runs=2)
    await take_snapshot(lab)
    assert (await restore(lab, replace=True)).suspended == ()
    assert describe_job(lab) == ("own", "hot", "condition_not_met")


@pytest.mark.parametrize("replace", [False, True])
async def test_due_policy_is_suspended_once_and_resumes_as_printed(lab, replace: bool, wording) -> None:
    manage_with_ism(lab.world, LOGS, EXPIRING, runs=3)
    await take_snapshot(lab)
    report = await restore(lab, replace=replace)
    assert describe_problems(report) == wording
    assert describe_job(lab) is None
    send_ism_requests(lab.world, report.suspended[0].resume)
    assert (await restore(lab, NO_INDICES)).suspended == ()
    assert describe_job(lab) == ("own", "warm", "condition_not_met")


@pytest.mark.parametrize("call", ["ism_add", "ism_change_policy"])
async def test_restore_without_indices_completes_the_assignment(lab, call: str) -> None:
    manage_with_ism(lab.world, LOGS, {"hot": ([], {"min_doc_count": 99}), "warm": WARM}, runs=1).state = "warm"
    await take_snapshot(lab)
    lab.world.surroundings.forbidden.add(call)
    assert [entry.kind for entry in (await restore(lab)).missing] == ["ism_assignment"]
    lab.world.surroundings.forbidden.clear()
    await restore(lab, NO_INDICES)
    assert describe_job(lab) == ("own", "warm", "condition_not_met")


async def test_deleted_policy_is_created_without_the_date_of_its_template(lab) -> None:
    ism.put_policy(lab.world, "own", build_policy({"hot": WAITING}, "*"))
    await lab.clock.sleep(1)
    lab.world.create_index(IndexSpec("books", 1, 0, 1000))
    await take_snapshot(lab)
    lab.world.create_index(IndexSpec("later", 1, 0, 1000))
    lab.world.surroundings.ism_policies.clear()
    await lab.clock.sleep(1)
    await restore(lab, "books")
    assert list(lab.world.surroundings.ism_jobs) == ["books"]


async def test_template_does_not_delete_an_index_from_a_foreign_snapshot_at_once(lab) -> None:
    await create_expiring_index(lab)
    snapshots.start_snapshot(lab.world, "saved", "*")
    await lab.clock.sleep(7200)
    assert [entry.policy for entry in (await restore(lab, "books")).suspended] == ["all"]
    assert "books" in lab.world.indices


@pytest.mark.parametrize("status", [403, 503])
async def test_restore_warns_if_ism_cannot_be_read(lab, status: int, wording) -> None:
    def refuse(_when: str, call: str, _where: str) -> None:
        if call == "ism_policies":
            raise EngineError("refused", status=status)

    manage_with_ism(lab.world, LOGS, runs=2)
    await take_snapshot(lab)
    lab.interceptor.read_fault = refuse
    assert describe_problems(await restore(lab)) == wording
    assert describe_job(lab) is None


async def test_policy_names_that_an_earlier_release_has_saved_are_used(lab) -> None:
    manage_with_ism(lab.world, LOGS, runs=2)
    await take_snapshot(lab)
    await store_objects(lab, {"ism_policies": {LOGS: "own"}, "aliases": {LOGS: {"logs": {"is_write_index": True}}}})
    await restore(lab)
    assert describe_job(lab) == ("own", "hot", "condition_not_met")


@pytest.mark.parametrize(
    "objects",
    [
        {"definitions": {"ism_policy": {"all": {"policy": build_policy(EXPIRING, "*")}}}, "ism_positions": {}},
        {"ism_positions": {LOGS: {"policy": "all"}}},
        {},
    ],
    ids=["no index", "only other indices", "no policy"],
)
async def test_index_that_an_earlier_release_has_not_seen_in_ism_is_listed(lab, objects: object) -> None:
    await create_expiring_index(lab)
    await take_snapshot(lab)
    await store_objects(lab, objects)
    assert list_unmanaged(await restore(lab, "books")) == [("books", "")]
    assert describe_job(lab, "books") is None


async def test_snapshot_of_an_earlier_release_lists_nothing_without_ism(lab) -> None:
    await take_snapshot(lab)
    await store_objects(lab, {})
    assert describe_problems(await restore(lab)) == []


@pytest.mark.parametrize("has_policy_before", [False, True])
async def test_index_that_is_known_to_have_had_no_policy_is_not_listed(lab, has_policy_before: bool) -> None:
    if has_policy_before:
        ism.put_policy(lab.world, "earlier", build_policy(EXPIRING))
    await take_snapshot(lab)
    ism.put_policy(lab.world, "later", build_policy(EXPIRING))
    assert describe_problems(await restore(lab)) == []


async def test_snapshot_reports_that_ism_hides_an_index(lab) -> None:
    manage_with_ism(lab.world, LOGS, runs=2)
    lab.world.surroundings.ism_hidden_indices.add(LOGS)
    assert (await lab.service.snapshots.create(lab.cluster, "saved")).skipped == (HIDDEN_ISM_OBJECTS,)


async def test_index_that_ism_has_hidden_from_the_snapshot_is_listed(lab, wording) -> None:
    await create_expiring_index(lab)
    lab.world.surroundings.ism_hidden_indices.add("books")
    await take_snapshot(lab)
    lab.world.surroundings.ism_hidden_indices.clear()
    assert describe_problems(await restore(lab, "books")) == wording


async def test_index_that_ism_hides_from_the_restore_is_completed_later(lab, wording) -> None:
    manage_with_ism(lab.world, LOGS, EXPIRING, runs=3)
    await take_snapshot(lab)
    lab.world.surroundings.ism_hidden_indices.add(LOGS)
    assert describe_problems(await restore(lab, replace=True)) == wording
    lab.world.surroundings.ism_hidden_indices.clear()
    assert [entry.index for entry in (await restore(lab, NO_INDICES)).suspended] == [LOGS]


async def test_hidden_policy_continues_once_the_account_can_see_it(lab, wording) -> None:
    manage_with_ism(lab.world, LOGS, runs=2)
    lab.world.surroundings.ism_hidden_policies.add("own")
    await take_snapshot(lab)
    assert describe_problems(await restore(lab)) == wording
    lab.world.surroundings.ism_hidden_policies.clear()
    await restore(lab, NO_INDICES)
    assert describe_job(lab) == ("own", "hot", "condition_not_met")


@pytest.mark.parametrize("is_own_snapshot", [False, True])
async def test_template_of_a_hidden_policy_does_not_delete_a_restored_index(lab, is_own_snapshot: bool) -> None:
    await create_expiring_index(lab)
    lab.world.surroundings.ism_hidden_policies.add("all")
    if is_own_snapshot:
        await take_snapshot(lab)
    else:
        snapshots.start_snapshot(lab.world, "saved", "*")
    await lab.clock.sleep(7200)
    report = await restore(lab, "books")
    assert "books" in lab.world.indices
    assert describe_problems(report) != []


@pytest.mark.parametrize(
    ("states", "rolled_over_day", "forecast"),
    [
        ([([], {"min_index_age": "90d"}), ([], {"min_index_age": "7d"})], 0, (90, ())),
        ([([], {"min_doc_count": 5}), ([], {"min_index_age": "960h"})], 0, (40, ("min_doc_count",))),
        ([([], {"min_rollover_age": "30d"})], 35, (65, ())),
        ([([], {"min_state_age": "5d"}), ([], {"min_state_age": "2d"})], 0, (46, ())),
        ([([{"rollover": {"min_index_age": "50d"}}], {"min_rollover_age": "1d"})], None, (51, ())),
        ([([{"rollover": {"min_size": "1gb"}}], {})], None, (40, ("min_size",))),
        ([([], {"no_alias": True})], 0, None),
    ],
)
def test_deletion_of_an_index_on_its_fortieth_day(states, rolled_over_day: int | None, forecast) -> None:
    policy = IsmPolicy({"policy": build_policy({f"s{at}": state for at, state in enumerate(states)})})
    rolled_over_ms = None if rolled_over_day is None else rolled_over_day * DAY_MS
    facts = IsmFacts(40 * DAY_MS, 0, rolled_over_ms, 39 * DAY_MS, has_aliases=True)
    assert predict_ism_deletion(policy, "s0", facts) == (forecast and IsmForecast(forecast[0] * DAY_MS, forecast[1]))
