"""Conversion of legacy upgrade paths to jobs.

Up to schema 0018, upgrade paths were stored in the `route` and `route_hop` tables. Migration 0019 converts them, but an
older server on the same PostgreSQL database can add more afterwards. Converting a path deletes its `route` row, so the
older server starts no further hops for it.
"""

from typing import Any

from sqlalchemy import Connection, Row, delete, insert, select

from shardlift.store.tables import job, route, route_hop

_OPTIONS = ("reindex", "snapshot", "batch_size")  # Stored in the policy JSON of legacy rows.
_SENTINEL_YEAR = 9000  # The year of `look_at` while a legacy path waits for another one.


def convert_routes_to_jobs(connection: Connection) -> None:
    """Convert each `route` row to a job. The ID is preserved, because snapshot names contain it."""
    for row in connection.execute(select(route).order_by(route.c.sequence).with_for_update()).all():
        hops_query = select(route_hop).where(route_hop.c.route_id == row.id).order_by(route_hop.c.position)
        values = _build_job_row(row, list(connection.execute(hops_query)))
        running = (job.c.cluster_id == row.cluster_id, job.c.kind == "UPGRADE", job.c.status == "RUNNING")
        if row.status == "RUNNING" and connection.scalar(select(job.c.id).where(*running)) is not None:
            values |= {"status": "ABORTED", "ended_at": row.created_at}  # the older server did not see that job
        connection.execute(insert(job).values(values))
        connection.execute(delete(route_hop).where(route_hop.c.route_id == row.id))
        connection.execute(delete(route).where(route.c.id == row.id))


def _build_job_row(row: Row[Any], hops: list[Row[Any]]) -> dict[str, object]:
    tasks = [hop.task_id for hop in hops if hop.task_id is not None]
    request = {name: getattr(row, name) for name in ("cluster_id", "strategy", "agency", "backup_check", "load_check")}
    policy = {name: value for name, value in row.policy.items() if name not in _OPTIONS}
    copied = ("id", "cluster_id", "project_id", "status", "after", "waiting_for", "created_at", "ended_at")
    return {name: getattr(row, name) for name in copied} | {
        "kind": "UPGRADE",
        "request": request
        | {"image": hops[-1].image_id, "batch_size": row.policy.get("batch_size", 1), "policy": policy},
        "images": [hop.image_id for hop in hops],
        "task_ids": tasks,
        "task_id": tasks[-1] if tasks else None,
        "rebuilds": [],
        "reindex": row.policy.get("reindex", False),
        "snapshot": row.policy.get("snapshot", False),
        "aborting": False,
        "look_at": None if row.look_at is None or row.look_at.year >= _SENTINEL_YEAR else row.look_at,
        "progress": {},
        "act": {},
    }
