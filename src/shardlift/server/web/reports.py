"""Template context and downloadable reports for tasks and comparisons, used by the web UI and native API."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from shardlift.hosts.kinds import kind_of
from shardlift.model import Cluster, Task
from shardlift.model.comparison import Example
from shardlift.model.interruption import Interruption
from shardlift.model.job import Job
from shardlift.planning.estimates.first_estimate import batches_s
from shardlift.server.web.render import Shown, as_file, shown
from shardlift.server.web.views import history
from shardlift.server.web.views.nodes import picture
from shardlift.service.operations import operation_of
from shardlift.service.service import Service
from shardlift.store.journal import changes_of
from shardlift.summary import standings, summaries
from shardlift.summary.interruptions import interruptions_of, parts_by_node
from shardlift.summary.of_comparison import places, standing_of
from shardlift.summary.phase import Phase
from shardlift.summary.standing import Standing
from shardlift.work.checking.earlier_tasks import usual_node_s


@dataclass(frozen=True, slots=True)
class Report:
    """A self-contained HTML report for a task. `name` is the file name without its extension."""

    name: str
    html: str
    interruptions: Sequence[Interruption]


async def account(
    service: Service, standing: Standing, task: Task, *, may_act: bool = False, may_rebuild: bool = False
) -> dict[str, Any]:
    """Build the template context shared by a task's page, history and report."""
    records, changes = await summaries.records_of(service, task), await changes_of(service.store.database, task.id)
    interruptions = await interruptions_of(service, task)
    guess_s: tuple[float, ...] = ()
    if standing.phase is Phase.WINDOW and task.begun_at is None:
        node_s = await usual_node_s(service.store, standing.cluster)
        guess_s = batches_s(task.plan, node_s) if node_s is not None or kind_of(standing.cluster.driver).real else ()
    return {
        "standing": standing,
        "task": task,
        "may_act": may_act,
        "summary": await summaries.of_work(
            service, standing, may_act=may_act, may_rebuild=may_rebuild, records=records
        ),
        "picture": picture(standing, task, guess_s, over=parts_by_node(task, interruptions, standing.now)),
        "interruptions": interruptions,
        "moments": history.moments(standing, task, records, interruptions),
        "rules": list(history.rules(task)),
        "changes": changes,
        "settings": history.settings_now(task, changes),
        "diffs": history.diffs(task),
    }


async def report_of(service: Service, task: Task) -> Report:
    """Build a report of the task's current state."""
    standing = await standings.of_cluster(service, await service.cluster(task.cluster_id), task)
    values = await account(service, standing, standing.task or task)
    html = as_file(shown("history.html", **values, report=True))
    return Report(f"{standing.cluster.name}-{task.created_at:%Y-%m-%d}", html, values["interruptions"])


def comparison_page(cluster: Cluster, job: Job, examples: Sequence[Example] | None, **more: object) -> Shown:
    """Render the progress or result of a comparison."""
    operation = operation_of(job, cluster.name)
    values = {"operation": operation, "summary": standing_of(job, operation), "examples": examples, "places": places}
    return shown("comparison.html", cluster=cluster, job=job, **values, **more)


def comparison_report(cluster: Cluster, job: Job, examples: Sequence[Example] | None) -> str:
    return as_file(comparison_page(cluster, job, examples, may_act=False, report=True))
