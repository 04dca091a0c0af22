"""Fault injection for CSS API responses: errors, delays and dropped connections."""

from __future__ import annotations

import asyncio
import re
from dataclasses import replace
from http.client import responses

from fastapi import Request
from starlette.responses import JSONResponse, PlainTextResponse, Response
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from shardlift.access.rights import Right, may
from shardlift.emulator.bodies import Body
from shardlift.emulator.calls import call_of
from shardlift.errors import DriverError
from shardlift.model import Fault, FaultKind
from shardlift.server import errors
from shardlift.server.auth.callers import authenticate
from shardlift.server.errors import ApiError, Row
from shardlift.server.http_server import CUT
from shardlift.simulator import faults
from shardlift.simulator.clusters import SimulatedCluster, SimulatedClusters

WAS_CUT = "shardlift.was_cut"  # ASGI scope key

_PATH = re.compile(r"/v[12]\.0/([0-9A-Za-z]{1,64})/clusters(?:/([0-9a-fA-F-]{36})(?:/.*)?)?")
_ROWS = (
    errors.BAD_PARAMETER,
    errors.UNAUTHENTICATED,
    errors.NOT_PERMITTED,
    errors.NOT_FOUND,
    errors.BUSY,
    errors.CHECK_FAILED,
    Row(429, "APIGW.0308", "The throttling threshold has been reached."),
    errors.SERVER_ERROR,
)
_RETRY_LATER = frozenset({429, 503})


class AnswerFaults:
    """Middleware that injects a cluster's faults into requests from the project that owns the cluster.

    A request that lists clusters is subject to the faults of all clusters in the project.
    """

    def __init__(self, app: ASGIApp, *, clusters: SimulatedClusters) -> None:
        self._app = app
        self._clusters = clusters

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        named = _PATH.fullmatch(scope["path"]) if scope["type"] == "http" else None
        faulty = [] if named is None else self._faulty(named[1], named[2])
        if not faulty:
            await self._app(scope, receive, send)
            return
        body = Body(receive)
        request = Request(scope, body)
        try:
            caller = await authenticate(request, *map(request.headers.get, ("Authorization", "X-Auth-Token")))
        except ApiError as error:
            await error.response()(scope, receive, send)
            return
        call = call_of(scope) if scope["method"] == "GET" or may(Right.RUN_TASKS) else None  # the route rejects it
        found = (faults.fault_of_call(one, call) for one in faulty if call and one.project_id == caller.project_id)
        fault = next(filter(None, found), None)
        if fault is None:
            await self._app(scope, body.again, send)
        else:
            await self._meet(fault, scope, body, send)

    def _faulty(self, project_id: str, cluster_id: str | None) -> list[SimulatedCluster]:
        """Return the simulated clusters that match the request path and have active API call faults."""
        try:
            if cluster_id is None:
                clusters = self._clusters.loaded()
            else:
                clusters = (self._clusters.get(cluster_id.lower()),) if self._clusters.has(cluster_id.lower()) else ()
            mine = (one for one in clusters if one.project_id == project_id)
            return [one for one in mine if any(fault.kind is FaultKind.CALL for fault in faults.listed(one))]
        except DriverError:
            return []  # the route will report the error

    async def _meet(self, fault: Fault, scope: Scope, body: Body, send: Send) -> None:
        if fault.lost:
            await self._app(scope, body.again, _nowhere)
        await asyncio.sleep(fault.delay_s or 0)
        if fault.cut:
            scope[WAS_CUT] = True
            scope[CUT]()
            while (await body.again())["type"] != "http.disconnect":
                pass  # after the disconnect, only the audit log sees the response below
        elif fault.status is None:
            await self._app(scope, body.again, send)
            return
        await _answer(fault)(scope, body.again, send)


def _answer(fault: Fault) -> Response:
    status = fault.status or errors.SERVER_ERROR.status
    if fault.body is not None:
        response: Response = (PlainTextResponse if isinstance(fault.body, str) else JSONResponse)(fault.body, status)
    else:
        usual = errors.BAD_PARAMETER if status < errors.SERVER_ERROR.status else errors.SERVER_ERROR
        other = Row(status, usual.code, f"{responses.get(status, 'Error').capitalize()}.")
        row = next((row for row in _ROWS if row.status == status), other)
        row = replace(row, code=fault.code or row.code)
        response = ApiError(row, fault.message or f"This response was caused by fault {fault.id}.").response()
    if status in _RETRY_LATER:
        response.headers["Retry-After"] = "1"
    return response


async def _nowhere(_message: Message) -> None:
    return None
