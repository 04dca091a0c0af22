"""Summaries of an upgrade group's check and progress."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from shardlift.model import Cluster, Image, TaskStatus, UpgradePathStatus
from shardlift.planning.snapshots import LastSnapshots
from shardlift.planning.way_back import WayBack
from shardlift.service.service import Service
from shardlift.service.tasks.groups import Checked, Member
from shardlift.summary import standings
from shardlift.summary.brief import brief
from shardlift.summary.data import State, Summary
from shardlift.summary.of_check import NODE_DOWN, Found, sorted_out
from shardlift.summary.standing import Standing
from shardlift.summary.wording import count, joined, message, release, sentence, text

_FRESH_S = 5.0


@dataclass(frozen=True, slots=True)
class Line:
    """The status line of one cluster in a group. `strong` is a highlighted prefix, set if action is needed."""

    cluster: Cluster
    state: State
    words: str
    strong: str = ""
    is_interrupted: bool = False

    @property
    def text(self) -> str:
        return joined((self.strong, self.words))


def checked_line(one: Checked, *, snapshot: bool = False) -> Line:
    """Return the status line for one cluster's check. `snapshot` means that Shardlift takes a snapshot first."""
    cluster = one.cluster
    if one.error is not None:
        return Line(cluster, State.NEEDS_OPERATOR, message(sentence(one.error.message)), "Not checked:")
    blocks, to_mind, to_know = sorted_out(cluster, (found for hop in one.hops for found in hop.check.findings))
    if blocks:
        return Line(cluster, State.NEEDS_OPERATOR, _first(cluster, blocks), "Fix first:")
    besides = joined((_hops(one), _downtime(one), "" if snapshot else _way_back(one.hops[0].check.snapshots)))
    if to_mind := [*(found for found in to_know if found["rule"] == NODE_DOWN), *to_mind]:
        return Line(cluster, State.NEEDS_OPERATOR, joined((_first(cluster, to_mind), besides)), "Host issue:")
    said = f"No blocking issues; {count(len(to_know), 'warning')}." if to_know else "No issues."
    return Line(cluster, State.OK, joined((said, besides)))


def _first(cluster: Cluster, found: Sequence[Found]) -> str:
    subject = "" if found[0]["subject"] == cluster.name else f"{found[0]['subject']}: "
    more = f"; and {count(len(found) - 1, 'more issue')}" if len(found) > 1 else ""
    return message(f"{subject}{found[0]['reason']}{more}.")


def _hops(one: Checked) -> str:
    if len(one.hops) == 1:
        return ""
    old = len({name for hop in one.hops for name in hop.hop.rebuild})
    rebuilt = f"; {count(old, 'index', 'indices')} must be rebuilt between hops" if old else ""
    return f"It takes {len(one.hops)} hops, through {', '.join(hop.hop.source for hop in one.hops[1:])}{rebuilt}."


def _downtime(one: Checked) -> str:
    check = one.hops[0].check
    if not check.downtime:
        return ""
    if check.way_back is not WayBack.ROLLBACK:
        return "All nodes stop together, and there is no rollback."
    waits = "; each hop must be finalized" if len(one.hops) > 1 else ""
    return f"All nodes stop together. You can roll back until you finalize{waits}."


def _way_back(saved: LastSnapshots | None) -> str:
    if saved is None or saved.missing is None:
        return "Its snapshot status is unknown."
    if not saved.missing:
        return ""
    if len(saved.missing) == saved.indices:
        return "No index is in a snapshot."
    return f"Not in any snapshot: {len(saved.missing)} of its {saved.indices} indices."


def verdict(found: Sequence[Checked], *, snapshot: bool = False) -> Summary:
    """Build the combined check verdict for all clusters in a group."""
    ready = [one for one in found if one.ready]
    goal = _goal([one.hops[-1].hop.image for one in found if one.hops])
    unsaved = 0 if snapshot else sum(bool(_way_back(one.hops[0].check.snapshots)) for one in ready)
    risk = f"{count(unsaved, 'cluster has', 'clusters have')} no complete snapshot to fall back on." * (unsaved > 0)
    return Summary(
        State.OK if len(ready) == len(found) else State.NEEDS_OPERATOR,
        f"{len(ready)} of {count(len(found), 'cluster')} can be upgraded to {goal} now",
        joined(("Nothing was started.", risk)),
    )


def _goal(images: Sequence[Image | None]) -> str:
    names = {release(one.engine, one.version) for one in images if one is not None}
    return names.pop() if len(names) == 1 else "the new version"


def status_of(members: Sequence[Member]) -> UpgradePathStatus:
    """Return RUNNING if any member's upgrade path is running, SUCCESS if all succeeded, and otherwise ABORTED."""
    found = {one.path.status for one in members}
    running = UpgradePathStatus.RUNNING
    return running if running in found else found.pop() if len(found) == 1 else UpgradePathStatus.ABORTED


async def progress(service: Service, members: Sequence[Member], *, may_act: bool) -> tuple[Summary, list[Line]]:
    """Return the summary of a started group, and a status line for each cluster."""
    going = [one.cluster for one in members if one.path.status is UpgradePathStatus.RUNNING]
    now = {one.cluster.id: one for one in await standings.of_clusters(service, going, _FRESH_S)}
    goals = [standings.image_of(service, one.cluster, one.path.hops[-1].image_id) for one in members]
    lines = [
        _line(one, now.get(one.cluster.id), _goal([goal]), may_act=may_act)
        for one, goal in zip(members, goals, strict=True)
    ]
    return _summary(lines, _goal(goals), "you" if may_act else "an operator"), lines


def _line(one: Member, standing: Standing | None, goal: str, *, may_act: bool) -> Line:
    """Return a group member's status line. `standing` is None once its upgrade path has ended.

    The task is checked too, because the runner ends a path shortly after its last task.
    """
    cluster, path = one.cluster, one.path
    task = standing.task if standing is not None and standing.task and standing.task.id == path.task_id else None
    arrived = task is not None and task.status is TaskStatus.SUCCESS and path.begun == len(path.hops)
    if path.status is UpgradePathStatus.SUCCESS or arrived:
        return Line(cluster, State.OK, f"Upgraded to {goal}")
    if standing is None or standing.is_idle:
        return Line(cluster, State.UNKNOWN, "Upgrade aborted" if path.begun else "Unchanged")
    strong, words = brief(standing, may_act=may_act)
    return Line(cluster, standing.state, words, strong, standing.is_interrupted)


def _summary(lines: Sequence[Line], goal: str, you: str) -> Summary:
    done = sum(one.state is State.OK for one in lines)
    left = [one for one in lines if one.state not in {State.OK, State.UNKNOWN}]
    so_far = f"{done} of {count(len(lines), 'cluster')} {'is' if done == 1 else 'are'} upgraded to {goal}"
    if done == len(lines):
        who = {1: text("{} is", lines[0].cluster.name), 2: "Both clusters are"}.get(done, f"All {done} clusters are")
        return Summary(State.OK, text("{} upgraded to {}", who, goal))
    if not left:
        return Summary(State.UNKNOWN, f"The group was aborted: {so_far}")
    first, others = left[0], count(len(left) - 1, "cluster is waiting", "clusters are waiting")
    detail = joined((f"{others} for it to succeed." * (len(left) > 1), f"{so_far}." * (done > 0)))
    if first.is_interrupted:
        return Summary(first.state, text("No process is running the upgrade of {}", first.cluster.name), detail)
    if first.state in {State.TROUBLE, State.NEEDS_OPERATOR}:
        return Summary(
            first.state, text("{} is waiting for {} during its upgrade to {}", first.cluster.name, you, goal), detail
        )
    verb = "is being upgraded" if first.state is State.RUNNING else "is about to be upgraded"
    return Summary(first.state, text("{} {} to {}", first.cluster.name, verb, goal), detail)
