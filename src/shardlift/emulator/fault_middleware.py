"""Fault injection for CSS API responses: errors, delays and dropped connections."""

import asyncio
import re
from dataclasses import replace
from http.client import responses

from fastapi import Request
from starlette.responses import JSONResponse, PlainTextResponse, Response
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from shardlift.access.permissions import Permission, has_permission
from shardlift.emulator.bodies import ReplayableBody
from shardlift.emulator.calls import find_operation_name
from shardlift.errors import DriverError
from shardlift.model import Fault, FaultKind
from shardlift.server import errors
from shardlift.server.auth.callers import authenticate
from shardlift.server.errors import ApiError, ErrorSpec
from shardlift.server.http_server import ABORT_CONNECTION_KEY
from shardlift.simulator import faults
from shardlift.simulator.clusters import SimulatedCluster, SimulatedClusters

CONNECTION_DROPPED = "shardlift.was_cut"  # ASGI scope key

_PATH_PATTERN = re.compile(r"/v[12]\.0/([0-9A-Za-z]{1,64})/clusters(?:/([0-9a-fA-F-]{36})(?:/.*)?)?")
_ERROR_SPECS = (
    errors.BAD_PARAMETER,
    errors.UNAUTHENTICATED,
    errors.NOT_PERMITTED,
    errors.NOT_FOUND,
    errors.BUSY,
    errors.CHECK_FAILED,
    ErrorSpec(429, "APIGW.0308", "The throttling threshold has been reached."),
    errors.SERVER_ERROR,
)
_RETRY_AFTER_STATUSES = frozenset({429, 503})


class FaultInjectionMiddleware:
    """Middleware that injects a cluster's faults into requests from the project that owns the cluster.

    A request that lists clusters is subject to the faults of all clusters in the project.
    """

    def __init__(self, app: ASGIApp, *, clusters: SimulatedClusters) -> None:
        self._app = app
        self._clusters = clusters

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        match = _PATH_PATTERN.fullmatch(scope["path"]) if scope["type"] == "http" else None
        faulty = [] if match is None else self._find_clusters_with_api_faults(match[1], match[2])
        if not faulty:
            await self._app(scope, receive, send)
            return
        body = ReplayableBody(receive)
        request = Request(scope, body)
        try:
            caller = await authenticate(request, *map(request.headers.get, ("Authorization", "X-Auth-Token")))
        except ApiError as error:
            await error.to_response()(scope, receive, send)
            return
        call = (
            find_operation_name(scope) if scope["method"] == "GET" or has_permission(Permission.RUN_TASKS) else None
        )  # the route rejects it
        candidates = (
            faults.consume_call_fault(cluster, call)
            for cluster in faulty
            if call and cluster.project_id == caller.project_id
        )
        fault = next(filter(None, candidates), None)
        if fault is None:
            await self._app(scope, body.replay, send)
        else:
            await self._inject_fault(fault, scope, body, send)

    def _find_clusters_with_api_faults(self, project_id: str, cluster_id: str | None) -> list[SimulatedCluster]:
        """Return the simulated clusters that match the request path and have active API call faults."""
        try:
            if cluster_id is None:
                clusters = self._clusters.list_loaded()
            else:
                clusters = (
                    (self._clusters.get(cluster_id.lower()),) if self._clusters.has_cluster(cluster_id.lower()) else ()
                )
            owned = (cluster for cluster in clusters if cluster.project_id == project_id)
            return [
                cluster
                for cluster in owned
                if any(fault.kind is FaultKind.CALL for fault in faults.list_faults(cluster))
            ]
        except DriverError:
            return []  # the route will report the error

    async def _inject_fault(self, fault: Fault, scope: Scope, body: ReplayableBody, send: Send) -> None:
        if fault.lost:
            await self._app(scope, body.replay, _discard_message)
        await asyncio.sleep(fault.delay_s or 0)
        if fault.cut:
            scope[CONNECTION_DROPPED] = True
            scope[ABORT_CONNECTION_KEY]()
            while (await body.replay())["type"] != "http.disconnect":
                pass  # after the disconnect, only the audit log sees the response below
        elif fault.status is None:
            await self._app(scope, body.replay, send)
            return
        await _build_fault_response(fault)(scope, body.replay, send)


def _build_fault_response(fault: Fault) -> Response:
    status = fault.status or errors.SERVER_ERROR.status
    if fault.body is not None:
        response: Response = (PlainTextResponse if isinstance(fault.body, str) else JSONResponse)(fault.body, status)
    else:
        default = errors.BAD_PARAMETER if status < errors.SERVER_ERROR.status else errors.SERVER_ERROR
        fallback = ErrorSpec(status, default.code, f"{responses.get(status, 'Error').capitalize()}.")
        spec = next((spec for spec in _ERROR_SPECS if spec.status == status), fallback)
        spec = replace(spec, code=fault.code or spec.code)
        response = ApiError(spec, fault.message or f"This response was caused by fault {fault.id}.").to_response()
    if status in _RETRY_AFTER_STATUSES:
        response.headers["Retry-After"] = "1"
    return response


async def _discard_message(_message: Message) -> None:
    return None
