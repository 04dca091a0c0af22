"""The check that history only grows: a later event never removes, rewrites or predates an earlier one."""

import html
import re
from itertools import pairwise, zip_longest
from typing import NamedTuple

from shardlift.model import Cluster, Task
from shardlift.polling.monitor import ClusterReading
from shardlift.server.web.reports import build_task_context, build_task_report
from shardlift.service.service import Service
from shardlift.summary.cluster_state import ClusterState
from shardlift.summary.state_loader import attach_recovery_task, find_target_image

_TASKS_MAX = 100
_ENTRY_START = "<li><time>"
_TAG = re.compile(r"<[^<>]*>")


class Entry(NamedTuple):
    """A line of a history. The times of one history sort as text."""

    at: str
    text: str

    def __str__(self) -> str:
        return f"'{self.at} {self.text}'"


class HistoryLedger:
    """Remembers the histories that an operator has seen, and compares each with its next version."""

    def __init__(self, service: Service) -> None:
        self._service = service
        self.histories: dict[str, list[Entry]] = {}

    async def check(self, cluster_id: str) -> list[str]:
        """Return how the cluster's histories violate the rule since the last call. Calls must not overlap.

        Each task has the timeline of its page. The report of a later hop has another, which covers the whole path.
        Only that report queries the cluster.
        """
        service = self._service
        cluster = await service.load_cluster(cluster_id)
        paths = await service.upgrade_paths.list_for_cluster(cluster)
        later_hops = {hop.task_id for path in paths for hop in path.hops[1:]}
        violations = []
        for task in (await service.list_tasks(cluster_id, limit=_TASKS_MAX)).items:
            violations += self._compare(f"the history of {task.id}", await self._read_page(cluster, task))
            if task.id in later_hops:
                violations += self._compare(f"the report of {task.id}", await self._read_report(task))
        return violations

    def _compare(self, name: str, entries: list[Entry]) -> list[str]:
        before, self.histories[name] = self.histories.get(name, []), entries
        for old, new in zip_longest(before, entries[: len(before)]):
            if old != new:
                return [f"{name} had {old}, and now has {new or 'nothing'} in its place"]
        added = entries[max(len(before) - 1, 0) :]
        return [f"{name} dates {later} before {earlier}" for earlier, later in pairwise(added) if later.at < earlier.at]

    async def _read_page(self, cluster: Cluster, task: Task) -> list[Entry]:
        service, now = self._service, self._service.clock.now()
        state = ClusterState(
            cluster, ClusterReading(now), now, task, find_target_image(service, cluster, task.image_id)
        )
        context = await build_task_context(service, await attach_recovery_task(service, state), task)
        return [Entry(entry.at.isoformat(), str(entry.text)) for entry in reversed(context["timeline"])]

    async def _read_report(self, task: Task) -> list[Entry]:
        report = await build_task_report(self._service, task)
        lines = (line.partition("</time>") for line in report.html.splitlines() if line.startswith(_ENTRY_START))
        return [Entry(at.removeprefix(_ENTRY_START), html.unescape(_TAG.sub("", rest))) for at, _, rest in lines]
