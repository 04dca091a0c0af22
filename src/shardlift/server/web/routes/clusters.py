"""Web UI routes for one cluster: status, repairs, upgrade path and removal."""

from dataclasses import replace
from urllib.parse import urlencode

from fastapi import APIRouter
from starlette.responses import HTMLResponse, Response

from shardlift.access.audit import set_audit_action
from shardlift.access.permissions import Permission, authorize_as, require_permission
from shardlift.errors import ShardliftError
from shardlift.hosts.kinds import get_cluster_type
from shardlift.model import Cluster
from shardlift.operations import Progress
from shardlift.server.web.forms import Form
from shardlift.server.web.live import register_live_route, serve_live_page
from shardlift.server.web.rendering import PageContent, render_content
from shardlift.server.web.routes.operations import OperationPage, track_operation
from shardlift.server.web.routes.tasks import build_card_context, render_actions_page
from shardlift.server.web.views.buttons import Button
from shardlift.server.web.views.cluster import build_node_rows
from shardlift.server.web.views.history import format_task_title
from shardlift.server.web.views.overview import get_active_task
from shardlift.server.web.visitors import Visitor, VisitorDep, redirect_after_change
from shardlift.service.clusters.repairs import Repairs
from shardlift.service.permissions import get_removal_permission
from shardlift.summary import state_loader, summaries
from shardlift.summary.facts import describe_last_snapshot
from shardlift.summary.wording import NOUNS

router = APIRouter()

_TASKS_SHOWN = 10
_JOIN_TIMEOUT_S = 300.0
_JOIN_POLL_S = 1.0


@register_live_route(router, "/clusters/{name}")
@authorize_as(Permission.SEE)
async def show_cluster(visit: VisitorDep, name: str) -> Response:
    service = visit.service

    async def render() -> PageContent:
        state = await state_loader.load_cluster_state(service, await visit.load_cluster(name))
        cluster = state.cluster
        details = await state_loader.fetch_cluster_details(service, state)
        values = await build_card_context(service, state)
        saved = describe_last_snapshot(details.snapshot_coverage if details else None, state.now)
        links = []
        summary = await summaries.summarize_cluster(
            service,
            state,
            saved,
            may_act=visit.can_run_tasks,
            may_rebuild=visit.has_permission(Permission.REBUILD_INDICES),
        )
        if (task := get_active_task(state)) is not None:
            # The task page has the details that the operator needs to decide.
            links.append(Button(f"Open the {NOUNS[task.kind]}", f"/tasks/{task.id}", main=visit.can_run_tasks))
            summary, values["menu_actions"] = replace(summary, actions=(), steps=(), log=(), commands=(), error=""), ()
        tasks = (await service.list_tasks(cluster.id, limit=_TASKS_SHOWN)).items
        past = [
            (
                past_task,
                format_task_title(past_task, state_loader.find_target_image(service, cluster, past_task.image_id)),
            )
            for past_task in tasks
        ]
        kind = get_cluster_type(cluster.driver)
        permissions = {
            "may_act": visit.can_run_tasks,
            "may_remove": visit.has_permission(get_removal_permission(cluster)),
            "is_owner": visit.has_permission(Permission.ADOPT),
            "may_compare": visit.has_permission(Permission.COMPARE) and (kind.is_site_bound or kind.is_machine_bound),
        }
        rows = build_node_rows(state, details, await state_loader.fetch_elected_master(service, state))
        is_provisioned = kind.is_provisioned
        values["project"] = await visit.load_project_name(cluster)
        return render_content(
            "cluster.html",
            **values,
            **permissions,
            summary=summary,
            links=links,
            rows=rows,
            task_history=past,
            created=is_provisioned,
        )

    return await serve_live_page(visit, render)


@router.post("/clusters/{name}/start")
@authorize_as(Repairs.start_nodes)
async def start_nodes(visit: VisitorDep, name: str, node: str = "") -> Response:
    """Start the given node, or all stopped nodes, and wait for them to join the cluster."""
    cluster = await visit.load_cluster(name)
    service = visit.service
    names = [node] if node else [member.name for member in cluster.nodes]
    await service.repairs.start_nodes(cluster, names)

    async def wait_for_nodes(progress: Progress) -> None:
        progress.set_stage("Waiting for them to rejoin the cluster")
        for _ in range(int(_JOIN_TIMEOUT_S / _JOIN_POLL_S)):
            if {*names} <= {
                member.name for member in (await service.monitor.read(cluster, fresh_s=_JOIN_POLL_S)).nodes
            }:
                return
            await service.clock.sleep(_JOIN_POLL_S)
        raise ShardliftError(
            f"some nodes did not join within {_JOIN_TIMEOUT_S:.0f} s", remedy="check the engine log on the host"
        )

    here = f"/clusters/{cluster.id}"
    operation = service.operations.start("node.start", cluster.name, wait_for_nodes)
    return await track_operation(
        visit, operation, OperationPage(f"Starting nodes of {cluster.name}", here, lambda _: here)
    )


@router.post("/clusters/{name}/allocation")
@authorize_as(Repairs.enable_allocation)
async def allow_allocation(visit: VisitorDep, name: str, image: str = "") -> Response:
    cluster = await visit.load_cluster(name)
    await visit.service.repairs.enable_allocation(cluster)
    return redirect_after_change(
        visit, f"/clusters/{cluster.id}" + (f"/upgrade?{urlencode({'image': image})}" if image else "")
    )


@router.get("/clusters/{name}/more")
@authorize_as(Permission.OPEN_PAGE)
async def show_choices_of_path(visit: VisitorDep, name: str) -> HTMLResponse:
    cluster = await visit.load_cluster(name)
    return render_actions_page(
        visit, await state_loader.load_cluster_state(visit.service, cluster), Form({}), f"/clusters/{cluster.id}"
    )


@router.post("/clusters/{name}/path/rebuild")
@authorize_as(Permission.RUN_TASKS)  # the service denies all but administrators
async def allow_path_rebuilds(visit: VisitorDep, name: str) -> Response:
    cluster = await visit.load_cluster(name)
    # Set the action first, so that a denial is audited with it too.
    set_audit_action("route.reindex", project_id=cluster.project_id, cluster_id=cluster.id)
    await visit.service.upgrade_paths.allow_rebuilds(cluster, Form(visit.form).confirmed_indices)
    return redirect_after_change(visit, f"/clusters/{cluster.id}")


@router.get("/clusters/{name}/remove")
@authorize_as(Permission.SEE)
async def ask_to_remove(visit: VisitorDep, name: str) -> HTMLResponse:
    cluster = await visit.load_cluster(name)
    require_permission(get_removal_permission(cluster))
    return await _render_removal_form(visit, cluster, Form({}))


async def _render_removal_form(visit: Visitor, cluster: Cluster, form: Form) -> HTMLResponse:
    is_provisioned = get_cluster_type(cluster.driver).is_provisioned
    project = await visit.load_project_name(cluster)
    return form.render_page(visit, "remove.html", cluster=cluster, created=is_provisioned, project=project)


@router.post("/clusters/{name}/remove")
@authorize_as(Permission.SEE)  # the required permission depends on the cluster type
async def remove(visit: VisitorDep, name: str) -> Response:
    cluster = await visit.load_cluster(name)
    form = Form(visit.form)
    require_permission(get_removal_permission(cluster))
    is_provisioned = get_cluster_type(cluster.driver).is_provisioned
    try:
        form.require_name_confirmation(cluster.name)
        if is_provisioned:
            page = OperationPage(f"Deleting {cluster.name}", f"/clusters/{cluster.id}", lambda _: "/")
            return await track_operation(visit, await visit.service.start_cluster_deletion(cluster), page)
        await visit.service.forget(cluster)
    except ShardliftError as error:
        form.add_error(visit, error, "confirm")
        return await _render_removal_form(visit, cluster, form)
    return redirect_after_change(visit, "/")
