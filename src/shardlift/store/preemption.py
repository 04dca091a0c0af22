"""Preemption of comparison jobs, which hold the cluster lease for a long time and have the lowest priority."""

from datetime import datetime

from sqlalchemy import select, update

from shardlift.errors import BusyError
from shardlift.model.job import JobKind, JobStatus
from shardlift.store.database import Database, fetch_value, write_rows
from shardlift.store.tables import job


def make_preemption_error() -> BusyError:
    return BusyError("the comparison was stopped to allow other work on the cluster", remedy="start it again later")


async def preempt_comparison(database: Database, cluster_id: str, at: datetime) -> bool:
    """Abort the cluster's running comparison, and return whether there was one.

    This only marks the job as aborted. The runner still has to remove the comparison's sandbox.
    """
    conditions = (job.c.cluster_id == cluster_id, job.c.kind == JobKind.COMPARE, job.c.status == JobStatus.RUNNING)
    if await fetch_value(database, select(job.c.id).where(*conditions).limit(1)) is None:
        return False
    values = {"aborting": True, "error": make_preemption_error().as_dict(), "ended_at": at}
    await write_rows(database, update(job).where(*conditions, ~job.c.aborting).values(values))
    return True
