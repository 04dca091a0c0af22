"""A running rebuild shows in the status and in other checks, can be stopped, and leaves a record of its renames."""

from contextlib import closing

import pytest

from shardlift.cli.connection.in_process import InProcessConnection
from shardlift.cli.connection.session import Session
from shardlift.errors import BusyError
from shardlift.model import Version
from shardlift.model.requests import Control, RestartRequest
from shardlift.summary.data import ActionKind, SummaryState
from shardlift.summary.state_loader import load_cluster_state, load_cluster_states
from shardlift.summary.status_line import format_status_line
from shardlift.summary.summaries import summarize_cluster
from tests.support.api.lab_views import views
from tests.support.clusters.state_file import backdate_indices_on_disk
from tests.support.clusters.worlds import NEW, Crash

__all__ = ["views"]

VIRTUAL_TIME = True
RENAME = "index-0 is now rebuilt-2-index-0"


async def crash_during_rebuild(lab, when: str = "after", call: str = "begin_reindex", index: str = "index-1") -> None:
    def crash(*point: str) -> None:
        if point[:2] == (when, call) and index in point[2]:
            raise Crash

    for entry in lab.world.indices.values():
        entry.created_on = Version(1, 3, 20)
    await lab.service.reindexing.start(lab.cluster, NEW, snapshot=False)
    lab.fault = crash
    with pytest.raises(Crash):
        await lab.advance_jobs()
    lab.fault = lambda *_: None
    await lab.service.leases.release_stale_leases("test:")


async def summarize(lab):
    state = await load_cluster_state(lab.service, lab.cluster)
    return await summarize_cluster(lab.service, state, may_act=True, may_rebuild=True)


async def test_status_shows_the_progress_and_the_renames_so_far(lab) -> None:
    await crash_during_rebuild(lab)
    summary = await summarize(lab)
    assert (summary.state, summary.sentence) == (SummaryState.RUNNING, "lab-1 is rebuilding old indices")
    assert [action.kind for action in summary.actions] == [ActionKind.STOP_REBUILD]
    assert ("Indices", "1 of 2 rebuilt") in [(fact.label, fact.answer) for fact in summary.facts]
    assert [changes.lines for changes in summary.changes] == [(RENAME,)]


async def test_cluster_list_shows_the_rebuild(lab) -> None:
    await crash_during_rebuild(lab)
    (state,) = await load_cluster_states(lab.service, [lab.cluster])
    assert format_status_line(state, may_act=True)[1].startswith("Rebuilding index-")


async def test_check_of_a_restart_reports_the_rebuild(lab) -> None:
    await crash_during_rebuild(lab)
    with pytest.raises(BusyError, match="its indices are being rebuilt"):
        await lab.service.check_move(RestartRequest(lab.cluster.id))


async def test_stop_records_a_rename_that_a_crash_has_left_unrecorded(lab) -> None:
    await crash_during_rebuild(lab, "after", "replace_index", "index-0")
    await lab.service.control(Control.ABORT, lab.cluster.id)
    await lab.advance_jobs()
    summary = await summarize(lab)
    assert [changes.lines for changes in summary.changes] == [(RENAME,)]
    assert [step.title.partition(" at ")[0] for step in summary.steps] == ["The last rebuild was stopped"]


async def rebuild_in_two_runs(lab) -> None:
    """Stop a rebuild after its first index, and rebuild the other one with a snapshot."""
    await crash_during_rebuild(lab)
    await lab.service.control(Control.ABORT, lab.cluster.id)
    await lab.advance_jobs()
    await lab.service.reindexing.start(lab.cluster, NEW)
    await lab.advance_jobs()


@pytest.mark.slow
async def test_status_and_old_indices_keep_the_renames_of_a_stopped_run(views) -> None:
    await rebuild_in_two_runs(views.lab)
    assert (await summarize(views.lab)).changes[0].lines == (RENAME, "index-1 is now rebuilt-2-index-1")
    text = await views.fetch_page_text(f"/clusters/{views.lab.cluster.id}/rebuild")
    assert [f"rebuilt-2-index-{number}" in text for number in (0, 1)] == [True, True]


@pytest.mark.slow
async def test_status_names_the_snapshot_of_a_rebuild_until_it_is_deleted(lab) -> None:
    await rebuild_in_two_runs(lab)
    (name,) = lab.world.snapshots
    assert [line.partition(",")[0] for line in (await summarize(lab)).changes[1].lines] == [name]
    del lab.world.snapshots[name]
    await lab.clock.sleep(120)
    assert [changes.title for changes in (await summarize(lab)).changes] == ["Renamed indices"]


@pytest.mark.slow
def test_result_of_the_command_names_the_snapshot(books, fast_home) -> None:
    backdate_indices_on_disk(fast_home)
    code, _, result = books("reindex", "books", "--for", "opensearch:3.4.0", "--yes")
    assert code == 0, result
    (snapshot,) = books("snapshot", "list", "books", "--json")[1]["snapshots"]
    assert f"{snapshot['name']}, in repository" in result
    assert "They never expire" in result


async def test_plan_lists_the_finished_renames_from_the_cluster(lab) -> None:
    await crash_during_rebuild(lab)
    assert (await lab.service.reindexing.plan(lab.cluster, NEW)).renamed == {"index-0": "rebuilt-2-index-0"}


@pytest.mark.slow
def test_rebuild_without_a_process_is_reported_and_stopped_by_task_abort(books, fast_home) -> None:
    backdate_indices_on_disk(fast_home)
    with closing(InProcessConnection()) as connection:  # its event loop ends with the request
        body = {"image": "opensearch:3.4.0", "snapshot": False}
        Session(connection).get_client().post("clusters", "books", "reindex", body=body)
    _, status, _ = books("status", "books")
    assert "No process is running the rebuild of books" in status
    assert "shardlift reindex books --for opensearch:3.4.0" in status
    code, _, errors = books("task", "abort", "books")
    assert code == 0, errors
    assert "Stopped the rebuild of books" in errors
    assert "The last rebuild was stopped" in books("status", "books")[1]
