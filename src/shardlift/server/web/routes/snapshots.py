"""Web UI routes for listing, taking, restoring and deleting snapshots."""

from collections import Counter
from collections.abc import Sequence
from dataclasses import asdict, dataclass, replace
from http import HTTPStatus
from urllib.parse import urlencode

from fastapi import APIRouter
from starlette.responses import RedirectResponse, Response

from shardlift.access.permissions import Permission, authorize_as
from shardlift.errors import NotFoundError, ShardliftError
from shardlift.messages.formatting import format_names
from shardlift.messages.quoting import command
from shardlift.model import Cluster, ObservedSnapshot, Snapshot, SnapshotState
from shardlift.model.restore import RestoreOptions, RestoreReport
from shardlift.polling.monitor import FRESH_S
from shardlift.restores.service import RestoreService, RestoreStatus, SnapshotRestoreState, parse_rename_template
from shardlift.server.web.forms import Form
from shardlift.server.web.live import register_live_route, serve_live_page
from shardlift.server.web.rendering import PageContent, render_content, render_full_page
from shardlift.server.web.results import find_result, redirect_to_result
from shardlift.server.web.visitors import Visitor, VisitorDep, redirect_after_change
from shardlift.snapshots.service import SnapshotService
from shardlift.summary.restore_summary import iter_restore_problems, summarize_restore

router = APIRouter()

_SNAPSHOTS_SHOWN = 100
_RESTORES_SHOWN = 3  # limit for finished restores
_RESTORABLE = (SnapshotState.SUCCESS, SnapshotState.PARTIAL)


@dataclass(frozen=True, slots=True)
class _RestoreResult:
    report: RestoreReport
    safety_snapshot: str | None


@register_live_route(router, "/clusters/{name}/snapshots")
@authorize_as(Permission.OPEN_PAGE)
async def show_snapshots(visit: VisitorDep, name: str) -> Response:
    cluster = await visit.load_cluster(name)
    started = find_result(visit, _RestoreResult)
    if started is None and "result" in visit.request.query_params:  # it has expired, or belongs to another session
        return RedirectResponse(visit.request.url.path, HTTPStatus.SEE_OTHER)
    return await serve_live_page(visit, lambda: _render_snapshots(visit, cluster, Form({}), started=started))


def _list_snapshot_choices(snapshots: Sequence[Snapshot]) -> list[tuple[str, str]]:
    """Return the references and labels of the restorable snapshots that are shown. Those with a flaw come last."""
    counts = Counter(entry.observed.name for entry in snapshots)
    restorable = [entry for entry in snapshots[:_SNAPSHOTS_SHOWN] if entry.observed.state in _RESTORABLE]
    choices = []
    for entry in sorted(restorable, key=lambda entry: bool(_describe_flaw(entry.observed))):
        snapshot = entry.observed
        is_ambiguous = counts[snapshot.name] > 1
        notes = (
            f"in {snapshot.repository}" if is_ambiguous else "",
            _describe_flaw(snapshot),
            f"needs {snapshot.required_version}" if snapshot.required_version else "",
        )
        note = ", ".join(filter(None, notes))
        label = f"{snapshot.name} ({note})" if note else snapshot.name
        choices.append((entry.id if is_ambiguous else snapshot.name, label))
    return choices


def _describe_flaw(snapshot: ObservedSnapshot) -> str:
    if snapshot.unsafe:
        return "unsafe after rollback"
    if snapshot.verification == "failed":
        return "failed verification"
    return "incomplete" if snapshot.state is SnapshotState.PARTIAL else ""


async def _render_snapshots(
    visit: Visitor, cluster: Cluster, form: Form, restore: Form | None = None, started: _RestoreResult | None = None
) -> PageContent:
    async def fetch_snapshots(_last: object) -> tuple[tuple[Snapshot, ...], tuple[SnapshotRestoreState, ...], str]:
        snapshots: tuple[Snapshot, ...] = ()
        try:
            listing = await visit.service.snapshots.read_listing(cluster)
            snapshots = listing.snapshots
            unread = "; ".join(
                f"repository {name} could not be read: {cause}" for name, cause in listing.errors.items()
            )
            return snapshots, (await visit.service.restores.list_restores(cluster)).restores, unread
        except ShardliftError as error:
            return snapshots, (), error.message

    key = "snapshots", cluster.id, visit.request.app.state.renderings.changed_s  # show new snapshots immediately
    result = await visit.service.monitor.fetch_cached(key, fetch_snapshots, FRESH_S)
    snapshots, restores, problem = result or ((), (), "Querying the cluster")
    others = (await visit.service.list_clusters(cluster.project_id)).items
    finished = [entry for entry in restores if entry.status is RestoreStatus.SUCCESS]
    report = started and _add_safety_snapshot(started, snapshots, is_complete=not problem)
    return render_content(
        "snapshots.html",
        cluster=cluster,
        snapshots=snapshots[:_SNAPSHOTS_SHOWN],
        total=len(snapshots),
        list_command=command("shardlift snapshot list {}", cluster.name),
        may_overwrite=visit.has_permission(Permission.OVERWRITE),
        problem=problem,
        form=form,
        now=visit.service.clock.now(),
        restore=restore or Form({}),
        notes=[*iter_restore_problems(asdict(report))] if report else (),
        commands=report.commands if report else (),
        restorable=_list_snapshot_choices(snapshots),
        targets=[("", cluster.name), *((other.id, other.name) for other in others if other.id != cluster.id)],
        restores=[
            (
                summarize_restore(entry.snapshot, cluster.name, entry.indices),
                format_names([index.index for index in entry.indices]),
            )
            for entry in restores
            if entry not in finished[_RESTORES_SHOWN:]
        ],
    )


@router.post("/clusters/{name}/snapshots")
@authorize_as(SnapshotService.create)
async def take_snapshot(visit: VisitorDep, name: str) -> Response:
    cluster = await visit.load_cluster(name)
    form = Form(visit.form)
    snapshot_name = form["name"] or f"snapshot-{visit.service.clock.now():%Y%m%d-%H%M%S}"
    try:
        await visit.service.snapshots.create(
            cluster, snapshot_name, indices=form["indices"], repository=form["repository"]
        )
    except ShardliftError as error:
        form.add_error(visit, error, "name", "indices", "repository")
        return render_full_page(visit, await _render_snapshots(visit, cluster, form), status=form.status)
    return redirect_after_change(visit, f"/clusters/{cluster.id}/snapshots")


@router.post("/clusters/{name}/restore")
@authorize_as(RestoreService.start_restore)
async def restore_snapshot(visit: VisitorDep, name: str) -> Response:
    cluster = await visit.load_cluster(name)
    form = Form(visit.form)
    try:
        started = await visit.service.restores.start_restore(
            cluster,
            form["snapshot"],
            into=form["into"],
            indices=form["chosen"],
            renaming=parse_rename_template(form["rename"]),
            options=RestoreOptions(replace=form["replace"] == "yes", confirm=_read_confirmation(form)),
            safety_repository=form["safety_repository"],
        )
    except ShardliftError as error:
        if error.field == "confirm":  # the message says what is replaced
            error.remedy = "to continue, type the name of the target cluster, and restore again"
            form.values = {**form.values, "confirmed_for": _serialize_restore(form), "confirm": ""}
        aliases = {"indices": "chosen", "cluster": "into", "repository": "safety_repository"}
        form.add_error(visit, error, "snapshot", "rename", "confirm", **aliases)
        return render_full_page(visit, await _render_snapshots(visit, cluster, Form({}), form), status=form.status)
    here = f"/clusters/{started.target.id}/snapshots"
    if started.safety_snapshot or any(iter_restore_problems(asdict(started.report))):
        return redirect_to_result(visit, here, _RestoreResult(started.report, started.safety_snapshot))
    return redirect_after_change(visit, here)


def _serialize_restore(form: Form) -> str:
    return urlencode({name: form[name] for name in ("snapshot", "into", "chosen", "rename")})


def _read_confirmation(form: Form) -> str:
    """Return the typed name, unless the choices have changed since the page said what they replace."""
    return form["confirm"] if form["confirmed_for"] == _serialize_restore(form) else ""


def _add_safety_snapshot(result: _RestoreResult, listed: Sequence[Snapshot], *, is_complete: bool) -> RestoreReport:
    """Offer the safety snapshot only while the page lists it. `is_complete`: all repositories could be read."""
    if not (name := result.safety_snapshot):
        return result.report
    note = f"the replaced data was saved in the snapshot {name}"
    if any(entry.observed.name == name for entry in listed):
        note += ". To undo this restore, restore that one with --replace"
    elif is_complete:
        note += ", which no longer exists"
    return replace(result.report, warnings=(note, *result.report.warnings))


@router.get("/clusters/{name}/snapshots/delete")
@authorize_as(SnapshotService.delete)
async def ask_to_delete_snapshot(visit: VisitorDep, name: str, snapshot: str = "") -> Response:
    """`snapshot` is an ID, because a name can also belong to a snapshot in another repository."""
    return await _render_deletion_form(visit, await visit.load_cluster(name), Form({"snapshot": snapshot}))


async def _render_deletion_form(visit: Visitor, cluster: Cluster, form: Form) -> Response:
    listing = await visit.service.snapshots.read_listing(cluster)
    snapshot = next((entry.observed for entry in listing.snapshots if entry.id == form["snapshot"]), None)
    if snapshot is None:
        raise NotFoundError(f"{cluster.name} does not list this snapshot", remedy="go back, and reload the snapshots")
    return form.render_page(visit, "delete_snapshot.html", cluster=cluster, snapshot=snapshot)


@router.post("/clusters/{name}/snapshots/delete")
@authorize_as(SnapshotService.delete)
async def delete_snapshot(visit: VisitorDep, name: str) -> Response:
    cluster = await visit.load_cluster(name)
    form = Form(visit.form)
    try:
        await visit.service.snapshots.delete(cluster, form["snapshot"])
    except ShardliftError as error:
        form.add_error(visit, error)
        return await _render_deletion_form(visit, cluster, form)
    return redirect_after_change(visit, f"/clusters/{cluster.id}/snapshots")
