"""The routes of the page. Each answer is complete HTML, and each button is a plain form."""

from __future__ import annotations

from collections.abc import AsyncIterator, Mapping
from dataclasses import replace
from typing import cast
from urllib.parse import quote, urlencode

from fastapi import APIRouter, Depends, HTTPException, Request
from starlette.responses import HTMLResponse, RedirectResponse, Response

from shardlift.errors import RefusedError, ShardliftError, UsageError
from shardlift.hosts.protocol import Driver, Hosts
from shardlift.model import Cluster, Image, Severity, Strategy, Task, TaskStatus, UpgradePathStatus
from shardlift.server.auth.callers import key_of_token
from shardlift.server.auth.limits import ThrottledError
from shardlift.server.css.pages import image_of
from shardlift.server.errors import ApiError
from shardlift.server.native.events import EventStream
from shardlift.server.waiting import Waiting
from shardlift.server.web import provider
from shardlift.server.web.live import SIGNED_OUT, Rendered, Renderings
from shardlift.server.web.overview import FILTERS, health_words, overview_regions, task_state
from shardlift.server.web.render import ASSETS, asset, icon, page, task_regions
from shardlift.server.web.task_view import State, TaskView, view_task, what_people_did
from shardlift.server.web.visitors import (
    SignInNeededError,
    Visit,
    Visitor,
    cookie_name,
    read_form,
    require_host,
    service_of,
    set_cookie,
)
from shardlift.service.policies import policy_of
from shardlift.service.requests import PolicyChange, UpgradeRequest
from shardlift.service.sessions import Person, Role
from shardlift.store.journal import changes_of

router = APIRouter(include_in_schema=False, default_response_class=HTMLResponse)

_NOW_S = 0.01  # do not wait for a change
_AUDIT_MAX = 50
_TASKS_SHOWN = 20
_STRATEGIES = {
    Strategy.AUTO: "as Shardlift advises",
    Strategy.IN_PLACE: "keeps its disk (the fastest way)",
    Strategy.DRAIN: "first gives all shard copies to others",
    Strategy.SURGE: "first gets a spare node beside it",
}
_DONE = {
    "approve": "You have approved the canary.",
    "pause": "It pauses after the present node.",
    "resume": "It continues.",
    "retry": "It tries again.",
    "abort": "It ends at the next safe point.",
    "remove_gates": "The gates are removed.",
    "remove_windows": "The maintenance windows are removed.",
}
_YEAR_S = 365 * 86_400


async def _place(visit: Visit) -> AsyncIterator[None]:
    """Count the open page among those of its person. All who have the same shared link are one person."""
    pages = cast("Waiting", visit.request.app.state.pages)
    with pages.slot(f"{visit.person.project_id} {visit.person.name}"):
        yield


# files, and signing in


@router.get("/assets/{name}")
async def show_asset(name: str) -> Response:
    if name not in ASSETS:
        raise HTTPException(404)
    return Response(asset(name), media_type=ASSETS[name], headers={"Cache-Control": "no-cache"})


@router.get("/icons/{state}.svg")
async def show_icon(state: str) -> Response:
    if state not in set(State):
        raise HTTPException(404)
    return Response(icon(State(state)), media_type="image/svg+xml", headers={"Cache-Control": f"max-age={_YEAR_S}"})


@router.get("/sign-in")
async def ask_to_sign_in(request: Request, next: str = "/") -> HTMLResponse:  # noqa: A002  (the name in the URL)
    require_host(request)
    return _sign_in_page(request, next)


def _sign_in_page(request: Request, there: str, problem: str = "") -> HTMLResponse:
    known = bool(service_of(request).settings.oidc_issuer)
    return page(
        None, "sign_in.html", status=401 if problem else 200, next=_local(there), problem=problem, provider=known
    )


@router.post("/sign-in")
async def sign_in(request: Request) -> Response:
    """Sign in with the token of an access key. The session ends with the key."""
    require_host(request)
    service, form = service_of(request), await read_form(request)
    try:
        key = await key_of_token(service, request, form.get("token", "").strip())
    except ApiError as error:
        if isinstance(error, ThrottledError):
            raise
        problem = "This token is not known. `shardlift credentials` shows the right one."
        return _sign_in_page(request, form.get("next", ""), problem)
    role = Role.ADMINISTRATOR if key.administrator else Role.OPERATOR
    person = Person(key.ak, role, None if key.administrator else key.project_id, key.token_sha256)
    answer = RedirectResponse(_local(form.get("next", "")), 303)
    set_cookie(request, answer, await service.sessions.begin(person))
    return answer


@router.get("/enter/{link}")
async def enter(request: Request, link: str) -> Response:
    """Sign in by a link of `shardlift open`, or by a shared one."""
    require_host(request)
    answer = RedirectResponse("/", 303)
    set_cookie(request, answer, await service_of(request).sessions.open(link))
    return answer


@router.get("/sign-in/provider")
async def go_to_provider(request: Request) -> Response:
    require_host(request)
    return await provider.begin(request)


@router.get("/sign-in/return")
async def return_from_provider(request: Request) -> Response:
    require_host(request)
    return await provider.finish(request)


@router.post("/sign-out")
async def sign_out(visit: Visit) -> Response:
    name = cookie_name(visit.request)
    await visit.service.sessions.end(visit.request.cookies[name])
    answer = RedirectResponse("/sign-in", 303)
    answer.delete_cookie(name)
    return answer


@router.post("/share")
async def share(visit: Visit) -> HTMLResponse:
    """Show a link for people who may only look."""
    visit.require(Role.OPERATOR)
    guest = Person(f"guest of {visit.person.name}", Role.VIEWER, visit.person.project_id, visit.person.key)
    link = await visit.service.sessions.link(guest, shared=True)
    return page(visit, "share.html", url=str(visit.request.url_for("enter", link=link)))


# clusters


@router.get("/")
async def overview(visit: Visit) -> HTMLResponse:
    query = _overview_query(visit.request)
    regions, total, worst = await overview_regions(visit, query)
    return page(
        visit, "overview.html", regions=regions, total=total, worst=worst, filters=FILTERS, query=urlencode(query),
        search=query.get("search", ""), filter=query.get("filter", ""),
    )  # fmt: skip


@router.get("/live/overview", dependencies=[Depends(_place)])
async def overview_events(visit: Visit) -> EventStream:
    query = _overview_query(visit.request)
    scope = f"{visit.person.project_id} {urlencode(query)}"

    async def render() -> Rendered:
        clock = visit.service.clock
        mark = f"{int(clock.elapsed_s() / 5)}"  # all who look at the same clusters share a rendering for 5 s

        async def regions() -> tuple[Mapping[str, str], None]:
            return (await overview_regions(visit, query))[0], None

        return await _renderings(visit).get(scope, mark, regions)

    return EventStream(_renderings(visit).stream(scope, "", render, visit.is_signed_in))


@router.get("/clusters/{name}")
async def show_cluster(visit: Visit, name: str) -> HTMLResponse:
    cluster = await _cluster(visit, name)
    tasks = (await visit.service.tasks(cluster.id, limit=_TASKS_SHOWN)).items
    state, words = health_words(await visit.service.monitor.read(cluster))
    rows = [(task, task_state(task)) for task in tasks]
    paths = await visit.service.upgrade_paths.of_cluster(cluster)
    return page(
        visit, "cluster.html", cluster=cluster, tasks=rows, health=words, health_state=state,
        running=any(task.status is TaskStatus.RUNNING for task in tasks),
        path=next((path for path in paths if path.status is UpgradePathStatus.RUNNING), None),
    )  # fmt: skip


@router.get("/clusters/{name}/upgrade")
async def plan_upgrade(visit: Visit, name: str) -> HTMLResponse:
    """Offer the possible releases. With a release, check the upgrade and show its plan."""
    cluster = await _cluster(visit, name)
    asked = _asked(visit.request.query_params)
    report = None
    if asked["image"]:
        if visit.service.backend.hosts(cluster).inspects:
            visit.require(Role.OPERATOR)  # this check works on the hosts
        report = await visit.service.check(_request(visit, cluster, asked))
    found = report.findings if report is not None else ()
    return page(
        visit, "upgrade.html", cluster=cluster, asked=asked, images=_targets(visit, cluster), report=report,
        strategies=_STRATEGIES, hosts=_hosts(visit.service.backend.hosts(cluster)),
        blocks=[one for one in found if one.severity is Severity.BLOCK],
        warns=[one for one in found if one.severity is Severity.WARN],
    )  # fmt: skip


@router.post("/clusters/{name}/upgrade")
async def begin_upgrade(visit: Visit, name: str) -> Response:
    visit.require(Role.OPERATOR)
    cluster = await _cluster(visit, name)
    task = await visit.service.upgrade(_request(visit, cluster, _asked(visit.form)), visit.person.project_id)
    return RedirectResponse(f"/tasks/{task.id}", 303)


def _asked(given: Mapping[str, str]) -> dict[str, str]:
    """Return what people can choose for an upgrade. All of it is text, as forms send it."""
    names = ("image", "strategy", "canary", "search_latency_ms", "window")
    return {name: given.get(name, "").strip() for name in names}


def _request(visit: Visitor, cluster: Cluster, asked: Mapping[str, str]) -> UpgradeRequest:
    """Return the upgrade that a form asks for. Raises UsageError."""
    gates = {name: asked[name] for name in ("search_latency_ms",) if asked[name]}
    try:
        strategy = Strategy(asked["strategy"] or cluster.strategy)
    except ValueError:
        raise UsageError(
            f"there is no strategy {asked['strategy']!r}", remedy=f"choose one of {', '.join(Strategy)}"
        ) from None
    policy = policy_of(asked["canary"] == "yes", gates, [asked["window"]] if asked["window"] else [])
    if not isinstance(visit.service.backend.hosts(cluster), Driver):
        policy = replace(policy, by_hand=True)
    return UpgradeRequest(cluster.id, image=asked["image"], strategy=strategy, policy=policy)


def _targets(visit: Visitor, cluster: Cluster) -> list[Image]:
    """Return the releases that the cluster can go to in one step, the newest first, each once."""
    found = {image.reference: image for image in reversed(visit.service.possible_targets(cluster))}
    return sorted(found.values(), key=lambda image: (image.engine is cluster.engine, image.version), reverse=True)


def _hosts(hosts: Hosts) -> str:
    if hosts.inspects:
        return "First, a copy of each node starts with the new version on its host. This takes a minute."
    if not isinstance(hosts, Driver):
        return "Shardlift cannot log in to the hosts. It will say which commands to run there, and wait for you."
    return "The first node begins at once."


# tasks


@router.get("/tasks/{task_id}")
async def show_task(visit: Visit, task_id: str, said: str = "") -> HTMLResponse:
    task = await _task(visit, task_id)
    cluster, shown = await visit.service.cluster(task.cluster_id), await _rendered(visit, task)
    return page(
        visit, "task.html", task=task, cluster=cluster, view=shown.view, regions=shown.regions, revision=shown.mark,
        total=len(cluster.nodes), said=_DONE.get(said, ""),
        changes=await changes_of(visit.service.store.database, task.id),
    )  # fmt: skip


@router.get("/live/tasks/{task_id}", dependencies=[Depends(_place)])
async def task_events(visit: Visit, task_id: str, have: str = "") -> EventStream:
    task = await _task(visit, task_id)

    async def render() -> Rendered:
        nonlocal task
        task = await visit.service.follower.past(task.id, task.revision, _NOW_S) or task
        return await _rendered(visit, task)

    key = f"{task.id} {visit.may(Role.OPERATOR)}"
    return EventStream(_renderings(visit).stream(key, have, render, visit.is_signed_in))


@router.post("/tasks/{task_id}/do/{action}")
async def act(visit: Visit, task_id: str, action: str) -> Response:
    visit.require(Role.OPERATOR)
    task, service = await _task(visit, task_id), visit.service
    if action == "abort":
        name = (await service.cluster(task.cluster_id)).name
        if visit.form.get("confirm", "").strip() != name:
            raise UsageError(
                f"you typed {visit.form.get('confirm', '')!r}, and the cluster is called {name}",
                remedy="go back, and type the name of the cluster",
            )
    if action == "remove_gates":
        await service.set_policy(task.id, PolicyChange(None, {}, None))
    elif action == "remove_windows":
        await service.set_policy(task.id, PolicyChange(None, None, []))
    elif action in _DONE:
        await getattr(service, action)(task.id)
    else:
        raise HTTPException(404)
    return RedirectResponse(f"/tasks/{task.id}?said={action}", 303)


async def _rendered(visit: Visitor, task: Task) -> Rendered:
    """Return the page of the task, which all people with these rights share. Its `view` is a TaskView."""
    service, may_act = visit.service, visit.may(Role.OPERATOR)
    cluster = await service.cluster(task.cluster_id)
    seen = await service.monitor.read(cluster)

    async def render() -> tuple[Mapping[str, str], TaskView]:
        rows = (await service.audit.list(task.project_id, limit=_AUDIT_MAX, task_id=task.id)).items
        image = image_of(service, task.image_id)
        view = view_task(task, cluster, image, seen, now=service.clock.now(), people=what_people_did(rows))
        return task_regions(view, may_act=may_act), view

    mark = f"{task.revision}-{seen.at.timestamp():.0f}"
    return await _renderings(visit).get(f"{task.id} {may_act}", mark, render)


async def _task(visit: Visitor, task_id: str) -> Task:
    return await visit.service.task(task_id, visit.person.project_id)


async def _cluster(visit: Visitor, name: str) -> Cluster:
    return await visit.service.cluster(name, visit.person.project_id)


def _renderings(visit: Visitor) -> Renderings:
    found = visit.request.app.state.renderings
    assert isinstance(found, Renderings)
    return found


def _overview_query(request: Request) -> dict[str, str]:
    return {name: value for name in ("search", "filter", "page") if (value := request.query_params.get(name, ""))}


def _local(path: str) -> str:
    """Return the path if it is one of this server. Others could lead people to a page that looks like ours."""
    usable = path.startswith("/") and not path.startswith(("//", "/\\")) and path.isprintable()  # browsers skip tabs
    return path if usable else "/"


# errors


def is_page(request: Request) -> bool:
    """Return whether a browser asks for a page, and not a program for an API."""
    path, accept = request.scope["path"], request.headers.get("accept", "")  # `url` fails for a malformed host
    return "text/html" in accept and not path.startswith(("/api/", "/v1", "/v2", "/docs"))


def error_page(request: Request, error: Exception, status: int) -> Response:
    """Return an error as a page with its remedy, or the page to sign in."""
    if isinstance(error, ThrottledError):  # a browser does not ask again for a stream with this answer
        return error.response()
    if request.scope["path"].startswith("/live/"):  # the script of the page then loads it again
        return Response(SIGNED_OUT, media_type="text/event-stream")
    if isinstance(error, SignInNeededError):
        where = quote(request.scope["path"] if request.method == "GET" else "/")
        return RedirectResponse(f"/sign-in?next={where}", 303)
    message, remedy = "there is no such page", ""
    if isinstance(error, ShardliftError):
        message, remedy = error.message, error.remedy or ""
    elif isinstance(error, ApiError) and error.detail:
        message = error.detail
    findings = error.findings if isinstance(error, RefusedError) else ()
    return page(
        None, "error.html", status=status, message=message, remedy=remedy, findings=findings, back=_back(request)
    )


def _back(request: Request) -> str:
    """Return the page from which a person can try again."""
    if request.method == "GET":
        return _local(str(request.scope["path"])) if request.scope["query_string"] else "/"
    return _local("/" + request.headers.get("referer", "").partition("://")[2].partition("/")[2])
