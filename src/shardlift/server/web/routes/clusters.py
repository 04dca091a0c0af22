"""Web UI routes for one cluster: status, repairs, upgrade path, snapshots, index rebuilds and removal."""

from __future__ import annotations

from dataclasses import asdict, replace
from urllib.parse import urlencode

from fastapi import APIRouter, HTTPException
from starlette.responses import HTMLResponse, Response

from shardlift.access.audit import note
from shardlift.access.rights import Right, require, serves
from shardlift.errors import ShardliftError, UsageError
from shardlift.hosts.kinds import kind_of
from shardlift.model import Cluster, Snapshot, SnapshotState
from shardlift.model.restore import RestoreReport
from shardlift.server.web.forms import Form
from shardlift.server.web.live import live_page, live_route
from shardlift.server.web.render import Shown, page, shown
from shardlift.server.web.routes.jobs import Job, follow
from shardlift.server.web.routes.tasks import choices_page, work_values
from shardlift.server.web.views.buttons import Button
from shardlift.server.web.views.cluster import node_rows
from shardlift.server.web.views.overview import get_active_task
from shardlift.server.web.visitors import Visit, Visitor, done
from shardlift.service.clusters.repairs import Repairs
from shardlift.service.operations import Progress
from shardlift.service.rights import right_to_remove
from shardlift.service.tasks.upgrade_paths import UpgradePaths
from shardlift.summary import standings, summaries
from shardlift.summary.facts import last_snapshot
from shardlift.summary.of_restore import of_restore, restore_notes
from shardlift.summary.wording import NOUNS
from shardlift.text.readable import some
from shardlift.watching.monitor import FRESH_S
from shardlift.work.restores import Restores, RestoreStatus, Standing, renaming_of
from shardlift.work.snapshots import Snapshots

router = APIRouter()

_TASKS_SHOWN = 10
_RESTORES_SHOWN = 3  # limit for finished restores
_RESTORABLE = (SnapshotState.SUCCESS, SnapshotState.PARTIAL)
_JOIN_S, _JOIN_PAUSE_S = 300.0, 1.0


@live_route(router, "/clusters/{name}")
@serves(Right.SEE)
async def show_cluster(visit: Visit, name: str) -> Response:
    service = visit.service

    async def render() -> Shown:
        standing = await standings.of_cluster(service, await visit.cluster(name))
        cluster, survey = standing.cluster, await standings.survey(service, standing)
        values = await work_values(service, standing)
        saved, links = last_snapshot(survey.saved if survey else None, standing.now), []
        summary = await summaries.of_cluster(
            service, standing, saved, may_act=visit.acts, may_rebuild=visit.may(Right.REBUILD_INDICES)
        )
        if (task := get_active_task(standing)) is not None:
            # The task page has the details that the operator needs to decide.
            links.append(Button(f"Open the {NOUNS[task.kind]}", f"/tasks/{task.id}", main=visit.acts))
            summary, values["choices"] = replace(summary, actions=(), steps=(), log=(), commands=(), error=""), ()
        tasks = (await service.tasks(cluster.id, limit=_TASKS_SHOWN)).items
        past = [(one, standings.image_of(service, cluster, one.image_id)) for one in tasks]
        kind = kind_of(cluster.driver)
        rights = {
            "may_act": visit.acts,
            "may_remove": visit.may(right_to_remove(cluster)),
            "is_owner": visit.may(Right.ADOPT),
            "compares": visit.may(Right.COMPARE) and (kind.sited or kind.bound),
        }
        rows = node_rows(standing, survey, await standings.elected(service, standing))
        created = kind.created
        values["project"] = await visit.project_of(cluster)
        return shown(
            "cluster.html", **values, **rights, summary=summary, links=links, rows=rows, past=past, created=created
        )

    return await live_page(visit, render)


@router.post("/clusters/{name}/start")
@serves(Repairs.start_nodes)
async def start_nodes(visit: Visit, name: str, node: str = "") -> Response:
    """Start the given node, or all stopped nodes, and wait for them to join the cluster."""
    cluster, service = await visit.cluster(name), visit.service
    names = [node] if node else [one.name for one in cluster.nodes]
    await service.repairs.start_nodes(cluster, names)

    async def work(progress: Progress) -> None:
        progress.stage("Waiting for them to rejoin the cluster")
        for _ in range(int(_JOIN_S / _JOIN_PAUSE_S)):
            if {*names} <= {one.name for one in (await service.monitor.read(cluster, fresh_s=_JOIN_PAUSE_S)).nodes}:
                return
            await service.clock.sleep(_JOIN_PAUSE_S)
        raise ShardliftError(
            f"some nodes did not join within {_JOIN_S:.0f} s", remedy="check the engine log on the host"
        )

    here = f"/clusters/{cluster.id}"
    operation = service.operations.begin("node.start", cluster.name, work)
    return await follow(visit, operation, Job(f"Starting nodes of {cluster.name}", here, lambda _: here))


@router.post("/clusters/{name}/allocation")
@serves(Repairs.allow_allocation)
async def allow_allocation(visit: Visit, name: str, image: str = "") -> Response:
    cluster = await visit.cluster(name)
    await visit.service.repairs.allow_allocation(cluster)
    return done(visit, f"/clusters/{cluster.id}" + (f"/upgrade?{urlencode({'image': image})}" if image else ""))


@router.get("/clusters/{name}/more")
@serves(Right.OPEN_PAGE)
async def show_choices_of_path(visit: Visit, name: str) -> HTMLResponse:
    cluster = await visit.cluster(name)
    return choices_page(visit, await standings.of_cluster(visit.service, cluster), Form({}), f"/clusters/{cluster.id}")


@router.post("/clusters/{name}/path/{action}")
@serves(UpgradePaths.resume)
async def act_on_path(visit: Visit, name: str, action: str) -> Response:
    cluster, paths, form = await visit.cluster(name), visit.service.upgrade_paths, Form(visit.form)
    here = f"/clusters/{cluster.id}"
    changes = {"rebuild": paths.allow_rebuilds, "resume": paths.resume, "abort": paths.abort}
    if action not in changes:
        raise HTTPException(404)
    try:
        if action == "abort":
            form.require_name(cluster.name)
    except UsageError as error:
        form.refuse(visit, error, "confirm")
        return choices_page(visit, await standings.of_cluster(visit.service, cluster), form, here, action)
    if action == "rebuild":  # set the action first, so that a denial is audited with it too
        note("route.reindex", project_id=cluster.project_id, cluster_id=cluster.id)
    await changes[action](cluster)
    return done(visit, here)


@live_route(router, "/clusters/{name}/snapshots")
@serves(Right.OPEN_PAGE)
async def show_snapshots(visit: Visit, name: str) -> Response:
    cluster = await visit.cluster(name)
    return await live_page(visit, lambda: _snapshots(visit, cluster, Form({})))


async def _snapshots(
    visit: Visitor, cluster: Cluster, form: Form, restore: Form | None = None, report: RestoreReport | None = None
) -> Shown:
    async def ask(_last: object) -> tuple[tuple[Snapshot, ...], tuple[Standing, ...], str]:
        found: tuple[Snapshot, ...] = ()
        try:
            found = await visit.service.snapshots.list(cluster)
            return found, (await visit.service.restores.standings(cluster)).restores, ""
        except ShardliftError as error:
            return found, (), error.message

    key = "snapshots", cluster.id, visit.request.app.state.renderings.changed_s  # show new snapshots immediately
    asked = await visit.service.monitor.kept(key, ask, FRESH_S)
    found, standing, problem = asked or ((), (), "Querying the cluster")
    others = (await visit.service.clusters(cluster.project_id)).items
    finished = [one for one in standing if one.status is RestoreStatus.SUCCESS]
    return shown(
        "snapshots.html",
        cluster=cluster,
        snapshots=found,
        problem=problem,
        form=form,
        now=visit.service.clock.now(),
        restore=restore or Form({}),
        notes=[*restore_notes(asdict(report))] if report else (),
        commands=report.commands if report else (),
        restorable=[(one.seen.name,) * 2 for one in found if one.seen.state in _RESTORABLE],
        targets=[("", cluster.name), *((one.id, one.name) for one in others if one.id != cluster.id)],
        restores=[
            (of_restore(one.snapshot, cluster.name, one.indices), some([index.index for index in one.indices]))
            for one in standing
            if one not in finished[_RESTORES_SHOWN:]
        ],
    )


@router.post("/clusters/{name}/snapshots")
@serves(Snapshots.create)
async def take_snapshot(visit: Visit, name: str) -> Response:
    cluster, form = await visit.cluster(name), Form(visit.form)
    called = form["name"] or f"snapshot-{visit.service.clock.now():%Y%m%d-%H%M%S}"
    try:
        await visit.service.snapshots.create(cluster, called, indices=form["indices"])
    except ShardliftError as error:
        form.refuse(visit, error, "name", "indices")
        return page(visit, await _snapshots(visit, cluster, form), status=form.status)
    return done(visit, f"/clusters/{cluster.id}/snapshots")


@router.post("/clusters/{name}/restore")
@serves(Restores.begin)
async def restore_snapshot(visit: Visit, name: str) -> Response:
    cluster, form = await visit.cluster(name), Form(visit.form)
    try:
        begun = await visit.service.restores.begin(
            cluster, form["snapshot"], into=form["into"], indices=form["chosen"], renaming=renaming_of(form["rename"])
        )
    except ShardliftError as error:
        form.refuse(visit, error, "snapshot", "rename", indices="chosen", cluster="into")
        return page(visit, await _snapshots(visit, cluster, Form({}), form), status=form.status)
    if any(restore_notes(asdict(begun.report))):  # the notes are not stored, so a redirect would lose them
        return page(visit, await _snapshots(visit, begun.target, Form({}), report=begun.report))
    return done(visit, f"/clusters/{begun.target.id}/snapshots")


@router.get("/clusters/{name}/rebuild")
@serves(Right.OPEN_PAGE)
async def plan_rebuilds(visit: Visit, name: str, image: str = "") -> HTMLResponse:
    cluster, service, plan = await visit.cluster(name), visit.service, None
    offered = standings.releases_for(service, cluster)
    form = Form({"image": image or (offered[0][0].reference if offered else "")})
    try:
        if form["image"]:
            target = service.backend.target(cluster, form["image"])
            form.values, plan = {"image": target.reference}, await service.rebuilder.plan(cluster, target)
    except ShardliftError as error:
        form.refuse(visit, error, "image")
    may_rebuild = visit.may(Right.REBUILD_INDICES)
    return form.render_page(
        visit, "rebuild.html", cluster=cluster, releases=offered, plan=plan, may_rebuild=may_rebuild
    )


@router.post("/clusters/{name}/rebuild")
@serves(Right.OPEN_PAGE)  # operators can see the form, but the service denies them
async def rebuild(visit: Visit, name: str, image: str = "") -> Response:
    cluster, then = await visit.cluster(name), urlencode({"image": image})
    target = visit.service.backend.target(cluster, image)
    # Set the action first, so that a denial is audited with it too.
    note("cluster.reindex", project_id=cluster.project_id, cluster_id=cluster.id, subject=target.reference)
    operation = await visit.service.rebuilder.begin(cluster, target)
    here = f"/clusters/{cluster.id}"
    job = Job(
        f"Rebuilding the old indices of {cluster.name}",
        f"{here}/rebuild?{then}",
        lambda _: f"{here}/upgrade?{then}",
        cluster.id,
    )
    return await follow(visit, operation, job)


@router.get("/clusters/{name}/remove")
@serves(Right.SEE)
async def ask_to_remove(visit: Visit, name: str) -> HTMLResponse:
    cluster = await visit.cluster(name)
    require(right_to_remove(cluster))
    return await _removal(visit, cluster, Form({}))


async def _removal(visit: Visitor, cluster: Cluster, form: Form) -> HTMLResponse:
    created, project = kind_of(cluster.driver).created, await visit.project_of(cluster)
    return form.render_page(visit, "remove.html", cluster=cluster, created=created, project=project)


@router.post("/clusters/{name}/remove")
@serves(Right.SEE)  # the required permission depends on the cluster type
async def remove(visit: Visit, name: str) -> Response:
    cluster, form = await visit.cluster(name), Form(visit.form)
    require(right_to_remove(cluster))
    created = kind_of(cluster.driver).created
    try:
        form.require_name(cluster.name)
        if created:
            job = Job(f"Deleting {cluster.name}", f"/clusters/{cluster.id}", lambda _: "/")
            return await follow(visit, await visit.service.begin_delete(cluster), job)
        await visit.service.forget(cluster)
    except ShardliftError as error:
        form.refuse(visit, error, "confirm")
        return await _removal(visit, cluster, form)
    return done(visit, "/")
