"""The routes of the page. Each answer is complete HTML, and each button is a plain form."""

from fastapi import APIRouter
from starlette.responses import HTMLResponse

from shardlift.server.web.routes import (
    adding,
    clusters,
    entry,
    groups,
    jobs,
    node_work,
    overview,
    records,
    sharing,
    tasks,
    upgrades,
)

PARTS = tuple(
    one.router
    for one in (entry, sharing, overview, adding, groups, clusters, upgrades, node_work, tasks, jobs, records)
)
router = APIRouter(include_in_schema=False, default_response_class=HTMLResponse)
for _part in PARTS:
    router.include_router(_part)
