"""The hops of an upgrade path, as the pages of the cluster and of each hop show them."""

from dataclasses import dataclass

from shardlift.model import Task, TaskStatus, UpgradePath, UpgradePathStatus
from shardlift.service.service import Service
from shardlift.summary.cluster_state import ClusterState
from shardlift.summary.data import SummaryState
from shardlift.summary.phase import PHASE_LABELS, Phase
from shardlift.summary.state_loader import find_target_image, load_cluster_state
from shardlift.summary.wording import format_engine_version

_DONE = SummaryState.OK, "done"


@dataclass(frozen=True, slots=True)
class HopRow:
    """A hop and its current state. `task_id` is None until it starts."""

    release: str
    task_id: str | None
    state: SummaryState
    label: str


async def load_hop_rows(service: Service, state: ClusterState) -> list[HopRow]:
    """Return the hops of the state's path, or nothing if there is only one. They are the same on each page."""
    path = state.path
    if path is None or len(path.hops) == 1:
        return []
    if path.task_id is not None and (state.task is None or state.task.id != path.task_id):
        state = await load_cluster_state(service, state.cluster, await service.load_task(path.task_id))
    rows = []
    for number, hop in enumerate(path.hops, 1):
        image = find_target_image(service, state.cluster, hop.image_id)
        release = format_engine_version(image.engine, image.version) if image else hop.image_id
        rows.append(HopRow(release, hop.task_id, *_describe_hop(number, path, state)))
    return rows


def _describe_hop(number: int, path: UpgradePath, latest: ClusterState) -> tuple[SummaryState, str]:
    """Describe a hop. `latest` is the state of the last one that has started."""
    if number > path.begun:
        if number == path.begun + 1 and latest.phase is Phase.PATH_BLOCKED:
            return SummaryState.NEEDS_OPERATOR, "paused" if path.paused else "cannot start yet"
        return SummaryState.WAITING, "pending" if path.status is UpgradePathStatus.RUNNING else "canceled"
    return _describe_task(latest.task, latest) if number == path.begun and latest.task else _DONE


def _describe_task(task: Task, state: ClusterState) -> tuple[SummaryState, str]:
    if task.rejected:
        return SummaryState.UNKNOWN, "rejected"
    if (recovery := state.undone_by) is not None:
        return SummaryState.UNKNOWN, "rolled back" if recovery.status is TaskStatus.SUCCESS else "rollback unfinished"
    if task.status is TaskStatus.SUCCESS:
        return _DONE
    if state.superseded or not task.can_continue:
        return SummaryState.UNKNOWN, "failed" if task.can_continue else "aborted"
    return state.state, PHASE_LABELS.get(state.phase, "started")
